#include "kvcore/tree/evict.h"

#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

enum {
    CUTOFF_UNKNOWN = LRULFU_MAX + 1,
    PROBE_AGE_MIN = 2,
    LRU_VICTIM_SHARE = 4, /* one pass evicts up to a quarter of the candidates */
    LFU_PROBE_PERIOD = 4, /* average number of passes between two probes of a file */
    DECAY_TURNOVERS = 2,  /* LFU counters drop by one while the whole cache is replaced this many times */
    SHARERS_MAX = 1024,   /* a directory's memory divided among this many inodes is less than a byte */
    SECONDARY_SHARE = 4,
    /* Passes per search before EVICT_LATE inodes are considered. A search may start in the middle of a pass, and then
     * need one pass each to count, probe, count again and evict. */
    PASSES_BEFORE_LAST = 5,
    PASSES_WITH_LATE = PASSES_BEFORE_LAST + 2, /* and before EVICT_LAST inodes are */
    PASSES_MAX = PASSES_WITH_LATE + 2,
    /* The same for a directory's hand. It may start in the middle of a pass, and need one pass each to count, to probe
     * and to evict. */
    HAND_PASSES_BEFORE_LAST = 5,
    HAND_PASSES_WITH_LATE = HAND_PASSES_BEFORE_LAST + 4,
    HAND_PASSES_MAX = HAND_PASSES_WITH_LATE + 4,
    EMPTIED_SHARE = 8,   /* volatile-ttl evicts emptied directories first once they exceed 1/8 of the inodes */
    EARLIEST_LEAVES = 3, /* volatile-ttl searches these leaves of the expiry index for every victim */
};

enum inode_class {
    CLASS_CANDIDATE,
    CLASS_SECONDARY,
    CLASS_UNIT_MEMBER,
    CLASS_PROTECTED,
    CLASS_OTHER, /* a non-empty directory */
};

enum victim_check { CHECK_READY, CHECK_PROBED, CHECK_BLOCKED };

/* The state of one call to evict_next or evict_scan. */
struct evict_search {
    struct evict *evict;
    const struct tree *tree;
    struct evict_owner *owner;
    bool evicts;
    bool is_last_resort; /* EVICT_LATE inodes may be evicted, */
    bool keeps_last;     /* and EVICT_LAST inodes too, unless this is set */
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
    lrulfu_record_access(&evict->lrulfu, tree, inode);
}

/* --- eligibility --- */

static bool is_empty_dir(const struct inode *inode) { return inode_is_dir(inode) && dir_count(inode_dir(inode)) == 0; }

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

/* LRU and LFU treat an entry like a unit. An empty entry is an ordinary directory. */
static enum evict_scope scope_by_entry(const struct evict *evict, const struct tree *tree, const struct dentry *name)
{
    const struct inode *entry = evict->lrulfu.kind == LRULFU_NONE ? NULL : dir_policy_entry(tree, name);
    if (!entry || is_empty_dir(entry))
        return SCOPE_DEFAULT;
    return entry == dentry_inode(name) ? SCOPE_UNIT : SCOPE_UNIT_MEMBER;
}

/* Without LRU or LFU, an emptied directory inside a unit is classified like any other, because expiry has already made
 * the unit incomplete. */
static enum inode_class classify_in_scope(const struct evict *evict, const struct inode *inode, enum evict_scope scope)
{
    if (scope == SCOPE_NEVER || is_excluded_by_policy(evict, inode))
        return CLASS_PROTECTED;
    if (is_empty_dir(inode) && (scope == SCOPE_DEFAULT || evict->lrulfu.kind == LRULFU_NONE))
        return classify_empty_dir(evict, inode);
    if (scope == SCOPE_UNIT_MEMBER)
        return CLASS_UNIT_MEMBER;
    if (scope == SCOPE_UNIT || inode_is_file(inode))
        return CLASS_CANDIDATE;
    if (inode_is_dir(inode))
        return CLASS_OTHER;
    return is_top_level(inode) ? CLASS_PROTECTED : CLASS_SECONDARY;
}

