#include "kvcore/store/exec/entries.h"

#include "kvcore/base/error.h"
#include "kvcore/tree/dir_limit.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

#include <stdio.h>
#include <xxhash.h>

enum {
    PUBLISH_SECONDS = 3600,  /* after its creation, a directory can become an entry for this long */
    FILL_SECONDS = 60,       /* and one with DIR_NEW_ENTRY can gain descendants for this long */
    FILLING_PAUSE_MS = 5000, /* a directory that gains no descendant for this long is no longer being filled */
    FILLING_PERCENT = 45,    /* of the capacity: the largest directory that counts as being filled */
    SPARED_PERCENT = 60,     /* all of them together, with room to grow */
    SLOW_DIRS_MAX = 4,       /* more directories that still grow after most of a turnover hold single files */
    ENTRY_SHARE = 8,         /* an entry is large above 1/8 of the capacity */
    PERIOD_SHARE = 8,
    DEPTH_MAX = 64, /* ancestors that are examined for one file */
    WARNING_INTERVAL_MS = 10000,
};

static struct inode *parent_of(const struct inode *dir) { return (struct inode *)inode_dir_parent(dir); }

static bool is_younger(const struct exec *exec, const struct inode *dir, int64_t seconds)
{
    return inode_btime_ns(dir) > exec->now_ns - seconds * 1000000000;
}

/* Returns whether the directory separates caches, so that neither it nor its ancestors belong to an entry below it. */
static bool is_boundary(const struct exec *exec, const struct inode *dir)
{
    return !parent_of(dir) || (exec->tree->has_settings && dir_policy_has_setting(dir)) ||
           store_is_pinned(exec->store, dir);
}

static bool may_be_published(const struct exec *exec, const struct inode *dir)
{
    return !(dir_policy_flags(dir) & DIR_IMPLICIT) && is_younger(exec, dir, PUBLISH_SECONDS);
}

/* Returns the lowest of maxmemory and the limits at or above the directory. */
static uint64_t capacity_at(const struct store *store, const struct inode *dir)
{
    const struct tree *tree = store->state.tree;
    uint64_t bytes = store_limit(store);
    for (const struct dir_limit *limit = dir_limit_above(tree, dir); limit; limit = dir_limit_outer(tree, limit))
        bytes = limit->max_bytes < bytes ? limit->max_bytes : bytes;
    return bytes;
}

static bool is_nearly_full(const struct store *store, const struct inode *dir)
{
    const struct tree *tree = store->state.tree;
    for (const struct dir_limit *limit = dir_limit_above(tree, dir); limit; limit = dir_limit_outer(tree, limit))
        if (dir_limit_used(tree, limit) > limit->max_bytes - limit->max_bytes / ENTRY_SHARE)
            return true;
    return store_used(store) > store_limit(store) - store_limit(store) / ENTRY_SHARE;
}

/* Returns the room for evictable files in the store, or below `limit` if that is not NULL. */
static uint64_t evictable_capacity(const struct store *store, const struct dir_limit *limit)
{
    uint64_t max = limit ? limit->max_bytes : store->options.memory_bytes_max;
    uint64_t protected = limit ? limit->hand.last.protected_bytes : evict_protected_bytes(&store->evict);
    return max > protected ? max - protected : 0;
}

/* --- directories that have lost all files --- */

static uint32_t hash_key(const struct inode *dir)
{
    char key[KEY_BYTES_MAX];
    int len = tree_key_of(dir, key);
    return (uint32_t)XXH3_64bits(key, len < 0 ? 0 : (size_t)len);
}

void entries_record_lost(struct exec *exec, const struct inode *dir)
{
    if (!(dir_policy_flags(dir) & DIR_INCOMPLETE) || !may_be_published(exec, dir))
        return;
    uint32_t hash = hash_key(dir), until_s = (uint32_t)(inode_btime_ns(dir) / 1000000000 + PUBLISH_SECONDS);
    exec->store->eviction.lost_dirs[hash % LOST_DIRS_MAX] = (struct lost_dir){hash, until_s};
    exec->store->eviction.has_lost_dirs = true;
}

static void mark_if_lost(struct exec *exec, struct inode *new_dir)
{
    uint32_t hash = hash_key(new_dir);
    struct lost_dir *lost = &exec->store->eviction.lost_dirs[hash % LOST_DIRS_MAX];
    if (lost->key_hash != hash || lost->until_s <= exec->now_ns / 1000000000)
        return;
    lost->until_s = 0;
    entries_mark_incomplete(exec, new_dir);
}

