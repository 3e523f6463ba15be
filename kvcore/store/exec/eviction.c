#include "kvcore/store/exec/eviction.h"

#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/allowance.h"
#include "kvcore/store/exec/chooser.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/exec/open_inodes.h"
#include "kvcore/store/exec/store_tier.h"
#include "kvcore/store/exec/victim.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

enum {
    DISPLACED_PERCENT = 45,    /* share of the other evictable memory that one growing file or unit may take */
    REMOVALS_PER_RECORD = 100, /* inodes that are expired, reaped or purged in one record */
    /* After this many steps of the clock hand, a request is admitted up to 1/SMALL_SHARE over the limit, and later
     * requests continue the search. Passing a million hot or protected files therefore stalls no request. */
    REQUEST_STEPS = 4096,
    SHRINK_STEPS = 256, /* for each call of eviction_shrink */
    /* A search below a limit that has found nothing is not repeated for one millisecond for each of this many steps. */
    RETRY_STEPS_PER_MS = 2000,
    SHRINK_RETRY_STEPS_PER_MS = 100,
    STEPS_PER_LIMIT = 4 * EVICT_STEPS_PER_VICTIM, /* added to a slice, so that a small write to each limit fits in it */
    FRUITLESS_PASSES = 4,
    SMALL_SHARE = 64,
    GRACE_SHARE = 4, /* while locks are unknown, a directory may exceed its limit by 1/GRACE_SHARE */
    /* 1/BATCH_SHARE of the limit is freed beyond the need, so that not every small write runs twice */
    BATCH_SHARE = 512,
    BATCH_BYTES_MAX = 64 << 10,
    RECOUNT_STEPS_MAX = 1 << 17, /* steps to recount protected memory before a large request is rejected */
};

/* Returns whether eviction for this chooser can reach the inode. */
static bool is_in_scope(const struct chooser *chooser, const struct inode *inode)
{
    return !chooser->limit || inode_is_within(inode, tree_find(chooser->store->state.tree, chooser->limit->id));
}

/* --- requests that cannot fit --- */

/* Returns the directory that is the eviction unit at or above the inode, or NULL. `inode` may be NULL. */
static const struct inode *find_unit(const struct tree *tree, const struct inode *inode)
{
    const struct inode *unit;
    if (!inode || dir_policy_scope(tree, inode, &unit) == SCOPE_NEVER || !inode_is_dir(unit))
        return NULL;
    return dir_policy_scope(tree, unit, &unit) == SCOPE_UNIT ? unit : NULL;
}

/* Finds the unit or large file that the request extends, and the memory that has been evicted for it so far. The unit
 * is the one at or above `last_id`. */
static void find_growing(struct chooser *chooser, uint64_t last_id)
{
    struct store *store = chooser->store;
    const struct tree *tree = store->state.tree;
    uint64_t small = chooser->owner.memory_bytes_max / SMALL_SHARE;
    const struct inode *unit = find_unit(tree, tree_find(tree, last_id));
    const struct inode *file = chooser->need->growing_id ? tree_find(tree, chooser->need->growing_id) : NULL;

    const struct inode *growing = unit;
    if (!unit && file && inode_stored_bytes(file) > small)
        growing = file;
    if (!growing || !is_in_scope(chooser, growing))
        return;

    chooser->growing_id = growing->id;
    chooser->displaced_bytes = (uintptr_t)radix_find(&store->eviction.displaced, growing->id);

    /* A file is not tracked while it is small, so it starts with that share. */
    if (!unit && !chooser->displaced_bytes)
        chooser->displaced_bytes = small;
}

/* Returns the id from the request's last lookup. Call this before analyze_request has sorted the ids. */
static uint64_t last_request_id(const struct store *store)
{
    const struct buf *ids = &store->eviction.request_ids;
    return ids->len ? ((const uint64_t *)ids->data)[ids->len / sizeof(uint64_t) - 1] : ROOT_ID;
}

