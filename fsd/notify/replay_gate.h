/* Replies to the requests of replay_worker.h in the store's place, so that its calls succeed and change nothing.
 *
 *   REMOVEXATTR  succeeds.
 *   SETATTR      gets the unchanged attributes, but only while the kernel's inode is current, because the kernel stores
 *                them unchecked. The barrier then waits for the worker before it trusts the inode again.
 *   LOOKUP       of the name to remove finds a placeholder inode, and that of the name to create finds nothing. Neither
 *                dentry has a timeout, so every other thread looks the name up again, and gets the real one.
 *   MKNOD, MKDIR, UNLINK, RMDIR, RENAME2   succeed after those lookups, which prove that they affect no real inode.
 *
 * Each of those lookups first checks the store, under the directory's lock. So the last event of a name never
 * contradicts the store, even if a local program changes the same name.
 *
 * The kernel drops a dentry whose lookup has another result. For a directory, that would break getcwd(3) and unmount
 * nested mounts, so a directory that the kernel has gets no event for its new name. Only the error ENOMEM keeps the
 * dentry.
 */
#ifndef KV_FSD_NOTIFY_REPLAY_GATE_H
#define KV_FSD_NOTIFY_REPLAY_GATE_H

#include "fsd/notify/replay_worker.h"

struct replay_gate {
    struct replay_worker worker;
    bool is_checked[REPLAY_NAMES];
    uint64_t modified_id; /* the inode for which the worker has got the reply to a setattr, or 0 */
    int error;            /* why the gate has rejected the step, which the worker's errno does not show; or 0 */
    int old_thread;       /* the worker of the previous daemon while it may still send requests, or 0 */
};

/* Prepares the worker for a step, which must stay valid until replay_gate_end. */
void replay_gate_begin(struct replay_gate *gate, struct fs *fs, const struct replay_target *target);
/* Call this when the worker has returned. Returns the step's error. */
int replay_gate_end(struct replay_gate *gate);

/* Returns whether the previous daemon's worker still exists. */
bool replay_gate_poll_old_thread(struct replay_gate *gate, struct fs *fs);

/* Returns true if the request is a worker's, and must not be dispatched. */
bool replay_gate_serve(struct replay_gate *gate, struct kernel_request *req, const struct fuse_in_header *message);

#endif
