#include "kvcore/store/session/cleanup.h"

#include "kvcore/base/check.h"
#include "kvcore/store/exec/exec.h"

void cleanup_set_callback(struct store *store, void (*on_cleanup)(void *user), void *user)
{
    store->on_cleanup = on_cleanup;
    store->cleanup_user = user;
    if (store->coherence)
        store->coherence->leases.leave_max = cleanup_limit(store);
}

bool cleanup_has_work(const struct store *store)
{
    return locks_has_abandoned(&store->locks) || locks_has_abandoned(&store->fencing.expired_locks) ||
           !LIST_EMPTY(&store->fencing.expiring_sessions) || (store->coherence && store->coherence->leases.abandoned) ||
           (store->ended_holds.len && !store->role.is_replica && store_may_log(store));
}

void cleanup_schedule(struct store *store)
{
    if (store->on_cleanup && cleanup_has_work(store))
        store->on_cleanup(store->cleanup_user);
}

void cleanup_postpone_holds(struct store *store, struct session *session)
{
    if (session->held.count && (session->held.count > cleanup_limit(store) || !store_may_log(store)) &&
        buf_append(&store->ended_holds, &session->held, sizeof session->held) == 0)
        session->held = (struct radix){0};
}

/* Pops the last entry of store->ended_holds. Returns false if there is none. */
static bool pop_ended_holds(struct store *store, struct radix *ret_held)
{
    if (store->ended_holds.len == 0) {
        buf_close(&store->ended_holds);
        return false;
    }
    store->ended_holds.len -= sizeof *ret_held;
    memcpy(ret_held, store->ended_holds.data + store->ended_holds.len, sizeof *ret_held);
    return true;
}

void cleanup_drop_holds(struct store *store)
{
    for (struct radix held; pop_ended_holds(store, &held);)
        radix_close(&held, &store->state.tree->mem);
}

void cleanup_release_holds(struct store *store)
{
    size_t left = cleanup_limit(store);
    for (struct radix held; left > 0 && pop_ended_holds(store, &held);) {
        struct exec exec = exec_begin_internal(store);
        left -= exec_release_held(&exec, &held, left);
        exec_end(&exec);
        if (held.count)
            CHECK(buf_append(&store->ended_holds, &held, sizeof held) == 0); /* reuses the popped entry's space */
    }
}
