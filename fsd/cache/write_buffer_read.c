/* Shows a file's attributes and data as they will be once its buffered changes are complete.
 *
 * A read starts with the cached blocks, and replays all changes of the file on them. The blocks and the cached size may
 * already include the changes in flight. That is harmless, because replaying a series of writes and truncations
 * again gives the same result.
 *
 * Another host's write recalls the file's lease. The cache then lacks the file, so the read goes to the server.
 */
#include "fsd/cache/write_buffer_internal.h"

#include "fsd/cache/meta_cache.h"

#include <sys/param.h>

bool write_buffer_apply(const struct write_buffer *buffer, struct kv_attr *attr)
{
    const struct write_buffer_file *file = write_buffer_find_file(buffer, attr->id);
    if (!file || TAILQ_EMPTY(&file->changes))
        return false;
    if (file->known & KV_OPT_SIZE || file->attr.size > attr->size)
        attr->size = attr->stored = file->attr.size;
    if (file->known & KV_OPT_MODE)
        attr->mode = (attr->mode & S_IFMT) | file->attr.mode;
    if (file->known & KV_OPT_UID)
        attr->uid = file->attr.uid;
    if (file->known & KV_OPT_GID)
        attr->gid = file->attr.gid;
    if (file->known & ATIME_OPTIONS)
        attr->atime_ns = file->attr.atime_ns;
    if (file->known & MTIME_OPTIONS)
        attr->mtime_ns = file->attr.mtime_ns;
    attr->ctime_ns = file->attr.ctime_ns;
    return true;
}

/* Returns the size that a change sets before it writes, or UINT64_MAX if it sets none. */
static uint64_t new_size_of(const struct write_buffer_change *change)
{
    if (change->request.options & KV_OPT_TRUNCATE)
        return 0;
    return change->request.options & KV_OPT_SIZE ? change->request.size : UINT64_MAX;
}

static bool can_replay(const struct write_buffer_file *file)
{
    const struct write_buffer_change *change = TAILQ_FIRST(&file->changes);
    if (!change)
        return false;
    if (file->error)
        return false; /* the later changes may fail too, and would show null bytes in place of the failed one */
    if (change->number < file->completed_number)
        return false; /* a reply has overtaken that of this change, whose replay could undo the later change */

    /* Only the store knows an append's offset. A reader that saw the record elsewhere could later see it twice. */
    while (change && change->request.op != KV_OP_APPEND)
        change = TAILQ_NEXT(change, link);
    return !change;
}

/* The sizes of a file after all its changes. */
struct replayed_size {
    uint64_t bytes;
    uint64_t kept_bytes; /* the start of the stored value, which no truncation has removed */
};

static struct replayed_size replay_size(const struct write_buffer_file *file, uint64_t stored_bytes)
{
    struct replayed_size size = {stored_bytes, stored_bytes};
    const struct write_buffer_change *change;
    TAILQ_FOREACH(change, &file->changes, link) {
        uint64_t new_size = new_size_of(change);
        if (new_size != UINT64_MAX)
            size = (struct replayed_size){new_size, MIN(size.kept_bytes, new_size)};
        if (change->size)
            size.bytes = MAX(size.bytes, change->request.offset + change->size);
    }
    return size;
}

bool write_buffer_knows_size(const struct write_buffer *buffer, const struct kv_attr *stored)
{
    const struct write_buffer_file *file = write_buffer_find_file(buffer, stored->id);
    struct kv_attr applied = *stored;
    return file && write_buffer_apply(buffer, &applied) && applied.size == replay_size(file, stored->size).bytes;
}

/* Returns whether a single write replaces the whole range. */
static bool is_overwritten(const struct write_buffer_file *file, uint64_t start, uint64_t end)
{
    const struct write_buffer_change *change;
    TAILQ_FOREACH(change, &file->changes, link)
        if (change->request.offset <= start && change->request.offset + change->size >= end)
            return true;
    return false;
}

/* `data` has the file's bytes from `start` to `end`. */
static void replay_data(const struct write_buffer_file *file, uint64_t start, uint64_t end, char *data)
{
    const struct write_buffer_change *change;
    TAILQ_FOREACH(change, &file->changes, link) {
        uint64_t removed = MAX(new_size_of(change), start);
        if (removed < end)
            memset(data + (removed - start), 0, end - removed);

        uint64_t offset = change->request.offset, from = MAX(offset, start), to = MIN(offset + change->size, end);
        if (from < to)
            memcpy(data + (from - start), change->data.data + (from - offset), to - from);
    }
}

bool write_buffer_read(const struct write_buffer *buffer, struct meta_cache *cache, const struct kv_request *read,
                       struct buf *data)
{
    const struct write_buffer_file *file = write_buffer_find_file(buffer, read->inode.id);
    uint64_t stored_bytes;
    if (!file || !can_replay(file) || !meta_cache_read_back(cache, file->id, &stored_bytes))
        return false;

    const struct replayed_size size = replay_size(file, stored_bytes);
    uint64_t start = MIN(read->offset, size.bytes), end = start + MIN(read->length, size.bytes - start);
    data->len = 0;
    if (start == end)
        return true;
    if (buf_reserve(data, end - start) < 0)
        return false;

    data->len = end - start;
    memset(data->data, 0, data->len);
    uint64_t kept_end = MIN(end, size.kept_bytes);
    bool needs_blocks = start < kept_end && !is_overwritten(file, start, kept_end);
    if (needs_blocks && !meta_cache_copy_blocks(cache, file->id, start, kept_end - start, data->data))
        return false;

    replay_data(file, start, end, data->data);
    return true;
}
