#include "kvcore/tree/evict.h"

#include "kvcore/base/liveness.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/evict_internal.h"

enum {
    CUTOFF_UNKNOWN = LRULFU_MAX + 1,
    LRU_VICTIM_SHARE = 4, /* one pass evicts up to a quarter of the candidates */
    SHARERS_MAX = 1024,   /* a directory's memory divided among this many inodes is less than a byte */
    /* The passes of the stage EVICT_NORMAL. A search may start in the middle of a pass, and then need one pass each to
     * count, probe, count again and evict. */
    NORMAL_PASSES = 5,
    LATER_STAGE_PASSES = 2, /* one probes, and one evicts without a cutoff */
    PASSES_MAX = NORMAL_PASSES + EVICT_LAST * LATER_STAGE_PASSES,
    NAMES_PER_STEP = 4,  /* walking a name costs much less than visiting an inode */
    EMPTIED_SHARE = 8,   /* volatile-ttl evicts emptied directories first once they exceed 1/8 of the inodes */
    EARLIEST_LEAVES = 3, /* volatile-ttl searches these leaves of the expiry index for every victim */
};

void evict_init(struct evict *evict, enum evict_policy policy)
{
    *evict = (struct evict){.policy = policy, .cutoff = CUTOFF_UNKNOWN};
    lrulfu_init(&evict->lrulfu, policy == EVICT_LRU ? LRULFU_LRU : policy == EVICT_LFU ? LRULFU_LFU : LRULFU_NONE);
    evict->ticks = evict->lrulfu.ticks;
}

void evict_set_policy(struct evict *evict, enum evict_policy policy)
{
    bool has_access_counts = evict->policy == EVICT_LFU;
    if (policy == evict->policy)
        return;
    evict_init(evict, policy);
    if (has_access_counts) /* a higher count then reads as a more recent tick */
        evict->ticks = evict->lrulfu.ticks = LRULFU_AGE_MAX;
}

const char *const evict_policy_names[] = {
    [EVICT_NONE] = "noeviction",
    [EVICT_LRU] = "allkeys-lru",
    [EVICT_LFU] = "allkeys-lfu",
    [EVICT_TTL] = "volatile-ttl",
    NULL,
};

void evict_record_create(struct evict *evict, const struct tree *tree, struct inode *inode)
{
    lrulfu_record_create(&evict->lrulfu, tree, inode);
}

void evict_record_access(struct evict *evict, const struct tree *tree, struct inode *inode)
{
    if (inode->flags & INODE_PROBED)
        inode->flags &= (uint8_t)~INODE_PROBED;
    if (inode_is_dir(inode))
        inode_dir_part(inode)->is_probed = false;
    lrulfu_record_access(&evict->lrulfu, tree, inode);
}

/* --- eligibility --- */

static bool is_top_level(const struct inode *inode) { return inode_first_dentry(inode)->dir->id == ROOT_ID; }

static enum inode_class classify_empty_dir(const struct evict *evict, const struct inode *dir)
{
    unsigned flags = dir_policy_flags(dir);
    if (dir_policy_has_setting(dir))
        return CLASS_PROTECTED;
    if (flags & DIR_IMPLICIT)
        return CLASS_CANDIDATE;
    if (evict->policy == EVICT_NONE || is_top_level(dir))
        return CLASS_PROTECTED;
    return flags & DIR_EMPTIED ? CLASS_CANDIDATE : CLASS_SECONDARY;
}

static bool is_excluded_by_policy(const struct evict *evict, const struct inode *inode)
{
    return evict->policy == EVICT_TTL && inode_is_file(inode) && !(inode->flags & INODE_EXPIRES);
}

enum evict_scope evict_scope_by_entry(const struct evict_search *search, const struct dentry *name)
{
    if (search->evict->lrulfu.kind == LRULFU_NONE)
        return SCOPE_DEFAULT;

    /* An entry is classified again whenever a hand reaches it. The store's hand may reach its files first. */
    for (const struct inode *entry; (entry = dir_policy_entry(search->tree, name));) {
        if (entry == dentry_inode(name) || inode_dir_part(entry)->layout == LAYOUT_UNKNOWN)
            search->owner->classify(search->owner, entry);
        if (!dir_layout_is_cache(entry))
            return entry == dentry_inode(name) ? SCOPE_UNIT : SCOPE_UNIT_MEMBER;
    }
    return SCOPE_DEFAULT;
}

