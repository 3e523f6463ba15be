/* Finds the entries and files that are evicted last (entries.h). */
#include "kvcore/store/exec/entries_internal.h"
#include "kvcore/store/exec/store_tier.h"
#include "kvcore/tree/file_counts.h"

enum {
    SPARED_MS = 5000,    /* after an entry was last filled or looked up */
    SPARED_PERCENT = 60, /* of the capacity, for all such entries together */
    PERIOD_SHARE = 8,
};

/* --- recent entries --- */

/* Moves the directory to the front of the list. The last one drops out. */
static void record_recent(struct recent_dir *list, const struct inode *dir, int64_t now_ns)
{
    size_t at = 0;
    while (at < RECENT_DIRS_MAX - 1 && list[at].id != dir->id)
        at++;
    memmove(list + 1, list, at * sizeof *list);
    list[0] = (struct recent_dir){dir->id, now_ns};
}

void entries_spare_filled(struct exec *exec, const struct inode *entry)
{
    record_recent(exec->store->eviction.filling, entry, exec->now_ns);
    record_recent(exec->store->eviction.used_entries, entry, exec->now_ns);
}

/* Removes the directories inside the entry, whose files would count twice towards the spared share. */
static void remove_covered(const struct tree *tree, struct recent_dir *list, const struct inode *entry)
{
    size_t kept = 0;
    for (size_t i = 0; i < RECENT_DIRS_MAX && list[i].id; i++) {
        const struct inode *dir = tree_find(tree, list[i].id);
        if (dir && !inode_is_within(dir, entry))
            list[kept++] = list[i];
    }
    memset(list + kept, 0, (RECENT_DIRS_MAX - kept) * sizeof *list);
}

void entries_spare_published(struct exec *exec, const struct inode *entry)
{
    const struct inode *outermost = dir_policy_entry(exec->tree, inode_dir_dentry(entry));
    remove_covered(exec->tree, exec->store->eviction.filling, entry);
    remove_covered(exec->tree, exec->store->eviction.used_entries, entry);
    if (outermost)
        record_recent(exec->store->eviction.used_entries, outermost, exec->now_ns);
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
    if (!tree->has_entries || !entries_are_used(store))
        return false;
    if (!inode_is_dir(inode))
        return false;
    if (is_emptied(inode))
        return true;
    return dir_policy_is_entry(tree, inode) && dir_policy_entry(tree, inode_dir_dentry(inode)) == inode;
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

/* --- recent files --- */

/* Returns the room for evictable files in the store, or below `limit` if that is not NULL. */
static uint64_t evictable_capacity(const struct store *store, const struct dir_limit *limit)
{
    uint64_t max = limit ? limit->max_bytes : store_capacity(store);
    uint64_t protected = limit ? limit->hand.last.protected_bytes : evict_protected_bytes(&store->evict);
    return max > protected ? max - protected : 0;
}

static void count_in_period(struct evict_recent *recent, uint64_t capacity, uint64_t bytes, int64_t now_ns)
{
    if (!recent->start_ns[0]) {
        *recent = (struct evict_recent){.start_ns = {now_ns, now_ns}};
    } else if (recent->bytes[0] >= capacity / PERIOD_SHARE) {
        memmove(recent->start_ns + 1, recent->start_ns, sizeof recent->start_ns - sizeof *recent->start_ns);
        recent->start_ns[0] = now_ns;
        recent->bytes[1] = recent->bytes[0];
        recent->bytes[0] = recent->small_bytes = 0;
    }
    recent->bytes[0] += bytes;
}

/* With a bucket, small files can replace the whole memory long before the whole cache. They would then all be new, so a
 * period also ends when they have replaced its share of the memory. */
static void count_in_store(struct store *store, uint64_t bytes, int64_t now_ns)
{
    struct evict_recent *recent = &store->eviction.recent;
    bool ends_period = store->tier && recent->small_bytes >= store_limit(store) / PERIOD_SHARE;
    count_in_period(recent, ends_period ? 0 : evictable_capacity(store, NULL), bytes, now_ns);

    /* The bytes include the inode, and the rounding of the value. */
    if (store->tier && bytes <= 2 * store->tier->file_bytes_min)
        recent->small_bytes += bytes;
}

void entries_count_write(struct exec *exec, uint64_t bytes, bool has_charges)
{
    struct eviction *eviction = &exec->store->eviction;
    const struct limit_charge *sums = (const struct limit_charge *)eviction->limit_charges.data;
    count_in_store(exec->store, bytes, exec->now_ns);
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

/* --- one eviction --- */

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
    if (!dir || is_spared_dir(spared, dir))
        return 0;
    if (!dir_policy_is_package(dir) && !is_emptied(dir)) /* it was dissolved */
        return 0;
    if (limit && !inode_is_within(dir, tree_find(tree, limit->id)))
        return 0;
    if (file_counts_bytes(tree, dir) > left)
        return 0;
    spared->dirs[spared->dir_count++] = dir;
    return file_counts_bytes(tree, dir);
}

void entries_find_spared(const struct store *store, const struct dir_limit *limit, struct spared_files *ret_spared)
{
    const struct tree *tree = store->state.tree;
    const struct recent_dir *filling = store->eviction.filling;
    const struct recent_dir *used[] = {store->eviction.used_entries, store->eviction.probed_entries};
    const struct evict_recent *recent = limit ? &limit->recent : &store->eviction.recent;
    uint64_t capacity = evictable_capacity(store, limit), left = capacity / 100 * SPARED_PERCENT;

    ret_spared->born_ns = store->evict.policy == EVICT_LFU ? recent_start_ns(recent, capacity) : INT64_MAX;
    ret_spared->dir_count = 0;
    if (!entries_are_used(store))
        return;

    bool has_recent_dirs = filling->id || used[0]->id || used[1]->id;
    if (!has_recent_dirs)
        return;
    int64_t since_ns = clock_real_ns(store->options.clock) - SPARED_MS * 1000000ll;

    /* Nothing shows when an entry that is filled in place is complete, so only the last few rank above those in use. */
    uint64_t filled_bytes = 0;
    for (size_t i = 0; i < RECENT_DIRS_MAX && filling[i].added_ns > since_ns; i++)
        if (filled_bytes < capacity / ENTRY_SHARE)
            filled_bytes += add_spared(tree, limit, tree_find(tree, filling[i].id), left - filled_bytes, ret_spared);
    left -= filled_bytes;

    /* The rest of the share goes first to the entries that are known to be in use, and then to those that may be. */
    for (size_t rank = 0; rank < sizeof used / sizeof *used; rank++)
        for (size_t i = 0; i < RECENT_DIRS_MAX && used[rank][i].id && used[rank][i].added_ns > since_ns; i++)
            left -= add_spared(tree, limit, tree_find(tree, used[rank][i].id), left, ret_spared);

    /* LRU would otherwise take a download that a tool is about to unpack, because the entries rank above it. */
    if (ret_spared->dir_count)
        ret_spared->born_ns = recent_start_ns(recent, capacity);
}

bool entries_is_spared_entry(const struct spared_files *spared, const struct inode *dir)
{
    return is_spared_dir(spared, dir) && !dir_policy_is_damaged(dir);
}
