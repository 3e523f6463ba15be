/* Checks the files of a data directory for `kv check`, and makes a sound copy of them. */
#ifndef KV_CLI_CMD_CHECK_H
#define KV_CLI_CMD_CHECK_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/damage.h"

enum check_kind {
    CHECK_OTHER,
    CHECK_SEGMENT,
    CHECK_SNAPSHOT,
    CHECK_NODECONF,
    CHECK_CUT,  /* records that were cut off the log (kvcore/persist/recovery/cut.h) */
    CHECK_COPY, /* a snapshot that is to replace the store (kvcore/persist/recovery/copy.h) */
};

/* The result for one file. */
struct check_file {
    enum check_kind kind;
    uint64_t bytes;
    uint64_t epoch;
    uint64_t first_index, last_index; /* segment: its records; snapshot: last_index is its index */
    uint64_t count;                   /* number of records or nodes */
    uint64_t node_id;                 /* node.conf: the node's id */
    uint64_t good_bytes;              /* segment: offset behind its last good frame */
    bool torn; /* segment: its end is incomplete, and nothing in it says that the missing part was synced */
    struct log_damage damage; /* damage.text is not empty if the file is torn or damaged */
};

/* 0: sound or torn; -EBADMSG: damaged; KV_VERSION: a newer format; -errno, -ENOMEM. */
int check_file(struct disk *disk, const char *name, struct log_progress *progress, struct check_file *ret_file);

/* Finds the copy that is to replace the store at the next start (kvcore/persist/recovery/copy.h): leaves `name` as it is if there is
 * none. -errno. */
int check_find_copy(struct disk *disk, char name[LOG_NAME_BYTES]);

/* Copies the first `length` bytes of a file, and syncs the copy. -errno, -ENOMEM. */
int check_copy(struct disk *from, const char *name, struct disk *to, const char *to_name, uint64_t length);

/* Copies everything that a store needs to start: the newest sound snapshot, the log behind it up to the first damage,
 * and node.conf. -ENODATA: there is nothing to copy; -errno, -ENOMEM. */
int check_repair(struct disk *from, struct disk *to);

#endif