/* Sorts request_ids, sums their memory, and finds the file or unit that the request extends. */
static void analyze_request(struct chooser *chooser, uint64_t last_id)
{
    struct store *store = chooser->store;
    const struct tree *tree = store->state.tree;
    const uint64_t *ids = (const uint64_t *)store->eviction.request_ids.data;
    size_t count = store->eviction.request_ids.len / sizeof *ids;

    find_growing(chooser, last_id);
    chooser_sort_request_ids(store);

    /* The request's own files cannot be evicted for it. seems_too_large counts the protected ones separately. */
    for (size_t i = 0; i < count; i++) {
        bool is_repeated = i > 0 && ids[i] == ids[i - 1];
        const struct inode *inode = is_repeated ? NULL : tree_find(tree, ids[i]);
        if (!inode || !is_in_scope(chooser, inode) || evict_is_protected(&store->evict, tree, &chooser->owner, inode))
            continue;
        if (inode_is_file(inode))
            chooser->request_bytes += chooser->limit ? file_counts_value_bytes(inode) : inode_stored_bytes(inode);
    }
}

/* Returns the memory of the growing file or unit. This walks the whole unit. */
static uint64_t growing_bytes(const struct chooser *chooser)
{
    const struct inode *top = tree_find(chooser->store->state.tree, chooser->growing_id);
    uint64_t bytes = 0;
    if (!top || !inode_is_dir(top))
        return top ? inode_total_bytes(top) : 0;
    for (const struct dentry *name = inode_dir_dentry(top); name; name = tree_next_in_subtree(top, name))
        bytes += inode_total_bytes(dentry_inode(name));
    return bytes;
}

/* Records that `freed` bytes were evicted for the growing file or unit. A unit is measured once, when it first exceeds
 * the small share: memory that it took before the store was full is not evictable for it, and lowers its allowance. */
static void record_displaced(const struct chooser *chooser, uint64_t freed)
{
    struct eviction *eviction = &chooser->store->eviction;
    const struct inode *growing = tree_find(chooser->store->state.tree, chooser->growing_id);
    uint64_t small = chooser->owner.memory_bytes_max / SMALL_SHARE;
    uintptr_t displaced = chooser->displaced_bytes + freed;
    if (!growing || !displaced)
        return;
    if (inode_is_dir(growing) && chooser->displaced_bytes <= small && displaced > small) {
        uint64_t bytes = growing_bytes(chooser);
        displaced += bytes > displaced ? (bytes - displaced) / 100 * DISPLACED_PERCENT : 0;
    }
    (void)radix_set(&eviction->displaced, &eviction->mem, growing->id, (void *)displaced);
}

/* Returns store_size without the unlinked inodes whose queries will end soon. */
static uint64_t size_after_queries(const struct store *store)
{
    return store_size(store) - (store_used(store) - store_used_after_queries(store));
}

/* Estimates is_too_large from the counts of the clock hand's last pass. In those, unlinked inodes are protected even if
 * they are about to be freed. */
static bool seems_too_large(const struct chooser *chooser)
{
    const struct store *store = chooser->store;
    const struct tree *tree = store->state.tree;
    const struct inode *growing = chooser->growing_id ? tree_find(tree, chooser->growing_id) : NULL;
    uint64_t limit = chooser->owner.memory_bytes_max, need = chooser->need->bytes, displaced = chooser->displaced_bytes;

    uint64_t protected =
        chooser->limit ? chooser->limit->hand.last.protected_bytes : evict_protected_bytes(&store->evict);
    uint64_t allocated = tree->mem.used - tree->mem.retained + tree->cold.bytes;
    uint64_t freed_soon = chooser->limit ? 0 : allocated - size_after_queries(store);
    uint64_t fixed = (protected > freed_soon ? protected - freed_soon : 0) + chooser->request_bytes;
    uint64_t evictable = limit > fixed ? limit - fixed : 0;

    /* A small request is never rejected on an estimate. The search for a victim decides instead. */
    if (displaced + need <= limit / SMALL_SHARE)
        return false;
    if (need > evictable)
        return true;

    /* A unit's files are not in request_ids, so `evictable` still includes the memory that they have displaced. */
    uint64_t others = growing && inode_is_dir(growing) ? evictable : evictable + displaced;
    return displaced && displaced + need > others / 100 * DISPLACED_PERCENT;
}

