/* Fetches a whole subtree once programs have used enough of it.
 *
 * A typical directory has four files, so prefetching within one directory saves few round trips. But the server reports
 * the size of each directory's subtree (struct kv_tree_size). Each first use therefore counts in all ancestors. A
 * lookup or a listing pays for a few dozen names. A read pays for as much data as the link carries in two round trips.
 * A subtree that is paid for is walked level by level:
 *
 *   queue of directories ──leased listings──> subdirectories go to the same queue
 *                                             small files go to the queue of files ──batches──> the cache
 *
 * Three things limit the waste:
 *
 * - A recall cancels a use. A program that polls a changing file therefore never pays for the files around it.
 * - A size is only a hint: it omits directories and symlinks, and the subtree may have grown. So the uses also fill
 *   a budget, without which the walk waits. A use outside the subtree ends a walk that waits to list a directory.
 * - The server omits the sizes while its lease table is half full, and the walk enters no directory without a size.
 *
 * Another host's write waits for the recall of each prefetched lease. So the mount returns the leases that no program
 * has used, once programs have neither paid for their subtree nor used its prefetched names for KEEP_MS:
 *
 *   a walk of names ───────────────────────────────────────> unused ──KEEP_MS──> returned
 *   a walk of values ──> kept ──a recall of any such lease──> unused
 *
 * Values are kept until a writer has waited, because a job with pauses would otherwise download them again after each.
 *
 * Rejected: a command or a list of files for warming the cache, which every tool's user would have to know.
 */
#include "fsd/cache/prefetch_internal.h"

#include <sys/param.h>

enum {
    FILES_PER_USE = 32,
    TRIPS_PER_READ = 2,
    PAID_BYTES_FIRST = 32 << 10, /* what a read pays for until the link has been measured */
    PAID_BYTES_MAX = 128 << 10,
    NAME_USES_MIN = 4,
    READS_MIN = 2,
    TOP_DIRS_MIN = 4,  /* top-level directories with uses, before the whole mount is walked */
    BUDGET_FACTOR = 2, /* a walk may cost this multiple of the price */
    NAMES_MAX = META_CACHE_INODES / 4,
    FILES_MAX = NAMES_MAX / BUDGET_FACTOR, /* a larger tree comes in parts */
    FILE_BYTES_MAX = 512 << 10,
    FLAT_ENTRIES_MAX = 256, /* a larger directory without subdirectories is left to prefetch_dir.c */
    DEPTH_MAX = 16,
    USES_MAX = 2 * META_CACHE_DIRS,
    COUNT_MS = 10000, /* uses add up for this long, and a walk ends after so long without a use */
    KEEP_MS = 7000,   /* so that the return of a large tree is complete after 10 s */
    PAGE_ENTRIES_MAX = 1024,
    ENTRY_BYTES = 128, /* of a typical entry in a reply */
    PAGES_IN_FLIGHT_MAX = 64,
};

enum tree_part { TREE_NOTHING, TREE_NAMES, TREE_VALUES /* includes the names */ };

/* The recent uses in the subtree of one directory. */
struct tree_use {
    struct lru_entry lru; /* the key is the directory's id */
    uint64_t parent;      /* outlasts a recall, after which the kernel may request the directory only by id */
    int64_t until_ms;
    uint32_t names, reads;
    uint32_t subdirs;      /* that have uses */
    int64_t keep_until_ms; /* until then, the mount returns no lease below this directory */
    enum tree_part wanted;
    bool is_counted;  /* in its parent's `subdirs` */
    bool is_starting; /* the walk has requested no page since the directory was wanted */
    bool is_walked;   /* the directory is in the queue, or a page of it is in flight */
};

/* --- queues --- */

static size_t queue_len(const struct prefetch_queue *queue) { return queue->ids.len / sizeof(uint64_t) - queue->next; }

static bool queue_push(struct prefetch_queue *queue, uint64_t id)
{
    return queue->ids.len < 2 * NAMES_MAX * sizeof id && buf_append(&queue->ids, &id, sizeof id) == 0;
}

static uint64_t queue_first(const struct prefetch_queue *queue)
{
    return ((const uint64_t *)(const void *)queue->ids.data)[queue->next];
}

static void queue_close(struct prefetch_queue *queue)
{
    buf_close(&queue->ids);
    queue->next = 0;
}

