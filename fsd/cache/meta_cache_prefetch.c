/* Decides what the mount's cache fetches before the kernel asks for it.
 *
 * Names: if programs repeatedly look up absent names in a directory, its listing is prefetched, one page for each such
 * lookup. A recall discards that work. If it had not paid off by then, the directory's names and values are not
 * prefetched for PAUSE_MS.
 *
 * Attributes: the kernel requests them only for the first page of a listing, unless the program looks up entries while
 * it lists. du(1), find(1) and tar(1) look them up afterwards. A lookup that misses in a listed directory therefore
 * fetches the next page again, with attributes. That needs no lease on the directory, so other hosts may write there.
 *
 * The kernel may keep a listing after both caches have evicted its inodes. A second find(1) then sends only lookups.
 * So a miss in such a directory fetches the next page too, if the mount has enough credit. Misses earn the credit for a
 * first page, and lookups that a page serves earn more. All directories share the credit, because a small directory has
 * too few lookups to show a pattern.
 *
 * A value with its lookup: a LOOKUP does not say whether the program will open the file. A value of a few KiB costs
 * little, and comes with every stat. A larger one is requested only for a thread that has opened or read a file since
 * it last looked one up, which ls(1), find(1) and stat(1) never have. Rejected:
 * reading the caller's system call from /proc, which needs ptrace access and may block the event loop.
 *
 * Descendants with a lookup: if such a thread finds a directory with one entry, its path probably continues there. The
 * reply therefore has the whole chain of only entries, and the value of a small file at its end.
 *
 * Read-ahead: once programs have read two files of a directory, its other small files are fetched in the order of the
 * listing, with `mget` and the option `peek`. The ids come from the kernel's own listing as far as that was leased, and
 * otherwise from prefetched pages, which also serve the lookups. A pass advances by at most FILES_PER_READ for each
 * file that is read, so programs may read in any order. Random reads in a store that exceeds the cache would multiply
 * the traffic, so read-ahead pauses while many values are dropped unread.
 */
#include "fsd/cache/meta_cache_internal.h"

#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/os/clock.h"

#include <sys/param.h>

enum {
    PAUSE_MS = 1000,
    LOOKUPS_PER_PAGE = 16, /* limits the pages of attributes that a program with few lookups fetches in vain */
    /* The credit for pages of attributes. A miss earns 1. A page pays off if programs use about a third of it. */
    CREDIT_PAGE = LOOKUPS_PER_PAGE, /* the cost of a request, which is sent only with this much credit */
    CREDIT_NEW_ENTRY = 4,           /* the cost of an entry that was not cached */
    ENTRIES_PER_CREDIT = 4,         /* the cost of any entry is the inverse */
    CREDIT_HIT = 16,
    CREDIT_MAX = 2 * META_CACHE_BATCH_FILES * CREDIT_NEW_ENTRY,
    READS_MIN = 2, /* files that programs read in a directory before the first batch */
    FILES_PER_READ = 16,
    BATCH_FILES_MIN = READS_MIN * FILES_PER_READ,
    RESTART_SHARE = 8, /* a new pass starts after misses on 1/RESTART_SHARE of the files */
    /* A miss lowers the penalty by 1. An unused value raises it by PENALTY_STEP, and a used one lowers it as much. */
    PENALTY_STEP = 8,
    PENALTY_PAUSE = META_CACHE_BATCH_FILES * PENALTY_STEP,
    PENALTY_MAX = 4 * PENALTY_PAUSE,
};

void meta_cache_prefetch_on_recall(struct meta_cache *cache, const struct cached_dir *dir)
{
    struct dir_history *history = dir && dir->savings < 0 ? meta_cache_open_history(cache, dir->lru.key) : NULL;
    if (history)
        history->paused_until_ms = clock_mono_ms(cache->clock) + PAUSE_MS;
}

static bool is_paused(struct meta_cache *cache, uint64_t dir)
{
    const struct dir_history *history = lru_table_find(&cache->histories, dir);
    return history && clock_mono_ms(cache->clock) < history->paused_until_ms;
}

