/* A mount as its keeper holds it: the device and the journal. */
#ifndef KV_FSD_KEEPER_KEEPER_MOUNT_H
#define KV_FSD_KEEPER_KEEPER_MOUNT_H

#include "fsd/keeper/journal.h"
#include "fsd/keeper/keeper_message.h"

struct keeper_mount {
    struct keeper_message offer; /* has descriptors while the mount is open */
    struct journal journal;
    struct kernel_conn conn;
    int64_t expired_ms;   /* the last end of a lease that has been enforced */
    int64_t inherited_ms; /* the end of the cache lease of the last daemon that has ended */
};

/* Takes the descriptors of a KEEPER_MOUNTED if it succeeds. */
int keeper_mount_open(struct keeper_mount *mount, struct keeper_message *mounted, struct errmsg *errmsg);
/* The kernel disconnects the mount when the last process closes the device. Accepts a closed mount. */
void keeper_mount_close(struct keeper_mount *mount);
bool keeper_mount_is_connected(const struct keeper_mount *mount);

/* Expires the kernel's attributes if the daemon has not renewed its lease, for example because it is stopped. Returns
 * the time of the next check. */
int64_t keeper_mount_enforce_lease(struct keeper_mount *mount, int64_t now_ms);

/* Fails the requests for which a thread of a dead daemon may be waiting. With `is_final`, fails all requests. */
void keeper_mount_fail_requests(struct keeper_mount *mount, bool is_final);

/* For a mount that has had no daemon for timeo. Completes closes and unlocks, and fails interrupted requests, or all
 * requests of a soft mount. Not even SIGKILL ends the wait for a FLUSH, or for a request that has been read. */
void keeper_mount_unblock_callers(struct keeper_mount *mount);

/* Drops the cached names and closes the mount. Then unmounts it if it has auto_unmount, or if `unmounts` is set and
 * kvfs has mounted it. Accepts a closed mount. */
void keeper_mount_end(struct keeper_mount *mount, bool unmounts);
/* Expires all attributes. Call this when a daemon has ended. */
void keeper_mount_expire(struct keeper_mount *mount);

#endif