static void queue_pop(struct prefetch_queue *queue)
{
    queue->next++;
    if (!queue_len(queue))
        queue_close(queue);
}

void prefetch_tree_reset(struct prefetch *prefetch)
{
    struct prefetch_tree *tree = &prefetch->tree;
    lru_table_clear(&tree->uses);
    queue_close(&tree->dirs);
    queue_close(&tree->files);
    tree->name_budget = tree->byte_budget = 0;
}

/* --- paying --- */

static void clear_use(struct tree_use *use)
{
    use->names = use->reads = 0;
    use->wanted = TREE_NOTHING;
}

/* Returns the directory's record, and adds one if necessary. Returns NULL if memory runs out. */
static struct tree_use *open_use(struct prefetch *prefetch, uint64_t dir)
{
    struct prefetch_tree *tree = &prefetch->tree;
    struct tree_use *use = lru_table_find(&tree->uses, dir);
    if (!use && tree->uses.count == USES_MAX)
        lru_table_remove(&tree->uses, lru_table_oldest(&tree->uses));
    if (!use)
        use = lru_table_add(&tree->uses, dir, sizeof *use);
    if (!use || use->is_walked || tree->used_ms < use->until_ms)
        return use;
    use->until_ms = tree->used_ms + COUNT_MS;
    use->subdirs = 0;
    use->is_counted = false;
    clear_use(use);
    return use;
}

static bool may_enter(const struct prefetch *prefetch, const struct kv_attr *dir)
{
    if (!dir->has_tree_size || !prefetch_may_list(prefetch, dir->id))
        return false;
    if (!dir->tree_size.entries)
        return false; /* eviction counts a listing as a use of an empty directory */
    return dir->nlink > 2 || dir->tree_size.entries <= FLAT_ENTRIES_MAX;
}

static void want(struct prefetch *prefetch, struct tree_use *use, enum tree_part part)
{
    if (!use || use->wanted >= part)
        return;
    use->wanted = part;
    use->is_starting = true;
    if (!use->is_walked)
        use->is_walked = queue_push(&prefetch->tree.dirs, use->lru.key);
}

/* Returns the bytes that one read in this directory pays for. */
static uint64_t find_read_bytes(const struct prefetch *prefetch, uint64_t dir)
{
    uint64_t trip_bytes = prefetch_link(prefetch, dir).trip_bytes;
    return trip_bytes ? MIN(TRIPS_PER_READ * trip_bytes, PAID_BYTES_MAX) : PAID_BYTES_FIRST;
}

static enum tree_part paid_part(const struct prefetch *prefetch, const struct tree_use *use, struct kv_tree_size size,
                                uint64_t read_bytes)
{
    uint64_t bytes = (uint64_t)size.kib << 10;
    uint64_t paid_bytes = meta_cache_value_bytes_max(prefetch->cache, use->reads * read_bytes);
    if (size.files > FILES_MAX)
        return TREE_NOTHING;
    /* After a failover, writers wait for a dead mount under each top-level name that it has cached (lease_scope.h). */
    if (use->lru.key == ROOT_ID && use->subdirs < TOP_DIRS_MIN)
        return TREE_NOTHING;
    bool has_unread = use->reads < size.files;
    bool has_enough_reads = use->reads >= READS_MIN && size.files <= use->reads * FILES_PER_USE;
    if (has_unread && has_enough_reads && bytes < paid_bytes)
        return TREE_VALUES;
    if (use->names >= NAME_USES_MIN && size.files <= use->names * FILES_PER_USE)
        return TREE_NAMES;
    return TREE_NOTHING;
}

static bool is_idle(const struct prefetch *prefetch, int64_t now_ms)
{
    return now_ms - prefetch->tree.used_ms >= COUNT_MS;
}

static void add_budget(struct prefetch *prefetch, uint64_t read_bytes)
{
    struct prefetch_tree *tree = &prefetch->tree;
    tree->name_budget = MIN(tree->name_budget + BUDGET_FACTOR * FILES_PER_USE, NAMES_MAX);
    tree->byte_budget = meta_cache_value_bytes_max(prefetch->cache, tree->byte_budget + BUDGET_FACTOR * read_bytes);
}

static bool lacks_budget(const struct prefetch_tree *tree) { return queue_len(&tree->dirs) && tree->name_budget <= 0; }

