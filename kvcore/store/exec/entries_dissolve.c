/* Turns an entry back into an ordinary directory (entries.h). The directories inside it remain entries. */
#include "kvcore/store/exec/entries_internal.h"
#include "kvcore/tree/dir_growth.h"
#include "kvcore/tree/file_counts.h"

#include <stdio.h>
#include <sys/param.h>

enum {
    /* One fill lasts at most this long. A period (evict_recent) ends the interval between two steps sooner. */
    FILL_SECONDS = 600,
    FILL_PERCENT = 45,    /* of the capacity, that one package may take in its first fill */
    FILL_STEPS = 6,       /* a large entry with this many steps is no package even then */
    GROWING_STEPS = 4,    /* an entry with this many steps has doubled, and keeps growing */
    HASHED_DIRS_MIN = 8,  /* this many siblings that keep growing are a cache of single files */
    SIBLINGS_MAX = 512,   /* that are examined for this */
    FEW_FILES = 16,       /* a victim is busy if it has gained more files than this, */
    FEW_BYTES_SHARE = 64, /* and more than 1/64 of its bytes */
    OVERSIZED_PERCENT = 75,
    OVERSIZED_GROWTH_SHARE = 32, /* a published entry of that size may still grow by 1/32 of the capacity */
    FINDING_MS = 3600 * 1000,
};

static const int64_t SECOND_NS = 1000000000;
static const char DISSOLVED[] = "was dissolved and can lose files";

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

