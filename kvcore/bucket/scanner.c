/* Visits all files, for the work that no effect points to:
 *
 *    a file in memory that may be uploaded         joins the backlog: after a start, or when it has left `never`
 *    a file with a lost object                     is evicted
 *    a cold file below `never`, or any cold file   returns to memory
 *    while the bucket is being emptied
 *
 * A pass runs only when something has asked for one. The first is fast, because writers may be waiting for its result.
 * Later ones take one slice in each tick.
 */
#include "kvcore/base/buf_array.h"
#include "kvcore/base/error.h"
#include "kvcore/bucket/tier_internal.h"
#include "kvcore/store/exec/victim.h"
#include "kvcore/tree/dir_policy.h"

enum { SLICE_INODES = 4096, PASS_PAUSE_MS = 1000, DOWNLOAD_SLICE_BYTES = 4 << 20 };

/* --- returning files to memory --- */

static bool is_never_evicted(const struct tier *tier, const struct inode *file)
{
    const struct inode *unit;
    return tier_tree(tier)->has_settings && dir_policy_scope(tier_tree(tier), file, &unit) == SCOPE_NEVER;
}

static bool has_room(const struct tier *tier, uint64_t bytes)
{
    const struct store *store = tier->store;
    uint64_t used = store_memory_used(store) + bytes, limit = store_limit(store);

    /* Eviction has made the data fit, but it takes a little more space in memory than in the bucket. */
    if (store_tier_is_emptying(store))
        return store_used(store) <= limit + store_tier_reserve_bytes(store) / 2;

    /* Nothing is evicted for these files. A large directory that is set to `never` would otherwise empty the cache.
     * The backlog is not deducted, because it includes files of that directory until the pass has visited them. */
    return used <= limit / 4 * 3;
}

/* Moves the file's first extent to memory, and returns its length. Returns 0 if the file has none, -EINPROGRESS while
 * that is being fetched, or another error. */
static int64_t download_next(struct tier *tier, uint64_t id)
{
    const struct inode *file = tree_find(tier_tree(tier), id);
    if (!file || !inode_cold(file) || !(store_tier_is_emptying(tier->store) || is_never_evicted(tier, file)))
        return 0;
    const struct cold_extent extent = inode_cold(file)->extents[0];
    if (!has_room(tier, extent.length))
        return -ENOSPC;

    const char *data;
    uint64_t awaited_id;
    int rc = tier->cache.source.find(&tier->cache.source, file, &extent, &data);
    const struct read_end end = {.runs_again = rc == -EINPROGRESS, .has_failed = rc == -EIO, .is_sequential = true};
    int fetch_rc = object_cache_end_read(tier, &end, &awaited_id);
    tier->cache.read.error = 0;
    tier->cache.read.lost_file_id = 0;
    if (rc < 0)
        return fetch_rc < 0 ? fetch_rc : rc;

    rc = tier_log_effect(tier, EFFECT_DOWNLOADED, id, extent.offset,
                         bytes_make(data + extent.object_offset, extent.length));
    return rc < 0 ? rc : (int64_t)extent.length;
}

static void run_downloads(struct tier *tier)
{
    struct scanner *scanner = &tier->scanner;
    uint64_t done_bytes = 0;
    for (size_t i = 0; i < scanner->download_count && done_bytes < DOWNLOAD_SLICE_BYTES;) {
        int64_t result = download_next(tier, scanner->downloads[i]);
        if (result > 0) {
            done_bytes += (uint64_t)result;
        } else if (result == -EINPROGRESS) {
            i++;
        } else {
            scanner->is_needed |= result < 0; /* the next pass tries again */
            scanner->downloads[i] = scanner->downloads[--scanner->download_count];
        }
    }

    /* The scan has paused for these files. */
    if (done_bytes) {
        scanner->next_slice_ms = 0;
        tier_schedule(tier);
    }
}

/* --- passes --- */

static bool has_lost_object(const struct tier *tier, const struct cold *cold)
{
    for (size_t i = 0; tier->lost.count && i < cold->count; i++)
        if (radix_find(&tier->lost, cold->extents[i].object->id))
            return true;
    return false;
}