/* Returns 0 if the parent is unknown. */
static uint64_t find_parent(struct prefetch *prefetch, uint64_t id)
{
    const struct tree_use *use = lru_table_find(&prefetch->tree.uses, id);
    if (use && use->parent)
        return use->parent;
    const struct cached_inode *inode = meta_cache_find_inode(prefetch->cache, id);
    return inode ? inode->parent : 0;
}

static bool is_in_wanted_tree(struct prefetch *prefetch, uint64_t id)
{
    for (int depth = 0; id && depth < DEPTH_MAX; depth++, id = find_parent(prefetch, id)) {
        const struct tree_use *use = lru_table_find(&prefetch->tree.uses, id);
        if (use && use->wanted != TREE_NOTHING)
            return true;
    }
    return false;
}

/* Counts a first use in the directory `id` and its ancestors. `is_hit` means that prefetching has saved a request. */
static void count_use(struct prefetch *prefetch, uint64_t id, enum tree_part part, bool is_hit)
{
    int64_t now_ms = clock_mono_ms(prefetch->cache->clock);
    bool has_left_walk = lacks_budget(&prefetch->tree) && !is_in_wanted_tree(prefetch, id);
    if (has_left_walk || is_idle(prefetch, now_ms))
        prefetch_tree_reset(prefetch);
    prefetch->tree.used_ms = now_ms;

    uint64_t read_bytes = part == TREE_VALUES ? find_read_bytes(prefetch, id) : 0;
    add_budget(prefetch, read_bytes);

    bool is_new_subdir = false;
    for (int depth = 0; depth < DEPTH_MAX; depth++) {
        const struct cached_inode *dir = meta_cache_find_inode(prefetch->cache, id);
        struct tree_use *use = dir ? open_use(prefetch, id) : NULL;
        if (!use)
            return;
        uint32_t *count = part == TREE_VALUES ? &use->reads : &use->names;
        *count += *count < NAMES_MAX;
        use->subdirs += is_new_subdir;
        is_new_subdir = !use->is_counted;
        use->is_counted = true;

        enum tree_part paid = TREE_NOTHING;
        if (may_enter(prefetch, &dir->attr))
            paid = paid_part(prefetch, use, dir->attr.tree_size, read_bytes);
        want(prefetch, use, paid);

        /* A long build uses its prefetched headers too slowly to pay for them again. */
        bool is_still_useful = is_hit && now_ms < use->keep_until_ms;
        if (paid != TREE_NOTHING || is_still_useful)
            use->keep_until_ms = now_ms + KEEP_MS;

        if (dir->parent)
            use->parent = dir->parent;
        id = use->parent;
    }
}

static void cancel_use(struct prefetch *prefetch, uint64_t id)
{
    for (int depth = 0; id && depth < DEPTH_MAX; depth++, id = find_parent(prefetch, id)) {
        struct tree_use *use = lru_table_find(&prefetch->tree.uses, id);
        if (use) {
            use->names -= use->names > 0;
            use->reads -= use->reads > 0;
        }
    }
}

/* A writer has waited for an unused lease in this directory, and will probably write the files around it too. */
static void stop_keeping(struct prefetch *prefetch, uint64_t id)
{
    struct meta_cache *cache = prefetch->cache;
    while (!LIST_EMPTY(&cache->kept))
        meta_cache_move_unused(LIST_FIRST(&cache->kept), &cache->unused);

    /* A program that is still paying for one of these subtrees keeps it with its next use. */
    for (int depth = 0; id && depth < DEPTH_MAX; depth++, id = find_parent(prefetch, id)) {
        struct tree_use *use = lru_table_find(&prefetch->tree.uses, id);
        if (use)
            use->keep_until_ms = 0;
    }
    prefetch->tree.has_waiting_writer = true;
}

static void on_recall(struct prefetch *prefetch, const struct kv_invalidation *change, const struct cached_inode *inode)
{
    if (change->kind == KV_INVAL_ALL) {
        prefetch_tree_reset(prefetch); /* the trees that were walked have lost their names */
        return;
    }

    struct cached_dir *parent = inode ? lru_table_find(&prefetch->cache->dirs, inode->parent) : NULL;
    if (parent)
        parent->has_lost_leases = true;
    if (inode && inode->is_returned)
        return; /* nothing has changed */

    cancel_use(prefetch, change->id);
    if (inode && meta_cache_is_unused(inode))
        stop_keeping(prefetch, inode->parent);
}

