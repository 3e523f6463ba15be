/* Turns an entry back into an ordinary directory (entries.h). The directories inside it remain entries. */
#include "kvcore/store/exec/entries_internal.h"
#include "kvcore/tree/dir_growth.h"
#include "kvcore/tree/file_counts.h"

#include <stdio.h>
#include <sys/param.h>

enum {
    FILL_SECONDS = 60, /* after its creation, an entry is presumed to be in its first fill for this long */
    INTERVAL_SECONDS =
        600,              /* the longest interval between two steps of growth; a period (evict_recent) also ends one */
    GROWING_PERCENT = 45, /* of the capacity, for all entries that keep growing in their first fill */
    OVERSIZED_PERCENT = 75,
    OVERSIZED_GROWTH_SHARE = 32, /* a published entry of that size may still grow by 1/32 of the capacity */
    FINDING_MS = 3600 * 1000,
};

static const int64_t SECOND_NS = 1000000000;

struct entry_cache entries_cache_of(const struct store *store, const struct inode *dir)
{
    const struct tree *tree = store->state.tree;
    struct entry_cache cache = {store_limit(store), &store->eviction.recent};
    for (const struct dir_limit *limit = dir_limit_above(tree, dir); limit; limit = dir_limit_outer(tree, limit))
        if (limit->max_bytes < cache.capacity)
            cache = (struct entry_cache){limit->max_bytes, &limit->recent};
    return cache;
}

static bool is_published(const struct inode *entry) { return dir_policy_flags(entry) & DIR_PUBLISHED; }

static bool exceeds_percent(const struct tree *tree, const struct inode *dir, uint64_t capacity, unsigned percent)
{
    return file_counts_bytes(tree, dir) > capacity / 100 * percent;
}

int entries_unmark(struct exec *exec, struct inode *dir)
{
    dir_growth_stop(exec->tree, dir);
    return exec_remove_dir_flags(exec, dir, DIR_ENTRY);
}

/* --- reports --- */

uint64_t entries_recently_dissolved(const struct store *store)
{
    const struct eviction *eviction = &store->eviction;
    return clock_mono_ms(store->options.clock) - eviction->dissolved_ms < FINDING_MS ? eviction->dissolved : 0;
}

/* Reports an entry that may well be a package, which its tool will trust although it loses files. */
static void warn_of_dissolved(struct store *store, const struct inode *entry, const char *reason)
{
    struct eviction *eviction = &store->eviction;
    char key[EXEC_SHOWN_KEY_BYTES];
    eviction->dissolved = entries_recently_dissolved(store) + 1;
    eviction->dissolved_ms = clock_mono_ms(store->options.clock);
    if (eviction->warnings[WARNING_DISSOLVED][0])
        return;
    snprintf(eviction->warnings[WARNING_DISSOLVED], ERROR_TEXT_BYTES,
             "the entry '%s' was dissolved and can lose files, because %s; if it is one package, remove it and enlarge "
             "the cache",
             exec_show_key(entry, key), reason);
}

/* Every tool's cache directory is dissolved once, and ccache has 273 of them. */
static void notify_of_growing(struct store *store, const struct inode *entry)
{
    struct eviction *eviction = &store->eviction;
    char key[EXEC_SHOWN_KEY_BYTES];
    int64_t now_ms = clock_mono_ms(store->options.clock);
    if (now_ms < eviction->next_notice_ms)
        return;
    eviction->next_notice_ms = now_ms + ENTRY_WARNING_INTERVAL_MS;
    snprintf(eviction->notice, ERROR_TEXT_BYTES,
             "the entry '%s' was dissolved, because it keeps growing; its children are now evicted separately",
             exec_show_key(entry, key));
}

/* --- entries that keep growing --- */

static bool is_in_first_fill(const struct inode *dir, int64_t time_ns)
{
    return time_ns - inode_btime_ns(dir) < FILL_SECONDS * SECOND_NS;
}