/* --- filling --- */

/* Moves the directory to the front of the list. The last one drops out. */
static void record_recent(struct filling_dir *list, const struct inode *dir, int64_t now_ns)
{
    size_t at = 0;
    while (at < FILLING_DIRS_MAX - 1 && list[at].id != dir->id)
        at++;
    memmove(list + 1, list, at * sizeof *list);
    list[0] = (struct filling_dir){dir->id, now_ns};
}

/* Returns whether `dir` is a better guess than its descendant `inner` for what the program will publish. An incomplete
 * directory is recorded only to displace others: many directories that grow in turn are a cache of single files. */
static bool is_better_guess(const struct inode *dir, const struct inode *inner)
{
    unsigned flags = dir_policy_flags(dir);
    return !inner ||
           (!(flags & DIR_INCOMPLETE) && (flags & DIR_NEW_ENTRY || !(dir_policy_flags(inner) & DIR_NEW_ENTRY)));
}

void entries_after_add(struct exec *exec, struct inode *dir, struct inode *inode)
{
    const struct tree *tree = exec->tree;
    const struct inode *filling = NULL;
    uint64_t capacity = 0;
    if (!entries_are_used(exec->store) || dir == tree->root)
        return;
    bool is_new_dir = inode_is_dir(inode) && inode_btime_ns(inode) == exec->now_ns;
    if (is_new_dir && dir_policy_makes_entries(tree, dir))
        exec_add_dir_flags(exec, inode, DIR_NEW_ENTRY);
    if (is_new_dir && exec->store->eviction.has_lost_dirs && !dir_count(inode_dir(inode)))
        mark_if_lost(exec, inode);
    for (int depth = 0; depth < DEPTH_MAX && parent_of(dir) != tree->root && !is_boundary(exec, dir);
         depth++, dir = parent_of(dir)) {
        bool is_new_entry = dir_policy_flags(dir) & DIR_NEW_ENTRY, is_young = may_be_published(exec, dir);
        bool is_published = dir_policy_flags(dir) & DIR_PUBLISHED;
        if (!is_new_entry && !is_young && !is_published)
            continue;
        capacity = capacity ? capacity : capacity_at(exec->store, dir);
        uint64_t bytes = file_counts_bytes(tree, dir);
        if (is_new_entry && (bytes > capacity / ENTRY_SHARE || !is_younger(exec, dir, FILL_SECONDS)))
            (void)exec_remove_dir_flags(exec, dir, DIR_NEW_ENTRY);
        /* A rename evicts nothing itself, but an entry that grows by renames would displace everything else. */
        if (is_published && bytes > capacity / ENTRY_SHARE && is_nearly_full(exec->store, dir))
            (void)exec_remove_dir_flags(exec, dir, DIR_ENTRY);
        if (is_young && bytes <= capacity / 100 * FILLING_PERCENT && is_better_guess(dir, filling))
            filling = dir;
    }
    const struct inode *unit;
    if (!filling || dir_policy_scope(tree, filling, &unit) != SCOPE_DEFAULT)
        return;
    record_recent(exec->store->eviction.filling, filling, exec->now_ns);
    if (dir_policy_flags(filling) & DIR_NEW_ENTRY)
        record_recent(exec->store->eviction.used_entries, filling, exec->now_ns);
}

/* --- publishing --- */

/* Programs ignore the errors of chmod, so only the operator can act on this. */
static void warn_of_read_only(struct exec *exec, const struct inode *dir)
{
    struct eviction *eviction = &exec->store->eviction;
    char key[EXEC_SHOWN_KEY_BYTES];
    int64_t now_ms = clock_mono_ms(exec->store->options.clock);
    if (now_ms < eviction->next_incomplete_warning_ms)
        return;
    eviction->next_incomplete_warning_ms = now_ms + WARNING_INTERVAL_MS;
    snprintf(eviction->warnings[WARNING_INCOMPLETE], ERROR_TEXT_BYTES,
             "the new directory '%s' was made read-only after eviction had removed files from it; if it is a package, "
             "remove it, and raise maxmemory or the limit above it",
             exec_show_key(dir, key));
}

/* Removes the directories whose files would count twice towards the spared share: those inside the new entry, and those
 * around it that have no other files. */
