#include "kvcore/store/session/cleanup.h"

#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/fencing.h"

void cleanup_set_callback(struct store *store, void (*on_cleanup)(void *user), void *user)
{
    store->on_cleanup = on_cleanup;
    store->cleanup_user = user;
    if (store->coherence)
        store->coherence->leases.leave_max = cleanup_limit(store);
}

static bool has_work(const struct store *store)
{
    return locks_has_abandoned(&store->locks) || locks_has_abandoned(&store->fencing.expired_locks) ||
           !LIST_EMPTY(&store->fencing.expiring_sessions) || (store->coherence && store->coherence->leases.abandoned) ||
           (store->ended_holds.len && !store->is_replica && store_may_log(store));
}

void cleanup_schedule(struct store *store)
{
    if (store->on_cleanup && has_work(store))
        store->on_cleanup(store->cleanup_user);
}

bool cleanup_step(struct store *store)
{
    locks_purge(&store->locks, CLEANUP_SLICE);
    locks_purge(&store->fencing.expired_locks, CLEANUP_SLICE);
    if (!LIST_EMPTY(&store->fencing.expiring_sessions))
        fencing_expire_locks(store, LIST_FIRST(&store->fencing.expiring_sessions), CLEANUP_SLICE);
    if (store->coherence)
        leases_purge(&store->coherence->leases, CLEANUP_SLICE);
    store_end_postponed(store);
    return has_work(store);
}