/* A program that lists its own spool directory again and again must not pay for the directories around it. */
static void count_listing(struct prefetch *prefetch, uint64_t id)
{
    struct cached_inode *dir = meta_cache_find_inode(prefetch->cache, id);
    if (!dir || dir->was_listed || dir->was_created)
        return;
    dir->was_listed = true;
    count_use(prefetch, id, TREE_NAMES, false);
}

static bool is_paying_lookup(const struct cached_inode *inode, bool has_entry)
{
    /* A name that the cache has lost pays again, because the names around it are probably lost too. */
    if (has_entry && (inode->was_created || inode->was_found))
        return false;
    /* The lookup of the only entry pays instead, so one deep path is one use. */
    return !inode->attr.has_tree_size || inode->attr.tree_size.entries != 1;
}

void prefetch_tree_on_event(struct prefetch *prefetch, const struct meta_cache_event *event)
{
    switch (event->kind) {
    case META_CACHE_EMPTIED:
        prefetch_tree_reset(prefetch);
        break;
    case META_CACHE_RECALLED:
        on_recall(prefetch, event->change, event->inode);
        break;
    case META_CACHE_NAME_FOUND:
        if (!event->inode || !is_paying_lookup(event->inode, event->has_entry))
            break;
        event->inode->was_found = true;
        count_use(prefetch, event->id, TREE_NAMES, event->is_hit);
        break;
    case META_CACHE_LISTING_STARTED:
        count_listing(prefetch, event->id);
        break;
    case META_CACHE_FILE_READ:
        if (!event->inode->was_read && event->inode->attr.size <= FILE_BYTES_MAX)
            count_use(prefetch, event->inode->parent, TREE_VALUES, false);
        event->inode->was_read = true;
        break;
    default:
        break;
    }
}

/* --- walking --- */

static bool is_walking(const struct prefetch_tree *tree)
{
    return queue_len(&tree->dirs) || queue_len(&tree->files) || tree->flight_bytes;
}

bool prefetch_tree_covers(struct prefetch *prefetch, uint64_t dir)
{
    if (lacks_budget(&prefetch->tree))
        return false;
    const struct tree_use *use = lru_table_find(&prefetch->tree.uses, dir);
    return use && use->wanted == TREE_VALUES && is_walking(&prefetch->tree);
}

/* A value is fetched at most once under each lease, because the kernel may have it after the mount has dropped it. */
static bool needs_value(const struct cached_inode *inode)
{
    if (!inode || !S_ISREG(inode->attr.mode) || !inode->attr.size)
        return false;
    return !inode->was_read && !inode->was_requested && LIST_EMPTY(&inode->blocks);
}

/* Queues the entries of a directory whose whole listing is cached. */
static void descend(struct prefetch *prefetch, const struct cached_dir *dir, enum tree_part part)
{
    uint64_t id;
    for (size_t i = 0; (id = meta_cache_listed_id(dir, i)); i++) {
        struct cached_inode *inode = meta_cache_find_inode(prefetch->cache, id);
        if (part == TREE_VALUES && inode && meta_cache_is_unused(inode))
            meta_cache_move_unused(inode, &prefetch->cache->kept);

        if (inode && may_enter(prefetch, &inode->attr))
            want(prefetch, open_use(prefetch, id), part);
        else if (part == TREE_VALUES && needs_value(inode))
            (void)queue_push(&prefetch->tree.files, id); /* otherwise the program's read fetches it */
    }
}

/* Returns how many bytes the link of this inode admits in addition to the requests in flight. */
static uint64_t free_link_bytes(const struct prefetch *prefetch, uint64_t id)
{
    uint64_t link_bytes = prefetch_link_bytes(prefetch, id);
    return link_bytes - MIN(prefetch->tree.flight_bytes, link_bytes);
}

/* Returns false if the page must wait for the link or the budget. */
static bool plan_page(struct prefetch *prefetch, struct cached_dir *dir, const struct kv_attr *attr,
                      struct kv_request *ret_request, struct prefetch_sent *ret_sent)
{
    struct prefetch_tree *tree = &prefetch->tree;
    if (tree->page_count == PAGES_IN_FLIGHT_MAX || tree->name_budget <= 0)
        return false;
    uint64_t fitting = free_link_bytes(prefetch, attr->id) / ENTRY_BYTES;
    uint64_t limit = MAX(MIN(fitting, PAGE_ENTRIES_MAX), META_CACHE_PAGE);
    uint64_t entries = MIN(attr->tree_size.entries + 1ull, limit);
    if (entries > fitting && tree->flight_bytes)
        return false;
    dir->listing.is_prefetched = true;
    dir->savings--;
    tree->page_count++;
    tree->name_budget -= (int64_t)entries;
    *ret_request = prefetch_leased_page(attr->id, meta_cache_listing_end(dir), (uint32_t)limit);
    *ret_sent = (struct prefetch_sent){.tree_bytes = entries * ENTRY_BYTES};
    return true;
}