static enum inode_class classify(const struct evict *evict, const struct tree *tree, const struct inode *inode)
{
    const struct inode *unit;
    if (!tree->has_settings && !tree->has_entries && inode_is_file(inode) && inode_embeds_name(inode))
        return is_excluded_by_policy(evict, inode) ? CLASS_PROTECTED : CLASS_CANDIDATE;
    if (inode->id == ROOT_ID)
        return CLASS_OTHER;
    if (inode_nlink(inode) == 0)
        return CLASS_PROTECTED;
    enum evict_scope scope = dir_policy_scope(tree, inode, &unit);
    for (const struct dentry *name = inode_first_dentry(inode); name && tree->has_entries && scope == SCOPE_DEFAULT;
         name = inode_next_dentry(name))
        scope = scope_by_entry(evict, tree, name);
    return classify_in_scope(evict, inode, scope);
}

/* Returns the inode's memory plus its share of its ancestors, which cannot be removed while the inode exists. */
static uint64_t secondary_bytes(const struct inode *inode)
{
    uint64_t bytes = inode_memory_bytes(inode), sharers = 1;
    for (const struct dentry *name = inode_first_dentry(inode); name && sharers < SHARERS_MAX;
         name = inode_dir_dentry(name->dir)) {
        sharers *= dir_count(inode_dir(name->dir));
        bytes += inode_memory_bytes(name->dir) / sharers;
    }
    return bytes;
}

static enum evict_priority priority_of(enum inode_class kind, struct evict_owner *owner, const struct inode *inode)
{
    return kind == CLASS_PROTECTED ? EVICT_LOCKED : owner->priority(owner, inode);
}

bool evict_is_protected(const struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                        const struct inode *inode)
{
    return priority_of(classify(evict, tree, inode), owner, inode) == EVICT_LOCKED;
}

uint64_t evict_protected_bytes(const struct evict *evict)
{
    uint64_t current = evict->current.protected_bytes, last = evict->last.protected_bytes;
    return current > last ? current : last;
}

static bool allows(const struct evict_search *search, enum evict_priority priority)
{
    return priority == EVICT_NORMAL ||
           (search->is_last_resort && (priority == EVICT_LATE || (priority == EVICT_LAST && !search->keeps_last)));
}

static bool is_allowed(const struct evict_search *search, const struct inode *inode)
{
    return allows(search, search->owner->priority(search->owner, inode));
}

/* Under LRU and LFU, a unit that is being written has a low idleness. Under volatile-ttl, only its ctimes reveal
 * that. */
static bool is_member_allowed(const struct evict_search *search, const struct inode *inode)
{
    if (inode_is_dir(inode) && dir_policy_has_setting(inode)) {
        search->evict->configured_id = inode->id;
        return false;
    }
    if (is_excluded_by_policy(search->evict, inode))
        return false;
    if (search->evict->policy == EVICT_TTL && !search->is_last_resort && inode_is_file(inode) &&
        inode_ctime_ns(inode) > search->owner->recent_ns)
        return false;
    return is_allowed(search, inode);
}

/* Performs the final check of a victim and, for a unit, of all its inodes. volatile-ttl ignores accesses, so it probes
 * only empty directories. */
