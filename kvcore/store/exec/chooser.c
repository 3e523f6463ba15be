#include "kvcore/store/exec/chooser.h"

#include "kvcore/base/liveness.h"
#include "kvcore/store/exec/open_inodes.h"
#include "kvcore/store/exec/store_tier.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

#include <stdlib.h>
#include <sys/param.h>

enum {
    RECENT_MS = 5000, /* see evict_owner.recent_ns */
    REPORT_MS = 3000, /* in which a mount has surely reported a use of a cached file */
    COLD_SHARE = 4,   /* the spared cold files use at most a quarter of the memory */
};

static int compare_ids(const void *a, const void *b)
{
    uint64_t one = *(const uint64_t *)a, other = *(const uint64_t *)b;
    return (one > other) - (one < other);
}

void chooser_sort_request_ids(struct store *store)
{
    const struct buf *ids = &store->eviction.request_ids;
    if (ids->len)
        qsort(ids->data, ids->len / sizeof(uint64_t), sizeof(uint64_t), compare_ids);
}

static uint64_t *blocked_id_of(const struct chooser *chooser)
{
    return chooser->limit ? &chooser->limit->hand.blocked_id : &chooser->store->evict.blocked_id;
}

/* A lock, a working directory or a write keeps its whole entry. The largest such entry is remembered, so that it can be
 * dissolved before an open file is evicted or a write fails. Its contents must therefore not count as protected. */
static enum evict_priority record_blocked(struct chooser *chooser, const struct inode *inode,
                                          enum evict_priority priority)
{
    const struct inode *entry = entries_find_dissolvable(chooser->store, inode);
    if (!entry)
        return priority;
    uint64_t bytes = file_counts_bytes(chooser->store->state.tree, entry);
    if (bytes > chooser->blocked_entry_bytes) {
        *blocked_id_of(chooser) = entry->id;
        chooser->blocked_entry_bytes = bytes;
    }
    return entry == inode ? EVICT_NOT_NOW : priority;
}

bool chooser_dissolve_blocked(struct chooser *chooser, bool is_exhausted)
{
    bool has_dissolved = entries_dissolve_around_configured(chooser->store);
    if (has_dissolved || !is_exhausted || !*blocked_id_of(chooser))
        return has_dissolved;
    has_dissolved = entries_dissolve_blocked(chooser->store, *blocked_id_of(chooser));
    *blocked_id_of(chooser) = 0;
    chooser->blocked_entry_bytes = 0;
    chooser->store->evict.exhausted &= !has_dissolved;
    return has_dissolved;
}

/* After a restart or a failover, the directories are presumed open until all mounts have reported. That excludes units
 * and entries, because a dead host would otherwise stop a cache of them from evicting. noeviction needs no such
 * exception, and has no allowance within which live mounts could report. */
static bool is_open(const struct store *store, const struct inode *inode)
{
    const struct inode *unit;
    if (!open_inodes_has(store, inode->id))
        return false;
    if (store->evict.policy == EVICT_NONE || radix_find(&store->open_inodes.counts, inode->id))
        return true;
    enum evict_scope scope = entries_scope(store, inode, &unit);
    return scope != SCOPE_UNIT && scope != SCOPE_UNIT_MEMBER;
}

/* Returns the next inode below the victim, or NULL. *name is the position, and must be NULL at the start. */
static const struct inode *next_member(struct chooser *chooser, const struct inode *victim, const struct dentry **name)
{
    if (!inode_is_dir(victim))
        return NULL;
    chooser->owner.walked_names++;
    liveness_report(LIVENESS_COMPONENT_BYTES);
    *name = tree_next_in_subtree(victim, *name ? *name : inode_dir_dentry(victim));
    return *name ? dentry_inode(*name) : NULL;
}

/* Ranks a file, unit or entry while the memory is full of bytes that cannot be uploaded. Those are evicted first. A
 * victim that is wholly in the bucket would free almost nothing, and small files could otherwise all be lost. */
static enum evict_priority priority_in_outage(struct chooser *chooser, const struct inode *victim)
{
    const struct inode *unit;
    enum evict_scope scope = entries_scope(chooser->store, victim, &unit);
    if (scope == SCOPE_UNIT_MEMBER)
        return EVICT_NORMAL; /* its unit decides */
    if (scope != SCOPE_UNIT && inode_is_dir(victim))
        return EVICT_RECENT_DIR;

    bool has_cold = false;
    const struct dentry *name = NULL;
    for (const struct inode *inode = victim; inode; inode = next_member(chooser, victim, &name)) {
        if (store_tier_hot_bytes(chooser->store->tier, inode))
            return EVICT_NORMAL;
        has_cold |= inode_cold_bytes(inode) > 0;
    }
    return has_cold ? EVICT_NOT_NOW : EVICT_RECENT_DIR;
}

