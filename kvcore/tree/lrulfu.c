#include "kvcore/tree/lrulfu.h"

enum {
    TICK_SHARE = 16, /* a tick ends when this part of the inodes has been used */
    FIRST_TICK = 16, /* inodes from a snapshot have the heat 0, and must look older than any that is used afterwards */
    AGING_BATCH = 16,
    NAMES_MAX = 64, /* names of one file whose directories are heated */
};

static_assert(HEAT_AGE_MAX + 2 * TICK_SHARE <= HEAT_MAX, "the aging cursor passes each inode before its age wraps");

void heat_init(struct heat *heat, enum heat_kind kind)
{
    *heat = (struct heat){.kind = kind, .ticks = FIRST_TICK, .random = 0x9e3779b9u};
}

static unsigned get(const struct node *node) { return node->dentry.lrulfu; }
static void set(struct node *node, uint64_t value) { node->dentry.lrulfu = value & HEAT_MAX; }
static unsigned age_of(const struct heat *heat, const struct node *node)
{
    return (heat->ticks - get(node)) & HEAT_MAX;
}

/* xorshift32 (Marsaglia, "Xorshift RNGs", 2003). */
bool heat_one_in(struct heat *heat, unsigned period)
{
    heat->random ^= heat->random << 13;
    heat->random ^= heat->random >> 17;
    heat->random ^= heat->random << 5;
    return heat->random % period == 0;
}

unsigned heat_coldness(const struct heat *heat, const struct node *node)
{
    if (heat->kind != HEAT_LRU)
        return HEAT_MAX - get(node);
    return age_of(heat, node) < HEAT_AGE_MAX ? age_of(heat, node) : HEAT_AGE_MAX;
}

void heat_limit_coldness(const struct heat *heat, struct node *node, unsigned coldness)
{
    if (heat->kind == HEAT_LRU && age_of(heat, node) > coldness)
        set(node, heat->ticks - coldness);
    else if (heat->kind == HEAT_LFU && heat_coldness(heat, node) > coldness)
        set(node, HEAT_MAX - coldness);
}

void heat_decay(struct heat *heat, struct node *node, unsigned period)
{
    if (heat->kind == HEAT_LFU && get(node) > 0 && heat_one_in(heat, period))
        set(node, get(node) - 1);
}

void heat_reset(struct node *node) { set(node, HEAT_BORN); }

static void heat_ancestors(const struct heat *heat, const struct node *node)
{
    unsigned coldness = heat_coldness(heat, node), left = NAMES_MAX;
    for (const struct dentry *name = node_first_dentry(node); name && left--; name = node_next_dentry(name))
        for (const struct dentry *up = name; up && heat_coldness(heat, up->dir) > coldness;
             up = node_dir_dentry(up->dir))
            heat_limit_coldness(heat, up->dir, coldness);
}

/* Counts one more inode that was used in this tick, and advances the aging cursor at twice that rate, since some of
 * the inodes are new. */
static void count_use(struct heat *heat, const struct tree *tree)
{
    bool tick_ends = ++heat->used > tree->node_count / TICK_SHARE;
    if (!tick_ends && heat->used % AGING_BATCH)
        return;
    for (uint64_t left = 2 * ((heat->used - 1) % AGING_BATCH + 1); left > 0; left--) {
        struct node *node = tree_cursor_next(tree, &heat->aging);
        if (node)
            heat_limit_coldness(heat, node, HEAT_AGE_MAX);
    }
    if (tick_ends) {
        heat->used = 0;
        heat->ticks++;
    }
}

void heat_born(struct heat *heat, const struct tree *tree, struct node *node)
{
    if (heat->kind == HEAT_NONE)
        return;
    set(node, heat->kind == HEAT_LRU ? heat->ticks : HEAT_BORN); /* a colder file would go before its first use */
    heat_ancestors(heat, node);
    if (heat->kind == HEAT_LRU)
        count_use(heat, tree);
}

void heat_use(struct heat *heat, const struct tree *tree, struct node *node)
{
    if (heat->kind == HEAT_LRU && age_of(heat, node) > 0) {
        heat_born(heat, tree, node);
    } else if (heat->kind == HEAT_LFU && get(node) < HEAT_MAX &&
               heat_one_in(heat, (get(node) > HEAT_BORN ? get(node) - HEAT_BORN : 0) * 10 + 1)) {
        set(node, get(node) + 1);
        heat_ancestors(heat, node);
    }
}
