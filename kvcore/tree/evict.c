#include "kvcore/tree/evict.h"

#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_policy.h"

enum {
    CUTOFF_UNKNOWN = HEAT_MAX + 1,
    PROBE_AGE_MIN = 2,
    LFU_PROBE_PERIOD = 4, /* passes between two probes of a file, on average */
    DECAY_TURNOVERS = 2,  /* LFU: inodes cool by one while the whole cache is replaced this often */
    SHARERS_MAX = 1024,   /* a directory's share among so many inodes is less than a byte */
    CLUTTER_SHARE = 4,
    /* Passes of one search. It may begin in the middle of one, and need one more each to count, to probe, to count
     * again and to evict. */
    PASSES_BEFORE_LAST = 5,
    PASSES_MAX = PASSES_BEFORE_LAST + 2,
    EMPTIED_SHARE = 8,    /* volatile-ttl: emptied directories go before files when they are this part of the inodes */
    EXPIRING_SORTED = 31, /* the top five levels of the heap are compared by time, the rest is taken in heap order */
};

enum inode_class {
    CLASS_CANDIDATE,
    CLASS_CLUTTER,
    CLASS_UNIT_MEMBER,
    CLASS_PROTECTED,
    CLASS_OTHER, /* a directory with entries */
};

enum check { CHECK_READY, CHECK_PROBED, CHECK_BLOCKED };

/* One call of evict_next or evict_survey. */
struct search {
    struct evict *evict;
    const struct tree *tree;
    struct evict_owner *owner;
    bool evicts;
    bool takes_last; /* EVICT_LAST protects no longer */
};

void evict_init(struct evict *evict, enum evict_policy policy)
{
    *evict = (struct evict){.policy = policy, .cutoff = CUTOFF_UNKNOWN};
    heat_init(&evict->heat, policy == EVICT_LRU ? HEAT_LRU : policy == EVICT_LFU ? HEAT_LFU : HEAT_NONE);
    evict->ticks = evict->heat.ticks;
}

const char *evict_policy_name(unsigned policy)
{
    static const char *const names[] = {
        [EVICT_NONE] = "noeviction",
        [EVICT_LRU] = "allkeys-lru",
        [EVICT_LFU] = "allkeys-lfu",
        [EVICT_TTL] = "volatile-ttl",
    };
    return policy < sizeof names / sizeof names[0] ? names[policy] : NULL;
}

void evict_born(struct evict *evict, const struct tree *tree, struct node *node)
{
    heat_born(&evict->heat, tree, node);
}

void evict_use(struct evict *evict, const struct tree *tree, struct node *node)
{
    if (node->flags & NODE_PROBED)
        node->flags &= (uint8_t)~NODE_PROBED;
    heat_use(&evict->heat, tree, node);
}

/* --- which inodes may go --- */

static bool is_empty_dir(const struct node *node) { return node_is_dir(node) && dir_count(node_dir(node)) == 0; }

static bool is_top_level(const struct node *node) { return node_first_dentry(node)->dir->id == ROOT_ID; }

static enum inode_class classify_empty_dir(const struct evict *evict, const struct node *dir)
{
    unsigned marks = dir_policy_marks(dir);
    if (dir_policy_has_setting(dir))
        return CLASS_PROTECTED;
    if (marks & DIR_IMPLICIT)
        return CLASS_CANDIDATE;
    if (evict->policy == EVICT_NONE || is_top_level(dir))
        return CLASS_PROTECTED;
    return marks & DIR_EMPTIED ? CLASS_CANDIDATE : CLASS_CLUTTER;
}

static bool is_excluded_by_policy(const struct evict *evict, const struct node *node)
{
    return evict->policy == EVICT_TTL && node_is_file(node) && !(node->flags & NODE_EXPIRES);
}

/* Without LRU or LFU, an emptied directory in a unit is an ordinary one: expiry has broken that unit already. */
static enum inode_class classify(const struct evict *evict, const struct tree *tree, const struct node *node)
{
    const struct node *unit;
    if (node->id == ROOT_ID)
        return CLASS_OTHER;
    if (node_nlink(node) == 0)
        return CLASS_PROTECTED;
    enum evict_scope scope = dir_policy_scope(tree, node, &unit);
    if (scope == SCOPE_NEVER || is_excluded_by_policy(evict, node))
        return CLASS_PROTECTED;
    if (is_empty_dir(node) && (scope == SCOPE_DEFAULT || evict->heat.kind == HEAT_NONE))
        return classify_empty_dir(evict, node);
    if (scope == SCOPE_UNIT_MEMBER)
        return CLASS_UNIT_MEMBER;
    if (scope == SCOPE_UNIT || node_is_file(node))
        return CLASS_CANDIDATE;
    if (node_is_dir(node))
        return CLASS_OTHER;
    return is_top_level(node) ? CLASS_PROTECTED : CLASS_CLUTTER;
}