/* Returns the most memory that a spared victim may use. Each victim gets a part of 1/COLD_SHARE of the evictable
 * memory, in proportion to its size. The spared ones thus cannot fill the memory, however many there are. */
static uint64_t spared_memory_max(const struct chooser *chooser, const struct inode *victim)
{
    const struct store *store = chooser->store;
    const struct tree *tree = store->state.tree;
    uint64_t limit = store_limit(store), fixed = evict_protected_bytes(&store->evict) + chooser->need->bytes;
    double share = (double)file_counts_subtree_bytes(tree, victim) / (double)(file_counts_bytes(tree, tree->root) + 1);
    return (uint64_t)(MIN(share, 1) * (double)(limit - MIN(limit, fixed)) / COLD_SHARE);
}

/* Ranks a file, unit or entry while inodes and small files fill the memory. Returns EVICT_RECENT_DIR for a large cold
 * one, which is then evicted late, because it would free almost no memory. It is evicted as usual once the cache
 * reaches max-size. */
static enum evict_priority priority_by_memory(struct chooser *chooser, const struct inode *victim)
{
    /* Another name of a file may be in an entry, which that file would then keep. */
    if (!inode_is_dir(victim) && (!inode_cold(victim) || inode_nlink(victim) > 1))
        return EVICT_NORMAL;

    /* A member of a unit is ranked with its unit. */
    const struct inode *unit;
    enum evict_scope scope = entries_scope(chooser->store, victim, &unit);
    if (scope == SCOPE_UNIT_MEMBER || (scope != SCOPE_UNIT && inode_is_dir(victim)))
        return EVICT_NORMAL;

    uint64_t bytes = 0, bytes_max = spared_memory_max(chooser, victim);
    bool has_cold = false;
    const struct dentry *name = NULL;
    for (const struct inode *inode = victim; inode; inode = next_member(chooser, victim, &name)) {
        const struct cold *cold = inode_cold(inode);
        bytes += inode_memory_bytes(inode);
        bytes += cold ? sizeof *cold + cold->count * (sizeof(struct cold_extent) + sizeof(struct cold_object)) : 0;
        if (bytes > bytes_max)
            return EVICT_NORMAL;
        has_cold |= cold != NULL;
    }
    return has_cold ? EVICT_RECENT_DIR : EVICT_NORMAL;
}

/* Returns the lowest priority that the inode can have, given what its eviction would free. */
static enum evict_priority priority_with_bucket(struct chooser *chooser, const struct inode *inode)
{
    /* A limit and max-size count cold bytes like any others, so only a search for memory spares them. */
    const struct store *store = chooser->store;
    if (!chooser->need || chooser->limit || store_tier_excess_bytes(store) > 0)
        return EVICT_NORMAL;

    if (store_spares_cold_files(store))
        return priority_in_outage(chooser, inode);
    return store->state.tree->cold.bytes ? priority_by_memory(chooser, inode) : EVICT_NORMAL;
}

/* Returns how late the inode is evicted (kvcore/tree/evict.h). EVICT_NOT_NOW exempts it for now, and EVICT_LOCKED also
 * counts it as protected. If the inode blocks the eviction of an entry, records that for chooser_dissolve_blocked. */
static enum evict_priority priority_of(struct evict_owner *owner, const struct inode *inode)
{
    struct chooser *chooser = (struct chooser *)owner;
    struct store *store = chooser->store;
    const struct buf *request_ids = &store->eviction.request_ids;

    /* A pinned directory must keep its key. An entry around it could never be evicted, and is therefore dissolved. */
    if (inode_is_dir(inode) && store_is_pinned(store, inode)) {
        if (entries_find_dissolvable(store, inode))
            store->evict.configured_id = inode->id;
        return EVICT_LOCKED;
    }

    if (locks_has(&store->locks, inode->id))
        return record_blocked(chooser, inode, EVICT_LOCKED);

    /* A write must not evict the inodes that it has looked up. */
    if (chooser->need && request_ids->len &&
        bsearch(&inode->id, request_ids->data, request_ids->len / sizeof inode->id, sizeof inode->id, compare_ids))
        return record_blocked(chooser, inode, EVICT_NOT_NOW);

    /* An inode must stay while its slot is not open here, or while a cross-shard rename involves it. */
    if (!store_may_remove(store, inode))
        return EVICT_NOT_NOW;

    /* With a bucket, cold files may be spared although they are idle. The clock hand must then keep their age. */
    enum evict_priority least = store->tier ? priority_with_bucket(chooser, inode) : EVICT_NORMAL;
    owner->spares_idle |= least != EVICT_NORMAL;
    if (least == EVICT_NOT_NOW)
        return EVICT_NOT_NOW;

    if (!is_open(store, inode)) {
        enum evict_priority priority = entries_priority(&chooser->spared, inode);
        return priority > least ? priority : least;
    }

