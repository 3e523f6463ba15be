#include "kvcore/store/eviction.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec.h"
#include "kvcore/store/gate.h"
#include "kvcore/store/open_inodes.h"
#include "kvcore/tree/dir.h"

enum {
    GROWING_FILE_PERCENT = 45,
    DRAINING_PERIOD_MS = 1000, /* a victim that is held for two periods is open somewhere, and counts again */
    REMOVED_AT_ONCE = 100,     /* inodes that expire, are reaped or are swept in one record */
    /* After this many steps of the hand a request is admitted up to 1/SMALL_SHARE over the limit, and later requests
     * continue the search. So crossing a million hot or protected files stalls no request. */
    REQUEST_STEPS = 4096,
    SMALL_SHARE = 64,
    GRACE_SHARE = 4,   /* while locks are unknown, the store grows by this part before it evicts */
    BATCH_SHARE = 512, /* this part of the limit is freed beyond the need, so that not every small write runs twice */
    BATCH_BYTES_MAX = 64 << 10,
    SURVEY_STEPS_MAX = 256,      /* after one write */
    RECOUNT_STEPS_MAX = 1 << 17, /* before a large request is rejected */
    UNIT_NAMES_MAX = 4096,       /* a larger unit is detached, which makes every mount look up all names again */
    VICTIM_RECORD_BYTES = 3 * RECORD_NAME_BYTES, /* for each name: its removal, its last key, its directory's marks */
};

/* The store as kvcore/tree/evict.h sees it. */
struct chooser {
    struct evict_owner owner; /* first */
    struct store *store;
    const struct room_need *need;
};

/* --- victims that are about to be freed --- */

void eviction_close(struct eviction *eviction)
{
    radix_close(&eviction->draining[0].sizes, &eviction->mem);
    radix_close(&eviction->draining[1].sizes, &eviction->mem);
}

static void end_draining_periods(struct store *store)
{
    struct eviction *eviction = &store->eviction;
    int64_t now_ms = clock_mono_ms(store->options.clock);
    int64_t periods = (now_ms - eviction->period_ms) / DRAINING_PERIOD_MS;
    for (int64_t i = 0; i < periods && i < 2; i++) {
        radix_close(&eviction->draining[1].sizes, &eviction->mem);
        eviction->draining[1] = eviction->draining[0];
        eviction->draining[0] = (struct draining){0};
        eviction->period_ms = now_ms;
    }
}

static void begin_draining(struct store *store, uint64_t id)
{
    struct draining *draining = &store->eviction.draining[0];
    uintptr_t bytes = node_memory_bytes(tree_find(store->state.tree, id));
    end_draining_periods(store);
    if (!radix_find(&draining->sizes, id) && radix_set(&draining->sizes, &store->eviction.mem, id, (void *)bytes) == 0)
        draining->bytes += bytes;
}

void eviction_note_effect(struct store *store, const struct effect *effect, bool by_store)
{
    struct eviction *eviction = &store->eviction;
    if (effect->kind == EFFECT_CREATE)
        evict_born(&store->evict, store->state.tree, effect->ret_node);
    else if (effect->ret_held && by_store && store->evict.policy != EVICT_NONE)
        begin_draining(store, effect->ret_held);
    for (size_t i = 0; effect->kind == EFFECT_RELEASE && i < 2; i++)
        eviction->draining[i].bytes -=
            (uintptr_t)radix_remove(&eviction->draining[i].sizes, &eviction->mem, effect->id);
}

/* --- what the store knows about a candidate --- */

static enum evict_priority priority_of(struct evict_owner *owner, const struct node *node)
{
    const struct chooser *chooser = (struct chooser *)owner;
    const struct store *store = chooser->store;
    for (size_t i = 0; chooser->need && i < ROOM_SUBJECTS; i++)
        if (chooser->need->subjects[i] == node->id)
            return EVICT_NEVER;
    if (locks_has(&store->locks, node->id) || !gate_is_open(store, node))
        return EVICT_NEVER;
    if (!open_inodes_has(store, node->id))
        return EVICT_NORMAL;
    return node_is_dir(node) ? EVICT_NEVER : EVICT_LAST; /* the file may have been closed since the report */
}

/* An embedded mount has no leases, so the inode itself records whether it was probed since its last use. */
static bool is_cached_by_keeper(const struct store *store, const struct node *node, bool recall)
{
    return store->keeper && !(node->flags & NODE_PROBED) && store->keeper->is_cached(store->keeper, node->id, recall);
}

