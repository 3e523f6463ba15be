/* A snapshot is the whole tree of one instant in a file `snapshot-<index>.rdb`. It is taken while the store serves
 * requests, and without fork(2). docs/reference/formats.md has the bytes.
 *
 * TAKING ONE. The store's thread walks the nodes by id in slices (snapshot_slice) and encodes them into blocks. Another
 * thread writes the blocks (snapshot_write), ends the file with fsync, renames it into place and syncs the directory.
 * If a node that the walk has not reached is about to change, it is encoded first, as it was (the tree's watcher is
 * called). Long values are shared by reference. Waiting blocks are bounded: beyond the bound the walk waits for the
 * writer, and only nodes that are about to change are still added.
 *
 *   snapshot_start ─> [ snapshot_slice ... ]  ‖  [ snapshot_write ... ] ─> snapshot_end
 *
 * A snapshot gets its name only when it is complete and synced. An aborted one leaves a `.tmp`, which snapshot_write or
 * snapshot_end removes. If the process was killed, leftovers_remove does so at the next start.
 */
#ifndef KV_PERSIST_SNAPSHOT_SNAPSHOT_H
#define KV_PERSIST_SNAPSHOT_SNAPSHOT_H

#include "kvcore/base/buf.h"
#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/corruption.h"
#include "kvcore/tree/tree.h"

struct snapshot_info {
    uint64_t epoch;  /* of the last record in the snapshot, and no later one: feed.h compares logs by it */
    uint64_t index;  /* index of that record */
    int64_t time_ns; /* time of the last change in the snapshot */
    uint64_t nodes;
    uint64_t bytes; /* size of the file */
};

struct snapshot;

/* Begins a snapshot of the tree as it is now. `info` has epoch, index and time. The snapshot is the tree's only watcher
 * until it ends. -EBUSY: the tree has a watcher already. -errno, -ENOMEM. Opens no file yet. */
int snapshot_start(struct tree *tree, struct disk *disk, const struct snapshot_info *info,
                   struct snapshot **ret_snapshot);

enum snapshot_state {
    SNAPSHOT_WALKING, /* call again */
    SNAPSHOT_WAITING, /* the writer is behind: call again when snapshot_write has returned */
    SNAPSHOT_WALKED,  /* everything is in blocks, and the tree is no longer watched */
};

/* The owner can add notes to the snapshot, piece by piece. Begin right after snapshot_start, and end before the first
 * snapshot_slice. snapshot_put_notes returns SNAPSHOT_WALKING or SNAPSHOT_WAITING; a negative error: the snapshot has
 * failed, end it. */
void snapshot_begin_notes(struct snapshot *snapshot);
int snapshot_put_notes(struct snapshot *snapshot, struct bytes notes);
void snapshot_end_notes(struct snapshot *snapshot);

/* Called by the store's thread: encodes about `bytes` of nodes. Returns an enum snapshot_state; a negative error: the
 * snapshot has failed, end it. */
int snapshot_slice(struct snapshot *snapshot, uint64_t bytes);

/* Called by the other thread: writes the finished blocks. 0: more will follow; 1: the snapshot is safely on disk under
 * its name; negative: it has failed. */
int snapshot_write(struct snapshot *snapshot);

/* Aborts the snapshot; either thread may call this. The next snapshot_write removes the unfinished file and returns
 * -ECANCELED, as the next snapshot_slice does. */
void snapshot_abort(struct snapshot *snapshot);

/* Size of the blocks that wait for the writer. */
uint64_t snapshot_waiting_bytes(struct snapshot *snapshot);
/* The most memory that the snapshot takes beside the tree: its blocks, and the previous state of nodes that have
 * changed since. That is more than a few MiB only if nodes change faster than the disk writes; the caller can then
 * delay the changes. */
uint64_t snapshot_cost_bytes(struct snapshot *snapshot);

/* ROOM ON THE DISK. The longest file that a snapshot of the tree as it is now may become, without notes. It is about
 * what the tree takes in memory: each node, name and chunk is longer there. */
uint64_t snapshot_bytes_max(const struct tree *tree);
/* How many bytes of the file are encoded by now. */
uint64_t snapshot_encoded_bytes(const struct snapshot *snapshot);
/* How much room the file has taken on the disk by now. Either thread may call this. */
uint64_t snapshot_taken_bytes(const struct snapshot *snapshot);

/* Progress: nodes encoded so far, and nodes at the start. */
void snapshot_progress(const struct snapshot *snapshot, uint64_t *ret_done, uint64_t *ret_total);
/* Describes the finished file. Only valid after snapshot_write has returned 1. */
const struct snapshot_info *snapshot_result(const struct snapshot *snapshot);

/* Frees the snapshot in any state. snapshot_write must not be running, and the tree must still exist. This takes long
 * only if the file still has to be removed, because no snapshot_write has returned since the failure. Accepts NULL. */
void snapshot_end(struct snapshot *snapshot);

/* "snapshot-<20 digits>.rdb" */
void snapshot_name(uint64_t index, char name[LOG_NAME_BYTES]);
/* False: the name is not a snapshot's. */
bool snapshot_index_of(const char *name, uint64_t *ret_index);

/* Loads a snapshot into a new tree. -EBADMSG and *ret_damage: the file is damaged; KV_VERSION: its format is newer;
 * -errno, -ENOMEM. `progress` may be NULL. */
int snapshot_load(struct disk *disk, const char *name, struct log_progress *progress, struct tree **ret_tree,
                  struct snapshot_info *ret_info, struct log_corruption *ret_damage);

/* Appends the notes that snapshot_put_notes has stored; does not read the rest of the file. Errors as from
 * snapshot_load. */
int snapshot_notes(struct disk *disk, const char *name, struct buf *out, struct log_corruption *ret_damage);

/* Reads a snapshot and checks everything that can be checked without a tree. Errors as from snapshot_load. */
int snapshot_check(struct disk *disk, const char *name, struct log_progress *progress, struct snapshot_info *ret_info,
                   struct log_corruption *ret_damage);

/* Does the same for a snapshot that comes piece by piece. NULL: no memory. */
struct snapshot_checker *snapshot_checker_new(void);
/* The next bytes. -EBADMSG, KV_VERSION, -ENOMEM. */
int snapshot_checker_put(struct snapshot_checker *checker, struct bytes bytes);
/* That was all of it. -EBADMSG: the snapshot is not complete. `bytes` of the info is 0. */
int snapshot_checker_end(struct snapshot_checker *checker, struct snapshot_info *ret_info);
/* Accepts NULL. */
void snapshot_checker_free(struct snapshot_checker *checker);

#endif