    /* An open file is the last resort, after dissolving an entry. An open directory is never evicted. */
    record_blocked(chooser, inode, EVICT_NOT_NOW);
    if (inode_is_dir(inode) || chooser->blocked_entry_bytes)
        return EVICT_NOT_NOW;
    return EVICT_LAST; /* the file may have been closed since the report */
}

/* An embedded mount has no leases, so the inode itself records whether it was probed since its last use. */
static bool is_cached_by_holder(const struct store *store, const struct inode *inode, bool recall)
{
    return store->holder && !(inode->flags & INODE_PROBED) &&
           store->holder->is_cached(store->holder, inode->id, recall);
}

bool chooser_is_cached(const struct store *store, const struct inode *inode)
{
    return (store->coherence && leases_has(&store->coherence->leases, inode->id)) ||
           is_cached_by_holder(store, inode, false);
}

static bool recall_cached(struct store *store, struct inode *inode)
{
    bool was_leased = store->coherence && coherence_recall_attributes(store->coherence, inode->id);
    if (!is_cached_by_holder(store, inode, true))
        return was_leased;
    inode->flags |= INODE_PROBED;
    return true;
}

/* du(1) makes a mount cache everything again, but the mount still reports the first use. So a probe defers an eviction
 * only once after each use, unless the cache turns over too fast for those reports. A directory with contents is used
 * only through those. */
static bool probe_for_lru(struct chooser *chooser, struct inode *inode)
{
    int64_t half_turnover_ns = chooser->owner.now_ns - chooser->store->eviction.recent.start_ns[ENTRY_SHARE / 2];
    bool was_probed = inode->flags & INODE_PROBED, was_cached = recall_cached(chooser->store, inode);
    inode->flags |= INODE_PROBED;
    if (half_turnover_ns < REPORT_MS * 1000000ll)
        return was_cached;
    return was_cached && !was_probed && !(inode_is_dir(inode) && dir_count(inode_dir(inode)));
}

/* The store's LRU hand leaves time between a probe and the eviction. The other hands may return within one request,
 * before the mount can report that a program is using the entry. */
static bool probe(struct evict_owner *owner, struct inode *inode)
{
    struct chooser *chooser = (struct chooser *)owner;
    struct store *store = chooser->store;
    if (store->evict.policy == EVICT_LRU && !chooser->limit)
        return probe_for_lru(chooser, inode);
    if (!recall_cached(store, inode))
        return false;

    bool may_return_soon = chooser->limit || store->evict.policy == EVICT_LFU;
    if (!may_return_soon || entries_is_spared_entry(&chooser->spared, inode))
        return true;
    if (entries_record_probe(store, inode)) {
        entries_find_spared(store, chooser->limit, &chooser->spared);
        owner->has_deferred = true;
    }
    return true;
}

/* Under LFU, one pass of the store's hand can evict most of a small cache. An entry that a mount keeps reading would
 * meanwhile drop out of the spared ones, because only its first use after a probe is visible. The spared entries are
 * therefore probed as often as in ordinary passes. The others keep their leases, which make `probe` spare them. */
void chooser_probe_spared(const struct chooser *chooser, const struct inode *victim)
{
    struct store *store = chooser->store;
    struct eviction *eviction = &store->eviction;
    if (store->evict.policy != EVICT_LFU || !store->state.tree->has_entries)
        return;
    eviction->unprobed_bytes += file_counts_subtree_bytes(store->state.tree, victim);
    if (eviction->unprobed_bytes < chooser->owner.memory_bytes_max / EVICT_STEPS_PER_VICTIM)
        return;
    eviction->unprobed_bytes = 0;
    for (size_t i = 0; i < RECENT_DIRS_MAX && eviction->used_entries[i].id; i++) {
        struct inode *entry = tree_find(store->state.tree, eviction->used_entries[i].id);
        if (entry && entries_is_spared_entry(&chooser->spared, entry))
            recall_cached(store, entry);
    }
}

static void classify(struct evict_owner *owner, const struct inode *entry)
{
    entries_classify(((struct chooser *)owner)->store, entry);
}

static bool is_only_queried(struct evict_owner *owner, const struct inode *inode)
{
    const struct store *store = ((struct chooser *)owner)->store;
    return radix_find(&store->queried_inodes, inode->id) &&
           (uintptr_t)radix_find(&store->holder_counts, inode->id) == 1;
}

struct chooser chooser_of(struct store *store, const struct memory_need *need, struct dir_limit *limit)
{
    int64_t now_ns = clock_real_ns(store->options.clock), recent_ns = now_ns - RECENT_MS * 1000000ll;
    struct chooser chooser = {.owner = {priority_of, probe, classify,
                                        limit ? limit->max_bytes : eviction_capacity(store), recent_ns,
                                        .now_ns = now_ns, .is_only_queried = is_only_queried},
                              .store = store,
                              .need = need,
                              .limit = limit};
    entries_find_spared(store, limit, &chooser.spared);
    return chooser;
}