/* Returns the class of an inode whose scope the caller has determined. Only the policy, the scope and the inode itself
 * count here. Locks and open files are covered by the owner's priority. */
enum inode_class evict_classify_in_scope(const struct evict *evict, const struct inode *inode, enum evict_scope scope)
{
    if (scope == SCOPE_NEVER || is_excluded_by_policy(evict, inode))
        return CLASS_PROTECTED;

    /* Under LRU and LFU, an empty directory in a unit is evicted only with that unit. */
    if (is_empty_dir(inode) && (scope == SCOPE_DEFAULT || evict->lrulfu.kind == LRULFU_NONE))
        return classify_empty_dir(evict, inode);

    if (scope == SCOPE_UNIT_MEMBER)
        return CLASS_UNIT_MEMBER;
    if (scope == SCOPE_UNIT || inode_is_file(inode))
        return CLASS_CANDIDATE;

    /* Any other directory can be evicted only once it is empty. */
    if (inode_is_dir(inode))
        return CLASS_OTHER;

    /* This leaves symlinks and special files, on which programs rely (evict.h). */
    return is_top_level(inode) ? CLASS_PROTECTED : CLASS_SECONDARY;
}

/* Returns how the store's hand treats the inode, considering all its names. May update the layout of an entry. */
static enum inode_class classify(const struct evict_search *search, const struct inode *inode)
{
    const struct evict *evict = search->evict;
    const struct tree *tree = search->tree;
    const struct inode *unit;

    /* The hand classifies every inode, so the usual case skips the ancestors: a file with one name, in a store without
     * settings or entries. */
    if (!tree->has_settings && !tree->has_entries && inode_is_file(inode) && inode_embeds_name(inode))
        return is_excluded_by_policy(evict, inode) ? CLASS_PROTECTED : CLASS_CANDIDATE;

    /* Eviction removes names, and these have none. An unlinked inode keeps its memory until its holds are released. */
    if (inode->id == ROOT_ID)
        return CLASS_OTHER;
    if (inode_nlink(inode) == 0)
        return CLASS_PROTECTED;

    /* "never" and "unit" take precedence over entries. A file belongs to an entry if any of its names does. */
    enum evict_scope scope = dir_policy_scope(tree, inode, &unit);
    for (const struct dentry *name = inode_first_dentry(inode); name && tree->has_entries && scope == SCOPE_DEFAULT;
         name = inode_next_dentry(name))
        scope = evict_scope_by_entry(search, name);

    return evict_classify_in_scope(evict, inode, scope);
}

uint64_t evict_secondary_bytes(const struct inode *inode)
{
    uint64_t bytes = inode_memory_bytes(inode), sharers = 1;
    for (const struct dentry *name = inode_first_dentry(inode); name && sharers < SHARERS_MAX;
         name = inode_dir_dentry(name->dir)) {
        sharers *= dir_count(inode_dir(name->dir));
        bytes += inode_memory_bytes(name->dir) / sharers;
    }
    return bytes;
}

bool evict_is_protected(struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                        const struct inode *inode)
{
    const struct evict_search search = {.evict = evict, .tree = tree, .owner = owner};
    return priority_of(classify(&search, inode), owner, inode) == EVICT_LOCKED;
}

uint64_t evict_protected_bytes(const struct evict *evict)
{
    uint64_t current = evict->current.protected_bytes, last = evict->last.protected_bytes;
    return current > last ? current : last;
}

uint64_t evict_protected_bytes_after_queries(const struct evict *evict)
{
    uint64_t current = evict->current.protected_bytes - evict->current.queried_bytes;
    uint64_t last = evict->last.protected_bytes - evict->last.queried_bytes;
    return current > last ? current : last;
}

static bool is_allowed(const struct evict_search *search, const struct inode *inode)
{
    return allows(search, search->owner->priority(search->owner, inode));
}

/* Under LRU and LFU, a unit that is being written has a low idleness. Under volatile-ttl, only its ctimes reveal
 * that. */
static bool may_be_written(const struct evict_search *search, const struct inode *inode)
{
    if (search->evict->policy != EVICT_TTL)
        return false;
    return inode_is_file(inode) && inode_ctime_ns(inode) > search->owner->recent_ns;
}

