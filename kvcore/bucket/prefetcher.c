/* Fetches the next cold files for a program that reads a tree in order. Each file would otherwise cost the program one
 * round trip to the bucket. object_cache.c reads ahead within a file.
 *
 * Programs walk a tree depth first, and order each directory in one of three ways (enum walk_order). A stream starts
 * when a read has to fetch a file that directly follows a recently read one, in any of these orders. Files that need no
 * fetch do not count. The stream then stays ahead by as many files as the program has read, up to STREAM_FILES_MAX:
 *
 *     read: a b          c          d e
 *     ahead:    c d        d e f        f g h i j
 *
 * A program that stops has therefore wasted at most as many fetches as it has used. Random reads rarely start a stream,
 * and do not lengthen it.
 *
 * A mount prefetches only files of up to 64 KiB by itself, unless its link is slow (fsd/cache/prefetch.h). Rejected:
 * raising that limit. The mount knows neither which files are cold nor the program's order, and would multiply the
 * requests to the bucket for a program that reads at random.
 */
#include "kvcore/bucket/tier_internal.h"

#include <sys/param.h>

enum {
    PAGE_ENTRIES = 64, /* the minimum of dir_scan */
    DEPTH_MAX = 16,
    WALK_ENTRIES_MAX = 32768, /* that one walk examines; a few milliseconds */
    PROBE_ENTRIES_MAX = 256,  /* the same for a walk that a random read may cause */
};

/* --- walking --- */

struct walk {
    const struct object_cache *cache;
    enum walk_order order;
    const struct inode *missed; /* counts as a file to fetch although its fetch has started; may be NULL */
    int64_t entries_left;
    size_t count, count_max;
    const struct inode *files[STREAM_FILES_MAX]; /* the result */
};

static bool needs_fetch(const struct walk *walk, const struct inode *inode)
{
    const struct cold *cold = inode_cold(inode);
    return cold && (inode == walk->missed || !radix_find(&walk->cache->by_id, cold->extents[0].object->id));
}

/* Compares two entries of one directory by name or by id. */
static bool precedes(const struct walk *walk, const struct dentry *a, const struct dentry *b)
{
    if (walk->order == WALK_BY_ID)
        return dentry_inode(a)->id < dentry_inode(b)->id;
    return bytes_compare(dentry_name(a), dentry_name(b)) < 0;
}

/* Like list_page, for the orders that the directory has no index for. Omits the files that need no fetch. */
static size_t sort_page(struct walk *walk, const struct dir *dir, const struct dentry *after,
                        struct dir_scan_entry page[PAGE_ENTRIES])
{
    walk->entries_left -= (int64_t)dir_count(dir);
    if (walk->entries_left < 0)
        return 0;

    size_t count = 0;
    for (struct dentry *entry = NULL; (entry = dir_next(dir, entry));) {
        if (after && !precedes(walk, after, entry))
            continue;
        if (count == PAGE_ENTRIES && !precedes(walk, entry, page[count - 1].dentry))
            continue;
        if (!inode_is_dir(dentry_inode(entry)) && !needs_fetch(walk, dentry_inode(entry)))
            continue;

        count = MIN(count + 1, PAGE_ENTRIES);
        size_t at = count - 1;
        for (; at > 0 && precedes(walk, entry, page[at - 1].dentry); at--)
            page[at] = page[at - 1];
        page[at].dentry = entry;
    }
    return count;
}

/* Stores the entries that follow `after`, or the first ones if that is NULL. Returns their number, or 0 at the end. */
static size_t list_page(struct walk *walk, const struct dir *dir, const struct dentry *after,
                        struct dir_scan_entry page[PAGE_ENTRIES])
{
    if (walk->order != WALK_BY_COOKIE)
        return sort_page(walk, dir, after, page);

    size_t count = dir_scan(dir, after ? dir_cookie(dir, dentry_name(after)) : 0, page, PAGE_ENTRIES);
    walk->entries_left -= (int64_t)count;
    return count;
}

static bool is_finished(const struct walk *walk) { return walk->count == walk->count_max || walk->entries_left < 0; }

static void walk_dir(struct walk *walk, const struct inode *dir, const struct dentry *after, unsigned depth)
{
    struct dir_scan_entry page[PAGE_ENTRIES];
    for (size_t count; !is_finished(walk) && (count = list_page(walk, inode_dir(dir), after, page));) {
        for (size_t i = 0; i < count && !is_finished(walk); i++) {
            const struct inode *inode = dentry_inode(page[i].dentry);
            if (inode_is_dir(inode) && depth < DEPTH_MAX)
                walk_dir(walk, inode, NULL, depth + 1);
            else if (needs_fetch(walk, inode))
                walk->files[walk->count++] = inode;
        }
        after = page[count - 1].dentry;
    }
}

/* Finds the next files to fetch after this name, which may be NULL. */
static void walk_after(struct walk *walk, const struct dentry *name)
{
    for (unsigned height = 0; name && height < DEPTH_MAX; height++, name = inode_dir_dentry(name->dir))
        walk_dir(walk, name->dir, name, 0);
}

static const struct dentry *find_name(const struct tier *tier, uint64_t file_id)
{
    const struct inode *file = file_id ? tree_find(tier_tree(tier), file_id) : NULL;
    return file ? inode_first_dentry(file) : NULL;
}

