#include "kvcore/store/exec/permission.h"

#include "kvcore/base/error.h"
#include "kvcore/store/state/effective_perm.h"

/* The server is not told of an open. A mount may have the node open until it has answered the question about it
 * (inuse_queries.h), or after a restart until it has claimed what it had. */
static bool may_have_open(const struct store *store, const struct session *session, uint64_t id)
{
    const struct inuse_client *party = &session->lease_client.inuse;
    return radix_find(&session->held, id) || (session->resumable && session->resumable->awaiting_reclaim) ||
           (party->joined && (uintptr_t)radix_find(&store->parting, id) > party->last_replied);
}

enum right permission_on_inode(const struct store *store, const struct session *session, const struct inode *inode,
                               enum right enough)
{
    if (!inode || (inode_nlink(inode) == 0 && !may_have_open(store, session, inode->id)))
        return RIGHT_NONE;
    return effective_perm_of_inode(session->non_admin, inode, enough);
}

int permission_deny(struct kv_reply *reply, enum kv_op op, const struct user *user, enum right perm, struct bytes key)
{
    const char *name = right_name(perm < RIGHT_READ ? RIGHT_READ : perm);
    if (!key.len)
        return kv_reply_fail(reply, -EACCES, "%s: user %s lacks the right '%s' there", kv_op_info(op)->name, user->name,
                             name);
    return kv_reply_fail(reply, -EACCES, "%s: user %s lacks the right '%s' for '%.*s%s'", kv_op_info(op)->name,
                         user->name, name, key.len < 128 ? (int)key.len : 128, key.data, key.len > 128 ? "..." : "");
}