/* The inode's memory and its share of the directories above it, which stay as long as it does. */
static uint64_t clutter_bytes(const struct node *node)
{
    uint64_t bytes = node_memory_bytes(node), sharers = 1;
    for (const struct dentry *name = node_first_dentry(node); name && sharers < SHARERS_MAX;
         name = node_dir_dentry(name->dir)) {
        sharers *= dir_count(node_dir(name->dir));
        bytes += node_memory_bytes(name->dir) / sharers;
    }
    return bytes;
}

static bool is_protected(enum inode_class kind, struct evict_owner *owner, const struct node *node)
{
    return kind == CLASS_PROTECTED || owner->priority(owner, node) == EVICT_LOCKED;
}

bool evict_is_protected(const struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                        const struct node *node)
{
    return is_protected(classify(evict, tree, node), owner, node);
}

uint64_t evict_protected_bytes(const struct evict *evict)
{
    uint64_t present = evict->present.protected_bytes, last = evict->last.protected_bytes;
    return present > last ? present : last;
}

static bool is_allowed(const struct search *search, const struct node *node)
{
    enum evict_priority priority = search->owner->priority(search->owner, node);
    return priority == EVICT_NORMAL || (priority == EVICT_LAST && search->takes_last);
}

/* Under LRU and LFU a unit that is being written is hot. Under volatile-ttl only its times tell. */
static bool is_member_allowed(const struct search *search, const struct node *node)
{
    if ((node_is_dir(node) && dir_policy_has_setting(node)) || is_excluded_by_policy(search->evict, node))
        return false;
    if (search->evict->policy == EVICT_TTL && !search->takes_last && node_is_file(node) &&
        node_ctime_ns(node) > search->owner->recent_ns)
        return false;
    return is_allowed(search, node);
}

/* The last check of a victim, and of all inodes in it if it is a unit. Under volatile-ttl use does not count, so only
 * empty directories are probed. */
static enum check check_victim(const struct search *search, struct node *victim)
{
    struct evict_owner *owner = search->owner;
    bool probes = search->evict->heat.kind != HEAT_NONE || is_empty_dir(victim), probed = false;
    if (!node_is_dir(victim))
        return !is_allowed(search, victim)             ? CHECK_BLOCKED
               : probes && owner->probe(owner, victim) ? CHECK_PROBED
                                                       : CHECK_READY;
    for (const struct dentry *name = node_dir_dentry(victim); name; name = tree_next_below(victim, name)) {
        if (!is_member_allowed(search, dentry_node(name)))
            return CHECK_BLOCKED;
        probed |= probes && owner->probe(owner, dentry_node(name));
    }
    return probed ? CHECK_PROBED : CHECK_READY;
}

/* --- the hand --- */

/* Ages the counts and the cutoff by the ticks that have passed, so that they still describe the same inodes. */
static void follow_ticks(struct evict *evict)
{
    uint64_t passed = evict->heat.ticks - evict->ticks;
    evict->ticks = evict->heat.ticks;
    for (uint64_t i = 0; i < passed && i < HEAT_AGE_MAX; i++) {
        evict->counts[HEAT_AGE_MAX] += evict->counts[HEAT_AGE_MAX - 1];
        memmove(evict->counts + 1, evict->counts, (HEAT_AGE_MAX - 1) * sizeof *evict->counts);
        evict->counts[0] = 0;
        evict->cutoff += evict->cutoff < HEAT_AGE_MAX;
    }
}

static void end_pass(struct evict *evict)
{
    uint64_t colder = 0, wanted = evict->present.candidates / EVICT_STEPS_PER_VICTIM + 1;
    evict->cutoff = CUTOFF_UNKNOWN;
    while (evict->present.candidates && colder < wanted)
        colder += evict->counts[--evict->cutoff];
    evict->last = evict->present;
    evict->present = (struct evict_pass){0};
    memset(evict->counts, 0, sizeof evict->counts);
    memset(evict->blocked, 0, sizeof evict->blocked);
}

static bool is_cluttered(const struct search *search)
{
    const struct evict_pass *last = &search->evict->last;
    uint64_t max = search->owner->memory_bytes_max;
    return last->clutter_bytes > (max > last->protected_bytes ? max - last->protected_bytes : max) / CLUTTER_SHARE;
}