static bool is_large(const struct tree *tree, const struct inode *entry, uint64_t capacity)
{
    return file_counts_bytes(tree, entry) > capacity / ENTRY_SHARE;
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

/* Queues a line for the log. If the queue is full, only counts it. */
static void report(struct store *store, const struct inode *entry, const char *event, const char *reason,
                   bool may_be_package)
{
    struct eviction *eviction = &store->eviction;
    char key[EXEC_SHOWN_KEY_BYTES];
    if (may_be_package) {
        eviction->dissolved = entries_recently_dissolved(store) + 1;
        eviction->dissolved_ms = clock_mono_ms(store->options.clock);
    }
    if (eviction->report_count++ >= DISSOLVE_REPORTS_MAX)
        return;
    struct dissolve_report *line = &eviction->reports[eviction->report_count - 1];
    line->is_warning = may_be_package;
    snprintf(line->text, sizeof line->text, "the entry '%s' %s, because %s%s", exec_show_key(entry, key), event, reason,
             may_be_package ? "; if it is one package, remove it and enlarge the cache" : "");
}

static void warn_of_dissolved(struct store *store, const struct inode *entry, const char *reason)
{
    report(store, entry, DISSOLVED, reason, true);
}

void entries_warn_of_interrupted(struct store *store, const struct inode *entry)
{
    if (store->eviction.interrupted_id == entry->id)
        return; /* the program is creating further parents */
    store->eviction.interrupted_id = entry->id;
    report(store, entry, "may lack files", "it was evicted while a program was filling it", true);
}

/* A cache of single files has hundreds of directories, so the log gets only a sample. */
static void report_hashed(struct store *store, const struct inode *entry)
{
    int64_t now_ms = clock_mono_ms(store->options.clock);
    if (now_ms < store->eviction.next_hashed_report_ms)
        return;
    store->eviction.next_hashed_report_ms = now_ms + ENTRY_WARNING_INTERVAL_MS;
    report(store, entry, DISSOLVED, "it and many of its siblings keep gaining files", false);
}

/* --- entries that keep growing --- */

static bool is_in_first_fill(const struct inode *dir, int64_t time_ns)
{
    return time_ns - inode_btime_ns(dir) < FILL_SECONDS * SECOND_NS;
}

void entries_measure_growth(struct exec *exec, const struct entry_cache *cache, const struct inode *dir)
{
    const struct dir_growth *growth = dir_growth_of(exec->tree, dir);
    int64_t interval_ns = MAX(cache->recent->start_ns[0], exec->now_ns - FILL_SECONDS * SECOND_NS);
    /* The steps of a slow first fill must not let a few later files dissolve the entry. */
    if (growth && is_in_first_fill(dir, growth->measured_ns) && !is_in_first_fill(dir, exec->now_ns))
        dir_growth_start(exec->tree, dir, exec->now_ns);
    else
        dir_growth_update(exec->tree, dir, interval_ns, exec->now_ns);
}

/* Returns whether the directory has only files, of which no two were created together. */
static bool has_unrelated_files(const struct tree *tree, const struct inode *dir)
{
    const struct dir_growth *growth = dir_growth_of(tree, dir);
    unsigned intervals = growth ? 2 + growth->steps : 1; /* its creation, its first measurement, and each step */
    size_t count = dir_count(inode_dir(dir));
    if (count == 0 || inode_nlink(dir) > 2)
        return false;
    return count <= intervals;
}

/* Returns whether the entry gains one file at a time. A cache that hashes few files into many directories, as npm's
 * does, would take several turnovers to complete the steps. */
static bool gains_single_files(const struct exec *exec, const struct entry_cache *cache, const struct inode *entry)
{
    if (!has_unrelated_files(exec->tree, entry) || dir_policy_is_below_evict(exec->tree, entry))
        return false;
    if (dir_count(inode_dir(entry)) < 2)
        return false; /* the directory was created in advance, and a package may follow */
    for (const struct dentry *name = NULL; (name = dir_next(inode_dir(entry), name));)
        if (!inode_size(dentry_inode(name)) && inode_btime_ns(dentry_inode(name)) != exec->now_ns)
            return false; /* a lock file, and the download follows */
    /* An interval may end between the first two files of a package, so they must be a whole period apart. */
    return inode_btime_ns(entry) < cache->recent->start_ns[1];
}

/* Returns whether an entry that keeps growing may nevertheless be one package or environment. */
static bool may_be_growing_package(const struct inode *entry, int64_t turnover_ns, int64_t now_ns)
{
    unsigned subdirs = inode_nlink(entry) - 2;
    bool has_few_subdirs = subdirs > 0 && subdirs < HASHED_DIRS_MIN; /* a hash creates many, or none */
    if (!is_in_first_fill(entry, now_ns))
        return has_few_subdirs && dir_count(inode_dir(entry)) > subdirs; /* like a venv, it also has files */
    /* In a busy cache, packages that are unpacked in parallel grow together. */
    return has_few_subdirs || inode_btime_ns(entry) >= turnover_ns;
}

/* Returns whether a cache of single files may have written the directory since that time. */
static bool may_be_hashed_dir(const struct tree *tree, const struct inode *dir, int64_t since_ns)
{
    if (dir_policy_flags(dir) & DIR_IMPLICIT || dir_policy_has_setting(dir))
        return false;
    if (!dir_policy_is_marked_entry(dir))
        return true; /* it was dissolved */
    if (has_unrelated_files(tree, dir))
        return true;
    const struct dir_growth *growth = dir_growth_of(tree, dir);
    return growth && growth->measured_ns >= since_ns && growth->steps >= GROWING_STEPS;
}

/* Returns whether the entry is one of the many directories into which a cache hashes single files. */
static bool is_hashed_dir(const struct exec *exec, const struct entry_cache *cache, const struct inode *entry,
                          unsigned steps)
{
    int64_t turnover_ns = cache->recent->start_ns[EVICT_RECENT_PERIODS - 1];
    bool keeps_growing = steps >= GROWING_STEPS && !may_be_growing_package(entry, turnover_ns, exec->now_ns);
    if (is_published(entry))
        return false;
    if (!keeps_growing && !gains_single_files(exec, cache, entry))
        return false;
    const struct dentry *name = NULL;
    unsigned count = 0;
    for (int left = SIBLINGS_MAX; left > 0 && (name = dir_next(inode_dir(parent_of(entry)), name)); left--) {
        if (inode_is_dir(dentry_inode(name)))
            count += may_be_hashed_dir(exec->tree, dentry_inode(name), turnover_ns);
        if (count == HASHED_DIRS_MIN)
            return true;
    }
    return false;
}

bool entries_dissolve_if_growing(struct exec *exec, const struct entry_cache *cache, struct inode *entry)
{
    const struct dir_growth *growth = dir_growth_of(exec->tree, entry);
    if (!growth || growth->measured_ns != exec->now_ns)
        return false; /* this file has not completed a step */
    if (is_hashed_dir(exec, cache, entry, growth->steps)) {
        report_hashed(exec->store, entry);
        return entries_unmark(exec, entry) == 0;
    }
    if (growth->steps < GROWING_STEPS || !is_large(exec->tree, entry, cache->capacity))
        return false;
    bool is_new = is_in_first_fill(entry, exec->now_ns);
    bool fits_first_fill =
        growth->steps < FILL_STEPS && !exceeds_percent(exec->tree, entry, cache->capacity, FILL_PERCENT);
    if (is_new && fits_first_fill)
        return false;
    /* Every tool's cache directory gets here once, but that normally takes hours, and the tool does not publish it. */
    report(exec->store, entry, DISSOLVED, "it keeps growing", is_new || is_published(entry));
    return entries_unmark(exec, entry) == 0;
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
    return file_counts_bytes(tree, inode) > growth->first_bytes + capacity / OVERSIZED_GROWTH_SHARE;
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

bool entries_dissolve_busy(struct store *store, const struct inode *victim)
{
    const struct tree *tree = store->state.tree;
    const struct dir_growth *growth = dir_growth_of(tree, victim);
    if (!growth || is_published(victim) || entries_find_dissolvable(store, victim) != victim)
        return false;
    if (growth->additions <= FEW_FILES)
        return false;
    if (file_counts_bytes(tree, victim) <= growth->first_bytes + growth->first_bytes / FEW_BYTES_SHARE)
        return false;
    const struct entry_cache cache = entries_cache_of(store, victim);
    if (!is_large(tree, victim, cache.capacity) || growth->added_ns < cache.recent->start_ns[1])
        return false;
    if (is_in_first_fill(victim, growth->added_ns) && growth->steps < GROWING_STEPS)
        return false; /* a package that was just unpacked */
    if (!dissolve(store, victim))
        return false;
    warn_of_dissolved(store, victim, "it is large and still being written");
    return true;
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
    return is_large(tree, entry, entries_cache_of(store, entry).capacity) ? entry : NULL;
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