/* --- starting a stream --- */

/* Takes a few steps for two random names of one directory, whereas sort_page visits all its entries. */
static bool may_be_neighbours(struct walk *walk, const struct dentry *a, const struct dentry *b)
{
    if (!precedes(walk, a, b))
        return false;

    const struct dentry *entry = NULL;
    for (unsigned i = 0; i < PROBE_ENTRIES_MAX && (entry = dir_next(inode_dir(a->dir), entry)); i++)
        if (precedes(walk, a, entry) && precedes(walk, entry, b) && needs_fetch(walk, dentry_inode(entry)))
            return false;
    return true;
}

static bool follows(const struct tier *tier, enum walk_order order, const struct dentry *earlier,
                    const struct dentry *name)
{
    struct walk walk = {&tier->cache, order, dentry_inode(name), PROBE_ENTRIES_MAX, .count_max = 1};
    if (earlier->dir == name->dir && order != WALK_BY_COOKIE) {
        if (!may_be_neighbours(&walk, earlier, name))
            return false;
        walk.entries_left = WALK_ENTRIES_MAX;
    }

    walk_after(&walk, earlier);
    return walk.count && walk.files[0] == walk.missed;
}

/* Returns the order in which the file follows a recent one, or WALK_ORDERS if there is none. */
static enum walk_order find_order(const struct tier *tier, uint64_t file_id)
{
    const struct dentry *name = find_name(tier, file_id);
    for (size_t i = 0; name && i < RECENT_FILES; i++) {
        /* The older files serve programs that read at the same time. A walk from each would cost too much. */
        const struct dentry *earlier = find_name(tier, tier->prefetcher.recent_ids[i]);
        if (!earlier || (i > 0 && earlier->dir != name->dir))
            continue;

        for (enum walk_order order = 0; order < WALK_ORDERS; order++)
            if (follows(tier, order, earlier, name))
                return order;
    }
    return WALK_ORDERS;
}

/* Replaces the least recently used stream. */
static struct file_stream *start_stream(struct prefetcher *prefetcher, enum walk_order order)
{
    struct file_stream *oldest = prefetcher->streams;
    for (size_t i = 1; i < FILE_STREAMS; i++)
        if (prefetcher->streams[i].read_number < oldest->read_number)
            oldest = &prefetcher->streams[i];

    *oldest = (struct file_stream){.order = order, .window = 2};
    return oldest;
}

/* --- continuing a stream --- */

/* Returns the stream that has fetched this file, after removing its files up to that one. Returns NULL if none has. */
static struct file_stream *advance_stream(struct prefetcher *prefetcher, uint64_t file_id)
{
    for (struct file_stream *stream = prefetcher->streams; stream < prefetcher->streams + FILE_STREAMS; stream++) {
        size_t skipped = 0;
        while (skipped < stream->count && stream->files[skipped].id != file_id)
            skipped++;
        if (skipped == stream->count)
            continue;

        stream->count -= skipped + 1;
        memmove(stream->files, stream->files + skipped + 1, stream->count * sizeof *stream->files);

        /* A mount reads some of the files in batches, so a few skipped ones are normal. */
        stream->window = MIN(stream->window + 1 - skipped / 2, STREAM_FILES_MAX);
        return stream;
    }
    return NULL;
}

static void fill_stream(struct tier *tier, struct file_stream *stream, uint64_t file_id)
{
    uint64_t bytes = 0, bytes_max = (uint64_t)tier->limits.read_ahead_max * OBJECT_BYTES;
    for (size_t i = 0; i < stream->count; i++)
        bytes += stream->files[i].bytes;

    /* A walk may have to sort a directory, so it should find many files at once. */
    if (stream->count > stream->window / 2 || bytes > bytes_max / 2)
        return;
    struct walk walk = {&tier->cache, stream->order, NULL, WALK_ENTRIES_MAX,
                        .count_max = stream->window - stream->count};
    walk_after(&walk, find_name(tier, stream->count ? stream->files[stream->count - 1].id : file_id));

    for (size_t i = 0; i < walk.count && bytes < bytes_max; i++) {
        const struct cold *cold = inode_cold(walk.files[i]);
        if (!object_cache_prefetch(tier, cold->extents[0].object))
            return;
        stream->files[stream->count++] = (struct stream_file){walk.files[i]->id, cold->bytes};
        bytes += cold->bytes;
    }
}

void prefetcher_on_read(struct tier *tier, uint64_t file_id, bool is_miss)
{
    /* A request that has waited runs again, and a program may read an object in parts. */
    struct prefetcher *prefetcher = &tier->prefetcher;
    for (size_t i = 0; i < RECENT_FILES; i++)
        if (prefetcher->recent_ids[i] == file_id)
            return;

    struct file_stream *stream = advance_stream(prefetcher, file_id);
    enum walk_order order = !stream && is_miss ? find_order(tier, file_id) : WALK_ORDERS;
    if (order != WALK_ORDERS)
        stream = start_stream(prefetcher, order);
    if (stream) {
        stream->read_number = tier->cache.read.number;
        fill_stream(tier, stream, file_id);
    }

    memmove(prefetcher->recent_ids + 1, prefetcher->recent_ids, (RECENT_FILES - 1) * sizeof file_id);
    prefetcher->recent_ids[0] = file_id;
}