static bool is_member_allowed(const struct evict_search *search, const struct inode *inode)
{
    if (inode_is_dir(inode) && dir_policy_has_setting(inode)) {
        search->evict->configured_id = inode->id;
        return false;
    }
    if (is_excluded_by_policy(search->evict, inode))
        return false;
    if (!is_last_resort(search) && may_be_written(search, inode))
        return false;
    return is_allowed(search, inode);
}

/* Returns CHECK_READY if the victim can be evicted now, and CHECK_BLOCKED if it or a member is exempt at this stage.
 * Returns CHECK_PROBED if a probe has found it or a member in a client's cache: those leases are now recalled, and the
 * caller must give the client time to report a read. */
enum victim_check evict_check_victim(const struct evict_search *search, struct inode *victim)
{
    struct evict_owner *owner = search->owner;

    /* A damaged package is evicted even if it is in use, so that its program fetches it again. */
    bool spares_used = search->evict->lrulfu.kind != LRULFU_NONE && !dir_policy_is_damaged(victim);
    bool probes = spares_used || is_empty_dir(victim);

    if (!inode_is_dir(victim)) {
        if (!is_allowed(search, victim))
            return CHECK_BLOCKED;
        return probes && owner->probe(owner, victim) ? CHECK_PROBED : CHECK_READY;
    }

    /* A unit is evicted whole, so one exempt member blocks it. The walk continues after a cached member, because a read
     * of any member must become visible before the hand returns. */
    bool was_cached = false;
    for (const struct dentry *name = inode_dir_dentry(victim); name; name = tree_next_in_subtree(victim, name)) {
        liveness_report(LIVENESS_COMPONENT_BYTES);
        if (!is_member_allowed(search, dentry_inode(name)))
            return CHECK_BLOCKED;
        was_cached |= probes && owner->probe(owner, dentry_inode(name));
    }
    return was_cached ? CHECK_PROBED : CHECK_READY;
}

/* --- the clock hand --- */

/* Shifts the histogram and the cutoff by the elapsed ticks, so that they still describe the same inodes. */
static void advance_ages(struct evict *evict)
{
    uint64_t passed = evict->lrulfu.ticks - evict->ticks;
    evict->ticks = evict->lrulfu.ticks;
    for (uint64_t i = 0; i < passed && i < LRULFU_AGE_MAX; i++) {
        evict->counts[LRULFU_AGE_MAX] += evict->counts[LRULFU_AGE_MAX - 1];
        memmove(evict->counts + 1, evict->counts, (LRULFU_AGE_MAX - 1) * sizeof *evict->counts);
        evict->counts[0] = 0;
        evict->cutoff += evict->cutoff < LRULFU_AGE_MAX;
    }
}

/* Returns the idleness that the idlest 1/share of the candidates reach. */
static unsigned idleness_of_share(const struct evict *evict, unsigned share)
{
    unsigned idleness = CUTOFF_UNKNOWN;
    for (uint64_t colder = 0; evict->current.candidates && colder <= evict->current.candidates / share;)
        colder += evict->counts[--idleness];
    return idleness;
}

static void end_pass(struct evict *evict)
{
    evict->cutoff = idleness_of_share(evict, EVICT_STEPS_PER_VICTIM);
    if (evict->policy == EVICT_LRU) {
        unsigned wider = idleness_of_share(evict, LRU_VICTIM_SHARE), least = evict->cutoff - evict->cutoff / 3;
        evict->cutoff = wider > least ? wider : least;
    }
    evict->last = evict->current;
    evict->current = (struct evict_pass){0};
    memset(evict->counts, 0, sizeof evict->counts);
    memset(evict->blocked, 0, sizeof evict->blocked);
}

static bool has_excess_secondary(const struct evict_search *search)
{
    const struct evict_pass *last = &search->evict->last;
    uint64_t max = search->owner->memory_bytes_max;
    return last->secondary_bytes > (max > last->protected_bytes ? max - last->protected_bytes : max) / SECONDARY_SHARE;
}

