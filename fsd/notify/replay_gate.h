/* Replies to the requests of replay_worker.h in the store's place, so that its calls succeed and change nothing.
 *
 *   LOOKUP       on the way to a name follows the mount's records. That of the name itself finds the real file if the
 *                kernel has it, and otherwise a placeholder inode. A name to remove always has the placeholder, and one
 *                to create has nothing. No dentry has a timeout, so every other thread looks the name up again.
 *   GETATTR      leaves the kernel's attributes unchanged.
 *   SETATTR      gets those attributes back, but only while no repair is due, because the kernel stores them unchecked.
 *                The barrier then waits for the worker before it trusts the inode again.
 *   OPEN, REMOVEXATTR   succeed. The OPEN of another thread's execve(2) waits until the worker has closed the file.
 *   MKNOD, MKDIR, UNLINK, RMDIR, RENAME2   succeed after those lookups, which prove that they affect no real inode.
 *
 * If replay_names_needs_check demands it, the lookup of a name first checks the store, under the directory's lock. So
 * the last event of a name never contradicts the store, even if a local program changes the same name.
 *
 * The kernel drops a dentry whose lookup has another result. For a directory, that would break getcwd(3), so the worker
 * looks it up again at once, and programs enter a new one only afterwards (replay_wait.h). Only the error ENOMEM keeps
 * the dentry.
 */
#ifndef KV_FSD_NOTIFY_REPLAY_GATE_H
#define KV_FSD_NOTIFY_REPLAY_GATE_H

#include "fsd/notify/replay_names.h"
#include "fsd/notify/replay_worker.h"

struct replay_gate {
    struct replay_worker worker;
    replay_path_text paths[REPLAY_NAMES]; /* the worker's */
    bool is_checked[REPLAY_NAMES];
    uint64_t written_id;      /* the inode that the worker may open for writing, or 0 */
    uint64_t modified_id;     /* the inode for which the worker has got the reply to a setattr, or 0 */
    int error;                /* why the gate has rejected the step, which the worker's errno does not show; or 0 */
    bool is_own_thread;       /* an earlier STATFS has shown that the kernel reports the workers by their ids */
    unsigned dir_count;       /* the steps for directories so far */
    struct hash_set *mounted; /* see replay_names_scan_mounts; the owner frees it */
    bool scans_mounts;        /* the worker first updates `mounted` */
    int64_t next_scan_ms;     /* until then, `mounted` counts as current */
    int old_thread;           /* the worker of the previous daemon while it may still send requests, or 0 */
};

/* Prepares the worker for a step, which must stay valid until replay_gate_end. Returns 1 if the worker must run, 0 if
 * no program can be watching, or the step's error. */
int replay_gate_begin(struct replay_gate *gate, struct fs *fs, const struct replay_target *target);
/* Call this in the worker's thread. */
void replay_gate_run(struct replay_gate *gate);
/* Call this when the worker has returned. Returns the step's error. */
int replay_gate_end(struct replay_gate *gate);

/* Returns whether the previous daemon's worker still exists. */
bool replay_gate_poll_old_thread(struct replay_gate *gate, struct fs *fs);

/* Returns true if the request must not be dispatched, because it is a worker's or has to wait for one. */
bool replay_gate_serve(struct replay_gate *gate, struct kernel_request *req, const struct fuse_in_header *message);

#endif
