/* Fails the request with KV_MOVED, and includes the primary's address if it is known. */
#include "kvcore/store/session/redirect.h"

#include "kvcore/base/error.h"

static int redirect_to_primary(const struct store *store, const char *name, struct kv_reply *reply)
{
    reply->primary = bytes_of(store->blocked_reason ? "" : store->primary);
    if (store->blocked_reason)
        return kv_reply_fail(reply, KV_MOVED, "%s: %s", name, store->blocked_reason);
    if (store->primary[0])
        return kv_reply_fail(reply, KV_MOVED, "%s: this node is a replica; the primary is %s", name, store->primary);
    return kv_reply_fail(reply, KV_MOVED, "%s: " ERROR_NO_PRIMARY_TEXT, name);
}

/* Only the primary has the lock table. */
static bool needs_primary(enum kv_op op)
{
    return kv_op_info(op)->flags & KV_OP_W || op == KV_OP_LOCK || op == KV_OP_GETLOCK || op == KV_OP_LOCKS;
}

int store_check_role(const struct store *store, bool reads_replica, enum kv_op op, struct kv_reply *reply)
{
    const char *name = kv_op_info(op)->name;
    bool writes = kv_op_info(op)->flags & KV_OP_W;
    /* this node may become primary once it has loaded its data */
    if (!store->is_replica || (store->loading && !store->primary[0]))
        return 0;
    if (!reads_replica)
        return redirect_to_primary(store, name, reply);
    if (!needs_primary(op))
        return 0;
    return kv_reply_fail(reply, KV_READONLY, "%s: this node is a replica, which %s; the primary is %s", name,
                         writes ? "is read-only" : "does not have the locks",
                         store->primary[0] ? store->primary : "currently unknown");
}