void entries_measure_growth(struct exec *exec, const struct entry_cache *cache, const struct inode *dir)
{
    const struct dir_growth *growth = dir_growth_of(exec->tree, dir);
    int64_t interval_ns = MAX(cache->recent->start_ns[0], exec->now_ns - INTERVAL_SECONDS * SECOND_NS);
    /* The steps of a slow first fill must not let a few later files dissolve the entry. */
    if (growth && is_in_first_fill(dir, growth->measured_ns) && !is_in_first_fill(dir, exec->now_ns))
        dir_growth_start(exec->tree, dir, exec->now_ns);
    else
        dir_growth_update(exec->tree, dir, interval_ns, exec->now_ns);
}

/* The directories of one cache that have grown slowly in its last few periods. */
struct growing_dirs {
    uint64_t count;
    uint64_t entries, entry_bytes; /* those that are not dissolved yet */
};

/* Adds the entry to these directories, and counts them. */
static struct growing_dirs record_growing(struct exec *exec, const struct entry_cache *cache, const struct inode *entry)
{
    struct recent_dir *list = exec->store->eviction.growing;
    int64_t since_ns = cache->recent->start_ns[EVICT_RECENT_PERIODS - 1];
    struct growing_dirs growing = {0};
    entries_record_recent(list, entry, exec->now_ns);
    for (size_t i = 0; i < RECENT_DIRS_MAX && list[i].id; i++) {
        const struct inode *dir = list[i].added_ns >= since_ns ? tree_find(exec->tree, list[i].id) : NULL;
        if (!dir || entries_cache_of(exec->store, dir).recent != cache->recent)
            continue;
        growing.count++;
        if (dir_policy_is_marked_entry(dir)) {
            growing.entries++;
            growing.entry_bytes += file_counts_bytes(exec->tree, dir);
        }
    }
    return growing;
}

/* Returns whether the entry had only one small file for a whole period, and has just gained a second. A cache that
 * hashes few files into many directories, as npm's does, would take several turnovers to complete the steps. */
static bool has_unrelated_files(const struct exec *exec, const struct entry_cache *cache, const struct inode *entry)
{
    const struct dir_growth *growth = dir_growth_of(exec->tree, entry);
    if (growth->files != 2 || growth->measured_ns != exec->now_ns)
        return false;
    if (inode_nlink(entry) > 2 || is_published(entry))
        return false;
    if (growth->bytes > cache->capacity / RECENT_DIRS_MAX)
        return false; /* its own files may have ended the period */
    return inode_btime_ns(entry) < cache->recent->start_ns[1];
}

static bool keeps_growing(struct exec *exec, const struct entry_cache *cache, const struct inode *entry)
{
    const struct dir_growth *growth = dir_growth_of(exec->tree, entry);
    if (!growth)
        return false;
    bool has_all_steps = growth->steps == DIR_GROWTH_STEPS;
    if (has_all_steps && !is_in_first_fill(entry, exec->now_ns))
        return true;
    if (!has_all_steps && !has_unrelated_files(exec, cache, entry))
        return false;
    /* A package looks the same if the cache turns over while it is unpacked. The other directories decide. */
    struct growing_dirs growing = record_growing(exec, cache, entry);
    if (growing.count == RECENT_DIRS_MAX)
        return true; /* only a cache of single files grows in so many directories at once */
    if (growing.entry_bytes <= cache->capacity / 100 * GROWING_PERCENT)
        return false;
    return file_counts_bytes(exec->tree, entry) >= growing.entry_bytes / growing.entries; /* the larger ones first */
}

bool entries_dissolve_if_growing(struct exec *exec, const struct entry_cache *cache, struct inode *entry)
{
    bool may_be_package = is_published(entry);
    if (!keeps_growing(exec, cache, entry) || entries_unmark(exec, entry) < 0)
        return false;
    if (is_in_first_fill(entry, exec->now_ns))
        may_be_package |= exceeds_percent(exec->tree, entry, cache->capacity, GROWING_PERCENT);
    if (may_be_package)
        warn_of_dissolved(exec->store, entry, "it keeps growing");
    else
        notify_of_growing(exec->store, entry);
    return true;
}

