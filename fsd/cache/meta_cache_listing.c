/* Caches the entries of the directories whose listings the kernel may not cache (rule 9 in inode_state.h). */
#include "fsd/cache/meta_cache_internal.h"

enum { ENTRIES_MAX = 1 << 17 };

struct listed_entry {
    uint64_t cookie, id;
    uint32_t mode, name_at, name_len;
};

static size_t count_of(const struct cached_listing *listing)
{
    return listing->entries.len / sizeof(struct listed_entry);
}

static const struct listed_entry *entry_at(const struct cached_listing *listing, size_t index)
{
    return (const struct listed_entry *)(const void *)listing->entries.data + index;
}

static uint64_t last_cookie(const struct cached_listing *listing)
{
    return count_of(listing) ? entry_at(listing, count_of(listing) - 1)->cookie : COOKIE_FIRST - 1;
}

/* Returns the index of the first entry after `cookie`. */
static size_t find_after(const struct cached_listing *listing, uint64_t cookie)
{
    size_t low = 0, high = count_of(listing);
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (entry_at(listing, middle)->cookie > cookie)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

void meta_cache_keep_listing(struct meta_cache *cache, uint64_t id)
{
    struct cached_dir *dir = meta_cache_open_dir(cache, id);
    if (dir)
        dir->listing.is_wanted = true;
}

void meta_cache_drop_listing(struct cached_dir *dir)
{
    if (!dir)
        return;
    buf_close(&dir->listing.entries);
    buf_close(&dir->listing.names);
    dir->listing = (struct cached_listing){0};
}

void meta_cache_fill_listing(struct cached_dir *dir, uint64_t cookie, const struct kv_reply *reply)
{
    struct cached_listing *listing = &dir->listing;
    uint64_t end = last_cookie(listing);
    if (!listing->is_wanted || listing->is_complete || cookie > end)
        return;
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_entry *entry = &reply->entries[i];
        const struct listed_entry listed = {entry->cookie, entry->attr.id, entry->attr.mode,
                                            (uint32_t)listing->names.len, (uint32_t)entry->name.len};
        if (entry->cookie <= end)
            continue;
        if (count_of(listing) == ENTRIES_MAX || buf_append(&listing->entries, &listed, sizeof listed) < 0 ||
            buf_append(&listing->names, entry->name.data, entry->name.len) < 0) {
            meta_cache_drop_listing(dir);
            return;
        }
    }
    listing->is_complete = !reply->count || last_cookie(listing) == dir->last_cookie;
}

bool meta_cache_serve_listing(struct meta_cache *cache, const struct kv_request *request, struct kv_reply *ret_reply)
{
    const struct cached_dir *dir = lru_table_find(&cache->dirs, request->inode.id);
    if (!dir || !(dir->listing.is_complete || (dir->last_cookie && dir->last_cookie == request->cookie)))
        return false;
    const struct cached_listing *listing = &dir->listing;
    size_t count = 0;
    cache->page.len = 0;
    for (size_t i = find_after(listing, request->cookie); i < count_of(listing); i++, count++) {
        const struct listed_entry *listed = entry_at(listing, i);
        const struct kv_entry entry = {.name = bytes_make(listing->names.data + listed->name_at, listed->name_len),
                                       .cookie = listed->cookie,
                                       .attr = {.id = listed->id, .mode = listed->mode}};
        if (count && count >= request->limit && listed[-1].cookie != listed->cookie)
            break;
        if (buf_append(&cache->page, &entry, sizeof entry) < 0)
            return false;
    }
    *ret_reply = (struct kv_reply){
        .kind = KV_REPLY_ENTRIES, .shape = KV_ENTRY_COOKIE_ATTR, .entries = (void *)cache->page.data, .count = count};
    cache->hits++;
    return true;
}