/* A listing of the mount point would make every new top-level key wait for this mount. */
static bool may_list(const struct meta_cache *cache, uint64_t dir) { return dir != ROOT_ID || cache->is_root_listed; }

static struct kv_request leased_page(uint64_t dir, uint64_t cookie, uint32_t limit)
{
    return (struct kv_request){.op = KV_OP_READDIR,
                               .options = KV_OPT_LIMIT | KV_OPT_LEASE | KV_OPT_LONG,
                               .inode = kv_ref_id(dir),
                               .cookie = cookie,
                               .limit = limit};
}

/* --- names --- */

static struct meta_cache_misses *misses_of(struct meta_cache *cache, uint64_t dir)
{
    return &cache->prefetch.misses[meta_cache_mix(dir) & (META_CACHE_MISS_COUNTERS - 1)];
}

/* Returns whether absent names were looked up repeatedly in this directory. The mount point has a higher threshold,
 * because once it is listed, every new top-level key has to wait for a recall of this mount. */
static bool has_many_misses(struct meta_cache *cache, uint64_t dir)
{
    const struct meta_cache_misses *misses = misses_of(cache, dir);
    return misses->dir == dir && misses->count >= (dir == ROOT_ID ? META_CACHE_ROOT_MISSES : 2);
}

void meta_cache_count_miss(struct meta_cache *cache, uint64_t dir)
{
    struct meta_cache_misses *misses = misses_of(cache, dir);
    if (misses->dir != dir)
        *misses = (struct meta_cache_misses){.dir = dir};
    misses->count++;
    if (has_many_misses(cache, dir))
        cache->prefetch.names_dir = dir;
}

void meta_cache_reset_misses(struct meta_cache *cache, uint64_t dir)
{
    if (misses_of(cache, dir)->dir == dir)
        misses_of(cache, dir)->count = 0;
}

/* Cookies are uniform hashes of 63 bits, so the first page shows the approximate size of a directory. A listing that
 * passes this check is finished, unless the directory proves to be twice as large. */
static bool is_too_large(const struct cached_dir *dir)
{
    uint64_t names_max = (dir->listed > META_CACHE_PAGE ? 2 : 1) * (uint64_t)META_CACHE_LISTED_MAX;
    return dir->listed >= META_CACHE_PAGE / 2 && dir->cookie / dir->listed < INT64_MAX / names_max;
}

static bool next_names(struct meta_cache *cache, struct kv_request *ret_request)
{
    uint64_t id = cache->prefetch.names_dir;
    cache->prefetch.names_dir = 0;
    struct cached_dir *dir = meta_cache_open_dir(cache, id);
    if (!dir || dir->is_complete || is_too_large(dir) || is_paused(cache, id))
        return false;
    dir->savings--;
    *ret_request = (struct kv_request){.op = KV_OP_READDIR,
                                       .options = KV_OPT_LIMIT,
                                       .inode = kv_ref_id(id),
                                       .cookie = dir->cookie,
                                       .limit = META_CACHE_PAGE};
    return true;
}

/* --- attributes --- */

static bool has_kernel_listing(const struct meta_cache *cache, uint64_t dir)
{
    return cache->has_kernel_listing && cache->has_kernel_listing(cache->user, dir);
}

static void add_credit(struct meta_cache *cache, int credit)
{
    cache->prefetch.attrs_credit = MAX(MIN(cache->prefetch.attrs_credit + credit, CREDIT_MAX), -CREDIT_MAX);
}

void meta_cache_track_attrs(struct meta_cache *cache, const struct meta_cache_request *sent,
                            const struct kv_reply *reply)
{
    struct dir_history *history = lru_table_find(&cache->histories, sent->dir);
    uint64_t last_cookie = reply->count ? reply->entries[reply->count - 1].cookie : 0;
    if (sent->number == cache->prefetch.attrs_request)
        add_credit(cache, -CREDIT_PAGE - (int)reply->count / ENTRIES_PER_CREDIT);
    if (!history || (history->lacks_attrs && sent->cookie > history->attrs_cookie))
        return;
    if (sent->omits_attrs && reply->count) {
        history->lacks_attrs = true;
        history->attrs_cookie = sent->cookie;
        history->lookups = 0;
    } else if (sent->leased_limit) {
        bool is_last =
            reply->count < sent->leased_limit / 2; /* any page may lack a few entries, such as expired ones */
        history->lacks_attrs &= !is_last;
        history->attrs_cookie = is_last ? 0 : MAX(last_cookie, history->attrs_cookie);
    }
}