static void add_download(struct tier *tier, const struct inode *file)
{
    struct scanner *scanner = &tier->scanner;
    if (scanner->download_count < DOWNLOADS_MAX && has_room(tier, inode_cold(file)->extents[0].length))
        scanner->downloads[scanner->download_count++] = file->id;

    /* Only a pass that finds no such file ends the work. */
    scanner->is_needed = true;
}

static void visit(struct tier *tier, const struct inode *file)
{
    uploader_visit(tier, file);
    const struct cold *cold = inode_cold(file);
    if (!cold)
        return;

    bool is_protected = is_never_evicted(tier, file);
    tier->scanner.stranded_bytes += is_protected ? cold->bytes : 0;
    if (has_lost_object(tier, cold))
        tier->scanner.is_needed |= buf_append(&tier->lost_files, &file->id, sizeof file->id) < 0;
    else if (is_protected || store_tier_is_emptying(tier->store))
        add_download(tier, file);
}

static void end_pass(struct tier *tier)
{
    struct scanner *scanner = &tier->scanner;
    scanner->is_scanning = false;
    scanner->next_pass_ms = tier_now_ms(tier) + PASS_PAUSE_MS;
    scanner->last_stranded_bytes = scanner->stranded_bytes;
    tier->must_wake |= !tier->base.is_backlog_known;
    tier->base.is_backlog_known = true;
}

static void scan_slice(struct tier *tier)
{
    struct scanner *scanner = &tier->scanner;
    struct inode *inodes[TREE_CURSOR_BATCH];
    for (size_t visited = 0, count; visited < SLICE_INODES; visited += count) {
        /* Each inode may need a place among the downloads. The first pass cannot wait for one. */
        size_t max = tier->base.is_backlog_known ? DOWNLOADS_MAX - scanner->download_count : TREE_CURSOR_BATCH;
        if (max == 0)
            return;

        count = tree_cursor_next(tier_tree(tier), &scanner->cursor, max, inodes);
        if (count == 0) {
            end_pass(tier);
            return;
        }
        for (size_t i = 0; i < count; i++)
            if (inodes[i]->flags & INODE_ROPE && inode_is_file(inodes[i]))
                visit(tier, inodes[i]);
    }
}

static void run_pass(struct tier *tier)
{
    struct scanner *scanner = &tier->scanner;
    int64_t now_ms = tier_now_ms(tier);
    bool is_first = !tier->base.is_backlog_known;
    if (!scanner->is_scanning && (is_first || (scanner->is_needed && now_ms >= scanner->next_pass_ms))) {
        scanner->is_scanning = true;
        scanner->is_needed = false;
        scanner->stranded_bytes = 0;
    }
    if (!scanner->is_scanning || (!is_first && now_ms < scanner->next_slice_ms))
        return;

    scan_slice(tier);
    scanner->next_slice_ms = now_ms + TIER_TICK_MS;
    if (is_first)
        tier_schedule(tier);
}

/* A file that cannot be evicted now, because it is locked for instance, is tried again in the next pass. */
static void evict_lost_files(struct tier *tier)
{
    BUF_FOREACH(const uint64_t, id, &tier->lost_files) {
        /* A client may have written the file again since its read has failed. */
        const struct inode *file = tree_find(tier_tree(tier), *id);
        if (file && inode_cold(file) && has_lost_object(tier, inode_cold(file)))
            tier->scanner.is_needed |= !victim_remove_lost(tier->store, *id);
    }
    tier->lost_files.len = 0;
}

/* The backlog depends on the mode, which also changes with a maxmemory that follows the machine's free memory. */
void scanner_check_mode(struct tier *tier)
{
    struct scanner *scanner = &tier->scanner;
    if (scanner->was_emptying == store_tier_is_emptying(tier->store))
        return;
    scanner->was_emptying = !scanner->was_emptying;
    scanner->is_scanning = false;
    scanner->cursor = (struct tree_cursor){0};
    tier->base.is_backlog_known = false;
}

void scanner_run(struct tier *tier)
{
    scanner_check_mode(tier);
    run_pass(tier);
    evict_lost_files(tier);
    run_downloads(tier);
}
