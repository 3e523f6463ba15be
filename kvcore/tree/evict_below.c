/* The clock hand of a directory with a limit (evict.h). */
#include "kvcore/tree/evict_internal.h"
#include "kvcore/tree/file_counts.h"

#include <sys/param.h>

enum {
    /* Passes before EVICT_LATE inodes, and then EVICT_LAST inodes, are considered. A search may start in the middle of
     * a pass, and need one pass each to count, to probe and to evict. */
    HAND_PASSES_BEFORE_LAST = 5,
    HAND_PASSES_WITH_LATE = HAND_PASSES_BEFORE_LAST + 4,
    HAND_PASSES_MAX = HAND_PASSES_WITH_LATE + 4,
    /* The prober ages no file beyond this, and none under LFU. The store's hand would otherwise take the files of a
     * directory that often grows and shrinks before colder ones. */
    PROBER_IDLENESS_MAX = 2 * PROBE_AGE_MIN,
};

static enum inode_class classify_name(const struct evict_search *search, const struct dentry *name)
{
    const struct inode *inode = dentry_inode(name), *unit;
    if (inode_is_dir(inode) && dir_policy_has_setting(inode))
        return CLASS_OTHER;
    enum evict_scope scope = dir_policy_name_scope(search->tree, name, &unit);
    if (scope == SCOPE_DEFAULT)
        scope = evict_scope_by_entry(search->evict, search->tree, name);
    if (search->evict->policy == EVICT_NONE && !(is_empty_dir(inode) && dir_policy_flags(inode) & DIR_EMPTIED))
        return CLASS_PROTECTED;
    enum inode_class kind = evict_classify_in_scope(search->evict, inode, scope);
    return kind == CLASS_SECONDARY && search->evict->lrulfu.kind == LRULFU_NONE ? CLASS_PROTECTED : kind;
}

static bool is_eligible(const struct evict_hand *hand, enum inode_class kind)
{
    return kind == CLASS_CANDIDATE ||
           (kind == CLASS_SECONDARY && hand->last.secondary_bytes > hand->last.candidate_bytes / (SECONDARY_SHARE - 1));
}

/* Returns the dentry at the position. If that was removed, returns the first one of its directory, or of `top`. */
static const struct dentry *resume_at(const struct tree *tree, const struct inode *top, const struct evict_position *at)
{
    const struct inode *dir = at->dir_id ? tree_find(tree, at->dir_id) : NULL;
    if (!inode_is_within(dir, top))
        return dir_next(inode_dir(top), NULL);
    const struct dentry *name = dir_find(inode_dir(dir), bytes_make(at->name, at->name_len));
    name = name ? name : dir_next(inode_dir(dir), NULL);
    return name || dir == top ? name : inode_dir_dentry(dir);
}

static void save_position(struct evict_position *position, const struct dentry *name)
{
    position->dir_id = name->dir->id;
    position->name_len = name->name_len;
    memcpy(position->name, name->name, name->name_len);
}