static void remove_covered(const struct tree *tree, struct filling_dir *list, const struct inode *entry)
{
    size_t kept = 0;
    for (size_t i = 0; i < FILLING_DIRS_MAX && list[i].id; i++) {
        const struct inode *dir = tree_find(tree, list[i].id);
        if (dir && !inode_is_within(dir, entry) &&
            !(file_counts_of(dir).files == file_counts_of(entry).files && inode_is_within(entry, dir)))
            list[kept++] = list[i];
    }
    memset(list + kept, 0, (FILLING_DIRS_MAX - kept) * sizeof *list);
}

void entries_publish(struct exec *exec, struct inode *inode)
{
    if (!entries_are_used(exec->store) || !inode_is_dir(inode) || !inode_dir_part(inode)->below.files ||
        parent_of(inode) == exec->tree->root || is_boundary(exec, inode) || !may_be_published(exec, inode) ||
        dir_policy_flags(inode) & DIR_PUBLISHED)
        return;
    bool is_incomplete = dir_policy_flags(inode) & DIR_INCOMPLETE;
    /* With both flags, a package is evicted first and whole, so that its program fetches it again. */
    if (!is_incomplete || file_counts_bytes(exec->tree, inode) <= capacity_at(exec->store, inode) / ENTRY_SHARE)
        exec_add_dir_flags(exec, inode, DIR_PUBLISHED);
    if (is_incomplete) {
        exec->store->evict.next_id = inode->id;
        warn_of_read_only(exec, inode);
    } else {
        remove_covered(exec->tree, exec->store->eviction.filling, inode);
        remove_covered(exec->tree, exec->store->eviction.used_entries, inode);
        record_recent(exec->store->eviction.used_entries, inode, exec->now_ns);
    }
}

int entries_check_rename(struct exec *exec, const struct inode *inode, bool to_top_level)
{
    struct store *store = exec->store;
    char key[EXEC_SHOWN_KEY_BYTES];
    if (!entries_are_used(store) || to_top_level || !inode_is_dir(inode) ||
        !(dir_policy_flags(inode) & DIR_INCOMPLETE) || is_boundary(exec, inode) || !may_be_published(exec, inode))
        return 0;
    store->stats.incomplete_renames++;
    kv_reply_fail(exec->reply, -ENOSPC,
                  "rename: eviction has removed files from the new directory '%s', so it is incomplete; remove it and "
                  "write it again, and if this recurs, raise maxmemory or the limit above it",
                  exec_show_key(inode, key));
    exec_warn(exec, store->eviction.warnings[WARNING_INCOMPLETE], &store->eviction.next_incomplete_warning_ms,
              WARNING_INTERVAL_MS);
    return -ENOSPC;
}

void entries_mark_incomplete(struct exec *exec, struct inode *dir)
{
    for (int depth = 0; entries_are_used(exec->store) && depth < DEPTH_MAX && !is_boundary(exec, dir);
         depth++, dir = parent_of(dir))
        if (!(dir_policy_flags(dir) & DIR_INCOMPLETE) && may_be_published(exec, dir))
            exec_add_dir_flags(exec, dir, DIR_INCOMPLETE);
}

/* --- using --- */

enum evict_scope entries_scope(const struct store *store, const struct inode *inode, const struct inode **ret_unit)
{
    const struct dentry *name = inode_first_dentry(inode);
    enum evict_scope scope = dir_policy_scope(store->state.tree, inode, ret_unit);
    const struct inode *entry =
        scope == SCOPE_DEFAULT && name && entries_are_used(store) ? dir_policy_entry(store->state.tree, name) : NULL;
    if (!entry)
        return scope;
    *ret_unit = entry;
    return entry == inode ? SCOPE_UNIT : SCOPE_UNIT_MEMBER;
}

/* A program that has found the emptied parent of a package is about to create the package there. */
static bool is_emptied(const struct inode *dir)
{
    return dir_policy_flags(dir) & DIR_EMPTIED && !dir_count(inode_dir(dir));
}

/* Returns whether the inode is an emptied directory, or an entry that is not inside another one. */
static bool is_spared_after_use(const struct store *store, const struct inode *inode)
{
    const struct tree *tree = store->state.tree;
    return tree->has_entries && entries_are_used(store) && inode_is_dir(inode) &&
           (is_emptied(inode) ||
            (dir_policy_is_entry(tree, inode) && dir_policy_entry(tree, inode_dir_dentry(inode)) == inode));
}

bool entries_record_probe(struct store *store, const struct inode *inode)
{
    if (!is_spared_after_use(store, inode))
        return false;
    record_recent(store->eviction.probed_entries, inode, clock_real_ns(store->options.clock));
    return true;
}

