/* Checks the invariants of a store's lease table and lock tables. Call it between requests. */
#ifndef KV_TESTS_SUPPORT_STORE_INVARIANTS_H
#define KV_TESTS_SUPPORT_STORE_INVARIANTS_H

#include "kvcore/coherence/leases_invariants.h"
#include "kvcore/locks/locks_invariants.h"
#include "kvcore/store/exec/store.h"

static inline void store_check_tables(const struct store *store)
{
    locks_check_invariants(&store->locks);
    locks_check_invariants(&store->fencing.expired_locks);
    if (store->coherence)
        leases_check_invariants(&store->coherence->leases);
}

#endif
