/* Probes the files that clients cache while the store or a limit fills, before its first eviction (eviction.h). */
#include "kvcore/base/buf_array.h"
#include "kvcore/store/exec/chooser.h"
#include "kvcore/store/exec/open_inodes.h"

#include <sys/param.h>

enum {
    SCAN_STEPS_MAX = 256, /* for each write */
    /* A large write advances a limit's prober further, because few such writes fill the limit. */
    GROWN_BYTES_PER_STEP = 64,
    GROWTH_STEPS_MAX = 4096,
    CLEARED_SHARE = 4, /* a cache was cleared if less than a quarter of its files and bytes is left */
};

/* Updates *peak_bytes, and returns by how much the usage has exceeded both that and half of `max`. The peak follows a
 * lower usage at a distance, so that a steady usage causes no probes. */
static uint64_t measure_growth(uint64_t *peak_bytes, uint64_t used, uint64_t max)
{
    uint64_t peak = MIN(*peak_bytes, used + max / EVICT_STEPS_PER_VICTIM + 1);
    peak = peak > max / 2 ? peak : max / 2;
    *peak_bytes = used <= max / 2 ? 0 : used > peak ? used : peak;
    return used > peak ? used - peak : 0;
}

/* Until the store is full, each new maximum of its usage advances the LRU clock. Temporary files do so only once. */
static void record_first_fill(struct store *store)
{
    const struct tree *tree = store->state.tree;
    struct eviction *eviction = &store->eviction;
    uint64_t bytes = tree->mem.used + tree->cold.bytes, files = inode_dir_part(tree->root)->below.files;
    bool is_cleared = files < eviction->filled_files / CLEARED_SHARE && bytes < eviction->filled_bytes / CLEARED_SHARE;
    if (bytes > eviction->filled_bytes)
        lrulfu_record_turnover(&store->evict.lrulfu, tree, bytes - eviction->filled_bytes, store_capacity(store));
    eviction->filled_bytes = is_cleared ? bytes : MAX(eviction->filled_bytes, bytes);
    eviction->filled_files = is_cleared ? files : MAX(eviction->filled_files, files);
}

/* Advances the store's clock hand, without evicting, in proportion to the growth beyond half of its capacity. */
static void prepare_store(struct store *store)
{
    struct eviction *eviction = &store->eviction;
    const struct tree *tree = store->state.tree;
    uint64_t limit = store_capacity(store), pass_bytes = limit / EVICT_STEPS_PER_VICTIM + 1;
    if (tree->mem.used + tree->cold.bytes <= limit / 2 && !eviction->peak_bytes)
        return;

    /* Even noeviction removes emptied directories, and must know which of them are in use. */
    uint64_t grown_bytes = measure_growth(&eviction->peak_bytes, store_size(store), limit);
    if (grown_bytes && (store->evict.policy != EVICT_NONE || tree->emptied.count))
        open_inodes_query(store);
    if (store->evict.policy == EVICT_NONE)
        return;

    if (grown_bytes && eviction->scan_steps < tree->inode_count) /* same pace as eviction in a full store */
        eviction->scan_steps += (uint64_t)((double)grown_bytes / (double)pass_bytes * (double)tree->inode_count) + 1;

    /* One write takes only a few of the steps that are due, and leaves the rest to later writes. */
    uint64_t steps = eviction->scan_steps < SCAN_STEPS_MAX ? eviction->scan_steps : SCAN_STEPS_MAX;
    if (steps == 0)
        return;
    struct chooser chooser = chooser_of(store, NULL, NULL);
    eviction->scan_steps -= steps;
    evict_scan(&store->evict, tree, &chooser.owner, steps);
}

static void prepare_limits(struct store *store)
{
    const struct tree *tree = store->state.tree;
    struct buf *charged = &store->eviction.charged;
    BUF_FOREACH(const uint64_t, id, charged) {
        struct dir_limit *limit = radix_find(&tree->limits, *id);
        if (!limit)
            continue;
        limit->is_charged = false;
        uint64_t grown_bytes = measure_growth(&limit->peak_bytes, dir_limit_used(tree, limit), limit->max_bytes);
        if ((!grown_bytes && limit->prober.due_bytes <= 0) || !entries_are_used(store) ||
            dir_limit_is_removed(tree, limit))
            continue;
        struct chooser chooser = chooser_of(store, NULL, limit);
        uint64_t steps = SCAN_STEPS_MAX + MIN(grown_bytes / GROWN_BYTES_PER_STEP, GROWTH_STEPS_MAX);
        evict_probe_below(&store->evict, tree, &chooser.owner, tree_find(tree, limit->id), &limit->prober, grown_bytes,
                          steps / (charged->len / sizeof *id) + EVICT_HAND_SHARE);
    }
    charged->len = 0;
}

void eviction_prepare(struct store *store)
{
    record_first_fill(store);
    prepare_store(store);
    prepare_limits(store);
}