/* The mount keeps no listing that a program has requested. The walk needs it only for subdirectories and values. */
static bool is_listed_leaf(const struct prefetch *prefetch, const struct cached_dir *dir, const struct kv_attr *attr)
{
    return attr->nlink <= 2 && dir->is_complete && prefetch_has_kernel_listing(prefetch, attr->id);
}

/* Returns NULL if the walk skips this directory of the queue. */
static struct cached_dir *open_walked_dir(struct prefetch *prefetch, const struct tree_use *use,
                                          const struct kv_attr *attr)
{
    if (!may_enter(prefetch, attr) || prefetch_is_paused(prefetch, attr->id))
        return NULL;
    struct cached_dir *dir = meta_cache_open_dir(prefetch->cache, attr->id);
    if (!dir)
        return NULL;

    /* After a return, or the probes of a full cache, one listing costs less than a lookup for each entry. */
    if (dir->has_lost_leases && use->is_starting) {
        bool is_wanted = dir->listing.is_wanted;
        meta_cache_drop_listing(dir);
        dir->listing.is_wanted = is_wanted;
        dir->has_lost_leases = false;
        return dir;
    }
    if (use->wanted == TREE_NAMES && is_listed_leaf(prefetch, dir, attr))
        return NULL;
    return dir;
}

static bool next_page(struct prefetch *prefetch, struct kv_request *ret_request, struct prefetch_sent *ret_sent)
{
    struct prefetch_queue *queue = &prefetch->tree.dirs;
    while (queue_len(queue)) {
        uint64_t id = queue_first(queue);
        const struct cached_inode *inode = meta_cache_find_inode(prefetch->cache, id);
        struct tree_use *use = lru_table_find(&prefetch->tree.uses, id);
        struct cached_dir *dir = use && inode ? open_walked_dir(prefetch, use, &inode->attr) : NULL;
        if (dir && !dir->listing.is_complete) {
            if (!plan_page(prefetch, dir, &inode->attr, ret_request, ret_sent))
                return false;
            use->is_starting = false;
            queue_pop(queue);
            return true;
        }
        queue_pop(queue);
        if (use)
            use->is_walked = false;
        if (dir)
            descend(prefetch, dir, use->wanted);
    }
    return false;
}

/* Moves files from the queue to the batch. The last one may exceed the link's window, so that the batch is large enough
 * to measure the link. A file that would occupy the link for long is left to the program. */
static void fill_batch(struct prefetch *prefetch, struct prefetch_batch *batch)
{
    struct prefetch_tree *tree = &prefetch->tree;
    uint64_t first_id = queue_first(&tree->files);
    uint64_t bytes_max = MIN(free_link_bytes(prefetch, first_id), META_CACHE_BATCH_BYTES);
    uint64_t file_bytes_max = MAX(prefetch_link_bytes(prefetch, first_id), META_CACHE_FETCHED_BYTES_MAX);
    file_bytes_max = meta_cache_value_bytes_max(prefetch->cache, MIN(file_bytes_max, FILE_BYTES_MAX));
    batch->count = batch->bytes = 0;
    if (bytes_max < BULK_FLOW_REQUEST_BYTES_MIN)
        return;
    for (; queue_len(&tree->files) && batch->count < PREFETCH_BATCH_FILES; queue_pop(&tree->files)) {
        struct cached_inode *inode = meta_cache_find_inode(prefetch->cache, queue_first(&tree->files));
        if (!needs_value(inode) || inode->attr.size > file_bytes_max)
            continue;
        if (batch->bytes >= bytes_max || batch->bytes + inode->attr.size > tree->byte_budget)
            return;
        prefetch_batch_add(batch, inode);
    }
}

