/* The process that sent a request, and what it may do.
 *
 * The kernel checks permissions by the attributes that it saw last. When another mount changes a file, the kernel is
 * told. It then fetches the attributes anew before it checks the mode's bits, but not before it checks the owner or the
 * group. So a file's former owner could still change the mode of a file that belongs to root now. Where only the owner
 * or a member of the group may do something, the request therefore says who asks, and the store checks that against the
 * node as it is now (if_owner and groups in docs/reference/protocol.md).
 */
#ifndef KV_FSD_OPS_CALLER_H
#define KV_FSD_OPS_CALLER_H

#include "fsd/request/fs.h"

struct caller_info {
    pid_t pid;
    uid_t uid;
    uint64_t capabilities; /* capabilities(7) that are effective in the process's user namespace */
    bool in_other_userns;  /* in another user namespace: they hold only for files whose owner and group it maps */
    struct bytes groups;   /* as in a request; borrows fs.groups until the next caller_identify */
};

/* Finds out who sent the request. Slow: it reads /proc. */
void caller_identify(fuse_req_t req, struct caller_info *ret_caller);
/* Has the asker this capability (CAP_*) for the whole system? */
static inline bool caller_has_cap(const struct caller_info *caller, unsigned capability)
{
    return !caller->in_other_userns && caller->capabilities >> capability & 1;
}
/* Has the asker this capability for this file? From another user namespace that depends on the file's owner and group,
 * and is slow to find out. */
bool caller_has_cap_for(const struct caller_info *caller, unsigned capability, const struct stat *file);
bool caller_in_group(const struct caller_info *caller, gid_t gid);
/* caller_identify and caller_has_cap in one, for a caller that needs no more. Slow. */
bool caller_is_capable(fuse_req_t req, unsigned capability);

/* Makes the store refuse the request (EPERM) unless the asker owns the node. Does nothing for root, or where the mount
 * shows another owner than the store's (-o uid=). */
void caller_require_owner(fuse_req_t req, struct kv_request *request);
/* Completes call->second, a change of a node's mode, owner or ACL, with the conditions under which the store may carry
 * it out: the asker must own the node, or have the capability for the change. S_ISGID is dropped where the asker is not
 * in the node's group, unless the asker has CAP_FSETID. Returns the request to send first: call->second, or for an
 * asker in another user namespace a stat of the node. Slow. Borrows fs.groups. */
const struct kv_request *caller_add_conditions(struct fs_call *call);

#endif