void meta_cache_count_new_entry(struct meta_cache *cache, const struct meta_cache_request *sent,
                                struct cached_inode *inode)
{
    inode->is_prefetched = sent->number == cache->prefetch.attrs_request;
    if (inode->is_prefetched)
        add_credit(cache, -CREDIT_NEW_ENTRY);
}

void meta_cache_count_lookup(struct meta_cache *cache, uint64_t dir, struct cached_inode *inode, bool is_hit)
{
    struct dir_history *history = lru_table_find(&cache->histories, dir);
    if (history)
        history->lookups++;
    if (!inode || !inode->is_prefetched)
        return;
    inode->is_prefetched = false;
    if (is_hit)
        add_credit(cache, CREDIT_HIT);
}

void meta_cache_count_uncached_name(struct meta_cache *cache, uint64_t dir)
{
    if (cache->prefetch.attrs_credit < CREDIT_PAGE && has_kernel_listing(cache, dir))
        add_credit(cache, 1);
}

/* Returns whether a listing that has passed through the mount is due for its next page of attributes. */
static bool continue_after_listing(struct meta_cache *cache, uint64_t id, int64_t now_ms)
{
    struct dir_history *history = lru_table_find(&cache->histories, id);
    if (!history || !history->lacks_attrs || history->lookups < LOOKUPS_PER_PAGE)
        return false;
    /* Long after the listing, a pass continues only for a program that has used most of the last page. */
    history->lacks_attrs = now_ms < history->listed_until_ms || history->lookups > META_CACHE_BATCH_FILES / 2;
    if (history->lacks_attrs)
        history->attrs_until_ms = now_ms + META_CACHE_LISTED_MS;
    return history->lacks_attrs;
}

/* Returns whether a listing from the kernel's cache is due for its next page of attributes. A program that begins after
 * a pause probably begins at the start of the listing. */
static bool continue_on_credit(struct meta_cache *cache, uint64_t id, int64_t now_ms)
{
    bool is_candidate = cache->prefetch.is_name_uncached && has_kernel_listing(cache, id);
    struct dir_history *history = is_candidate ? meta_cache_open_history(cache, id) : NULL;
    if (!history)
        return false;
    if (now_ms >= MAX(history->listed_until_ms, history->attrs_until_ms))
        history->attrs_cookie = 0;
    history->attrs_until_ms = now_ms + META_CACHE_LISTED_MS;
    return cache->prefetch.attrs_credit >= CREDIT_PAGE;
}

static bool next_attrs(struct meta_cache *cache, struct kv_request *ret_request)
{
    uint64_t id = cache->prefetch.attrs_dir;
    cache->prefetch.attrs_dir = 0;
    if (!id || !may_list(cache, id))
        return false;
    int64_t now_ms = clock_mono_ms(cache->clock);
    if (!continue_after_listing(cache, id, now_ms) && !continue_on_credit(cache, id, now_ms))
        return false;
    struct dir_history *history = lru_table_find(&cache->histories, id);
    history->lookups = 0;
    cache->prefetch.attrs_request = cache->last_sent + 1;
    *ret_request = leased_page(id, history->attrs_cookie, META_CACHE_BATCH_FILES);
    return true;
}

/* --- a value with its lookup --- */

static uint32_t *reader_at(struct meta_cache *cache, uint32_t thread)
{
    return &cache->prefetch.readers[thread % META_CACHE_READERS];
}

