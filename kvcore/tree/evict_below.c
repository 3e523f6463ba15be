/* The clock hand of a directory with a limit (evict.h).
 *
 * Each pass samples the ranks of the candidates, and the next pass evicts the highest eighth, wherever they are. A
 * subdirectory that is in use therefore loses nothing while another one has idle files.
 *
 * A small, busy directory may be replaced many times within one of the store's ticks, so the hand also ages each
 * candidate that it passes. The passes are thus its clock, and each must evict only a small share. That rules out the
 * store's histogram, whose cutoff takes all files of one idleness, however many they are.
 */
#include "kvcore/base/liveness.h"
#include "kvcore/tree/evict_internal.h"
#include "kvcore/tree/file_counts.h"

#include <sys/param.h>

enum {
    /* A stage (enum evict_priority) may start in the middle of a pass, and need one pass each to count, to probe and to
     * evict. Two more passes then probe and evict without a cutoff, so that a write fails only if there is no victim at
     * all. */
    PASSES_WITH_CUTOFF = 4,
    STAGE_PASSES = PASSES_WITH_CUTOFF + 2,
    HAND_PASSES_MAX = (EVICT_LAST + 1) * STAGE_PASSES,
    LAYOUT_STEPS_MAX = 1024, /* that the first classification of a directory counts as (dir_layout.h) */
    SAMPLES_MAX = EVICT_HAND_RANKS * EVICT_HAND_SHARE,
    /* The prober ages no file beyond this, and none under LFU. The store's hand would otherwise take the files of a
     * directory that often grows and shrinks before colder ones. */
    PROBER_IDLENESS_MAX = 2 * PROBE_AGE_MIN,
};

static const struct evict_rank HIGHEST_RANK = {INT64_MAX, INT64_MIN};

/* The settings give all files of a directory the same scope, and reading them is a large part of a step. */
static enum evict_scope scope_by_settings(struct evict_search *search, const struct dentry *name)
{
    const struct inode *unit;
    if (inode_is_dir(dentry_inode(name)))
        return dir_policy_name_scope(search->tree, name, &unit);
    if (search->scope_dir != name->dir) {
        search->scope_dir = name->dir;
        search->file_scope = dir_policy_name_scope(search->tree, name, &unit);
    }
    return search->file_scope;
}