/* Returns whether the request needs more than eviction can free, or extends a file or unit that has displaced its share
 * of the cache (eviction.h). It recounts the protected memory before it returns true. */
static bool is_too_large(struct chooser *chooser)
{
    struct store *store = chooser->store;
    uint64_t two_passes = 2 * (store->state.tree->inode_count + 1);
    struct dir_limit *limit = chooser->limit;

    /* A limit has no counts before its hand's first pass, so a large request must measure it. */
    bool is_unmeasured = limit && !limit->hand.has_passed &&
                         chooser->displaced_bytes + chooser->need->bytes > limit->max_bytes / SMALL_SHARE;
    if (store->evict.policy == EVICT_NONE || !(is_unmeasured || seems_too_large(chooser)))
        return false;

    uint64_t bytes = chooser->growing_id ? growing_bytes(chooser) : 0;
    if (chooser->displaced_bytes > bytes) /* the file or unit has shrunk */
        chooser->displaced_bytes = bytes;

    /* Protected files may have been removed since they were counted. */
    if (limit && (is_unmeasured || limit->hand.last.protected_bytes))
        evict_scan_below(&store->evict, store->state.tree, &chooser->owner, tree_find(store->state.tree, limit->id),
                         &limit->hand, RECOUNT_STEPS_MAX);
    else if (!limit && evict_protected_bytes(&store->evict))
        evict_scan(&store->evict, store->state.tree, &chooser->owner,
                   two_passes < RECOUNT_STEPS_MAX ? two_passes : RECOUNT_STEPS_MAX);
    return seems_too_large(chooser);
}

/* --- freeing memory --- */

