/* Epochs of a store: how a start avoids giving ids and indexes a second time.
 *
 * A store may come back with less than it had: power failed before the last changes were synced, the store keeps only
 * snapshots, or somebody put a backup back. Programs and mounts still know ids and indexes of lost nodes and changes,
 * and must not find something else under them. So node.conf has two marks, one for ids and one for indexes, which move
 * ahead in large steps. Every id and index that was ever given lies below its mark.
 *
 * A start that cannot prove that it has everything begins a new epoch behind the marks. There are two proofs: the last
 * run ended in order, with this very index; or the process was killed while its log was sound, and the machine has not
 * restarted since. If node.conf is a copy, the original may have passed its marks since: then the epoch begins at a
 * random place behind them.
 *
 * THE FIRST RECORD of an epoch says that it begins, at which index the previous one has ended, and from which sequence
 * on new ids are given. The indexes between the two were lost or never given. Pure.
 */
#ifndef KV_PERSIST_AOF_EPOCH_H
#define KV_PERSIST_AOF_EPOCH_H

#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/record.h"

enum { EPOCH_SEQUENCES = 1 << 22, EPOCH_INDEXES = 1 << 28 }; /* how far ahead the marks are, at the least */

/* What recovery has found in the data directory. */
struct epoch_found {
    uint64_t epoch;         /* the highest in any record */
    uint64_t index;         /* of the last change; 0: there was none */
    uint64_t next_sequence; /* greater than every id's sequence in the tree */
    uint64_t run;           /* the machine's present run (nodeconf.h) */
    bool whole;             /* there is another proof that it has everything */
};

/* A random place behind `from`, where new ids begin: far enough from those of other copies of the store, and near
 * enough that inode numbers stay below 2^53 for long. */
uint64_t epoch_place(uint64_t from, uint64_t chance);

/* Decides whether the store goes on in its last epoch, and changes `conf` to say so. Save it before any id or index is
 * given. Returns the index of the record that begins the new epoch conf->promised_epoch; 0: the last epoch goes on.
 * `chance`: a random number. */
uint64_t epoch_plan(struct nodeconf *conf, const struct epoch_found *found, uint64_t chance);

/* The same for a member of a shard, which begins an epoch only when it is to lead. Returns whether it has everything.
 * If not, conf->lacks says so until then. */
bool epoch_wait(struct nodeconf *conf, const struct epoch_found *found, uint64_t chance);
/* For a member that begins the epoch `epoch` in a running store. Returns the index of the epoch's first record. `lost`:
 * other nodes may have given any number of ids and indexes of which this one does not know. If that is so, or
 * conf->lacks was set, then ids go on from conf->first_sequence, and `conf` must be saved before the record is
 * written. */
uint64_t epoch_lead(struct nodeconf *conf, const struct epoch_found *found, uint64_t epoch, bool lost, uint64_t chance);

/* What an epoch's first record says about the lasting sessions. */
enum epoch_flag {
    EPOCH_TAKEN_OVER = 1, /* a node begins it that did not lead until then */
    EPOCH_COVERS = 2,     /* the sessions' covers still hold, and this epoch's primary keeps them up */
};

/* Appends the first record of an epoch to `out`. `before`: the last index of the previous epoch; `sequence`: the least
 * one of new ids. -ENOMEM. */
int epoch_record(struct buf *out, uint64_t epoch, uint64_t index, int64_t time_ns, uint64_t before, uint64_t sequence,
                 unsigned flags);
/* Is this the first record of an epoch? */
bool epoch_begins(const struct record *record, uint64_t *ret_before);
/* The least sequence of new ids, by the first record of an epoch; 0: an older kvfs wrote it. */
uint64_t epoch_first_sequence(const struct record *record);
/* Its flags (enum epoch_flag); 0 if an older kvfs wrote it. */
uint64_t epoch_flags(const struct record *record);
/* May this record stand behind the one of index `last`? It has the next index, or begins an epoch there. */
bool epoch_follows(const struct record *record, uint64_t last);

#endif