void meta_cache_add_value_option(struct meta_cache *cache, uint32_t thread, struct kv_request *request)
{
    bool will_read = request->inode.kind == KV_REF_NAME && thread && *reader_at(cache, thread) == thread;
    if (!will_read && request->options & (KV_OPT_VALUE | KV_OPT_LOCKED))
        return;
    request->options |= KV_OPT_VALUE | (will_read ? KV_OPT_LONG : 0);
    request->limit = (uint32_t)meta_cache_value_bytes_max(cache, will_read ? META_CACHE_FETCHED_BYTES_MAX
                                                                           : META_CACHE_STAT_BYTES_MAX);
}

void meta_cache_on_open(struct meta_cache *cache, uint32_t thread) { *reader_at(cache, thread) = thread; }

void meta_cache_on_file_lookup(struct meta_cache *cache, uint32_t thread)
{
    if (*reader_at(cache, thread) == thread)
        *reader_at(cache, thread) = 0;
}

/* --- read-ahead --- */

static size_t file_count(const struct read_ahead *ahead) { return ahead->files.len / sizeof(uint64_t); }

static bool is_small(const struct meta_cache *cache, const struct cached_inode *inode)
{
    return inode->attr.size && inode->attr.size <= meta_cache_value_bytes_max(cache, META_CACHE_FETCHED_BYTES_MAX);
}

void meta_cache_reset_read_ahead(struct read_ahead *ahead)
{
    buf_close(&ahead->files);
    hash_set_free(&ahead->read);
    *ahead = (struct read_ahead){0};
}

void meta_cache_count_unused(struct meta_cache *cache, const struct cached_inode *inode)
{
    cache->values.unused++;
    if (!inode->is_incidental && cache->prefetch.penalty < PENALTY_MAX)
        cache->prefetch.penalty += PENALTY_STEP;
}

void meta_cache_count_read(struct meta_cache *cache, const struct cached_inode *inode, uint32_t thread)
{
    struct meta_cache_prefetch *prefetch = &cache->prefetch;
    bool was_predicted = inode->is_fetched && !inode->is_incidental;
    unsigned relief = was_predicted ? PENALTY_STEP : 1;
    if (!is_small(cache, inode))
        return;
    meta_cache_refetch_on_read(cache, inode);
    *reader_at(cache, thread) = thread;
    prefetch->penalty -= relief < prefetch->penalty ? relief : prefetch->penalty;
    struct cached_dir *dir = meta_cache_open_dir(cache, inode->parent);
    if (!dir)
        return;
    struct read_ahead *ahead = &dir->ahead;
    dir->savings += inode->is_fetched && !inode->is_from_stat;
    if (was_predicted)
        ahead->unread_bytes -= inode->attr.size < ahead->unread_bytes ? inode->attr.size : ahead->unread_bytes;
    else if (ahead->is_listed && ahead->next == file_count(ahead) &&
             ++ahead->late_misses > RESTART_SHARE + file_count(ahead) / RESTART_SHARE)
        meta_cache_reset_read_ahead(ahead);
    (void)hash_set_add(&ahead->read, inode->attr.id);
    prefetch->files_dir = inode->parent;
    meta_cache_account_dir(cache, dir);
}

/* A page that is not full is taken as the last one. If it is not, the rest is merely not read ahead. */
void meta_cache_prefetch_on_page(struct meta_cache *cache, struct cached_dir *dir,
                                 const struct meta_cache_request *sent, const struct kv_reply *reply)
{
    struct read_ahead *ahead = &dir->ahead;
    if (!dir->is_complete && reply->count < META_CACHE_PAGE && has_many_misses(cache, sent->dir))
        cache->prefetch.names_dir = sent->dir; /* only an empty page proves that the names are complete */
    if (!sent->leased_limit || !cache->values.bytes_max || ahead->is_listed ||
        (sent->cookie >= COOKIE_FIRST && sent->cookie > ahead->cookie))
        return;
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_entry *entry = &reply->entries[i];
        if (entry->cookie > ahead->cookie && S_ISREG(entry->attr.mode))
            (void)buf_append(&ahead->files, &entry->attr.id, sizeof entry->attr.id);
        ahead->cookie = entry->cookie > ahead->cookie ? entry->cookie : ahead->cookie;
    }
    ahead->is_listed = reply->count < sent->leased_limit;
    if (ahead->read)
        cache->prefetch.files_dir = sent->dir;
}