static bool is_probe_due(struct evict *evict, const struct inode *inode)
{
    if (evict->policy == EVICT_LFU)
        return lrulfu_one_in(&evict->lrulfu, LFU_PROBE_PERIOD);
    unsigned age = lrulfu_idleness(&evict->lrulfu, inode);
    return age >= PROBE_AGE_MIN && (evict->cutoff == CUTOFF_UNKNOWN || age >= evict->cutoff / 4);
}

/* Gives clients time to access a probed inode. Under LFU they have only until the hand returns. */
static void defer_eviction(struct evict *evict, struct inode *inode)
{
    if (evict->policy == EVICT_LRU)
        lrulfu_cap_idleness(&evict->lrulfu, inode, evict->cutoff == CUTOFF_UNKNOWN ? 0 : evict->cutoff / 2);
}

static void count_candidate(struct evict *evict, unsigned idleness)
{
    evict->counts[idleness]++;
    evict->current.candidates++;
    evict->exhausted = false;
}

static inline bool is_due(const struct evict_search *search, const struct inode *inode)
{
    const struct evict *evict = search->evict;
    if (!search->evicts)
        return false;
    if (is_last_resort(search))
        return true; /* the later stages have no cutoff */
    if (lrulfu_idleness(&evict->lrulfu, inode) >= evict->cutoff)
        return true;
    /* An incomplete package is evicted first, so that its program fetches it again. */
    return search->tree->has_entries && dir_policy_is_damaged(inode);
}

/* Returns whether the candidate is the victim. A victim is counted as the new file that will replace it; otherwise a
 * pass that evicts many files would move the next cutoff into the hot files. */
static bool visit_candidate(const struct evict_search *search, struct inode *inode, enum evict_priority priority)
{
    struct evict *evict = search->evict;

    if (is_due(search, inode)) {
        enum victim_check check = evict_check_victim(search, inode);
        if (check == CHECK_BLOCKED) {
            /* A locked unit is in use, so its age starts again. With spares_idle, an idle unit can be blocked too, and
             * must keep its age. */
            if (evict->policy == EVICT_LRU && !search->owner->spares_idle)
                lrulfu_cap_idleness(&evict->lrulfu, inode, 0);
            return false;
        }

        if (check == CHECK_READY) {
            count_candidate(evict, evict->policy == EVICT_LRU ? 0 : LRULFU_MAX - LRULFU_INITIAL);
            evict->current.victims++;
            return true;
        }

        /* A client has it cached, so it may be in use although it seems idle. */
        defer_eviction(evict, inode);
    } else if (!allows(search, priority)) {
        return false; /* not counted, because the cutoff must select inodes that can be evicted */
    } else if (is_probe_due(evict, inode) && search->owner->probe(search->owner, inode)) {
        /* A client may have read it from its cache until now. The next pass can start before that client reports. */
        if (evict->policy == EVICT_LRU && evict->cutoff != CUTOFF_UNKNOWN)
            lrulfu_cap_idleness(&evict->lrulfu, inode, 0);
    }

    count_candidate(evict, lrulfu_idleness(&evict->lrulfu, inode));
    return false;
}

void evict_probe_if_entry(const struct evict_search *search, struct inode *candidate)
{
    if (search->tree->has_entries && dir_policy_is_package(candidate))
        search->owner->probe(search->owner, candidate);
}

static void count_protected(const struct evict_search *search, const struct inode *inode)
{
    struct evict_pass *pass = &search->evict->current;
    struct evict_owner *owner = search->owner;
    uint64_t bytes = inode_total_bytes(inode);
    pass->protected_bytes += bytes;
    if (inode_nlink(inode) == 0 && owner->is_only_queried && owner->is_only_queried(owner, inode))
        pass->queried_bytes += bytes;
}

