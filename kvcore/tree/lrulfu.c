#include "kvcore/tree/lrulfu.h"

enum {
    TICK_SHARE = 16, /* a tick ends when 1/16 of the inodes have been accessed */
    FIRST_TICK = 16, /* inodes loaded from a snapshot have counter 0, and must look older than any accessed later */
    AGING_BATCH = TREE_CURSOR_BATCH / 2,
    AGING_DELAY = TICK_SHARE / 2, /* ticks by which an age may exceed LRULFU_AGE_MAX before the cursor starts */
    TURNOVER_USES_MAX = 4096,     /* for one call; later calls count the rest */
    NAMES_MAX = 64,               /* maximum number of a file's hard links whose ancestors are updated */
};

static_assert(LRULFU_AGE_MAX + 2 * TICK_SHARE <= LRULFU_MAX, "the aging cursor passes each inode before its age wraps");

void lrulfu_init(struct lrulfu *lrulfu, enum lrulfu_kind kind)
{
    *lrulfu = (struct lrulfu){.kind = kind, .ticks = FIRST_TICK, .random = 0x9e3779b9u};
}

static unsigned get(const struct inode *inode) { return inode->dentry.lrulfu; }
static void set(struct inode *inode, uint64_t value) { inode->dentry.lrulfu = value & LRULFU_MAX; }
static unsigned age_of(const struct lrulfu *lrulfu, const struct inode *inode)
{
    return (lrulfu->ticks - get(inode)) & LRULFU_MAX;
}

/* xorshift32 (Marsaglia, "Xorshift RNGs", 2003). */
bool lrulfu_one_in(struct lrulfu *lrulfu, unsigned period)
{
    lrulfu->random ^= lrulfu->random << 13;
    lrulfu->random ^= lrulfu->random >> 17;
    lrulfu->random ^= lrulfu->random << 5;
    return lrulfu->random % period == 0;
}

unsigned lrulfu_idleness(const struct lrulfu *lrulfu, const struct inode *inode)
{
    if (lrulfu->kind != LRULFU_LRU)
        return LRULFU_MAX - get(inode);
    return age_of(lrulfu, inode) < LRULFU_AGE_MAX ? age_of(lrulfu, inode) : LRULFU_AGE_MAX;
}

void lrulfu_cap_idleness(const struct lrulfu *lrulfu, struct inode *inode, unsigned idleness)
{
    if (lrulfu->kind == LRULFU_LRU && age_of(lrulfu, inode) > idleness)
        set(inode, lrulfu->ticks - idleness);
    else if (lrulfu->kind == LRULFU_LFU && lrulfu_idleness(lrulfu, inode) > idleness)
        set(inode, LRULFU_MAX - idleness);
}

void lrulfu_age(struct lrulfu *lrulfu, struct inode *inode)
{
    if (lrulfu_idleness(lrulfu, inode) >= (lrulfu->kind == LRULFU_LRU ? LRULFU_AGE_MAX : LRULFU_MAX))
        return;
    set(inode, get(inode) - 1);
    /* The aging cursor's pause assumes that no inode is older than those that it has seen. */
    uint64_t due = lrulfu->ticks + LRULFU_AGE_MAX + AGING_DELAY - age_of(lrulfu, inode);
    if (lrulfu->kind == LRULFU_LRU && due < lrulfu->aging_from)
        lrulfu->aging_from = due;
    if (lrulfu->kind == LRULFU_LRU && age_of(lrulfu, inode) > lrulfu->ticks - lrulfu->oldest_tick)
        lrulfu->oldest_tick = lrulfu->ticks - age_of(lrulfu, inode);
}

void lrulfu_decay(struct lrulfu *lrulfu, struct inode *inode, unsigned period)
{
    if (lrulfu->kind == LRULFU_LFU && get(inode) > 0 && lrulfu_one_in(lrulfu, period))
        set(inode, get(inode) - 1);
}

void lrulfu_reset(struct inode *inode) { set(inode, LRULFU_INITIAL); }