void meta_cache_prefetch_on_values(struct meta_cache *cache, const struct meta_cache_request *sent,
                                   const struct kv_reply *reply)
{
    struct meta_cache_prefetch *prefetch = &cache->prefetch;
    prefetch->lacks_peek |= reply->error == -EINVAL;
    for (size_t i = 0; !reply->error && i < reply->count && i < prefetch->batch_count; i++) {
        struct cached_inode *inode = meta_cache_find_inode(cache, prefetch->batch[i].id);
        if (inode && inode->added_at < sent->number && reply->entries[i].present)
            meta_cache_fill_value(cache, inode, sent, reply->entries[i].name);
    }
}

/* Returns the index in `files` up to which the pass may advance now. Batches double in size up to the maximum. */
static size_t window_end(const struct read_ahead *ahead)
{
    size_t end = ahead->read ? (size_t)ahead->read->count * FILES_PER_READ : 0;
    size_t batch = ahead->next < BATCH_FILES_MIN          ? BATCH_FILES_MIN
                   : ahead->next < META_CACHE_BATCH_FILES ? ahead->next
                                                          : META_CACHE_BATCH_FILES;
    return end >= ahead->next + batch ? end : ahead->next;
}

/* Advances the pass up to `end`, and puts the files that are worth fetching into the batch. */
static void fill_batch(struct meta_cache *cache, struct read_ahead *ahead, size_t end)
{
    struct meta_cache_prefetch *prefetch = &cache->prefetch;
    const uint64_t *files = (const uint64_t *)(const void *)ahead->files.data;
    uint64_t bytes = 0, bytes_max = meta_cache_value_bytes_max(cache, META_CACHE_BATCH_BYTES);
    prefetch->batch_count = 0;
    while (ahead->next < end && ahead->next < file_count(ahead) && prefetch->batch_count < META_CACHE_BATCH_FILES &&
           bytes < bytes_max) {
        const struct cached_inode *inode = meta_cache_find_inode(cache, files[ahead->next++]);
        if (!inode || !LIST_EMPTY(&inode->blocks) || !is_small(cache, inode) ||
            hash_set_has(ahead->read, inode->attr.id))
            continue;
        prefetch->batch[prefetch->batch_count++] = kv_ref_id(inode->attr.id);
        bytes += inode->attr.size;
    }
    ahead->unread_bytes += bytes;
}

static bool next_files(struct meta_cache *cache, struct kv_request *ret_request)
{
    struct meta_cache_prefetch *prefetch = &cache->prefetch;
    uint64_t id = prefetch->files_dir;
    struct cached_dir *dir = lru_table_find(&cache->dirs, id);
    prefetch->files_dir = 0;
    if (!dir || is_paused(cache, id) || prefetch->lacks_peek || prefetch->penalty > PENALTY_PAUSE ||
        dir->ahead.unread_bytes > meta_cache_value_bytes_max(cache, UINT64_MAX))
        return false;
    struct read_ahead *ahead = &dir->ahead;
    size_t end = window_end(ahead);
    fill_batch(cache, ahead, end);
    if (prefetch->batch_count) {
        prefetch->files_dir = id;
        dir->savings--;
        *ret_request = (struct kv_request){
            .op = KV_OP_MGET, .options = KV_OPT_PEEK, .inodes = prefetch->batch, .inode_count = prefetch->batch_count};
        return true;
    }
    if (ahead->next == end || ahead->is_listed || !may_list(cache, id))
        return false;
    dir->savings--;
    *ret_request = leased_page(id, ahead->cookie, ahead->cookie ? META_CACHE_BATCH_FILES : META_CACHE_PAGE);
    return true;
}

bool meta_cache_next_prefetch(struct meta_cache *cache, struct kv_request *ret_request)
{
    return next_names(cache, ret_request) || next_attrs(cache, ret_request) || next_files(cache, ret_request);
}
