/* node.conf: what a node must remember beside its data. docs/reference/formats.md has the bytes. */
#ifndef KV_PERSIST_AOF_NODECONF_H
#define KV_PERSIST_AOF_NODECONF_H

#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk.h"

#define NODECONF_NAME "node.conf"

enum { NODECONF_VERSION = 2, NODECONF_BYTES = 136 };

/* The state of a store before its first record: the order of its directories, and its root's attributes. */
struct origin {
    uint64_t hash_seed;
    uint64_t sequence; /* at which its ids begin (tree_set_base_sequence) */
    int64_t time_ns;
    uint32_t uid, gid, mode;
};

struct nodeconf {
    uint64_t node_id;        /* random, never 0 */
    uint64_t promised_epoch; /* never decreases */
    uint64_t log_index;      /* a segment of the log begins with this record or a later one; 0: no log is kept */
    struct origin origin;
    uint64_t first_sequence; /* ids are given from this one on (tree_skip_ids) */
    /* All ids and indexes that were ever given are below these marks. A higher mark is saved before an id or index
     * beyond the old one is given. 0: an older kvfs has saved no marks, and no origin either; or the store was
     * `installed`. */
    uint64_t sequence_mark, index_mark;
    bool ended;          /* the last run ended in order, with everything up to `last_index` on disk */
    bool lacks;          /* a start has found less than there was, and the store has begun no epoch since */
    bool installed;      /* the store is a copy of another node's, and has not been started here yet (copy.h) */
    uint64_t last_index; /* the index of the last change when this was saved */
    uint64_t
        run; /* as long as this is the machine's run (disk_run), the log has every change that anybody was told of */

    bool is_copy; /* the file was copied, so the original store may have gone on since; found out by nodeconf_load */
};

static inline bool nodeconf_has_marks(const struct nodeconf *conf) { return conf->sequence_mark; }

/* -ENOENT: the directory has no node.conf yet; -EBADMSG: it is damaged; KV_VERSION: a newer kvfs wrote it, and the data
 * may be in an unknown format; -errno. `errmsg` is a sentence about the error. */
int nodeconf_load(struct disk *disk, struct nodeconf *ret_conf, struct errmsg *errmsg);

/* Replaces node.conf, which is safely on disk when this returns. A copy stays one while conf->is_copy is set. After an
 * error either the old or the new one is there. -errno. */
int nodeconf_save(struct disk *disk, const struct nodeconf *conf);

#endif