static bool is_cached(const struct store *store, const struct node *node)
{
    return (store->coherence && leases_has(&store->coherence->leases, node->id)) ||
           is_cached_by_keeper(store, node, false);
}

static bool probe(struct evict_owner *owner, struct node *node)
{
    struct store *store = ((struct chooser *)owner)->store;
    bool was_leased = store->coherence && coherence_recall_attributes(store->coherence, node->id);
    if (!is_cached_by_keeper(store, node, true))
        return was_leased;
    node->flags |= NODE_PROBED;
    return true;
}

static struct chooser chooser_of(struct store *store, const struct room_need *need)
{
    return (struct chooser){{priority_of, probe, store_limit(store)}, store, need};
}

/* --- removing a victim --- */

/* Counts the names of a victim, or those in it. Stops above UNIT_NAMES_MAX. */
static uint64_t count_names(const struct node *victim)
{
    uint64_t count = 0;
    if (!node_is_dir(victim))
        return node_nlink(victim);
    for (const struct dentry *name = node_dir_dentry(victim); name && count <= UNIT_NAMES_MAX; count++)
        name = tree_next_below(victim, name);
    return count;
}

/* Removes a directory and its contents, deepest names first. */
static int remove_subtree(struct exec *exec, const struct node *top)
{
    const struct node *dir = top, *end = node_dir_dentry(top)->dir;
    int rc = 0;
    while (rc == 0 && dir != end) {
        struct dentry *name;
        bool has_entry = dir_list(node_dir(dir), (struct bytes){0}, &name, 1);
        if (has_entry && node_is_dir(dentry_node(name))) {
            dir = dentry_node(name);
            continue;
        }
        name = has_entry ? name : node_dir_dentry(dir);
        dir = name->dir;
        rc = exec_remove_name(exec, name, has_entry ? EFFECT_UNLINK : EFFECT_RMDIR, EFFECT_EVICTED);
        *(has_entry ? &exec->store->evicted : &exec->store->evicted_dirs) += rc == 0;
    }
    return rc;
}

/* One record for each victim, so that a crash or a failover never leaves a part of a unit. */
static int remove_victim(struct store *store, struct node *victim)
{
    struct node *parent = node_first_dentry(victim)->dir;
    uint64_t names = count_names(victim);
    bool is_dir = node_is_dir(victim), was_cached = is_cached(store, parent);
    if (!store_may_shrink(store, (is_dir && names > UNIT_NAMES_MAX ? 1 : names) * VICTIM_RECORD_BYTES))
        return -EDQUOT;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    int rc;
    if (is_dir && names <= UNIT_NAMES_MAX) {
        rc = remove_subtree(&exec, victim);
        exec_mark_if_emptied(&exec, parent);
    } else {
        rc = exec_drop(&exec, victim, EFFECT_EVICTED);
        *(is_dir ? &store->evicted_dirs : &store->evicted) += rc == 0;
    }
    exec_end(&exec);
    if (dir_count(node_dir(parent)) == 0)
        evict_emptied(&store->evict, parent, was_cached);
    return rc < 0 ? -ENOSPC : 0;
}

/* --- making room --- */

/* Frees inodes that no request can reach any more. False: there are none. */
static bool free_unreachable(struct store *store)
{
    if (store_expire(store, REMOVED_AT_ONCE) || store_reap(store, REMOVED_AT_ONCE))
        return true;
    return store->state.placement.map && !store->cluster.is_swept && store_sweep(store, REMOVED_AT_ONCE);
}

/* Judges by the hand's last counts. */
static bool looks_too_large(const struct store *store, const struct room_need *need)
{
    const struct node *file = need->growing_id ? tree_find(store->state.tree, need->growing_id) : NULL;
    uint64_t limit = store_limit(store), protected = evict_protected_bytes(&store->evict);
    uint64_t own = file ? node_stored_bytes(file) : 0, evictable = limit > protected ? limit - protected : 0;
    if (own + need->bytes <= limit / SMALL_SHARE)
        return false;
    if (!own)
        return need->bytes > evictable;
    evictable += evict_is_protected(&store->evict, store->state.tree, file) ? own : 0;
    return own + need->bytes > evictable / 100 * GROWING_FILE_PERCENT;
}

