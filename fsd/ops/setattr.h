/* Converts a FUSE setattr to a store request. Does no I/O.
 *
 * The mount announces that it clears S_ISUID and S_ISGID itself where chown(2), truncate(2) and write(2) require it
 * (FUSE_HANDLE_KILLPRIV_V2). Otherwise the kernel would fetch the xattr security.capability before every write. The
 * kernel then flags the requests that must clear the bits: a chown, and a write or truncate by a process without
 * CAP_FSETID. The store clears them atomically with the operation (drop_setid in docs/dev/operations.md). If the
 * kernel's cached mode has such bits, it sends an empty setattr before a write: see ops_inode.c.
 */
#ifndef KV_FSD_OPS_SETATTR_H
#define KV_FSD_OPS_SETATTR_H

#include "kvcore/rpc/request.h"

#include <sys/stat.h>

/* Builds the request. `valid` is a mask of FATTR_*, and 0 updates only the ctime. `drops_setid` is true if the
 * kernel requires the set-id bits to be cleared. */
struct kv_request setattr_request(uint64_t id, const struct stat *attr, int valid, bool drops_setid);

/* Returns whether the change requires ownership of the file or a capability. Other changes need only write
 * permission. */
bool setattr_needs_owner(int valid);
/* Returns whether the outcome also depends on the caller's groups. */
bool setattr_needs_groups(const struct stat *attr, int valid);

#endif