/* Counts the inode in the statistics of the current pass, and returns whether it is the victim. */
static bool visit(const struct evict_search *search, struct inode *inode)
{
    struct evict *evict = search->evict;
    enum inode_class kind = classify(search, inode);
    enum evict_priority priority = priority_of(kind, search->owner, inode);

    if (priority == EVICT_LOCKED) {
        count_protected(search, inode);
        return false;
    }

    /* volatile-ttl and noeviction find their victims in indexes. Their hand only measures the protected memory. */
    if (evict->lrulfu.kind == LRULFU_NONE)
        return false;

    /* At the rate of the last pass, replacing the whole cache takes candidates / victims passes. */
    if (evict->policy == EVICT_LFU && evict->last.victims)
        lrulfu_decay(&evict->lrulfu, inode, (unsigned)(DECAY_TURNOVERS * evict->last.candidates / evict->last.victims));

    if (kind == CLASS_SECONDARY)
        evict->current.secondary_bytes += evict_secondary_bytes(inode);

    /* A member is never a victim itself, but a read of it must become visible to keep its unit. */
    if (kind == CLASS_UNIT_MEMBER && is_probe_due(evict, inode))
        search->owner->probe(search->owner, inode);

    bool is_eligible = kind == CLASS_CANDIDATE || (kind == CLASS_SECONDARY && has_excess_secondary(search));
    if (!is_eligible)
        return false;
    if (visit_candidate(search, inode, priority))
        return true;
    evict_probe_if_entry(search, inode);
    return false;
}

/* Prefetches the entries of the indexes from which these inodes would be removed. */
static void prefetch_removals(const struct tree *tree, struct inode *const *inodes, size_t count)
{
    struct dir_lookup lookups[DIR_FIND_MANY_MAX];
    size_t named = 0;
    for (size_t i = 0; i < count && named < DIR_FIND_MANY_MAX; i++) {
        const struct inode *inode = inodes[i];
        if (inode->flags & INODE_EXPIRES && !inode_is_dir(inode))
            expiry_index_prefetch(&tree->expiry.files, inode);
        if (inode_embeds_name(inode))
            lookups[named++] =
                (struct dir_lookup){.dir = inode_dir(inode->dentry.dir), .name = dentry_name(&inode->dentry)};
    }
    dir_find_many(lookups, named);
}

/* Moves the hand over a batch of inodes. Queues those that are due, and visits the others. The queue must be empty.
 * Returns false at the end of a pass. */
static bool advance_hand(const struct evict_search *search, uint64_t *steps)
{
    struct evict *evict = search->evict;
    struct evict_search scan = *search;
    struct inode *inodes[TREE_CURSOR_BATCH];
    size_t count = tree_cursor_next(search->tree, &evict->hand, *steps, inodes), due = 0;
    scan.evicts = false;
    for (size_t i = 0; i < count; i++)
        if (inode_is_dir(inodes[i]))
            prefetch_line(&inode_dir_part(inodes[i])->nlink);
    for (size_t i = 0; i < count; i++) {
        if (is_due(search, inodes[i])) {
            prefetch_line(inode_fields(inodes[i]));
            evict->queue[due] = inodes[i]->id;
            inodes[due++] = inodes[i];
        } else {
            visit(&scan, inodes[i]);
        }
    }
    prefetch_removals(search->tree, inodes, due);
    evict->queue_at = 0;
    evict->queue_end = due;
    *steps -= count ? count - due : 1;
    return count;
}

/* Visits the queued inodes up to the first victim, and returns that, or NULL. */
static struct inode *visit_queued(const struct evict_search *search, uint64_t *steps)
{
    struct evict *evict = search->evict;
    while (*steps && evict->queue_at != evict->queue_end) {
        struct inode *inode = tree_find(search->tree, evict->queue[evict->queue_at++]);
        (*steps)--;
        if (inode && visit(search, inode))
            return inode;
    }
    return NULL;
}

void evict_scan(struct evict *evict, const struct tree *tree, struct evict_owner *owner, uint64_t steps)
{
    const struct evict_search search = {.evict = evict, .tree = tree, .owner = owner};
    advance_ages(evict);
    visit_queued(&search, &steps);
    while (steps > 0)
        if (!advance_hand(&search, &steps))
            end_pass(evict);
}

void evict_record_emptied(struct evict *evict, struct inode *dir, bool was_cached)
{
    if (evict->policy == EVICT_LFU) /* the directory's counter only reflected its files */
        lrulfu_reset(dir);
    if (was_cached)
        defer_eviction(evict, dir);
    else
        evict->next_id = dir->id;
}

/* Returns the directory emptied by the last eviction, if it can be evicted now. This removes a chain of directories in
 * a single pass. The store also names a damaged entry in next_id. */
static struct inode *take_emptied(const struct evict_search *search)
{
    struct evict *evict = search->evict;
    struct inode *dir = evict->next_id ? tree_find(search->tree, evict->next_id) : NULL;
    evict->next_id = 0;
    if (!dir)
        return NULL;

