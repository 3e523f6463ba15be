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

struct asker {
    pid_t pid;
    uid_t uid;
    uint64_t capabilities; /* capabilities(7) that are effective in the process's user namespace */
    bool elsewhere;        /* in another user namespace: they hold only for files whose owner and group it maps */
    struct bytes groups;   /* as in a request; borrows fs.groups until the next asker_look */
};

/* Finds out who sent the request. Slow: it reads /proc. */
void asker_look(fuse_req_t req, struct asker *ret_asker);
/* Has the asker this capability (CAP_*) for the whole system? */
static inline bool asker_can(const struct asker *asker, unsigned capability)
{
    return !asker->elsewhere && asker->capabilities >> capability & 1;
}
/* Has the asker this capability for this file? From another user namespace that depends on the file's owner and group,
 * and is slow to find out. */
bool asker_can_for(const struct asker *asker, unsigned capability, const struct stat *file);
bool asker_in_group(const struct asker *asker, gid_t gid);
/* asker_look and asker_can in one, for a caller that needs no more. Slow. */
bool asker_is_capable(fuse_req_t req, unsigned capability);

/* Makes the store refuse the request (EPERM) unless the asker owns the node. Does nothing for root, or where the mount
 * shows another owner than the store's (-o uid=). */
void asker_must_own(fuse_req_t req, struct kv_request *request);
/* Completes call->second, a change of a node's mode, owner or ACL, with the conditions under which the store may carry
 * it out: the asker must own the node, or have the capability for the change. S_ISGID is dropped where the asker is not
 * in the node's group, unless the asker has CAP_FSETID. Returns the request to send first: call->second, or for an
 * asker in another user namespace a stat of the node. Slow. Borrows fs.groups. */
const struct kv_request *asker_entitle(struct fs_call *call);

#endif
