/* The thread that runs one step of replay_queue.h, by system calls on the mount. replay_gate.h replies to them. */
#ifndef KV_FSD_NOTIFY_REPLAY_WORKER_H
#define KV_FSD_NOTIFY_REPLAY_WORKER_H

#include "fsd/notify/replay_queue.h"
#include "fsd/state/fs.h"

#define REPLAY_WORKER_ALIAS "notify" /* the name in .kvfs by which REPLAY_SELF opens its inode */

enum replay_name { REPLAY_OLD_NAME, REPLAY_NEW_NAME, REPLAY_NAMES };

struct replay_worker {
    /* Set before replay_worker_run, and constant until it returns. */
    struct fs *fs;
    _Atomic(uint32_t) *journaled_thread; /* where the next daemon finds the thread's id; may be NULL */
    struct replay_target target;         /* borrows the paths */

    /* Shared with the event loop. */
    atomic_bool is_recognized;            /* the loop has got a STATFS of the root with this thread's id */
    _Atomic(uint64_t) dirs[REPLAY_NAMES]; /* the inode numbers of the directories whose names a call changes, or 0 */

    /* The results. */
    int thread, error;
};

/* Runs the step in the calling thread, which fs.replay_thread shows meanwhile. */
void replay_worker_run(struct replay_worker *worker);

/* Returns the path that loses or gets its name in this step, or NULL. */
const struct bytes *replay_worker_path(const struct replay_worker *worker, enum replay_name name);

#endif