    /* The id may be from an earlier request, so the directory may have been filled or protected since. */
    bool is_empty = is_empty_dir(dir);
    bool is_removable = is_empty || (evict->lrulfu.kind != LRULFU_NONE && dir_policy_is_damaged(dir));
    if (!is_removable || classify(search, dir) != CLASS_CANDIDATE)
        return NULL;

    /* A directory can have been used more recently than the last file in it, so the cutoff applies to it too. */
    if (evict->policy == EVICT_LRU && is_empty && lrulfu_idleness(&evict->lrulfu, dir) < evict->cutoff)
        return NULL;

    enum victim_check check = evict_check_victim(search, dir);
    if (check == CHECK_PROBED)
        defer_eviction(evict, dir);
    return check == CHECK_READY ? dir : NULL;
}

static void charge_walks(struct evict_owner *owner, uint64_t *steps)
{
    uint64_t walked_steps = owner->walked_names / NAMES_PER_STEP;
    *steps -= walked_steps < *steps ? walked_steps : *steps;
    owner->walked_names = 0;
}

/* Moves the hand to the next victim under LRU or LFU. Passes without a victim advance the stage, so a file that is new
 * or open for writing is evicted only if nothing else can be. Returns NULL after the last stage or the last step. */
static struct inode *next_by_idleness(struct evict_search *search, uint64_t *steps)
{
    struct evict *evict = search->evict;
    for (unsigned passes = 0; *steps > 0;) {
        struct inode *victim = visit_queued(search, steps);
        charge_walks(search->owner, steps);
        if (victim || *steps == 0)
            return victim;

        if (advance_hand(search, steps))
            continue;
        end_pass(evict);

        /* A probe has changed priorities, so the passes so far do not show that this stage has no victim. */
        if (search->owner->has_deferred && !is_last_resort(search))
            passes = 0;
        search->owner->has_deferred = false;

        /* Without candidates, the remaining passes of the first stage would have nothing to count or probe. */
        bool was_whole_pass = ++passes > 1; /* a search may start in the middle of a pass */
        bool has_candidates = evict->last.candidates || has_excess_secondary(search);
        if (was_whole_pass && !has_candidates && passes < NORMAL_PASSES)
            passes = NORMAL_PASSES;

        if (passes == PASSES_MAX)
            break;
        if (passes >= NORMAL_PASSES)
            search->stage = EVICT_NEW + (passes - NORMAL_PASSES) / LATER_STAGE_PASSES;
    }
    return NULL;
}

/* --- volatile-ttl and noeviction --- */

/* Returns the inode's unit, or the inode itself if it is in none, or NULL if that cannot be evicted. A blocked unit is
 * remembered for one pass of the hand, to avoid walking it once for each of its files. */
static struct inode *victim_for(const struct evict_search *search, struct inode *inode)
{
    const struct inode *unit;
    if (dir_policy_scope(search->tree, inode, &unit) == SCOPE_NEVER)
        return NULL;
    if (unit == inode)
        return evict_check_victim(search, inode) == CHECK_READY ? inode : NULL;
    uint64_t *blocked =
        &search->evict
             ->blocked[is_last_resort(search)][(id_slot(unit->id) + id_sequence(unit->id)) % EVICT_BLOCKED_MAX];
    inode = tree_find(search->tree, unit->id);
    if (*blocked != unit->id && evict_check_victim(search, inode) == CHECK_READY)
        return inode;
    *blocked = unit->id;
    return NULL;
}

/* Visits tree->emptied round-robin. A cached directory is probed on the first visit and evicted on the second. */
static struct inode *next_emptied(const struct evict_search *search, struct tree *tree, uint64_t *steps)
{
    struct evict *evict = search->evict;
    for (uint64_t left = 2 * (tree->emptied.count + 1), id; left > 0 && *steps > 0; left--, (*steps)--) {
        if (!radix_next(&tree->emptied, evict->next_emptied, &id)) {
            evict->next_emptied = 0;
            continue;
        }
        evict->next_emptied = id + 1;
        struct inode *dir = tree_find(tree, id), *unit;
        const struct inode *above;
        if (!is_empty_dir(dir) || classify(search, dir) != CLASS_CANDIDATE)
            radix_remove(&tree->emptied, &tree->mem, id);
        else if (evict->policy == EVICT_TTL && dir_policy_scope(tree, dir, &above) == SCOPE_UNIT_MEMBER &&
                 (unit = victim_for(search, dir)))
            return unit;
        else if (evict_check_victim(search, dir) == CHECK_READY)
            return dir;
    }
    return NULL;
}