static bool is_probe_due(struct evict *evict, const struct node *node)
{
    if (evict->policy == EVICT_LFU)
        return heat_one_in(&evict->heat, LFU_PROBE_PERIOD);
    unsigned age = heat_coldness(&evict->heat, node);
    return age >= PROBE_AGE_MIN && (evict->cutoff == CUTOFF_UNKNOWN || age >= evict->cutoff / 3);
}

/* Gives clients time to use an inode visibly. Under LFU the time until the hand returns must do. */
static void spare(struct evict *evict, struct node *node)
{
    if (evict->policy == EVICT_LRU)
        heat_limit_coldness(&evict->heat, node, evict->cutoff == CUTOFF_UNKNOWN ? 0 : evict->cutoff / 2);
}

static void count_candidate(struct evict *evict, unsigned coldness)
{
    evict->counts[coldness]++;
    evict->present.candidates++;
    evict->exhausted = false;
}

/* True: the candidate is the victim. A victim is counted as the new file that takes its place, or a pass that evicts
 * many would put the next cutoff among the hot files. */
static bool visit_candidate(const struct search *search, struct node *node)
{
    struct evict *evict = search->evict;
    if (search->evicts && (search->takes_last || heat_coldness(&evict->heat, node) >= evict->cutoff)) {
        enum check check = check_victim(search, node);
        if (check != CHECK_PROBED) {
            if (check == CHECK_BLOCKED && evict->policy == EVICT_LRU) /* a locked unit is in use */
                heat_limit_coldness(&evict->heat, node, 0);
            if (check == CHECK_BLOCKED)
                return false;
            count_candidate(evict, evict->policy == EVICT_LRU ? 0 : HEAT_MAX - HEAT_BORN);
            evict->present.victims++;
            return true;
        }
        spare(evict, node);
    } else if (!is_allowed(search, node)) {
        return false;
    } else if (is_probe_due(evict, node)) {
        search->owner->probe(search->owner, node);
    }
    count_candidate(evict, heat_coldness(&evict->heat, node));
    return false;
}

/* True: the inode is the victim. */
static bool visit(const struct search *search, struct node *node)
{
    struct evict *evict = search->evict;
    enum inode_class kind = classify(evict, search->tree, node);
    if (is_protected(kind, search->owner, node)) {
        evict->present.protected_bytes += node_memory_bytes(node);
        return false;
    }
    if (evict->heat.kind == HEAT_NONE)
        return false;
    if (evict->last.victims)
        heat_decay(&evict->heat, node, (unsigned)(DECAY_TURNOVERS * evict->last.candidates / evict->last.victims));
    if (kind == CLASS_CLUTTER)
        evict->present.clutter_bytes += clutter_bytes(node);
    if (kind == CLASS_UNIT_MEMBER && is_probe_due(evict, node))
        search->owner->probe(search->owner, node);
    return (kind == CLASS_CANDIDATE || (kind == CLASS_CLUTTER && is_cluttered(search))) &&
           visit_candidate(search, node);
}

void evict_survey(struct evict *evict, const struct tree *tree, struct evict_owner *owner, uint64_t steps)
{
    const struct search search = {.evict = evict, .tree = tree, .owner = owner};
    follow_ticks(evict);
    for (; steps > 0; steps--) {
        struct node *node = tree_cursor_next(tree, &evict->hand);
        if (node)
            visit(&search, node);
        else
            end_pass(evict);
    }
}

void evict_emptied(struct evict *evict, struct node *dir, bool was_cached)
{
    if (evict->policy == EVICT_LFU) /* the directory's heat was that of its files */
        heat_reset(dir);
    if (was_cached)
        spare(evict, dir);
    else
        evict->next_id = dir->id;
}

/* The directory that the last victim has left empty, if it may go now. So a chain of directories goes in one pass. */
static struct node *take_emptied(const struct search *search)
{
    struct evict *evict = search->evict;
    struct node *dir = evict->next_id ? tree_find(search->tree, evict->next_id) : NULL;
    evict->next_id = 0;
    if (!dir || !is_empty_dir(dir) || classify(evict, search->tree, dir) != CLASS_CANDIDATE ||
        (evict->policy == EVICT_LRU && heat_coldness(&evict->heat, dir) < evict->cutoff))
        return NULL;
    enum check check = check_victim(search, dir);
    if (check == CHECK_PROBED)
        spare(evict, dir);
    return check == CHECK_READY ? dir : NULL;
}

