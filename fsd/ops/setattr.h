/* Turns a setattr of the kernel into a request to the store. Pure.
 *
 * This mount tells the kernel that it takes S_ISUID and S_ISGID off by itself where chown(2), truncate(2) and write(2)
 * have to (FUSE_HANDLE_KILLPRIV_V2); otherwise the kernel would ask for the xattr security.capability before each
 * single write. In return the kernel says when the bits have to go: with a chown, and with a write or truncate by a
 * process without CAP_FSETID. The store takes them off in the same step (drop_setid in docs/reference/protocol.md). If
 * the kernel knows that a file has such bits, it begins a write with a setattr that sets nothing: see ops_inode.c.
 */
#ifndef KV_FSD_OPS_SETATTR_H
#define KV_FSD_OPS_SETATTR_H

#include "kvcore/rpc/request.h"

#include <sys/stat.h>

/* `valid`: FUSE_SET_ATTR_*; 0 only moves the ctime. `drops_setid`: the kernel says that the set-id bits go. */
struct kv_request setattr_request(uint64_t id, const struct stat *attr, int valid, bool drops_setid);

/* Is this change only for the file's owner, or for a process with a capability? Other changes are for everybody who may
 * write to the file. */
bool setattr_needs_owner(int valid);
/* Does it also depend on the asker's groups how the change is carried out? */
bool setattr_needs_groups(const struct stat *attr, int valid);

#endif