static enum victim_check check_victim(const struct evict_search *search, struct inode *victim)
{
    struct evict_owner *owner = search->owner;
    bool probes = (search->evict->lrulfu.kind != LRULFU_NONE && !dir_policy_is_damaged(victim)) || is_empty_dir(victim),
         probed = false;
    if (!inode_is_dir(victim))
        return !is_allowed(search, victim)             ? CHECK_BLOCKED
               : probes && owner->probe(owner, victim) ? CHECK_PROBED
                                                       : CHECK_READY;
    for (const struct dentry *name = inode_dir_dentry(victim); name; name = tree_next_in_subtree(victim, name)) {
        if (!is_member_allowed(search, dentry_inode(name)))
            return CHECK_BLOCKED;
        probed |= probes && owner->probe(owner, dentry_inode(name));
    }
    return probed ? CHECK_PROBED : CHECK_READY;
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

static bool is_due(const struct evict_search *search, const struct inode *inode)
{
    const struct evict *evict = search->evict;
    return search->evicts && (search->is_last_resort || lrulfu_idleness(&evict->lrulfu, inode) >= evict->cutoff ||
                              (search->tree->has_entries && dir_policy_is_damaged(inode)));
}

/* Returns whether the candidate is the victim. A victim is counted as the new file that will replace it; otherwise a
 * pass that evicts many files would move the next cutoff into the hot files. */
static bool visit_candidate(const struct evict_search *search, struct inode *inode, enum evict_priority priority)
{
    struct evict *evict = search->evict;
    if (is_due(search, inode)) {
        enum victim_check check = check_victim(search, inode);
        if (check != CHECK_PROBED) {
            if (check == CHECK_BLOCKED && evict->policy == EVICT_LRU) /* a locked unit is in use */
                lrulfu_cap_idleness(&evict->lrulfu, inode, 0);
            if (check == CHECK_BLOCKED)
                return false;
            count_candidate(evict, evict->policy == EVICT_LRU ? 0 : LRULFU_MAX - LRULFU_INITIAL);
            evict->current.victims++;
            return true;
        }
        defer_eviction(evict, inode);
    } else if (!allows(search, priority)) {
        return false;
    } else if (is_probe_due(evict, inode)) {
        search->owner->probe(search->owner, inode);
    }
    count_candidate(evict, lrulfu_idleness(&evict->lrulfu, inode));
    return false;
}

/* Every path walk into an entry checks its top directory, so this one probe shows whether a program is reading it. */
static void probe_if_entry(const struct evict_search *search, struct inode *candidate)
{
    if (search->tree->has_entries && dir_policy_is_marked_entry(candidate))
        search->owner->probe(search->owner, candidate);
}

/* Returns whether the inode is the victim. */
static bool visit(const struct evict_search *search, struct inode *inode)
{
    struct evict *evict = search->evict;
    enum inode_class kind = classify(evict, search->tree, inode);
    enum evict_priority priority = priority_of(kind, search->owner, inode);
    if (priority == EVICT_LOCKED) {
        evict->current.protected_bytes += inode_memory_bytes(inode);
        return false;
    }
    if (evict->lrulfu.kind == LRULFU_NONE)
        return false;
    if (evict->policy == EVICT_LFU && evict->last.victims)
        lrulfu_decay(&evict->lrulfu, inode, (unsigned)(DECAY_TURNOVERS * evict->last.candidates / evict->last.victims));
    if (kind == CLASS_SECONDARY)
        evict->current.secondary_bytes += secondary_bytes(inode);
    if (kind == CLASS_UNIT_MEMBER && is_probe_due(evict, inode))
        search->owner->probe(search->owner, inode);
    if (kind != CLASS_CANDIDATE && !(kind == CLASS_SECONDARY && has_excess_secondary(search)))
        return false;
    if (visit_candidate(search, inode, priority))
        return true;
    probe_if_entry(search, inode);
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
    if (!dir || !(is_empty_dir(dir) || (evict->lrulfu.kind != LRULFU_NONE && dir_policy_is_damaged(dir))) ||
        classify(evict, search->tree, dir) != CLASS_CANDIDATE ||
        (evict->policy == EVICT_LRU && is_empty_dir(dir) && lrulfu_idleness(&evict->lrulfu, dir) < evict->cutoff))
        return NULL;
    enum victim_check check = check_victim(search, dir);
    if (check == CHECK_PROBED)
        defer_eviction(evict, dir);
    return check == CHECK_READY ? dir : NULL;
}

static struct inode *next_by_idleness(struct evict_search *search, uint64_t *steps)
{
    struct evict *evict = search->evict;
    for (unsigned passes = 0; *steps > 0;) {
        struct inode *victim = visit_queued(search, steps);
        if (victim || *steps == 0)
            return victim;
        if (advance_hand(search, steps))
            continue;
        end_pass(evict);
        if (search->owner->has_deferred && !search->is_last_resort)
            passes = 0;
        search->owner->has_deferred = false;
        if (++passes > 1 && passes < PASSES_BEFORE_LAST && !evict->last.candidates && !has_excess_secondary(search))
            passes = PASSES_BEFORE_LAST;
        search->is_last_resort = passes >= PASSES_BEFORE_LAST;
        search->keeps_last = passes < PASSES_WITH_LATE;
        if (passes == PASSES_MAX)
            break;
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
        return check_victim(search, inode) == CHECK_READY ? inode : NULL;
    uint64_t *blocked =
        &search->evict
             ->blocked[search->is_last_resort][(id_slot(unit->id) + id_sequence(unit->id)) % EVICT_BLOCKED_MAX];
    inode = tree_find(search->tree, unit->id);
    if (*blocked != unit->id && check_victim(search, inode) == CHECK_READY)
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
        if (!is_empty_dir(dir) || classify(evict, tree, dir) != CLASS_CANDIDATE)
            radix_remove(&tree->emptied, &tree->mem, id);
        else if (evict->policy == EVICT_TTL && dir_policy_scope(tree, dir, &above) == SCOPE_UNIT_MEMBER &&
                 (unit = victim_for(search, dir)))
            return unit;
        else if (check_victim(search, dir) == CHECK_READY)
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

/* A cursor skips the exempt files that expire first. New files may be inserted among those, so it rewinds after as many
 * victims as it has skipped leaves. */
static struct inode *next_expiring(const struct evict_search *search, uint64_t *steps)
{
    struct evict *evict = search->evict;
    struct expiry_key position = EXPIRY_START;
    struct inode *victim = NULL;
    uint64_t visited = 0, count = search->tree->expiry.files.count;
    for (int i = 0; !victim && visited < count && i < EARLIEST_LEAVES; i++)
        victim = victim_in_leaf(search, &position, &visited);
    if (victim)
        return victim;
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
    search->is_last_resort = !victim && *steps > 0;
    if (search->is_last_resort) {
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

/* --- below a directory with a limit --- */

static enum inode_class classify_name(const struct evict_search *search, const struct dentry *name)
{
    const struct inode *inode = dentry_inode(name), *unit;
    if (inode_is_dir(inode) && dir_policy_has_setting(inode))
        return CLASS_OTHER;
    enum evict_scope scope = dir_policy_name_scope(search->tree, name, &unit);
    if (scope == SCOPE_DEFAULT)
        scope = scope_by_entry(search->evict, search->tree, name);
    if (search->evict->policy == EVICT_NONE && !(is_empty_dir(inode) && dir_policy_flags(inode) & DIR_EMPTIED))
        return CLASS_PROTECTED;
    enum inode_class kind = classify_in_scope(search->evict, inode, scope);
    return kind == CLASS_SECONDARY && search->evict->lrulfu.kind == LRULFU_NONE ? CLASS_PROTECTED : kind;
}

static bool is_eligible(const struct evict_hand *hand, enum inode_class kind)
{
    return kind == CLASS_CANDIDATE ||
           (kind == CLASS_SECONDARY && hand->last.secondary_bytes > hand->last.candidate_bytes / (SECONDARY_SHARE - 1));
}

/* Returns the dentry at the hand. If that was removed, the hand returns to the start of its directory, or of `top`. */
static const struct dentry *resume_hand(const struct tree *tree, const struct inode *top, const struct evict_hand *hand)
{
    const struct inode *dir = hand->dir_id ? tree_find(tree, hand->dir_id) : NULL;
    if (!inode_is_within(dir, top))
        return dir_next(inode_dir(top), NULL);
    const struct dentry *name = dir_find(inode_dir(dir), bytes_make(hand->name, hand->name_len));
    name = name ? name : dir_next(inode_dir(dir), NULL);
    return name || dir == top ? name : inode_dir_dentry(dir);
}

static void park_hand(struct evict_hand *hand, const struct dentry *name)
{
    hand->dir_id = name->dir->id;
    hand->name_len = name->name_len;
    memcpy(hand->name, name->name, name->name_len);
}

/* A whole pass in which every candidate was exempt need not be repeated. */
static void end_hand_pass(struct evict_hand *hand)
{
    bool was_eligible = is_eligible(hand, CLASS_SECONDARY);
    hand->last = hand->current;
    hand->current = (struct evict_hand_pass){0};
    hand->has_passed = true;
    bool is_futile = !hand->last.has_allowed && was_eligible == is_eligible(hand, CLASS_SECONDARY);
    if (++hand->fruitless_passes > 1 && is_futile)
        hand->fruitless_passes = hand->fruitless_passes <= HAND_PASSES_BEFORE_LAST ? HAND_PASSES_BEFORE_LAST
                                 : hand->fruitless_passes <= HAND_PASSES_WITH_LATE ? HAND_PASSES_WITH_LATE
                                                                                   : HAND_PASSES_MAX;
}

/* Ages a candidate, and probes it if it is nearing eviction. An access reaches a unit's counter only through members
 * that have aged too. Under LRU one tick suffices for that, so an idle unit is not walked again. Returns the number of
 * members visited. */
static uint64_t age_candidate(const struct evict_search *search, const struct dentry *top_name)
{
    struct lrulfu *lrulfu = &search->evict->lrulfu;
    struct inode *top = dentry_inode(top_name);
    unsigned idleness = lrulfu_idleness(lrulfu, top);
    bool is_lru = lrulfu->kind == LRULFU_LRU;
    bool ages = is_lru || lrulfu_one_in(lrulfu, DECAY_TURNOVERS * EVICT_WINDOW);
    bool probes = is_lru ? idleness >= PROBE_AGE_MIN : lrulfu_one_in(lrulfu, LFU_PROBE_PERIOD);
    bool walks = inode_is_dir(top) && (is_lru ? idleness <= PROBE_AGE_MIN : ages || probes);
    uint64_t visited = 0;
    for (const struct dentry *name = top_name; name; name = walks ? tree_next_in_subtree(top, name) : NULL, visited++) {
        if (ages)
            lrulfu_age(lrulfu, dentry_inode(name));
        if (probes)
            search->owner->probe(search->owner, dentry_inode(name));
    }
    return visited - 1;
}

static bool is_in_window(const struct evict_hand *hand, const struct dentry *name)
{
    for (size_t i = 0; i < hand->window_len; i++)
        if (hand->window[i].id == dentry_inode(name)->id && hand->window[i].dir_id == name->dir->id)
            return true;
    return false;
}

/* Returns the name of a candidate in the window, or NULL if it has since been removed or renamed. */
static const struct dentry *find_name(const struct tree *tree, const struct inode *top, struct evict_name wanted)
{
    const struct inode *inode = tree_find(tree, wanted.id);
    const struct dentry *name = inode ? inode_first_dentry(inode) : NULL;
    while (name && name->dir->id != wanted.dir_id)
        name = inode_next_dentry(name);
    return name && inode_is_within(name->dir, top) ? name : NULL;
}

/* The candidate with the highest rank is evicted first. */
static int64_t rank_of(const struct evict *evict, const struct inode *inode)
{
    if (evict->lrulfu.kind != LRULFU_NONE)
        return dir_policy_is_damaged(inode) ? INT64_MAX : lrulfu_idleness(&evict->lrulfu, inode);
    return is_empty_dir(inode) ? INT64_MAX : ~inode_expires_ns(inode);
}

/* Empties the window, and returns its best candidate that can be evicted now, or NULL. */
static const struct dentry *choose_in_window(const struct evict_search *search, const struct inode *top,
                                             struct evict_hand *hand)
{
    const struct dentry *names[EVICT_WINDOW];
    size_t count = 0;
    for (size_t i = 0; i < hand->window_len; i++)
        count += (names[count] = find_name(search->tree, top, hand->window[i])) != NULL;
    hand->window_len = 0;
    for (int64_t least = INT64_MIN; count > 0;) {
        size_t best = 0;
        for (size_t i = 1; i < count; i++)
            if (rank_of(search->evict, dentry_inode(names[i])) > rank_of(search->evict, dentry_inode(names[best])))
                best = i;
        const struct dentry *name = names[best];
        if (rank_of(search->evict, dentry_inode(name)) < least)
            break;
        enum victim_check check =
            is_eligible(hand, classify_name(search, name)) ? check_victim(search, dentry_inode(name)) : CHECK_BLOCKED;
        if (check == CHECK_READY)
            return name;
        if (check == CHECK_PROBED) /* a hotter candidate must not be evicted in its place */
            least = rank_of(search->evict, dentry_inode(name));
        names[best] = names[--count];
    }
    return NULL;
}

/* Counts the name, and returns whether it is a candidate that may be evicted now. */
static bool count_name(const struct evict_search *search, struct evict_hand *hand, const struct dentry *name,
                       enum inode_class kind)
{
    const struct inode *inode = dentry_inode(name);
    enum evict_priority priority = priority_of(kind, search->owner, inode);
    if (kind == CLASS_CANDIDATE)
        *(priority == EVICT_LOCKED ? &hand->current.protected_bytes : &hand->current.candidate_bytes) +=
            file_counts_subtree_bytes(search->tree, inode);
    else if (priority == EVICT_LOCKED || kind == CLASS_UNIT_MEMBER) /* the unit contains the limit, or is blocked */
        hand->current.protected_bytes += file_counts_charge(inode);
    else if (kind == CLASS_SECONDARY)
        hand->current.secondary_bytes += secondary_bytes(inode);
    bool is_allowed_now = is_eligible(hand, kind) && allows(search, priority);
    hand->current.has_allowed |= is_allowed_now;
    return is_allowed_now;
}

/* Visits the name at *at, and advances *at. A unit is visited as a whole. Returns whether the window is complete. */
static bool step_hand(const struct evict_search *search, const struct inode *top, struct evict_hand *hand,
                      const struct dentry **at, uint64_t *steps)
{
    const struct dentry *name = *at, *next = NULL;
    enum inode_class kind = classify_name(search, name);
    uint64_t cost = 1;
    bool is_candidate = count_name(search, hand, name, kind) && search->evicts;
    bool is_complete = is_candidate && is_in_window(hand, name); /* there are too few candidates to fill it */
    if (is_candidate && !is_complete) {
        cost += search->evict->lrulfu.kind == LRULFU_NONE ? 0 : age_candidate(search, name);
        hand->window[hand->window_len++] = (struct evict_name){name->dir->id, dentry_inode(name)->id};
        is_complete = hand->window_len == EVICT_WINDOW;
    }
    if (kind == CLASS_CANDIDATE && search->evicts && search->evict->lrulfu.kind != LRULFU_NONE)
        probe_if_entry(search, dentry_inode(name));
    if (kind != CLASS_CANDIDATE && inode_is_dir(dentry_inode(name)))
        next = dir_next(inode_dir(dentry_inode(name)), NULL);
    while (!next && !(next = dir_next(inode_dir(name->dir), name)) && name->dir != top)
        name = inode_dir_dentry(name->dir);
    if (!next)
        end_hand_pass(hand);
    *at = next ? next : dir_next(inode_dir(top), NULL);
    *steps -= cost < *steps ? cost : *steps;
    hand->fruitless_steps += cost;
    return is_complete;
}

const struct dentry *evict_next_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                                      const struct inode *top, struct evict_hand *hand, uint64_t *steps)
{
    struct evict_search search = {.evict = evict, .tree = tree, .owner = owner, .evicts = true};
    const struct dentry *at = resume_hand(tree, top, hand), *victim = NULL;
    if (!at)
        return NULL;
    while (!victim && *steps > 0 && hand->fruitless_passes < HAND_PASSES_MAX) {
        search.is_last_resort = hand->fruitless_passes >= HAND_PASSES_BEFORE_LAST;
        search.keeps_last = hand->fruitless_passes < HAND_PASSES_WITH_LATE;
        if (step_hand(&search, top, hand, &at, steps))
            victim = choose_in_window(&search, top, hand);
        if (owner->has_deferred && !search.is_last_resort)
            hand->fruitless_passes = 0;
        owner->has_deferred = false;
    }
    park_hand(hand, at);
    if (victim)
        hand->fruitless_steps = 0;
    if (victim || *steps > 0)
        hand->fruitless_passes = 0;
    return victim;
}

void evict_scan_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner, const struct inode *top,
                      struct evict_hand *hand, uint64_t steps)
{
    const struct evict_search search = {.evict = evict, .tree = tree, .owner = owner};
    struct evict_hand scan = {0};
    const struct dentry *at = dir_next(inode_dir(top), NULL);
    while (at && steps > 0 && !scan.has_passed)
        step_hand(&search, top, &scan, &at, &steps);
    if (scan.has_passed || !at)
        hand->last = scan.last;
    hand->has_passed = true;
}
