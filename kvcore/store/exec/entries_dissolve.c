/* Turns an entry into an ordinary directory (entries.h). The directories inside it remain entries. */
#include "kvcore/store/exec/entries_internal.h"

#include <stdio.h>

enum { FINDING_MS = 3600 * 1000 };

static const char DISSOLVED[] = "was dissolved and can lose files";

struct entry_cache entries_cache_of(const struct store *store, const struct inode *dir)
{
    const struct tree *tree = store->state.tree;
    struct entry_cache cache = {eviction_capacity(store), &store->eviction.recent};
    for (const struct dir_limit *limit = dir_limit_above(tree, dir); limit; limit = dir_limit_outer(tree, limit))
        if (limit->max_bytes < cache.capacity)
            cache = (struct entry_cache){limit->max_bytes, &limit->recent};
    return cache;
}

static bool is_published(const struct inode *entry) { return dir_policy_flags(entry) & DIR_PUBLISHED; }

int entries_dissolve(struct exec *exec, struct inode *dir) { return exec_remove_dir_flags(exec, dir, DIR_ENTRY); }

/* --- reports --- */

uint64_t entries_recently_dissolved(const struct store *store)
{
    const struct eviction *eviction = &store->eviction;
    return clock_mono_ms(store->options.clock) - eviction->dissolved_ms < FINDING_MS ? eviction->dissolved : 0;
}

/* Queues a line for the log. If the queue is full, only counts it, and only if it is a warning. */
static void report(struct store *store, const struct inode *entry, const char *event, const char *reason,
                   bool may_be_package)
{
    struct eviction *eviction = &store->eviction;
    char key[EXEC_SHOWN_KEY_BYTES];
    if (may_be_package) {
        eviction->dissolved = entries_recently_dissolved(store) + 1;
        eviction->dissolved_ms = clock_mono_ms(store->options.clock);
    }
    if (eviction->report_count >= DISSOLVE_REPORTS_MAX) {
        eviction->report_count += may_be_package;
        return;
    }

    struct dissolve_report *line = &eviction->reports[eviction->report_count++];
    line->is_warning = may_be_package;
    snprintf(line->text, sizeof line->text, "the entry '%s' %s, because %s%s", exec_show_key(entry, key), event, reason,
             may_be_package ? "; if it is one package, remove it and enlarge the cache" : "");
}

void entries_warn_of_interrupted(struct store *store, const struct inode *entry)
{
    if (inode_is_within(entry, tree_find(store->state.tree, store->eviction.interrupted_id)))
        return; /* the program is creating further parents */
    store->eviction.interrupted_id = entry->id;
    report(store, entry, "may lack files", "it was evicted while a program was filling it", true);
}

/* Buckets are not reported, because a cache has hundreds of them. */
static void report_layout(struct store *store, const struct inode *dir, enum dir_layout layout, bool was_published)
{
    /* Every tool's cache keeps growing, but that normally takes hours, and the tool does not publish it. */
    bool is_new = clock_real_ns(store->options.clock) - inode_btime_ns(dir) < ADDITION_SECONDS * 1000000000ll;
    if (layout == LAYOUT_GROWING)
        report(store, dir, DISSOLVED, "it keeps growing", is_new || was_published);
    else if (layout == LAYOUT_ITEMS)
        report(store, dir, DISSOLVED, "its contents are named by hashes or versions", was_published);
    else if (layout == LAYOUT_OVERSIZED)
        report(store, dir, DISSOLVED, "it takes most of the cache", true);
}

/* --- dissolving --- */

/* Stores the directories at and above `dir` whose flags allow them to be entries, innermost first. Returns their
 * number. */
static size_t find_possible(const struct store *store, struct inode *dir, struct inode *ret_dirs[ENTRY_DEPTH_MAX])
{
    size_t count = 0;
    for (int depth = 0; depth < ENTRY_DEPTH_MAX && !is_boundary(store, dir); depth++, dir = parent_of(dir))
        if (dir_policy_may_be_entry(dir) && parent_of(dir) != store->state.tree->root)
            ret_dirs[count++] = dir;
    return count;
}

void entries_after_setting(struct exec *exec, struct inode *dir)
{
    struct inode *around[ENTRY_DEPTH_MAX];
    for (size_t count = parent_of(dir) ? find_possible(exec->store, parent_of(dir), around) : 0; count > 0; count--)
        (void)entries_dissolve(exec, around[count - 1]);
}

/* Writes a record of its own. Returns whether it has dissolved the entry, which may be NULL. */
static bool dissolve(struct store *store, const struct inode *entry)
{
    if (!entry || !store_may_remove(store, entry) || !store_has_log_space(store, RECORD_NAME_BYTES))
        return false;
    struct exec exec = exec_begin_internal(store);
    int rc = entries_dissolve(&exec, (struct inode *)entry);
    exec_end(&exec);
    return rc == 0;
}

enum dir_layout entries_classify(const struct store *store, const struct inode *dir)
{
    const struct entry_cache cache = entries_cache_of(store, dir);
    return dir_layout_update(store->state.tree, dir, &cache);
}

bool entries_dissolve_above(struct store *store, struct inode *dir)
{
    struct inode *dirs[ENTRY_DEPTH_MAX];
    for (size_t count = entries_are_used(store) ? find_possible(store, dir, dirs) : 0; count > 0; count--) {
        struct inode *outermost = dirs[count - 1];
        if (!dir_layout_is_cache(outermost))
            continue; /* it has no files, or the victim is a unit */

        /* A package can look like a cache while it is unpacked, such as a repository that still lacks its refs. */
        enum dir_layout layout = entries_classify(store, outermost);
        if (layout == LAYOUT_PACKAGE)
            return false;

        bool was_published = is_published(outermost);
        if (dissolve(store, outermost))
            report_layout(store, outermost, layout, was_published);
    }
    return true;
}

bool entries_dissolve_around_configured(struct store *store)
{
    const struct inode *dir = tree_find(store->state.tree, store->evict.configured_id);
    struct inode *around[ENTRY_DEPTH_MAX];
    size_t count = dir && parent_of(dir) ? find_possible(store, parent_of(dir), around) : 0;
    store->evict.configured_id = 0;
    return count > 0 && dissolve(store, around[count - 1]);
}

const struct inode *entries_find_dissolvable(const struct store *store, const struct inode *inode)
{
    const struct tree *tree = store->state.tree;
    const struct inode *entry;
    if (!tree->has_entries || dir_policy_scope(tree, inode, &entry) != SCOPE_DEFAULT)
        return NULL;
    if (entries_scope(store, inode, &entry) == SCOPE_DEFAULT)
        return NULL;
    const struct entry_cache cache = entries_cache_of(store, entry);
    return !is_published(entry) || dir_layout_is_large(tree, entry, &cache) ? entry : NULL;
}

bool entries_dissolve_blocked(struct store *store, uint64_t id)
{
    const struct inode *dir = tree_find(store->state.tree, id);
    const struct inode *entry = dir ? entries_find_dissolvable(store, dir) : NULL;
    if (!dissolve(store, entry))
        return false;
    report(store, entry, DISSOLVED, "nothing else can be evicted", true);
    return true;
}