/* Returns the next name of a pass, or NULL at its end. Skips the contents of a directory unless `enters` is set. */
static const struct dentry *next_name(const struct inode *top, const struct dentry *name, bool enters)
{
    const struct dentry *next = NULL;
    if (enters && inode_is_dir(dentry_inode(name)))
        next = dir_next(inode_dir(dentry_inode(name)), NULL);
    while (!next && !(next = dir_next(inode_dir(name->dir), name)) && name->dir != top)
        name = inode_dir_dentry(name->dir);
    return next;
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

static bool is_probe_due_below(struct lrulfu *lrulfu, unsigned idleness)
{
    return lrulfu->kind == LRULFU_LRU ? idleness >= PROBE_AGE_MIN : lrulfu_one_in(lrulfu, LFU_PROBE_PERIOD);
}

/* Ages a candidate, and probes it if it is nearing eviction. An access reaches a unit's counter only through members
 * that have aged too. Under LRU one tick suffices for that, so an idle unit is not walked again once it has been
 * probed. Its idleness does not show that, because the store's ticks age it too. Returns the number of members
 * visited. */
static uint64_t age_candidate(const struct evict_search *search, const struct dentry *top_name)
{
    struct lrulfu *lrulfu = &search->evict->lrulfu;
    struct inode *top = dentry_inode(top_name);
    unsigned idleness = lrulfu_idleness(lrulfu, top);
    bool is_lru = lrulfu->kind == LRULFU_LRU;
    bool ages = is_lru || lrulfu_one_in(lrulfu, DECAY_TURNOVERS * EVICT_WINDOW);
    bool probes = is_probe_due_below(lrulfu, idleness);
    bool walks =
        inode_is_dir(top) && (is_lru ? idleness <= PROBE_AGE_MIN || !inode_dir_part(top)->is_probed : ages || probes);
    uint64_t visited = 0;
    for (const struct dentry *name = top_name; name; name = walks ? tree_next_in_subtree(top, name) : NULL, visited++) {
        if (ages)
            lrulfu_age(lrulfu, dentry_inode(name));
        if (probes)
            search->owner->probe(search->owner, dentry_inode(name));
    }
    if (is_lru && walks && probes)
        inode_dir_part(top)->is_probed = true;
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
        enum victim_check check = is_eligible(hand, classify_name(search, name))
                                      ? evict_check_victim(search, dentry_inode(name))
                                      : CHECK_BLOCKED;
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
        hand->current.secondary_bytes += evict_secondary_bytes(inode);
    bool is_allowed_now = is_eligible(hand, kind) && allows(search, priority);
    hand->current.has_allowed |= is_allowed_now;
    return is_allowed_now;
}

/* Visits the name at *at, and advances *at. A unit is visited as a whole. Returns whether the window is complete. */
static bool step_hand(const struct evict_search *search, const struct inode *top, struct evict_hand *hand,
                      const struct dentry **at, uint64_t *steps)
{
    const struct dentry *name = *at;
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
        evict_probe_if_entry(search, dentry_inode(name));
    const struct dentry *next = next_name(top, name, kind != CLASS_CANDIDATE);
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
    const struct dentry *at = resume_at(tree, top, &hand->position), *victim = NULL;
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
    save_position(&hand->position, at);
    if (victim)
        hand->fruitless_steps = 0;
    if (victim || *steps > 0)
        hand->fruitless_passes = 0;
    return victim;
}

/* The prober visits a unit's members one by one, so that a large unit does not stall a write. */
void evict_probe_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner, const struct inode *top,
                       struct evict_prober *prober, uint64_t grown_bytes, uint64_t steps)
{
    const struct evict_search search = {.evict = evict, .tree = tree, .owner = owner};
    const struct dentry *at = resume_at(tree, top, &prober->position);
    struct lrulfu *lrulfu = &evict->lrulfu;
    int64_t pass_bytes = (int64_t)file_counts_bytes(tree, top);
    prober->due_bytes = MIN(MAX(prober->due_bytes, -pass_bytes) + (int64_t)grown_bytes * EVICT_WINDOW, pass_bytes);
    for (; at && steps > 0 && prober->due_bytes > 0; steps--) {
        struct inode *inode = dentry_inode(at);
        enum inode_class kind = classify_name(&search, at);
        if (kind == CLASS_UNIT_MEMBER || (kind == CLASS_CANDIDATE && allows(&search, owner->priority(owner, inode)))) {
            unsigned idleness = lrulfu_idleness(lrulfu, inode);
            if (lrulfu->kind == LRULFU_LRU && idleness < PROBER_IDLENESS_MAX)
                lrulfu_age(lrulfu, inode);
            if (is_probe_due_below(lrulfu, idleness))
                owner->probe(owner, inode);
        }
        if (kind == CLASS_CANDIDATE)
            evict_probe_if_entry(&search, inode);
        prober->due_bytes -= (int64_t)file_counts_charge(inode);
        at = next_name(top, at, true);
        at = at ? at : dir_next(inode_dir(top), NULL);
    }
    if (at)
        save_position(&prober->position, at);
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
