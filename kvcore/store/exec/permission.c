#include "kvcore/store/exec/permission.h"

#include "kvcore/base/error.h"
#include "kvcore/store/state/effective_perm.h"

/* Mounts do not report opens. A mount may have the inode open until it replies to the in-use query about it
 * (inuse_queries.h), or after a restart until it has finished reclaiming. */
static bool may_have_open(const struct store *store, const struct session *session, uint64_t id)
{
    const struct inuse_client *queries = &session->lease_client.inuse;
    return radix_find(&session->held, id) || (session->resumable && session->resumable->awaiting_reclaim) ||
           (queries->joined && (uintptr_t)radix_find(&store->queried_inodes, id) > queries->last_replied);
}

enum permission permission_on_inode(const struct store *store, const struct session *session, const struct inode *inode,
                                    enum permission enough)
{
    if (!inode || (inode_nlink(inode) == 0 && !may_have_open(store, session, inode->id)))
        return PERM_NONE;
    return effective_perm_of_inode(session->non_admin, inode, enough);
}

int permission_deny(struct kv_reply *reply, enum kv_op op, const struct user *user, enum permission perm,
                    struct bytes key)
{
    const char *name = permission_name(perm < PERM_READ ? PERM_READ : perm);
    if (!key.len)
        return kv_reply_fail(reply, -EACCES, "%s: user %s lacks the permission '%s' there", kv_op_info(op)->name,
                             user->name, name);
    int shown = key.len < 128 ? (int)key.len : 128;
    const char *ellipsis = key.len > 128 ? "..." : "";
    /* All keys of a Redis command are checked for `read` first, although the command may need `write`. */
    if (op == KV_OP_RESP && perm <= PERM_READ)
        return kv_reply_fail(reply, -EACCES, "%s: user %s has no permission for '%.*s%s'", kv_op_info(op)->name,
                             user->name, shown, key.data, ellipsis);
    return kv_reply_fail(reply, -EACCES, "%s: user %s lacks the permission '%s' for '%.*s%s'", kv_op_info(op)->name,
                         user->name, name, shown, key.data, ellipsis);
}