static bool next_batch(struct prefetch *prefetch, struct kv_request *ret_request, struct prefetch_sent *ret_sent)
{
    struct prefetch_tree *tree = &prefetch->tree;
    struct prefetch_batch *batch = tree->batches;
    while (batch < tree->batches + PREFETCH_TREE_BATCHES && batch->count)
        batch++;
    if (batch == tree->batches + PREFETCH_TREE_BATCHES || !queue_len(&tree->files))
        return false;
    fill_batch(prefetch, batch);
    if (!batch->count)
        return false;
    tree->byte_budget -= batch->bytes;
    *ret_request = prefetch_batch_request(batch);
    *ret_sent = (struct prefetch_sent){.batch = batch, .tree_bytes = batch->bytes};
    return true;
}

bool prefetch_tree_next(struct prefetch *prefetch, struct kv_request *ret_request, struct prefetch_sent *ret_sent)
{
    if (!is_walking(&prefetch->tree))
        return false;
    if (is_idle(prefetch, clock_mono_ms(prefetch->cache->clock)))
        prefetch_tree_reset(prefetch);
    if (!next_page(prefetch, ret_request, ret_sent) && !next_batch(prefetch, ret_request, ret_sent))
        return false;
    prefetch->tree.flight_bytes += ret_sent->tree_bytes;
    return true;
}

/* Returns whether the cache has added the page to the directory's listing. A change of the directory prevents that. */
static bool has_advanced(struct meta_cache *cache, const struct meta_cache_request *page)
{
    const struct cached_dir *dir = lru_table_find(&cache->dirs, page->dir);
    return dir && (dir->listing.is_complete || meta_cache_listing_end(dir) > page->cookie);
}

void prefetch_tree_on_reply(struct prefetch *prefetch, const struct prefetch_sent *sent)
{
    struct prefetch_tree *tree = &prefetch->tree;
    tree->flight_bytes -= sent->tree_bytes;
    if (sent->batch) {
        sent->batch->count = 0;
        return;
    }
    tree->page_count--;
    struct tree_use *use = lru_table_find(&tree->uses, sent->request.dir);
    if (!use)
        return;
    use->is_walked = has_advanced(prefetch->cache, &sent->request) && queue_push(&tree->dirs, sent->request.dir);
    if (!use->is_walked)
        clear_use(use); /* programs must pay again */
}

/* --- returning --- */

static bool is_in_kept_tree(struct prefetch *prefetch, uint64_t id, int64_t now_ms)
{
    for (int depth = 0; id && depth < DEPTH_MAX; depth++, id = find_parent(prefetch, id)) {
        const struct tree_use *use = lru_table_find(&prefetch->tree.uses, id);
        if (use && now_ms < use->keep_until_ms)
            return true;
    }
    return false;
}

/* Lets programs pay again for each walked subtree that contains this directory. */
static void end_walks_above(struct prefetch *prefetch, uint64_t id)
{
    for (int depth = 0; id && depth < DEPTH_MAX; depth++, id = find_parent(prefetch, id)) {
        struct tree_use *use = lru_table_find(&prefetch->tree.uses, id);
        if (use && use->wanted != TREE_NOTHING && !use->is_walked)
            clear_use(use);
    }
}

size_t prefetch_tree_take_unused(struct prefetch *prefetch, struct kv_ref *refs, size_t max)
{
    struct meta_cache *cache = prefetch->cache;
    int64_t now_ms = clock_mono_ms(cache->clock);
    uint64_t kept_dir = 0; /* the entries of one page are neighbours in the list */
    size_t count = 0;
    prefetch->tree.has_waiting_writer = false;

    for (struct cached_inode *inode = LIST_FIRST(&cache->unused), *next; inode && count < max; inode = next) {
        next = LIST_NEXT(inode, unused_link);
        if (inode->parent == kept_dir || is_in_kept_tree(prefetch, inode->parent, now_ms)) {
            kept_dir = inode->parent;
            continue;
        }
        meta_cache_move_unused(inode, NULL);
        inode->is_returned = true;
        end_walks_above(prefetch, inode->parent);
        refs[count++] = kv_ref_id(inode->attr.id);
    }
    return count;
}

enum prefetch_return prefetch_tree_plan_return(const struct prefetch *prefetch)
{
    if (LIST_EMPTY(&prefetch->cache->unused))
        return PREFETCH_RETURN_NOTHING;
    return prefetch->tree.has_waiting_writer ? PREFETCH_RETURN_SOON : PREFETCH_RETURN_LATER;
}