static void update_ancestors(const struct lrulfu *lrulfu, const struct inode *inode)
{
    unsigned idleness = lrulfu_idleness(lrulfu, inode), left = NAMES_MAX;
    for (const struct dentry *name = inode_first_dentry(inode); name && left--; name = inode_next_dentry(name))
        for (const struct dentry *up = name; up && lrulfu_idleness(lrulfu, up->dir) > idleness;
             up = inode_dir_dentry(up->dir)) {
            lrulfu_cap_idleness(lrulfu, up->dir, idleness);
            inode_dir_part(up->dir)->is_probed = false;
        }
}

/* Caps the ages of `count` inodes. After a pass, the cursor pauses until the oldest inode needs it again, which in a
 * full cache is most of the time. */
static void advance_aging(struct lrulfu *lrulfu, const struct tree *tree, size_t count)
{
    struct inode *inodes[TREE_CURSOR_BATCH];
    count = tree_cursor_next(tree, &lrulfu->aging, count, inodes);
    for (size_t i = 0; i < count; i++) {
        lrulfu_cap_idleness(lrulfu, inodes[i], LRULFU_AGE_MAX);
        if (age_of(lrulfu, inodes[i]) > lrulfu->ticks - lrulfu->oldest_tick)
            lrulfu->oldest_tick = lrulfu->ticks - age_of(lrulfu, inodes[i]);
    }
    if (count)
        return;
    uint64_t due = lrulfu->oldest_tick + LRULFU_AGE_MAX + AGING_DELAY;
    lrulfu->oldest_tick = lrulfu->aging_from = due > lrulfu->ticks ? due : lrulfu->ticks;
}

/* Counts one more inode accessed in this tick. Advances the aging cursor at twice that rate, because some of the
 * accessed inodes are new. */
static void count_use(struct lrulfu *lrulfu, const struct tree *tree)
{
    bool tick_ends = ++lrulfu->used > tree->inode_count / TICK_SHARE;
    if (!tick_ends && lrulfu->used % AGING_BATCH)
        return;
    if (lrulfu->ticks >= lrulfu->aging_from)
        advance_aging(lrulfu, tree, 2 * ((lrulfu->used - 1) % AGING_BATCH + 1));
    if (tick_ends) {
        lrulfu->used = 0;
        lrulfu->turnover_bytes = 0;
        lrulfu->ticks++;
    }
}

/* The bytes count as uses of the same share of the inodes, so that the aging cursor keeps up with the ticks. */
void lrulfu_record_turnover(struct lrulfu *lrulfu, const struct tree *tree, uint64_t bytes, uint64_t capacity)
{
    if (lrulfu->kind != LRULFU_LRU)
        return;
    lrulfu->turnover_bytes += bytes;
    for (int left = TURNOVER_USES_MAX; left > 0; left--) {
        if ((double)lrulfu->turnover_bytes * (double)tree->inode_count <= (double)(lrulfu->used + 1) * (double)capacity)
            return;
        count_use(lrulfu, tree);
    }
}

void lrulfu_record_create(struct lrulfu *lrulfu, const struct tree *tree, struct inode *inode)
{
    if (lrulfu->kind == LRULFU_NONE)
        return;
    /* an idler file would be evicted before its first access */
    set(inode, lrulfu->kind == LRULFU_LRU ? lrulfu->ticks : LRULFU_INITIAL);
    update_ancestors(lrulfu, inode);
    if (lrulfu->kind == LRULFU_LRU)
        count_use(lrulfu, tree);
}

void lrulfu_record_access(struct lrulfu *lrulfu, const struct tree *tree, struct inode *inode)
{
    if (lrulfu->kind == LRULFU_LRU && age_of(lrulfu, inode) > 0) {
        lrulfu_record_create(lrulfu, tree, inode);
    } else if (lrulfu->kind == LRULFU_LFU && get(inode) < LRULFU_MAX &&
               lrulfu_one_in(lrulfu, (get(inode) > LRULFU_INITIAL ? get(inode) - LRULFU_INITIAL : 0) * 10 + 1)) {
        set(inode, get(inode) + 1);
        update_ancestors(lrulfu, inode);
    }
}
