/* The values in the mount's cache, and the reports of their use.
 *
 * The kernel drops a file's pages when it sees the mtime that its own write has caused, so the first read after a write
 * always reaches the mount. A write is therefore applied to the cached value when it is sent. The value is served only
 * after the write has succeeded, and is dropped if the order of two writes is in doubt.
 *
 * Beyond the limit, the values that the kernel has read are dropped first, because the page cache has them, and then
 * the oldest. They are not dropped at once, because the kernel may reclaim its pages, and drops them at the next write.
 */
#include "fsd/cache/meta_cache_internal.h"

#include <stdlib.h>

enum { VALUE_SHARE = 4 }; /* one value takes at most 1/VALUE_SHARE of the cache */

uint64_t meta_cache_value_bytes_max(const struct meta_cache *cache, uint64_t limit)
{
    uint64_t share = cache->values.bytes_max / VALUE_SHARE;
    return share < limit ? share : limit;
}

/* Removes the value from the cache, and returns its memory. */
static char *take_value(struct meta_cache *cache, struct cached_inode *inode)
{
    char *value = inode->value;
    if (value)
        TAILQ_REMOVE(&cache->values.inodes, inode, value_list);
    if (inode->is_fetched)
        meta_cache_count_unused(cache);
    cache->values.bytes -= inode->value_bytes;
    inode->value = NULL;
    inode->value_bytes = 0;
    inode->is_fetched = false;
    return value;
}

void meta_cache_drop_value(struct meta_cache *cache, struct cached_inode *inode)
{
    if (inode)
        free(take_value(cache, inode));
}

/* Copies `data`, which is not empty, into the value at an offset that leaves no hole. */
static void patch_value(struct meta_cache *cache, struct cached_inode *inode, uint64_t offset, struct bytes data)
{
    struct meta_cache_values *values = &cache->values;
    uint64_t size = offset + data.len > inode->value_bytes ? offset + data.len : inode->value_bytes;
    char *old = take_value(cache, inode);
    char *value = size <= meta_cache_value_bytes_max(cache, META_CACHE_WRITTEN_BYTES_MAX) ? realloc(old, size) : NULL;
    if (!value) {
        free(old);
        return;
    }
    while (values->bytes + size > values->bytes_max)
        meta_cache_drop_value(cache, TAILQ_FIRST(&values->inodes));
    memcpy(value + offset, data.data, data.len);
    inode->value = value;
    inode->value_bytes = (uint32_t)size;
    values->bytes += size;
    TAILQ_INSERT_TAIL(&values->inodes, inode, value_list);
}

/* Returns the file whose value a write may change, or 0. The mount writes values only by id. */
static uint64_t written_file(const struct kv_request *request)
{
    switch (request->op) {
    case KV_OP_COPY:
        return request->target.id;
    case KV_OP_SETATTR:
        return request->options & KV_OPT_SIZE ? request->inode.id : 0;
    case KV_OP_LINK:
    case KV_OP_TMPFILE:
    case KV_OP_SETXATTR:
    case KV_OP_REMOVEXATTR:
        return 0;
    default:
        return request->inode.kind == KV_REF_ID ? request->inode.id : 0;
    }
}

uint64_t meta_cache_write_value(struct meta_cache *cache, const struct kv_request *request)
{
    uint64_t id = written_file(request);
    struct cached_inode *inode = lru_table_find(&cache->inodes, id);
    if (!inode)
        return id;
    if (request->options & KV_OPT_TRUNCATE)
        meta_cache_drop_value(cache, inode);
    uint64_t size = request->options & KV_OPT_TRUNCATE ? 0 : inode->attr.size;
    uint64_t offset = request->op == KV_OP_APPEND ? size : request->offset;
    bool has_data = (request->op == KV_OP_WRITE || request->op == KV_OP_APPEND) && request->value.len;
    bool is_known = inode->value_bytes == size ? offset <= size : offset == 0 && request->value.len >= size;
    if (has_data && is_known && !meta_cache_writes_of(cache, id)->in_flight)
        patch_value(cache, inode, offset, request->value);
    else
        meta_cache_drop_value(cache, inode);
    return id;
}

void meta_cache_fill_value(struct meta_cache *cache, struct cached_inode *inode, const struct meta_cache_request *sent,
                           struct bytes value)
{
    if (!inode || inode->value || !value.len || value.len != inode->attr.size ||
        meta_cache_overlaps_write(cache, inode->attr.id, sent))
        return;
    patch_value(cache, inode, 0, value);
    inode->is_fetched = inode->value;
    cache->values.fetched += inode->is_fetched;
}

bool meta_cache_serve_read(struct meta_cache *cache, const struct kv_request *request, uint32_t thread,
                           struct kv_reply *ret_reply)
{
    struct meta_cache_values *values = &cache->values;
    struct cached_inode *inode = meta_cache_find_inode(cache, request->inode.id);
    bool is_hit = inode && inode->value && inode->value_bytes == inode->attr.size &&
                  !meta_cache_writes_of(cache, inode->attr.id)->in_flight;
    if (inode && (is_hit ? inode->is_fetched : request->offset == 0))
        meta_cache_count_read(cache, inode, thread);
    if (!is_hit) {
        values->misses++;
        return false;
    }
    uint64_t size = inode->value_bytes, offset = request->offset < size ? request->offset : size;
    uint64_t length = request->length < size - offset ? request->length : size - offset;
    values->hits++;
    values->piece = bytes_make(inode->value + offset, length);
    *ret_reply = (struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = &values->piece, .count = 1, .bytes = length};
    inode->is_fetched = false;
    meta_cache_record_use(cache, inode);
    if (offset + length == size) {
        TAILQ_REMOVE(&values->inodes, inode, value_list);
        TAILQ_INSERT_HEAD(&values->inodes, inode, value_list);
    }
    return true;
}

/* --- reports of use --- */

void meta_cache_record_use(struct meta_cache *cache, struct cached_inode *inode)
{
    struct meta_cache_values *values = &cache->values;
    size_t count = values->used_count;
    inode->is_unreported = false;
    if (count < META_CACHE_REPORT_FILES && !(count && values->used[count - 1] == inode->attr.id))
        values->used[values->used_count++] = inode->attr.id;
}

static bool is_linked(struct meta_cache *cache, uint64_t id)
{
    const struct cached_inode *inode = meta_cache_find_inode(cache, id);
    return inode && inode->attr.nlink;
}

/* The server counts `exists` as a use of each file. For a user who is not an administrator, one deleted file fails the
 * whole request, so files that may have been deleted get a request of their own. */
bool meta_cache_next_report(struct meta_cache *cache, struct kv_request *ret_request)
{
    struct meta_cache_values *values = &cache->values;
    size_t count = 0, kept = 0;
    if (!values->used_count)
        return false;
    bool takes_linked = is_linked(cache, values->used[0]);
    for (size_t i = 0; i < values->used_count; i++) {
        if (!i || is_linked(cache, values->used[i]) == takes_linked)
            values->report[count++] = kv_ref_id(values->used[i]);
        else
            values->used[kept++] = values->used[i];
    }
    values->used_count = kept;
    *ret_request = (struct kv_request){.op = KV_OP_EXISTS, .inodes = values->report, .inode_count = count};
    return true;
}