void entries_record_stat(struct exec *exec, struct inode *inode)
{
    if (!is_spared_after_use(exec->store, inode))
        return;
    record_recent(exec->store->eviction.used_entries, inode, clock_real_ns(exec->store->options.clock));
    inode->flags &= (uint8_t)~INODE_PROBED;
}

/* --- dissolving --- */

/* Dissolves the entries at or above `dir` that hold more than `max_bytes`, outermost first. Returns whether there were
 * any. */
static bool dissolve(struct store *store, const struct inode *dir, uint64_t max_bytes)
{
    const struct tree *tree = store->state.tree;
    const struct inode *entry;
    bool has_dissolved = false;
    for (int left = DEPTH_MAX; left > 0 && parent_of(dir) && (entry = dir_policy_entry(tree, inode_dir_dentry(dir))) &&
                               file_counts_bytes(tree, entry) > max_bytes && store_may_remove(store, entry) &&
                               store_has_log_space(store, RECORD_NAME_BYTES);
         left--) {
        struct exec exec = exec_begin_internal(store);
        has_dissolved |= exec_remove_dir_flags(&exec, (struct inode *)entry, DIR_ENTRY) == 0;
        exec_end(&exec);
    }
    return has_dissolved;
}

const struct inode *entries_find_large(const struct store *store, const struct inode *inode)
{
    const struct tree *tree = store->state.tree;
    const struct inode *entry;
    if (!tree->has_entries || dir_policy_scope(tree, inode, &entry) != SCOPE_DEFAULT ||
        entries_scope(store, inode, &entry) == SCOPE_DEFAULT)
        return NULL;
    return file_counts_bytes(tree, entry) > capacity_at(store, entry) / ENTRY_SHARE ? entry : NULL;
}

bool entries_dissolve_if_large(struct store *store, uint64_t id)
{
    const struct inode *dir = tree_find(store->state.tree, id);
    return dir && dissolve(store, dir, capacity_at(store, dir) / ENTRY_SHARE);
}

void entries_dissolve_large(struct store *store)
{
    const struct tree *tree = store->state.tree;
    const struct charge *charges = (const struct charge *)store->eviction.charges.data;
    size_t count = tree->has_entries && entries_are_used(store) ? store->eviction.charges.len / sizeof *charges : 0;
    for (size_t i = 0; i < count; i++)
        entries_dissolve_if_large(store, charges[i].dir_id);
}

bool entries_dissolve_configured(struct store *store)
{
    const struct inode *dir =
        store->evict.configured_id ? tree_find(store->state.tree, store->evict.configured_id) : NULL;
    store->evict.configured_id = 0;
    return dir && dissolve(store, dir, 0);
}

/* --- files that are evicted last --- */

static void count_in_period(struct evict_recent *recent, uint64_t capacity, uint64_t bytes, int64_t now_ns)
{
    if (!recent->start_ns[0]) {
        *recent = (struct evict_recent){{now_ns, now_ns}, {0, 0}};
    } else if (recent->bytes[0] >= capacity / PERIOD_SHARE) {
        memmove(recent->start_ns + 1, recent->start_ns, sizeof recent->start_ns - sizeof *recent->start_ns);
        recent->start_ns[0] = now_ns;
        recent->bytes[1] = recent->bytes[0];
        recent->bytes[0] = 0;
    }
    recent->bytes[0] += bytes;
}

void entries_count_write(struct exec *exec, uint64_t bytes, bool has_charges)
{
    struct eviction *eviction = &exec->store->eviction;
    const struct limit_charge *sums = (const struct limit_charge *)eviction->limit_charges.data;
    count_in_period(&eviction->recent, evictable_capacity(exec->store, NULL), bytes, exec->now_ns);
    for (size_t i = 0; has_charges && i < eviction->limit_charges.len / sizeof *sums; i++) {
        struct dir_limit *limit = radix_find(&exec->tree->limits, sums[i].limit_id);
        count_in_period(&limit->recent, evictable_capacity(exec->store, limit), sums[i].bytes, exec->now_ns);
        if (!limit->is_charged)
            limit->is_charged = buf_append(&eviction->charged, &limit->id, sizeof limit->id) == 0;
    }
}

/* A large write, or a capacity that was lowered, can make a period much larger than its share. */
static int64_t recent_start_ns(const struct evict_recent *recent, uint64_t capacity)
{
    if (!recent->start_ns[0] || recent->bytes[0] > capacity / 2)
        return INT64_MAX;
    return recent->start_ns[recent->bytes[0] + recent->bytes[1] <= capacity / 2];
}