/* Returns the victim that expires first in the leaf at *position, or NULL. Advances *position, wrapping around, and
 * adds the leaf's inodes to *visited. */
static struct inode *victim_in_leaf(const struct evict_search *search, struct expiry_key *position, uint64_t *visited)
{
    size_t count;
    struct inode *const *files = expiry_index_next_leaf(&search->tree->expiry.files, position, &count);
    struct inode *victim = NULL, *inode;
    int64_t victim_ns = INT64_MAX;
    for (size_t i = 0; i < count; i++)
        if (inode_expires_ns(files[i]) < victim_ns && (inode = victim_for(search, files[i]))) {
            victim = inode;
            victim_ns = inode_expires_ns(files[i]);
        }
    if (position->expires_ns == INT64_MAX)
        *position = EXPIRY_START;
    *visited += count;
    return victim;
}

/* Returns an evictable file that is among the next to expire, or its unit. Returns NULL if every file with a TTL is
 * exempt, or if *steps runs out.
 *
 * A cursor skips the exempt files that expire first. New files may be inserted among those, so it rewinds after as many
 * victims as it has skipped leaves. */
static struct inode *next_expiring(const struct evict_search *search, uint64_t *steps)
{
    struct evict *evict = search->evict;
    struct expiry_key position = EXPIRY_START;
    struct inode *victim = NULL;
    uint64_t visited = 0, count = search->tree->expiry.files.count;

    /* The first leaves are searched every time, because the cursor would miss a new file that expires early. */
    for (int i = 0; !victim && visited < count && i < EARLIEST_LEAVES; i++)
        victim = victim_in_leaf(search, &position, &visited);
    if (victim)
        return victim;

    /* Those files are all exempt. The cursor stays at the leaf of a victim, which may contain the next one too. */
    if (evict->victims_until_rewind == 0)
        evict->next_expiring = EXPIRY_START;
    position = evict->next_expiring;
    for (visited = 0; visited < count && visited < *steps; evict->next_expiring = position) {
        if ((victim = victim_in_leaf(search, &position, &visited)))
            break;
        evict->victims_until_rewind += evict->victims_until_rewind <= count / EXPIRY_NODE_MAX;
    }

    evict->victims_until_rewind -= victim && evict->victims_until_rewind;
    *steps -= visited < *steps ? visited : *steps;
    return victim;
}

static struct inode *next_by_expiry(struct evict_search *search, struct tree *tree, uint64_t *steps)
{
    struct inode *victim =
        tree->emptied.count > tree->inode_count / EMPTIED_SHARE ? next_emptied(search, tree, steps) : NULL;
    if (!victim)
        victim = next_expiring(search, steps);
    if (!victim)
        victim = next_emptied(search, tree, steps);
    if (!victim && *steps > 0) {
        search->stage = EVICT_LAST;
        memset(search->evict->blocked[true], 0, sizeof search->evict->blocked[true]);
        victim = next_expiring(search, steps);
    }
    if (victim) { /* keeps protected_bytes current */
        evict_scan(search->evict, tree, search->owner, EVICT_STEPS_PER_VICTIM);
        *steps -= *steps < EVICT_STEPS_PER_VICTIM ? *steps : EVICT_STEPS_PER_VICTIM;
    }
    return victim;
}

struct inode *evict_next(struct evict *evict, struct tree *tree, struct evict_owner *owner, uint64_t *steps)
{
    struct evict_search search = {.evict = evict, .tree = tree, .owner = owner, .evicts = true};
    advance_ages(evict);
    struct inode *victim = take_emptied(&search);
    if (!victim && evict->policy == EVICT_NONE)
        victim = next_emptied(&search, tree, steps);
    else if (!victim)
        victim = evict->policy == EVICT_TTL ? next_by_expiry(&search, tree, steps) : next_by_idleness(&search, steps);
    if (victim || *steps > 0)
        evict->exhausted = !victim;
    return victim;
}