static enum inode_class classify_name(struct evict_search *search, const struct dentry *name)
{
    const struct inode *inode = dentry_inode(name);
    if (inode_is_dir(inode) && dir_policy_has_setting(inode))
        return CLASS_OTHER;
    enum evict_scope scope = scope_by_settings(search, name);
    if (scope == SCOPE_DEFAULT)
        scope = evict_scope_by_entry(search, name);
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

static struct evict_rank rank_of(const struct lrulfu *lrulfu, const struct inode *inode)
{
    if (lrulfu->kind == LRULFU_NONE)
        return is_empty_dir(inode) ? HIGHEST_RANK : (struct evict_rank){0, inode_expires_ns(inode)};
    if (dir_policy_is_damaged(inode))
        return HIGHEST_RANK;
    int64_t idleness = lrulfu_idleness(lrulfu, inode);
    bool is_capped = lrulfu->kind == LRULFU_LRU && idleness == LRULFU_AGE_MAX;
    return (struct evict_rank){is_capped ? INT64_MAX : idleness - (int64_t)lrulfu->ticks, inode_btime_ns(inode)};
}

static bool is_lower(struct evict_rank rank, struct evict_rank other)
{
    return rank.idleness == other.idleness ? rank.time_ns > other.time_ns : rank.idleness < other.idleness;
}

/* Counts a candidate. The sample has up to SAMPLES_MAX evenly spaced ones, if they are as many as in the last pass. */
static bool is_next_sampled(struct evict_hand *hand)
{
    uint64_t period = hand->last.ranked / SAMPLES_MAX + 1;
    return hand->current.ranked++ >= hand->current.sampled * period;
}

static void add_sample(struct evict_hand *hand, struct evict_rank rank)
{
    uint64_t at = hand->current.sampled++;
    if (at >= EVICT_HAND_RANKS && !is_lower(hand->ranks[EVICT_HAND_RANKS - 1], rank))
        return;
    for (at = MIN(at, EVICT_HAND_RANKS - 1); at > 0 && is_lower(hand->ranks[at - 1], rank); at--)
        hand->ranks[at] = hand->ranks[at - 1];
    hand->ranks[at] = rank;
}

/* A victim is sampled as the new file that will replace it. A pass that evicts all cold files would otherwise move the
 * next cutoff into the hot ones. */
static void sample_replacement(const struct evict_search *search, struct evict_hand *hand)
{
    const struct lrulfu *lrulfu = &search->evict->lrulfu;
    int64_t idleness = lrulfu->kind == LRULFU_LFU ? LRULFU_MAX - LRULFU_INITIAL : 0;
    if (lrulfu->kind != LRULFU_NONE && is_next_sampled(hand))
        add_sample(hand, (struct evict_rank){idleness - (int64_t)lrulfu->ticks, search->owner->now_ns});
}

/* Returns the lowest idleness that is still close to this rank's: two thirds of its age, or the same LFU count. */
static int64_t similar_idleness(const struct lrulfu *lrulfu, struct evict_rank rank)
{
    if (lrulfu->kind != LRULFU_LRU || rank.idleness == INT64_MAX)
        return rank.idleness;
    return rank.idleness - (rank.idleness + (int64_t)lrulfu->ticks) / 3;
}

/* The next pass evicts the highest sixteenth, and those of the next sixteenth that are about as idle. */
static struct evict_rank choose_cutoff(const struct evict_hand *hand, const struct lrulfu *lrulfu)
{
    uint64_t sampled = hand->current.sampled;
    if (sampled == 0)
        return HIGHEST_RANK;
    if (sampled < MIN(hand->current.ranked, EVICT_HAND_RANKS))
        return HIGHEST_RANK; /* the directory has shrunk, so the period was too long */
    size_t last = MIN(sampled / EVICT_HAND_SHARE, EVICT_HAND_RANKS - 1);
    struct evict_rank least = {similar_idleness(lrulfu, hand->ranks[last / 2]), INT64_MAX};
    return is_lower(hand->ranks[last], least) ? least : hand->ranks[last];
}

/* A whole pass in which every candidate was exempt need not be repeated. */
static void end_hand_pass(struct evict_hand *hand, const struct lrulfu *lrulfu)
{
    bool was_eligible = is_eligible(hand, CLASS_SECONDARY);
    hand->cutoff = choose_cutoff(hand, lrulfu);
    hand->last = hand->current;
    hand->current = (struct evict_hand_pass){0};
    hand->has_passed = true;
    bool is_futile = !hand->last.has_allowed && was_eligible == is_eligible(hand, CLASS_SECONDARY);
    if (++hand->fruitless_passes > 1 && is_futile)
        hand->fruitless_passes = roundup(hand->fruitless_passes, STAGE_PASSES);
}

static bool is_probe_due_below(struct lrulfu *lrulfu, unsigned idleness)
{
    return lrulfu->kind == LRULFU_LRU ? idleness >= PROBE_AGE_MIN : lrulfu_one_in(lrulfu, LFU_PROBE_PERIOD);
}

/* Under LRU, a directory with few cold files evicts them so early that the usual probe would come too late. */
static bool has_early_cutoff(const struct evict_hand *hand, const struct lrulfu *lrulfu)
{
    return lrulfu->kind == LRULFU_LRU && hand->cutoff.idleness <= 2 * PROBE_AGE_MIN - (int64_t)lrulfu->ticks;
}

/* Ages a candidate, and probes it if it is nearing eviction. An access reaches a unit's counter only through members
 * that have aged too. Under LRU one tick suffices for that, so an idle unit is not walked again once it has been
 * probed. Its idleness does not show that, because the store's ticks age it too. Returns the number of members
 * visited. */
static uint64_t age_candidate(const struct evict_search *search, const struct evict_hand *hand,
                              const struct dentry *top_name)
{
    struct lrulfu *lrulfu = &search->evict->lrulfu;
    struct inode *top = dentry_inode(top_name);
    unsigned idleness = lrulfu_idleness(lrulfu, top);
    bool is_lru = lrulfu->kind == LRULFU_LRU;

    /* Each pass is a tick of LRU. An LFU count must outlast many passes, so it drops only in a few of them. */
    bool ages = is_lru || lrulfu_one_in(lrulfu, DECAY_TURNOVERS * EVICT_STEPS_PER_VICTIM);

    /* With an early cutoff, the usual probe would come too late, so it is due one pass sooner. */
    bool probes = is_probe_due_below(lrulfu, has_early_cutoff(hand, lrulfu) ? idleness + 1 : idleness);

    bool walks = inode_is_dir(top);
    if (walks && is_lru)
        walks = idleness <= PROBE_AGE_MIN || !inode_dir_part(top)->is_probed;
    else if (walks)
        walks = ages || probes;

    uint64_t visited = 0;
    for (const struct dentry *name = top_name; name; name = walks ? tree_next_in_subtree(top, name) : NULL, visited++) {
        liveness_report(LIVENESS_COMPONENT_BYTES);
        if (ages)
            lrulfu_age(lrulfu, dentry_inode(name));
        if (probes)
            search->owner->probe(search->owner, dentry_inode(name));
    }

    /* An access to the unit or to a member clears this flag. */
    if (is_lru && walks && probes)
        inode_dir_part(top)->is_probed = true;
    return visited - 1;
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

static bool is_due(const struct evict_hand *hand, const struct lrulfu *lrulfu, const struct inode *inode)
{
    return hand->fruitless_passes % STAGE_PASSES >= PASSES_WITH_CUTOFF ||
           !is_lower(rank_of(lrulfu, inode), hand->cutoff);
}

/* Returns whether the candidate is the victim. Adds the members that it has visited to *cost. */
static bool visit_candidate(const struct evict_search *search, struct evict_hand *hand, const struct dentry *name,
                            uint64_t *cost)
{
    const struct lrulfu *lrulfu = &search->evict->lrulfu;
    struct inode *inode = dentry_inode(name);
    bool is_blocked = false;
    if (is_due(hand, lrulfu, inode)) {
        enum victim_check check = evict_check_victim(search, inode);
        if (check == CHECK_READY) {
            sample_replacement(search, hand);
            return true;
        }
        is_blocked = check == CHECK_BLOCKED;
    }
    if (lrulfu->kind != LRULFU_NONE)
        *cost += age_candidate(search, hand, name);
    if (!is_blocked && is_next_sampled(hand)) /* blocked units would keep the cutoff above all possible victims */
        add_sample(hand, rank_of(lrulfu, inode));
    return false;
}

/* Visits the name at *at, and advances *at. A unit is visited as a whole. Returns the name if it is the victim. */
static const struct dentry *step_hand(struct evict_search *search, const struct inode *top, struct evict_hand *hand,
                                      const struct dentry **at, uint64_t *steps)
{
    const struct dentry *name = *at;
    const struct inode *inode = dentry_inode(name);

    /* The first classification of an entry reads its names, so it counts as more than one step. */
    bool needs_layout = dir_policy_may_be_entry(inode) && inode_dir_part(inode)->layout == LAYOUT_UNKNOWN;
    uint64_t cost = 1 + (needs_layout ? MIN(dir_count(inode_dir(inode)), LAYOUT_STEPS_MAX) : 0);

    enum inode_class kind = classify_name(search, name);
    bool is_candidate = count_name(search, hand, name, kind) && search->evicts;
    bool is_victim = is_candidate && visit_candidate(search, hand, name, &cost);
    if (kind == CLASS_CANDIDATE && search->evicts && search->evict->lrulfu.kind != LRULFU_NONE)
        evict_probe_if_entry(search, dentry_inode(name));

    /* A candidate is counted and evicted with its contents, so the hand does not enter it. */
    const struct dentry *next = next_name(top, name, kind != CLASS_CANDIDATE);
    if (!next)
        end_hand_pass(hand, &search->evict->lrulfu);
    *at = next ? next : dir_next(inode_dir(top), NULL);

    *steps -= cost < *steps ? cost : *steps;
    hand->fruitless_steps += cost;
    return is_victim ? name : NULL;
}

const struct dentry *evict_next_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                                      const struct inode *top, struct evict_hand *hand, uint64_t *steps)
{
    struct evict_search search = {.evict = evict, .tree = tree, .owner = owner, .evicts = true};
    const struct dentry *at = resume_at(tree, top, &hand->position), *victim = NULL;
    if (!at)
        return NULL;

    /* The ranks of different policies are not comparable, so the hand starts a new pass to sample them again. */
    if (hand->policy != evict->policy) {
        hand->policy = evict->policy;
        hand->cutoff = HIGHEST_RANK;
        hand->current = (struct evict_hand_pass){0};
        at = dir_next(inode_dir(top), NULL); /* the rest of a pass may have only hot files */
    }

    while (!victim && *steps > 0 && hand->fruitless_passes < HAND_PASSES_MAX) {
        search.stage = hand->fruitless_passes / STAGE_PASSES;
        victim = step_hand(&search, top, hand, &at, steps);

        /* A probe has changed priorities, so the passes so far do not show that this stage has no victim. */
        if (owner->has_deferred && !is_last_resort(&search))
            hand->fruitless_passes = 0;
        owner->has_deferred = false;
    }

    save_position(&hand->position, at);
    if (victim)
        hand->fruitless_steps = 0;

    /* A search that has only run out of steps continues in the next call, at the same stage. */
    if (victim || *steps > 0)
        hand->fruitless_passes = 0;
    return victim;
}

/* The prober visits a unit's members one by one, so that a large unit does not stall a write. */
void evict_probe_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner, const struct inode *top,
                       struct evict_prober *prober, uint64_t grown_bytes, uint64_t steps)
{
    struct evict_search search = {.evict = evict, .tree = tree, .owner = owner};
    const struct dentry *at = resume_at(tree, top, &prober->position);
    struct lrulfu *lrulfu = &evict->lrulfu;

    /* A hand passes EVICT_HAND_SHARE bytes for each byte that it evicts, and the prober keeps that pace. It is never
     * more than one pass behind or ahead. */
    int64_t pass_bytes = (int64_t)file_counts_bytes(tree, top);
    prober->due_bytes = MIN(MAX(prober->due_bytes, -pass_bytes) + (int64_t)grown_bytes * EVICT_HAND_SHARE, pass_bytes);

    for (; at && steps > 0 && prober->due_bytes > 0; steps--) {
        struct inode *inode = dentry_inode(at);
        enum inode_class kind = classify_name(&search, at);

        /* A probe is due by idleness. The store's ticks may be too slow for a small directory, so the prober ages the
         * inode too. */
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
    struct evict_search search = {.evict = evict, .tree = tree, .owner = owner};
    struct evict_hand scan = {0};
    const struct dentry *at = dir_next(inode_dir(top), NULL);
    while (at && steps > 0 && !scan.has_passed)
        step_hand(&search, top, &scan, &at, &steps);
    scan.last.ranked = hand->last.ranked; /* a scan ranks nothing */
    if (scan.has_passed || !at)
        hand->last = scan.last;
    hand->has_passed = true;
}