/* Returns the birth time before which a growing directory belongs to a cache of single files, or 0. */
static int64_t find_single_files_ns(const struct store *store, const struct evict_recent *recent, int64_t since_ns)
{
    const struct filling_dir *list = store->eviction.filling;
    int64_t old_ns = recent->start_ns[EVICT_RECENT_PERIODS - 1];
    size_t slow = 0;
    for (size_t i = 0; i < FILLING_DIRS_MAX && list[i].id && list[i].added_ns > since_ns; i++) {
        const struct inode *dir = tree_find(store->state.tree, list[i].id);
        slow += dir && inode_btime_ns(dir) < old_ns && list[i].added_ns >= old_ns;
    }
    return slow > SLOW_DIRS_MAX ? old_ns : 0;
}

static bool is_spared_dir(const struct spared_files *spared, const struct inode *dir)
{
    for (size_t i = 0; i < spared->dir_count; i++)
        if (spared->dirs[i] == dir)
            return true;
    return false;
}

/* Adds the directory if it is below the limit, and fits into `left` bytes. Returns its bytes, or 0. */
static uint64_t add_spared(const struct tree *tree, const struct dir_limit *limit, const struct inode *dir,
                           uint64_t left, struct spared_files *spared)
{
    if (!dir || is_spared_dir(spared, dir) || file_counts_bytes(tree, dir) > left ||
        (limit && !inode_is_within(dir, tree_find(tree, limit->id))))
        return 0;
    spared->dirs[spared->dir_count++] = dir;
    return file_counts_bytes(tree, dir);
}

void entries_find_spared(const struct store *store, const struct dir_limit *limit, struct spared_files *ret_spared)
{
    const struct tree *tree = store->state.tree;
    const struct filling_dir *filling = store->eviction.filling;
    const struct filling_dir *used[] = {store->eviction.used_entries, store->eviction.probed_entries};
    const struct evict_recent *recent = limit ? &limit->recent : &store->eviction.recent;
    uint64_t capacity = evictable_capacity(store, limit), left = capacity / 100 * SPARED_PERCENT;
    ret_spared->born_ns = store->evict.policy != EVICT_LFU && !(limit && entries_are_used(store))
                              ? INT64_MAX
                              : recent_start_ns(recent, capacity);
    ret_spared->dir_count = 0;
    if (!entries_are_used(store) || !(filling->id || used[0]->id || used[1]->id))
        return;
    int64_t since_ns = clock_real_ns(store->options.clock) - FILLING_PAUSE_MS * 1000000ll;
    int64_t single_files_ns = find_single_files_ns(store, recent, since_ns);
    /* Nothing shows when a DIR_NEW_ENTRY is complete, so only the last few rank above the entries in use. */
    uint64_t new_entry_bytes = 0;
    for (size_t i = 0; i < FILLING_DIRS_MAX && filling[i].id && filling[i].added_ns > since_ns; i++) {
        const struct inode *dir = tree_find(tree, filling[i].id);
        if (!dir || dir_policy_flags(dir) & (DIR_INCOMPLETE | DIR_PUBLISHED) || inode_btime_ns(dir) < single_files_ns ||
            is_emptied(dir))
            continue;
        bool is_new_entry = dir_policy_flags(dir) & DIR_NEW_ENTRY;
        if (is_new_entry && new_entry_bytes >= capacity / ENTRY_SHARE)
            continue;
        uint64_t bytes = add_spared(tree, limit, dir, left, ret_spared);
        new_entry_bytes += is_new_entry ? bytes : 0;
        left -= bytes;
    }
    for (size_t rank = 0; rank < sizeof used / sizeof *used; rank++)
        for (size_t i = 0; i < FILLING_DIRS_MAX && used[rank][i].id && used[rank][i].added_ns > since_ns; i++)
            left -= add_spared(tree, limit, tree_find(tree, used[rank][i].id), left, ret_spared);
}

bool entries_is_spared_entry(const struct spared_files *spared, const struct inode *dir)
{
    return is_spared_dir(spared, dir) &&
           (dir_policy_is_marked_entry(dir) ? !dir_policy_is_damaged(dir) : is_emptied(dir));
}

bool entries_is_in_spared_dir(const struct spared_files *spared, const struct inode *file)
{
    const struct inode *dir = inode_first_dentry(file) ? inode_first_dentry(file)->dir : NULL;
    for (int depth = 0; dir && depth < DEPTH_MAX && !(dir_policy_flags(dir) & DIR_PUBLISHED);
         depth++, dir = parent_of(dir))
        if (is_spared_dir(spared, dir))
            return true;
    return false;
}