static uint64_t lower(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* Frees inodes that no request can reach any more. Returns false if there are none. */
static bool free_unreachable(struct store *store)
{
    if (store_expire(store, REMOVALS_PER_RECORD) || store_reap(store, REMOVALS_PER_RECORD))
        return true;
    return store->state.ownership.map && !store->runtime.is_purged &&
           store->hooks.purge_slots(store, REMOVALS_PER_RECORD);
}

static uint64_t used_with_need(const struct chooser *chooser)
{
    return store_used_after_queries(chooser->store) + chooser->reserved_bytes + chooser->need->bytes;
}

/* Removes victims until the need fits below `goal`, or the steps are used up. Returns 0 in both cases, so the caller
 * must check the usage. Otherwise returns -EFBIG (is_too_large), -ENOSPC (no victim can be removed) or -EDQUOT (the log
 * has no space). */
static int evict_until(struct chooser *chooser, uint64_t goal, uint64_t steps)
{
    struct store *store = chooser->store;
    int rc = 0;
    while (rc == 0 && steps > 0 && used_with_need(chooser) > goal) {
        /* A victim that was detached frees its memory only when it is reaped. */
        if (store_reap(store, REMOVALS_PER_RECORD)) {
            steps -= chooser->need->slice_steps ? lower(steps, REMOVALS_PER_RECORD) : 0;
            continue;
        }

        if (is_too_large(chooser))
            return -EFBIG;

        /* If there is no victim, dissolving an entry that is in use may provide one. */
        struct inode *victim = evict_next(&store->evict, store->state.tree, &chooser->owner, &steps);
        if (chooser_dissolve_blocked(chooser, !victim && steps > 0) && !victim)
            continue;

        if (victim) {
            chooser_probe_spared(chooser, victim);
            rc = victim_remove(store, victim, NULL);
        } else if (store->evict.exhausted) {
            rc = -ENOSPC;
        }
    }
    return rc;
}

/* Evicts until the need fits below `goal`, or for one slice. Only an uninterrupted search can establish that there is
 * no victim at all, so after several passes without a victim the slice lasts until the next one. */
static int evict_or_yield(struct chooser *chooser, uint64_t goal)
{
    struct store *store = chooser->store;
    struct eviction *eviction = &store->eviction;
    uint64_t steps = chooser->need->slice_steps, index = store->state.index;
    if (!steps || used_with_need(chooser) <= goal)
        return evict_until(chooser, goal, UINT64_MAX);
    bool is_fruitless = eviction->fruitless_steps > FRUITLESS_PASSES * store->state.tree->inode_count;
    int rc = is_fruitless ? evict_until(chooser, used_with_need(chooser) - 1, UINT64_MAX)
                          : evict_until(chooser, goal, steps);
    bool yields = rc == 0 && used_with_need(chooser) > goal;
    eviction->fruitless_steps = yields && store->state.index == index ? eviction->fruitless_steps + steps : 0;
    return yields ? -EINPROGRESS : rc;
}

/* Evicts a small batch beyond the need, or less than the need if the search is long and the excess small. While locks
 * are unknown, allowance_excess_bytes replaces that excess, because scripts are rejected above it. */
static int evict_for(struct chooser *chooser, uint64_t used_before)
{
    const struct store *store = chooser->store;
    uint64_t max = store->options.memory_bytes_max, limit = store_limit(store), batch = limit / BATCH_SHARE;
    bool is_in_grace = sessions_may_reclaim_any(&store->state.sessions);
    limit += is_in_grace ? allowance_excess_bytes(max, limit) : 0;
    int rc = evict_until(chooser, limit - (batch < BATCH_BYTES_MAX ? batch : BATCH_BYTES_MAX), REQUEST_STEPS);
    if (used_with_need(chooser) <= limit)
        return 0;
    /* A store above its limit, after a restart with a lower one for instance, shrinks a little with each write. */
    uint64_t ceiling = limit + (store->evict.last.candidates && !is_in_grace ? allowance_search_bytes(max) : 0);
    return rc < 0 ? rc : evict_or_yield(chooser, used_before > ceiling ? used_before : ceiling);
}

/* Makes room for the need below the store's limit. It evicts only if freeing unreachable inodes is not enough. Returns
 * 0 if the write may proceed, even if that leaves the store above its limit (evict_for). The errors are those of
 * eviction_free_memory. */
static int free_memory(struct store *store, const struct memory_need *need)
{
    struct eviction *eviction = &store->eviction;
    struct chooser chooser = chooser_of(store, need, NULL);
    uint64_t limit = store_limit(store);
    bool evicts = store->evict.policy != EVICT_NONE;
    if (need->bytes > limit)
        return evicts ? -EFBIG : -ENOSPC;

    eviction_end_draining_periods(store);
    chooser.reserved_bytes = lower(eviction_reserved_bytes(eviction, need->session), limit - need->bytes);
    uint64_t before = store_used_after_queries(store) + chooser.reserved_bytes;

    for (size_t freed = 0; used_with_need(&chooser) > limit && free_unreachable(store); freed += REMOVALS_PER_RECORD)
        if (need->slice_steps && freed > need->slice_steps)
            return -EINPROGRESS;
    uint64_t used = store_used_after_queries(store);
    if (used_with_need(&chooser) <= limit)
        return 0;

    /* Even noeviction removes emptied directories, and must know which of them are in use. */
    if (evicts || store->state.tree->emptied.count)
        open_inodes_query(store);

    /* After a restart or a failover, locks and open files are unknown until their holders reconnect. */
    uint64_t grace_limit = limit + allowance_excess_bytes(store->options.memory_bytes_max, limit);
    if (evicts && used + need->bytes <= grace_limit && sessions_may_reclaim_any(&store->state.sessions))
        return 0;

    /* A released lock may have made its file a candidate, and no effect reports that. */
    store->evict.exhausted &= store->locks.held >= eviction->locks_held;
    eviction->locks_held = store->locks.held;

    analyze_request(&chooser, last_request_id(store));
    if (!evicts) {
        store->evict.exhausted = false; /* this search is short */
        return evict_until(&chooser, limit, UINT64_MAX) < 0 ? -ENOSPC : 0;
    }

    uint64_t size = size_after_queries(store);
    int rc = evict_for(&chooser, before);
    if (chooser.growing_id)
        record_displaced(&chooser, size - lower(size, size_after_queries(store)));
    return rc;
}

/* --- below a directory with a limit --- */

/* Removes victims until at most `goal` bytes are charged. Returns -EINPROGRESS if the steps are used up first. */
static int evict_below(struct chooser *chooser, uint64_t goal, uint64_t *steps)
{
    struct store *store = chooser->store;
    const struct tree *tree = store->state.tree;
    struct dir_limit *limit = chooser->limit;
    const struct inode *top = tree_find(tree, limit->id);
    int rc = 0;
    while (rc == 0 && file_counts_bytes(tree, top) > goal) {
        const struct dentry *name = evict_next_below(&store->evict, tree, &chooser->owner, top, &limit->hand, steps);
        if (chooser_dissolve_blocked(chooser, !name && *steps > 0) && !name)
            continue;
        if (!name)
            return *steps ? -ENOSPC : -EINPROGRESS;
        uint64_t files = file_counts_of(top).files;
        store->eviction.current_limit = limit;
        rc = victim_remove(store, dentry_inode(name), name);
        store->eviction.current_limit = NULL;
        limit->evicted += files - file_counts_of(top).files;
    }
    return rc;
}

/* noeviction removes only emptied, implicit directories. Their index rules those out if it is the shorter search. */
static bool may_have_emptied(const struct tree *tree, struct dir_limit *limit)
{
    const struct inode *top = tree_find(tree, limit->id);
    if (tree->emptied.count > file_counts_of(top).files)
        return true;
    for (uint64_t id = 0; radix_next(&tree->emptied, id, &id); id++, limit->hand.fruitless_steps++) {
        const struct inode *dir = tree_find(tree, id);
        if (!dir_count(inode_dir(dir)) && dir_policy_flags(dir) & DIR_IMPLICIT && inode_is_within(dir, top))
            return true;
    }
    return false;
}

/* Like evict_below, but does not soon repeat a long search that has found nothing. */
static int search_below(struct chooser *chooser, uint64_t goal, uint64_t *steps, unsigned retry_steps_per_ms)
{
    struct store *store = chooser->store;
    struct dir_limit *limit = chooser->limit;
    if (limit->exhausted_steps && clock_mono_ms(store->options.clock) - limit->exhausted_ms <
                                      (int64_t)(limit->exhausted_steps / retry_steps_per_ms))
        return -ENOSPC;
    int rc = -ENOSPC;
    if (store->evict.policy != EVICT_NONE || may_have_emptied(store->state.tree, limit)) {
        open_inodes_query(store);
        rc = evict_below(chooser, goal, steps);
    }
    limit->exhausted_steps = rc == -ENOSPC ? limit->hand.fruitless_steps : 0;
    if (rc == -ENOSPC) {
        limit->exhausted_ms = clock_mono_ms(store->options.clock);
        limit->hand.fruitless_steps = 0;
    }
    return rc;
}

/* Evicts a small batch beyond `goal`, so that not every small write runs twice. */
static void evict_batch_below(struct chooser *chooser, uint64_t goal, uint64_t steps_left)
{
    struct dir_limit *limit = chooser->limit;
    size_t limit_count = chooser->store->eviction.limit_charges.len / sizeof(struct limit_charge);
    uint64_t steps = lower(steps_left, SHRINK_STEPS / limit_count); /* the request's limits share these steps */
    uint64_t batch_bytes = lower(limit->max_bytes / BATCH_SHARE, BATCH_BYTES_MAX);
    (void)evict_below(chooser, goal - lower(goal, batch_bytes), &steps);

    /* A search that has run out of steps keeps its stage (evict_next_below). Start the next one at the first stage. */
    limit->hand.fruitless_passes = 0;
}

/* Makes room for need->bytes below `limit`, which must be at least that large. Returns 0 if the write may proceed, or
 * an error of eviction_free_memory. All limits of a request share *steps and *is_analyzed. */
static int free_below(struct store *store, const struct memory_need *need, struct dir_limit *limit, uint64_t last_id,
                      bool *is_analyzed, uint64_t *steps)
{
    struct eviction *eviction = &store->eviction;
    uint64_t before = dir_limit_used(store->state.tree, limit), max = limit->max_bytes;
    uint64_t room = max - need->bytes; /* the highest usage at which the need fits */
    uint64_t reserved = lower(eviction_reserved_below(eviction, limit->id, need->session), room);
    bool evicts = store->evict.policy != EVICT_NONE;
    if (before <= room - reserved)
        return 0;

    /* After a restart or a failover, locks and open files are unknown until their holders reconnect. */
    if (evicts && before <= room + max / GRACE_SHARE && sessions_may_reclaim_any(&store->state.sessions))
        return 0;

    /* The analysis visits every key, and a request may charge many limits. A small charge needs only the sorted ids. */
    struct chooser chooser = chooser_of(store, need, limit);
    bool is_small = need->bytes <= max / SMALL_SHARE;
    if (!*is_analyzed || need->growing_id || !is_small)
        analyze_request(&chooser, last_id);
    *is_analyzed = true;
    liveness_report(LIVENESS_ITEM_BYTES + eviction->request_ids.len);

    /* A directory that is already above its limit frees only as much as the write adds, so that it does not grow. */
    uint64_t goal = evicts && before > max ? before - need->bytes : room - reserved;

    /* As in the store, a small write does not wait for a long search, and later writes continue that. */
    bool may_exceed = evicts && is_small && before + reserved <= room + max / SMALL_SHARE;
    uint64_t unlimited = UINT64_MAX;
    uint64_t *search_steps = need->slice_steps || may_exceed ? steps : &unlimited;
    int rc = is_too_large(&chooser) ? -EFBIG : search_below(&chooser, goal, search_steps, RETRY_STEPS_PER_MS);

    /* If the hand has seen no candidate, there may be no victim at all. The write must then yield, or finish the search
     * if it cannot yield. */
    if (!limit->hand.last.candidate_bytes && !limit->hand.current.candidate_bytes)
        may_exceed = false;
    if (rc == -EINPROGRESS && !may_exceed && !need->slice_steps)
        rc = search_below(&chooser, goal, &unlimited, RETRY_STEPS_PER_MS);

    if (rc == -EINPROGRESS && may_exceed)
        rc = 0;
    else if (rc == 0 && evicts)
        evict_batch_below(&chooser, goal, *steps);

    uint64_t used = dir_limit_used(store->state.tree, limit);
    if (chooser.growing_id)
        record_displaced(&chooser, before - used);

    /* The first write that yields keeps the room that it has freed, so that other writes cannot starve it. */
    if (rc == -EINPROGRESS && (!eviction->reserved_for || eviction->reserved_for == need->session)) {
        eviction->reserved_for = need->session;
        eviction->reserved_charge = (struct limit_charge){limit->id, max - lower(max, used)};
    }
    return rc != -EINPROGRESS && used <= room ? 0 : rc; /* a reservation never makes a write fail */
}

/* Makes room below every limit that the request charges. See eviction_free_memory for the results. */
static int free_below_limits(struct store *store, struct memory_need *need)
{
    const struct limit_charge *sums = (const struct limit_charge *)store->eviction.limit_charges.data;
    size_t count = store->eviction.limit_charges.len / sizeof *sums;
    uint64_t largest = 0, steps = (need->slice_steps ? need->slice_steps : REQUEST_STEPS) + count * STEPS_PER_LIMIT;
    uint64_t last_id = last_request_id(store);
    bool is_analyzed = false;

    /* Expired files are removed before any victim, as in the store. */
    for (size_t freed = 0; freed < REQUEST_STEPS && store_has_expired(store); freed += REMOVALS_PER_RECORD)
        store_expire(store, REMOVALS_PER_RECORD);

    /* The first pass evicts nothing, so that a charge that can never fit fails before any file is lost. */
    for (size_t i = 0; i < 2 * count; i++) {
        struct dir_limit *limit = radix_find(&store->state.tree->limits, sums[i % count].limit_id);
        if (!limit || dir_limit_is_removed(store->state.tree, limit)) /* its directory has just expired */
            continue;

        need->limit_id = limit->id;
        need->bytes = sums[i % count].bytes;
        largest = need->bytes > largest ? need->bytes : largest;
        if (need->bytes > limit->max_bytes)
            return -EFBIG;

        bool is_first_pass = i < count;
        int rc = is_first_pass ? 0 : free_below(store, need, limit, last_id, &is_analyzed, &steps);
        if (rc < 0)
            return rc;
    }

    need->bytes = largest;
    return 0;
}

/* Evicts for up to `steps` from a directory that is above its limit. */
static int shrink_below(struct store *store, struct dir_limit *limit, uint64_t steps)
{
    if (dir_limit_used(store->state.tree, limit) <= limit->max_bytes ||
        dir_limit_is_removed(store->state.tree, limit) || sessions_may_reclaim_any(&store->state.sessions))
        return 0;
    const struct memory_need nothing = {0};
    struct chooser chooser = chooser_of(store, &nothing, limit);
    store->eviction.request_ids.len = 0;
    return search_below(&chooser, limit->max_bytes, &steps, SHRINK_RETRY_STEPS_PER_MS);
}

int eviction_shrink_limits(struct store *store)
{
    struct eviction *eviction = &store->eviction;
    struct dir_limit *limit =
        store->evict.policy == EVICT_NONE ? NULL : dir_limit_next(store->state.tree, eviction->shrunk_id);
    if (!limit || shrink_below(store, limit, SHRINK_STEPS) != -EINPROGRESS)
        eviction->shrunk_id = limit ? limit->id : 0;
    return limit ? -EINPROGRESS : 0;
}

void eviction_repay_overdraft(struct store *store)
{
    const struct tree *tree = store->state.tree;
    struct buf *overdrawn = &store->eviction.overdrawn;
    for (size_t i = 0; i < overdrawn->len / sizeof(uint64_t); i++) {
        struct dir_limit *limit = radix_find(&tree->limits, ((const uint64_t *)overdrawn->data)[i]);
        if (!limit)
            continue;
        limit->is_overdrawn = false;
        uint64_t used = dir_limit_used(tree, limit), excess = used - lower(used, limit->max_bytes);
        if (store->evict.policy != EVICT_NONE) /* the work is proportional to the script's own */
            (void)shrink_below(store, limit, REQUEST_STEPS + excess / NAME_CHARGE_BYTES * EVICT_STEPS_PER_VICTIM);
    }
    overdrawn->len = 0;
}

struct dir_limit *eviction_tightest_limit(const struct store *store, const struct inode *inode,
                                          uint64_t *ret_available_bytes)
{
    const struct tree *tree = store->state.tree;
    struct dir_limit *tightest = NULL;
    for (struct dir_limit *limit = dir_limit_above(tree, inode); limit; limit = dir_limit_outer(tree, limit)) {
        uint64_t kept = dir_limit_used(tree, limit) - eviction_evictable_bytes(store, limit);
        uint64_t available = limit->max_bytes - lower(limit->max_bytes, kept);
        if (tightest && available >= *ret_available_bytes)
            continue;
        tightest = limit;
        *ret_available_bytes = available;
    }
    return tightest;
}

/* --- the store's limit --- */

/* Returns whether the oldest query may need a message from this client. That is its own reply, or its acknowledgement
 * of a recall: another mount replies only after its earlier requests have returned (fsd/cache/inuse_replies.h). */
static bool may_block_queries(const struct store *store, const struct lease_client *client)
{
    if (client->wait_queue.count || client->advisory_queue.count)
        return true;
    const struct inuse_batch *oldest = inuse_queries_oldest(&store->coherence->inuse_queries);
    return client->inuse.joined && client->inuse.last_replied < oldest->number;
}

/* Returns whether the write must yield until the unlinked inodes are within their allowance again. Yielding pauses the
 * connection, so it would deadlock a client that blocks the queries. Each retry of the write checks this again. */
static bool must_wait_for_queries(const struct store *store, const struct memory_need *need)
{
    uint64_t used = store_used(store);
    if (!need->slice_steps || used + need->bytes <= store_limit(store))
        return false;
    if (store_used_after_queries(store) == used)
        return false;
    return !may_block_queries(store, need->lease_client);
}

int eviction_free_memory(struct store *store, struct memory_need *need)
{
    struct eviction *eviction = &store->eviction;
    entries_dissolve_around_configured(store);
    if (need->limit_id)
        return free_below_limits(store, need);

    store_release_overdue(store);
    int rc = free_memory(store, need);
    if (rc == 0 && must_wait_for_queries(store, need)) {
        need->lease_client->inuse.paused_ms = clock_mono_ms(store->options.clock);
        rc = -EINPROGRESS;
    }

    /* The first write that yields keeps the memory that it has freed, so that other writes cannot starve it. */
    uint64_t limit = store_limit(store), free_bytes = limit - lower(limit, store_used(store));
    if (rc == -EINPROGRESS && (!eviction->reserved_for || eviction->reserved_for == need->session)) {
        eviction->reserved_for = need->session;
        eviction->reserved_bytes = free_bytes;
    }

    /* A reservation makes a write evict or yield, but never fail. */
    bool has_failed = rc < 0 && rc != -EINPROGRESS;
    return has_failed && eviction->reserved_bytes && need->bytes <= free_bytes ? 0 : rc;
}

/* store_used discounts victims that mounts still hold only up to a share of the limit, which may now be far smaller
 * than they are. */
static bool is_over_limit_without_victims(const struct store *store)
{
    const struct mem *mem = &store->state.tree->mem;
    uint64_t queried = store->coherence ? store->coherence->inuse_queries.bytes : 0;
    uint64_t used = mem->used - mem->retained + (store->tier ? store_tier_excess_bytes(store) : 0);
    return used > store_limit(store) + queried + eviction_draining_bytes(&store->eviction);
}

int eviction_shrink(struct store *store)
{
    if (store->evict.policy == EVICT_NONE)
        return 0;

    /* After a restart or a failover, locks and open files are unknown until their holders reconnect. */
    if (sessions_may_reclaim_any(&store->state.sessions))
        return -EAGAIN;

    /* If only held victims exceed the limit, the mounts will release them, so no more eviction is needed. */
    eviction_end_draining_periods(store);
    if (!is_over_limit_without_victims(store))
        return store_used(store) > store_limit(store) ? -EAGAIN : 0;

    /* Unreachable inodes and uploads free memory without the loss of a file, so they precede any victim. */
    if (free_unreachable(store))
        return -EINPROGRESS;
    if (store_awaits_uploads(store, 0))
        return -EAGAIN;

    open_inodes_query(store);
    const struct memory_need nothing = {0};
    struct chooser chooser = chooser_of(store, &nothing, NULL);
    uint64_t steps = SHRINK_STEPS;
    store->eviction.request_ids.len = 0;
    store->evict.exhausted = false;

    /* A detached victim ends the batch, because its memory counts as used until the next call has reaped it. */
    while (steps > 0 && !store_is_reaping(store) && is_over_limit_without_victims(store)) {
        struct inode *victim = evict_next(&store->evict, store->state.tree, &chooser.owner, &steps);
        if (chooser_dissolve_blocked(&chooser, !victim && steps > 0) && !victim)
            continue;
        if (victim && victim_remove(store, victim, NULL) < 0)
            return -EAGAIN;
        if (!victim && store->evict.exhausted)
            return 0;
        store->eviction.fruitless_steps = victim ? 0 : store->eviction.fruitless_steps + SHRINK_STEPS;
    }

    /* Only an uninterrupted search sets `exhausted`, so a long one without a victim also ends the shrinking. */
    if (store->eviction.fruitless_steps <= FRUITLESS_PASSES * store->state.tree->inode_count + REQUEST_STEPS)
        return -EINPROGRESS;
    store->eviction.fruitless_steps = 0;
    return 0;
}