static struct node *next_by_heat(struct search *search, uint64_t *steps)
{
    struct evict *evict = search->evict;
    for (unsigned passes = 0; *steps > 0;) {
        struct node *node = tree_cursor_next(search->tree, &evict->hand);
        (*steps)--;
        if (node && visit(search, node))
            return node;
        if (node)
            continue;
        end_pass(evict);
        if (++passes > 1 && passes < PASSES_BEFORE_LAST && !evict->last.candidates && !is_cluttered(search))
            passes = PASSES_BEFORE_LAST;
        search->takes_last = passes >= PASSES_BEFORE_LAST;
        if (passes == PASSES_MAX)
            break;
    }
    return NULL;
}

/* --- volatile-ttl and noeviction --- */

/* The inode's unit, or the inode if it has none. NULL: it may not go. A blocked unit is remembered for one pass of the
 * hand, or it would be walked once for each of its files. */
static struct node *victim_for(const struct search *search, struct node *node)
{
    const struct node *unit;
    if (dir_policy_scope(search->tree, node, &unit) == SCOPE_NEVER)
        return NULL;
    if (unit == node)
        return check_victim(search, node) == CHECK_READY ? node : NULL;
    uint64_t *blocked =
        &search->evict->blocked[search->takes_last][(id_slot(unit->id) + id_sequence(unit->id)) % EVICT_BLOCKED_MAX];
    node = tree_find(search->tree, unit->id);
    if (*blocked != unit->id && check_victim(search, node) == CHECK_READY)
        return node;
    *blocked = unit->id;
    return NULL;
}

/* Takes the directories of tree->emptied in turn. A cached one is probed at its first turn, and goes at its second. */
static struct node *next_emptied(const struct search *search, struct tree *tree, uint64_t *steps)
{
    struct evict *evict = search->evict;
    for (uint64_t left = 2 * (tree->emptied.count + 1), id; left > 0 && *steps > 0; left--, (*steps)--) {
        if (!radix_next(&tree->emptied, evict->next_emptied, &id)) {
            evict->next_emptied = 0;
            continue;
        }
        evict->next_emptied = id + 1;
        struct node *dir = tree_find(tree, id), *unit;
        const struct node *above;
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

static struct node *expiring_victim(const struct search *search, size_t at)
{
    return victim_for(search, tree_find(search->tree, search->tree->expiry.files.entries[at].id));
}

static struct node *next_expiring(const struct search *search, uint64_t *steps)
{
    const struct expiry_heap *heap = &search->tree->expiry.files;
    struct node *victim = NULL, *node;
    int64_t victim_ns = INT64_MAX;
    for (size_t at = 0; at < heap->count && at < EXPIRING_SORTED; at++)
        if (heap->entries[at].expires_ns < victim_ns && (node = expiring_victim(search, at))) {
            victim = node;
            victim_ns = heap->entries[at].expires_ns;
        }
    for (size_t left = heap->count; !victim && left > 0 && *steps > 0; left--, (*steps)--)
        victim = expiring_victim(search, search->evict->next_expiring++ % heap->count);
    return victim;
}

static struct node *next_by_expiry(struct search *search, struct tree *tree, uint64_t *steps)
{
    struct node *victim =
        tree->emptied.count > tree->node_count / EMPTIED_SHARE ? next_emptied(search, tree, steps) : NULL;
    if (!victim)
        victim = next_expiring(search, steps);
    if (!victim)
        victim = next_emptied(search, tree, steps);
    search->takes_last = !victim && *steps > 0;
    if (search->takes_last) {
        memset(search->evict->blocked[true], 0, sizeof search->evict->blocked[true]);
        victim = next_expiring(search, steps);
    }
    if (victim) { /* keeps protected_bytes current */
        evict_survey(search->evict, tree, search->owner, EVICT_STEPS_PER_VICTIM);
        *steps -= *steps < EVICT_STEPS_PER_VICTIM ? *steps : EVICT_STEPS_PER_VICTIM;
    }
    return victim;
}

struct node *evict_next(struct evict *evict, struct tree *tree, struct evict_owner *owner, uint64_t *steps)
{
    struct search search = {.evict = evict, .tree = tree, .owner = owner, .evicts = true};
    follow_ticks(evict);
    struct node *victim = take_emptied(&search);
    if (!victim && evict->policy == EVICT_NONE)
        victim = next_emptied(&search, tree, steps);
    else if (!victim)
        victim = evict->policy == EVICT_TTL ? next_by_expiry(&search, tree, steps) : next_by_heat(&search, steps);
    if (victim || *steps > 0)
        evict->exhausted = !victim;
    return victim;
}
