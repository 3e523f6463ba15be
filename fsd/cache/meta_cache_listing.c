/* Caches the entries of directories, under each directory's lease.
 *
 * Pages: before Linux 6.16, the kernel requests 4 KiB of a listing at a time, which is about 100 names, or 25 with
 * attributes. The mount therefore fetches longer pages, and serves the kernel's next requests from them. A request at
 * the end of a cached page fetches a multiple of that page. So a program that stops early wastes little, and the pages
 * stay short in a directory that keeps changing. Recalls and pings wait while a page is on the link, so a page grows
 * only as far as the link carries it in TRANSFER_MS_MAX.
 *
 * A page has only names, ids and types. Attributes come from the records of its entries, which have their own leases.
 * The pages are dropped at the end of a listing, because the kernel then has its own copy.
 *
 * Whole listings: these are kept for the directories whose listings the kernel may not cache (rule 9 in inode_state.h),
 * and for those of a prefetched subtree (prefetch_tree.c).
 */
#include "fsd/cache/meta_cache_internal.h"

#include "kvcore/os/clock.h"

#include <stdlib.h>
#include <sys/param.h>

enum {
    ENTRIES_MAX = 1 << 17, /* of a whole listing */
    PAGES_MAX = 8,         /* per directory; each reader needs one */
    NAMES_GROWTH = 16,
    PAGE_NAMES_MAX = 4096,
    ATTRS_GROWTH = 4, /* lower, because other hosts' writes must recall each leased entry */
    PAGE_ATTRS_MAX = 1024,
    TRANSFER_MS_MAX = 100,
};

struct listed_entry {
    uint64_t cookie, id;
    uint32_t mode, name_at, name_len;
};

/* --- lists of entries --- */

static size_t count_of(const struct entry_list *list) { return list->entries.len / sizeof(struct listed_entry); }

static size_t bytes_in(const struct entry_list *list) { return list->entries.len + list->names.len; }

static const struct listed_entry *entry_at(const struct entry_list *list, size_t index)
{
    return (const struct listed_entry *)(const void *)list->entries.data + index;
}

static uint64_t last_cookie(const struct entry_list *list)
{
    return count_of(list) ? entry_at(list, count_of(list) - 1)->cookie : COOKIE_FIRST - 1;
}

/* Returns the index of the first entry after `cookie`. */
static size_t find_after(const struct entry_list *list, uint64_t cookie)
{
    size_t low = 0, high = count_of(list);
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (entry_at(list, middle)->cookie > cookie)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

static void close_list(struct entry_list *list)
{
    buf_close(&list->entries);
    buf_close(&list->names);
}

/* Appends the entries that follow the list's last one. Returns false if the list is full or memory runs out. */
static bool append_entries(struct entry_list *list, const struct kv_reply *reply)
{
    uint64_t end = last_cookie(list);
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_entry *entry = &reply->entries[i];
        const struct listed_entry listed = {entry->cookie, entry->attr.id, entry->attr.mode, (uint32_t)list->names.len,
                                            (uint32_t)entry->name.len};
        if (entry->cookie <= end)
            continue;
        if (count_of(list) == ENTRIES_MAX || buf_append(&list->entries, &listed, sizeof listed) < 0 ||
            buf_append(&list->names, entry->name.data, entry->name.len) < 0)
            return false;
    }
    return true;
}

/* Returns false if memory runs out, or if `with_attrs` is set and one of the entries is no longer leased. */
static bool serve_entries(struct meta_cache *cache, const struct entry_list *list, const struct kv_request *request,
                          bool with_attrs, struct kv_reply *ret_reply)
{
    size_t count = 0;
    cache->page.len = 0;
    for (size_t i = find_after(list, request->cookie); i < count_of(list); i++, count++) {
        const struct listed_entry *listed = entry_at(list, i);
        struct kv_entry entry = {.name = bytes_make(list->names.data + listed->name_at, listed->name_len),
                                 .cookie = listed->cookie,
                                 .attr = {.id = listed->id, .mode = listed->mode}};
        if (count && count >= request->limit && listed[-1].cookie != listed->cookie)
            break;
        if (with_attrs) {
            const struct cached_inode *inode = meta_cache_find_entry(cache, request->inode.id, entry.name);
            if (!inode || inode->lazy_until_ms)
                return false;
            entry.attr = inode->attr;
        }
        if (buf_append(&cache->page, &entry, sizeof entry) < 0)
            return false;
    }
    *ret_reply = (struct kv_reply){
        .kind = KV_REPLY_ENTRIES, .shape = KV_ENTRY_COOKIE_ATTR, .entries = (void *)cache->page.data, .count = count};
    cache->hits++;
    return true;
}

/* --- pages --- */

static void drop_page(struct cached_dir *dir, struct cached_page *page)
{
    TAILQ_REMOVE(&dir->pages, page, link);
    close_list(&page->list);
    free(page);
}

/* Keeps the `kept` most recently used pages. */
static void trim_pages(struct cached_dir *dir, size_t kept)
{
    size_t count = 0;
    for (struct cached_page *page = TAILQ_FIRST(&dir->pages), *next; page; page = next) {
        next = TAILQ_NEXT(page, link);
        if (++count > kept)
            drop_page(dir, page);
    }
}

/* Returns a page that has the next entry for this request, or NULL. A listing always starts at the server, so its first
 * page leases the entries again. */
static struct cached_page *find_page(const struct cached_dir *dir, const struct kv_request *request)
{
    struct cached_page *page;
    TAILQ_FOREACH(page, &dir->pages, link)
        if (request->cookie >= MAX(page->cookie, COOKIE_FIRST) && request->cookie < last_cookie(&page->list) &&
            (page->has_attrs || request->options & KV_OPT_SHORT))
            break;
    return page;
}