/* --- entries that stop the cache --- */

/* Returns the outermost entry at or above the directory with this id, or NULL. */
static const struct inode *find_entry(const struct tree *tree, uint64_t id)
{
    const struct inode *dir = id ? tree_find(tree, id) : NULL;
    return dir && parent_of(dir) ? dir_policy_entry(tree, inode_dir_dentry(dir)) : NULL;
}

/* Writes a record of its own. Returns whether it has dissolved the entry, which may be NULL. */
static bool dissolve(struct store *store, const struct inode *entry)
{
    if (!entry || !store_may_remove(store, entry) || !store_has_log_space(store, RECORD_NAME_BYTES))
        return false;
    struct exec exec = exec_begin_internal(store);
    int rc = entries_unmark(&exec, (struct inode *)entry);
    exec_end(&exec);
    return rc == 0;
}

bool entries_is_oversized(const struct store *store, const struct inode *inode, uint64_t capacity)
{
    const struct tree *tree = store->state.tree;
    const struct inode *unit;
    if (!dir_policy_is_marked_entry(inode) || !exceeds_percent(tree, inode, capacity, OVERSIZED_PERCENT))
        return false;
    if (dir_policy_scope(tree, inode, &unit) != SCOPE_DEFAULT || entries_scope(store, inode, &unit) != SCOPE_UNIT)
        return false;
    if (!is_published(inode))
        return true;
    const struct dir_growth *growth = dir_growth_of(tree, inode);
    if (!growth)
        return false;
    return growth->steps > 0 || file_counts_bytes(tree, inode) > growth->bytes + capacity / OVERSIZED_GROWTH_SHARE;
}

static bool dissolve_oversized(struct store *store)
{
    uint64_t id = store->eviction.oversized_id;
    const struct inode *entry = find_entry(store->state.tree, id);
    store->eviction.oversized_id = 0;
    if (!entry || !entries_is_oversized(store, entry, entries_cache_of(store, entry).capacity))
        return false;
    if (!dissolve(store, entry))
        return false;
    warn_of_dissolved(store, entry, "it takes most of the cache");
    return true;
}

/* The entries around a directory with a setting, or around a spread one, could never be evicted. */
static bool dissolve_around_configured(struct store *store)
{
    uint64_t id = store->evict.configured_id;
    int count = 0;
    store->evict.configured_id = 0;
    while (count < ENTRY_DEPTH_MAX && dissolve(store, find_entry(store->state.tree, id)))
        count++;
    return count > 0;
}

bool entries_dissolve_reported(struct store *store)
{
    bool has_dissolved = dissolve_around_configured(store);
    return dissolve_oversized(store) || has_dissolved;
}

const struct inode *entries_find_dissolvable(const struct store *store, const struct inode *inode)
{
    const struct tree *tree = store->state.tree;
    const struct inode *entry;
    if (!tree->has_entries || dir_policy_scope(tree, inode, &entry) != SCOPE_DEFAULT)
        return NULL;
    if (entries_scope(store, inode, &entry) == SCOPE_DEFAULT)
        return NULL;
    if (!is_published(entry))
        return entry;
    return file_counts_bytes(tree, entry) > entries_cache_of(store, entry).capacity / ENTRY_SHARE ? entry : NULL;
}

bool entries_dissolve_blocked(struct store *store, uint64_t id)
{
    const struct inode *dir = tree_find(store->state.tree, id);
    const struct inode *entry = dir ? entries_find_dissolvable(store, dir) : NULL;
    if (!dissolve(store, entry))
        return false;
    warn_of_dissolved(store, entry, "nothing else can be evicted");
    return true;
}
