#include "kvcore/store/exec/store_tier.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec/allowance.h"

#include <sys/param.h>

/* --- bounds --- */

uint64_t store_tier_memory_limit(const struct store *store)
{
    return MIN(store->options.memory_bytes_max - store_tier_reserve_bytes(store), store->tier->max_bytes);
}

/* Without this discount, evicting a file that mounts may have open would seem to free nothing (eviction.h). */
uint64_t store_tier_object_bytes(const struct store *store)
{
    uint64_t bytes = store->state.tree->cold.bytes;
    uint64_t queried = store->coherence ? store->coherence->inuse_queries.cold_bytes : 0;
    return bytes - MIN(bytes, queried);
}

uint64_t store_tier_excess_bytes(const struct store *store)
{
    uint64_t bytes = store_tier_object_bytes(store);
    uint64_t share = store_tier_is_emptying(store) ? 0 : store->tier->max_bytes - store_tier_memory_limit(store);
    return bytes - MIN(bytes, share);
}

uint64_t store_tier_unmovable_bytes(const struct store *store)
{
    uint64_t used = store_memory_used(store);
    return store->tier->is_backlog_known ? used - MIN(used, store->tier->backlog_bytes) : 0;
}

const char *store_tier_advice(const struct store *store)
{
    if (store_tier_is_emptying(store))
        return "files that are locked or below user.kv.evict=never do not fit in memory, so the bucket cannot be "
               "emptied; delete some, or raise max-size and maxmemory";
    return "the rest is locked, in use or below user.kv.evict=never; delete keys, or raise max-size";
}

/* --- writes to a full memory --- */

/* The tier leaves a backlog of a quarter of the reserve in memory, so uploads always reduce a large one. */
static bool has_large_backlog(const struct store *store)
{
    const struct store_tier *tier = store->tier;
    if (store_tier_is_emptying(store))
        return false;
    return !tier->is_backlog_known || tier->backlog_bytes > store_tier_reserve_bytes(store) / 2;
}

bool store_tier_is_draining(const struct store *store) { return has_large_backlog(store) && !store->tier->is_stalled; }

bool store_awaits_uploads(const struct store *store, uint64_t bytes)
{
    if (!store->tier || !store_tier_is_draining(store))
        return false;
    uint64_t limit = store_limit(store);
    return bytes <= limit && store_memory_used(store) > limit - bytes;
}

bool store_spares_cold_files(const struct store *store)
{
    return store->tier && has_large_backlog(store) && store_tier_excess_bytes(store) == 0;
}

int exec_await_uploads(struct exec *exec, uint64_t bytes)
{
    struct store *store = exec->store;
    uint64_t limit = store_limit(store);
    bool may_exceed =
        store_used(store) + bytes <= limit + allowance_excess_bytes(store->options.memory_bytes_max, limit);
    bool can_wait = exec->outcome && exec->session && (exec->session->may_yield || exec->session->may_park);
    if (!can_wait || exec->changed)
        return may_exceed ? 0 : -ENOSPC;

    /* A small write adds nothing to the backlog, so a slow bucket should not delay it. */
    if (may_exceed && bytes <= INLINE_BYTES_MAX)
        return 0;

    /* The first write that waits gets the memory that uploads free, so that smaller ones cannot starve it. */
    if (!store->eviction.reserved_for) {
        store->eviction.reserved_for = exec->session->id;
        store->eviction.reserved_bytes = bytes;
    }

    store->tier->awaited_bytes = MAX(store->tier->awaited_bytes, bytes);
    store->tier->write_waits++;
    exec->outcome->awaits_uploads = true;

    /* A transaction or a script may continue after this error, but must then change nothing. */
    return exec->tree->cold.read_error = -EINPROGRESS;
}

/* --- reads of absent bytes --- */

int exec_end_cold_read(struct exec *exec)
{
    bool waits = exec->tree->cold.read_error == -EINPROGRESS && !exec->changed;
    exec->tree->cold.read_error = 0;
    exec->need = (struct memory_need){0};
    exec->outcome->large_reply_bytes = 0;
    exec->outcome->awaits_bucket = waits;
    if (waits)
        return -EINPROGRESS;

    /* A tier replaces the message by the cause. */
    const struct role *role = &exec->store->role;
    const char *name = kv_op_info(exec->request->op)->name;
    if (role->is_replica)
        return kv_reply_fail(
            exec->reply, -EIO,
            "%s: the file's contents are in the bucket, which only the primary reads; the primary is %s", name,
            role->primary[0] ? role->primary : "currently unknown");
    return kv_reply_fail(exec->reply, -EIO,
                         "%s: the file's contents are in a bucket, which only kvcored with that setting can read",
                         name);
}