void meta_cache_extend_page(struct meta_cache *cache, struct kv_request *request, int64_t idle_round_trip_ms)
{
    const struct cached_dir *dir = lru_table_find(&cache->dirs, request->inode.id);
    if (!dir || dir->listing.is_complete || find_page(dir, request))
        return;
    const struct cached_page *page = TAILQ_FIRST(&dir->pages);
    while (page && last_cookie(&page->list) != request->cookie)
        page = TAILQ_NEXT(page, link);
    if (!page)
        return;
    uint64_t count = count_of(&page->list);
    uint64_t limit = request->options & KV_OPT_SHORT ? MIN(NAMES_GROWTH * count, PAGE_NAMES_MAX)
                                                     : MIN(ATTRS_GROWTH * count, PAGE_ATTRS_MAX);
    limit = MIN(limit, count * TRANSFER_MS_MAX / (uint64_t)MAX(page->elapsed_ms - idle_round_trip_ms, 1));
    request->limit = MAX(request->limit, (uint32_t)limit);
}

void meta_cache_keep_page(struct meta_cache *cache, const struct meta_cache_request *sent, const struct kv_reply *reply)
{
    struct cached_dir *dir = lru_table_find(&cache->dirs, sent->dir);
    bool is_leased = dir && meta_cache_is_listable(cache, sent->dir) && meta_cache_is_current(cache, sent, sent->dir);
    struct cached_page *page = is_leased && reply->count ? malloc(sizeof *page) : NULL;
    if (!page)
        return;
    *page = (struct cached_page){.cookie = sent->cookie,
                                 .elapsed_ms = clock_mono_ms(cache->clock) - sent->sent_ms,
                                 .has_attrs = sent->leased_limit && reply->entries[0].attr.leased};
    trim_pages(dir, PAGES_MAX - 1);
    TAILQ_INSERT_HEAD(&dir->pages, page, link);
    if (!append_entries(&page->list, reply))
        drop_page(dir, page);
    meta_cache_account_dir(cache, dir);
}

void meta_cache_drop_pages(struct meta_cache *cache, uint64_t id)
{
    struct cached_dir *dir = lru_table_find(&cache->dirs, id);
    if (!dir)
        return;
    trim_pages(dir, 0);
    meta_cache_account_dir(cache, dir);
}

/* --- whole listings --- */

void meta_cache_keep_listing(struct meta_cache *cache, uint64_t id)
{
    struct cached_dir *dir = meta_cache_open_dir(cache, id);
    if (dir)
        dir->listing.is_wanted = true;
}

void meta_cache_fill_listing(struct cached_dir *dir, uint64_t cookie, const struct kv_reply *reply)
{
    struct cached_listing *listing = &dir->listing;
    if (!listing->is_wanted && !listing->is_prefetched)
        return;
    if (listing->is_complete || cookie > last_cookie(&listing->list))
        return;
    if (append_entries(&listing->list, reply))
        listing->is_complete = !reply->count || last_cookie(&listing->list) == dir->last_cookie;
    else
        meta_cache_drop_listing(dir);
}

uint64_t meta_cache_listing_end(const struct cached_dir *dir)
{
    return count_of(&dir->listing.list) ? last_cookie(&dir->listing.list) : 0;
}

uint64_t meta_cache_listed_id(const struct cached_dir *dir, size_t index)
{
    return index < count_of(&dir->listing.list) ? entry_at(&dir->listing.list, index)->id : 0;
}

/* If an entry of a prefetched listing has lost its lease, one page from the server costs less than the lookups. */
static bool serve_whole(struct meta_cache *cache, struct cached_dir *dir, const struct kv_request *request,
                        struct kv_reply *ret_reply)
{
    const struct cached_listing *listing = &dir->listing;
    bool with_attrs = listing->is_prefetched && !(request->options & KV_OPT_SHORT);
    if (serve_entries(cache, &listing->list, request, with_attrs, ret_reply)) {
        dir->savings += listing->is_prefetched;
        return true;
    }
    if (listing->is_wanted)
        return serve_entries(cache, &listing->list, request, false, ret_reply);
    meta_cache_drop_listing(dir);
    meta_cache_account_dir(cache, dir);
    return false;
}

/* --- both --- */

void meta_cache_drop_listing(struct cached_dir *dir)
{
    if (!dir)
        return;
    trim_pages(dir, 0);
    close_list(&dir->listing.list);
    dir->listing = (struct cached_listing){0};
}

size_t meta_cache_listing_bytes(const struct cached_dir *dir)
{
    size_t bytes = bytes_in(&dir->listing.list);
    const struct cached_page *page;
    TAILQ_FOREACH(page, &dir->pages, link)
        bytes += bytes_in(&page->list);
    return bytes;
}

bool meta_cache_serve_listing(struct meta_cache *cache, const struct kv_request *request, struct kv_reply *ret_reply)
{
    struct cached_dir *dir = lru_table_find(&cache->dirs, request->inode.id);
    if (!dir)
        return false;
    if (dir->listing.is_complete)
        return serve_whole(cache, dir, request, ret_reply);
    if (dir->last_cookie && dir->last_cookie == request->cookie)
        return serve_entries(cache, &dir->listing.list, request, false, ret_reply);
    struct cached_page *page = find_page(dir, request);
    if (!page)
        return false;
    TAILQ_REMOVE(&dir->pages, page, link);
    TAILQ_INSERT_HEAD(&dir->pages, page, link);
    return serve_entries(cache, &page->list, request, !(request->options & KV_OPT_SHORT), ret_reply);
}