static bool is_too_large(struct store *store, struct chooser *chooser)
{
    uint64_t two_passes = 2 * (store->state.tree->node_count + 1);
    if (store->evict.policy == EVICT_NONE || !looks_too_large(store, chooser->need))
        return false;
    if (evict_protected_bytes(&store->evict)) /* protected files may have been removed since */
        evict_survey(&store->evict, store->state.tree, &chooser->owner,
                     two_passes < RECOUNT_STEPS_MAX ? two_passes : RECOUNT_STEPS_MAX);
    return looks_too_large(store, chooser->need);
}

/* Removes victims until the need fits below `goal`, or the steps are used up. */
static int evict_until(struct chooser *chooser, uint64_t goal, uint64_t steps)
{
    struct store *store = chooser->store;
    int rc = 0;
    while (rc == 0 && steps > 0 && store_used(store) + chooser->need->bytes > goal) {
        if (store_reap(store, REMOVED_AT_ONCE))
            continue;
        if (is_too_large(store, chooser))
            return -EFBIG;
        struct node *victim = evict_next(&store->evict, store->state.tree, &chooser->owner, &steps);
        if (victim)
            rc = remove_victim(store, victim);
        else if (store->evict.exhausted)
            rc = -ENOSPC;
    }
    return rc;
}

int eviction_make_room(struct store *store, const struct room_need *need)
{
    struct chooser chooser = chooser_of(store, need);
    uint64_t limit = store_limit(store), batch = limit / BATCH_SHARE;
    bool evicts = store->evict.policy != EVICT_NONE;
    if (need->bytes > limit)
        return evicts ? -EFBIG : -ENOSPC;
    end_draining_periods(store);
    uint64_t before = store_used(store);
    while (store_used(store) + need->bytes > limit && free_unreachable(store))
        continue;
    if (store_used(store) + need->bytes <= limit)
        return 0;
    if (evicts || store->state.tree->emptied.count)
        open_inodes_query(store);
    if (!evicts) {
        int rc = evict_until(&chooser, limit, UINT64_MAX);
        return rc == -EDQUOT ? -ENOSPC : rc;
    }
    /* After a restart or a failover, locks and open files are unknown until their holders are back. */
    if (store_used(store) + need->bytes <= limit + limit / GRACE_SHARE &&
        sessions_may_claim_any(&store->state.sessions))
        return 0;
    int rc = evict_until(&chooser, limit - (batch < BATCH_BYTES_MAX ? batch : BATCH_BYTES_MAX), REQUEST_STEPS);
    if (store_used(store) + need->bytes <= limit)
        return 0;
    /* A store above its limit, after a restart with a lower one for instance, shrinks a little with each write. */
    uint64_t ceiling = limit + (store->evict.last.candidates ? limit / SMALL_SHARE : 0);
    return rc < 0 ? rc : evict_until(&chooser, before > ceiling ? before : ceiling, UINT64_MAX);
}

void eviction_prepare(struct store *store)
{
    struct eviction *eviction = &store->eviction;
    const struct tree *tree = store->state.tree;
    uint64_t limit = store->options.memory_bytes_max;
    if (tree->mem.used <= limit / 2 && !eviction->peak_bytes)
        return;
    uint64_t used = store_used(store), pass_bytes = limit / EVICT_STEPS_PER_VICTIM + 1;
    uint64_t peak = eviction->peak_bytes < used + pass_bytes ? eviction->peak_bytes : used + pass_bytes;
    peak = peak > limit / 2 ? peak : limit / 2;
    eviction->peak_bytes = used <= limit / 2 ? 0 : used > peak ? used : peak;
    if (used > peak && (store->evict.policy != EVICT_NONE || tree->emptied.count))
        open_inodes_query(store);
    if (store->evict.policy == EVICT_NONE)
        return;
    if (used > peak && eviction->survey_steps < tree->node_count) /* the pace of eviction in a full store */
        eviction->survey_steps += (uint64_t)((double)(used - peak) / (double)pass_bytes * (double)tree->node_count) + 1;
    uint64_t steps = eviction->survey_steps < SURVEY_STEPS_MAX ? eviction->survey_steps : SURVEY_STEPS_MAX;
    struct chooser chooser = chooser_of(store, NULL);
    eviction->survey_steps -= steps;
    evict_survey(&store->evict, tree, &chooser.owner, steps);
}
