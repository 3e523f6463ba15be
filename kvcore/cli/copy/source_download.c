/* The source that reads downloaded snapshots (download.h), depth first and in name order. */
#include "kvcore/cli/copy/copy.h"

#include "kvcore/cli/copy/download_index.h"
#include "kvcore/cli/copy/id_paths.h"
#include "kvcore/tree/dir_policy.h"

#include <stdlib.h>
#include <sys/param.h>

enum { EXTENT_ALIGN_BYTES = 4096 }; /* as with `seek`; tar needs holes that are aligned to its blocks */

struct open_level {
    struct index_range entries; /* those not yet returned */
    size_t path_len;
};

struct source_download {
    struct item_source source; /* must be first */
    struct download_index index;
    bool is_started;
    struct open_level levels[COPY_PATH_BYTES_MAX / 2 + 2]; /* a component takes at least two bytes, with its slash */
    size_t depth;
    struct id_paths links;
    /* The current item: */
    char path[COPY_PATH_BYTES_MAX + 1];
    char target[SYMLINK_BYTES_MAX + 1];
    struct inode_record record;
    struct decode encoded_xattrs;
    struct index_range chunks; /* those not yet read */
    struct buf xattrs, extents;
    size_t extent; /* index of the extent being read */
    uint64_t offset;
};

/* --- items --- */

static int set_target(struct source_download *from)
{
    bool has_chunk = from->chunks.next < from->chunks.end;
    struct bytes target = has_chunk ? download_index_chunk(&from->index, from->chunks.next)->data : from->record.value;
    if (!target.len || target.len > SYMLINK_BYTES_MAX)
        return -EPROTO;
    memcpy(from->target, target.data, target.len);
    from->target[target.len] = '\0';
    return 0;
}

static void fill_item(struct source_download *from, const struct indexed_name *name, struct copy_item *item)
{
    const struct inode_record *record = &from->record;
    int64_t wall_offset_ns = from->index.download->shards[name->shard].wall_offset_ns;
    from->encoded_xattrs = download_index_inode(&from->index, name, &from->record);
    from->chunks =
        record->is_rope ? download_index_chunks(&from->index, name->shard, record->id) : (struct index_range){0};
    *item = (struct copy_item){
        .path = from->path,
        .mode = record->mode,
        .uid = record->uid,
        .gid = record->gid,
        .rdev = S_ISBLK(record->mode) || S_ISCHR(record->mode) ? record->rdev : 0,
        .atime_ns = record->atime_ns,
        .mtime_ns = record->mtime_ns,
        .expires_ns = record->expires_ns == INT64_MAX ? 0 : record->expires_ns + wall_offset_ns,
        .target = S_ISLNK(record->mode) && set_target(from) == 0 ? from->target : NULL,
    };
    if (S_ISREG(record->mode))
        item->size = record->is_rope ? record->size : record->value.len;
    if (S_ISDIR(record->mode))
        from->levels[from->depth++] =
            (struct open_level){download_index_entries(&from->index, name->shard, record->id), strlen(from->path)};
    else if (record->name_count > 1)
        item->hard_link = id_paths_find_or_add(&from->links, name->shard, record->id, from->path);
}

static int download_next(struct item_source *source, struct copy *copy, struct copy_item *ret_item)
{
    struct source_download *from = (struct source_download *)source;
    if (!from->is_started) {
        from->is_started = true;
        fill_item(from, &from->index.root, ret_item);
        return 1;
    }
    while (from->depth) {
        struct open_level *level = &from->levels[from->depth - 1];
        if (level->entries.next == level->entries.end) {
            from->depth--;
            continue;
        }
        const struct indexed_name *name = download_index_name(&from->index, level->entries.next++);
        if (copy_set_path(copy, from->path, level->path_len, name->name)) {
            fill_item(from, name, ret_item);
            return 1;
        }
    }
    return 0;
}

/* Of the xattrs that the store reserves, clients see only the settings. */
static bool is_internal(struct bytes name)
{
    static const char prefix[] = "user.kv.";
    return name.len >= strlen(prefix) && memcmp(name.data, prefix, strlen(prefix)) == 0 && !dir_policy_is_setting(name);
}

static int find_xattrs(struct source_download *from, struct copy_item *item)
{
    uint64_t left = from->record.has_xattrs ? inode_codec_get_count(&from->encoded_xattrs, XATTR_TOTAL_BYTES_MAX) : 0;
    bool has_evict = false;
    for (from->xattrs.len = 0; left; left--) {
        struct item_xattr xattr;
        inode_codec_get_xattr(&from->encoded_xattrs, &xattr.name, &xattr.value);
        if (bytes_equal(xattr.name, bytes_of(XATTR_DIR_FLAGS)) && xattr.value.len) {
            item->is_transient = xattr.value.data[0] & DIR_TRANSIENT;
            item->is_entry = xattr.value.data[0] & DIR_PUBLISHED; /* mkdir marks the others again */
        }
        xattr.name = dir_policy_client_name(xattr.name);
        bool is_evict = bytes_equal(xattr.name, bytes_of(XATTR_EVICT));
        /* Names are sorted, so a value that an older node has set comes before `entries`, and overrides it. */
        if (is_evict && has_evict)
            continue;
        has_evict |= is_evict;
        if (!is_internal(xattr.name) && buf_append(&from->xattrs, &xattr, sizeof xattr) < 0)
            return -ENOMEM;
    }
    item->xattrs = (const void *)from->xattrs.data;
    item->xattr_count = from->xattrs.len / sizeof *item->xattrs;
    return 0;
}

/* --- data --- */

static int add_extent(struct source_download *from, struct copy_item *item, uint64_t offset, uint64_t end)
{
    struct item_extent *extents = (void *)from->extents.data;
    struct item_extent *last = item->extent_count ? &extents[item->extent_count - 1] : NULL;
    if (offset >= end)
        return 0;
    if (last && (last->offset + last->length == offset || item->extent_count == COPY_EXTENTS_MAX)) {
        last->length = end - last->offset;
        return 0;
    }
    item->extent_count++;
    return buf_append(&from->extents, &(struct item_extent){offset, end - offset}, sizeof *last);
}

static int find_extents(struct source_download *from, struct copy_item *item)
{
    from->offset = from->extent = from->extents.len = 0;
    int rc = from->record.is_rope ? 0 : add_extent(from, item, 0, item->size);
    for (size_t i = from->chunks.next; rc == 0 && i < from->chunks.end; i++) {
        const struct chunk_record *chunk = download_index_chunk(&from->index, i);
        uint64_t offset = chunk->number * CHUNK_BYTES, length = roundup(chunk->data.len, EXTENT_ALIGN_BYTES);
        rc = add_extent(from, item, offset, MIN(offset + length, item->size));
    }
    item->extents = (const void *)from->extents.data;
    return rc;
}

static int download_open(struct item_source *source, struct copy_item *item)
{
    struct source_download *from = (struct source_download *)source;
    int rc = S_ISLNK(item->mode) && !item->target ? -EPROTO : find_xattrs(from, item);
    return rc < 0 ? rc : find_extents(from, item);
}

/* Returns the bytes at the current offset, at most up to the end of their chunk. */
static struct bytes take_bytes(struct source_download *from)
{
    static const char zeros[CHUNK_BYTES];
    if (!from->record.is_rope)
        return from->record.value;
    const struct chunk_record *chunk =
        from->chunks.next < from->chunks.end ? download_index_chunk(&from->index, from->chunks.next) : NULL;
    if (!chunk || chunk->number * CHUNK_BYTES != from->offset)
        return bytes_make(zeros, CHUNK_BYTES - from->offset % CHUNK_BYTES);
    from->chunks.next++;
    return chunk->data;
}

static int download_read(struct item_source *source, const struct copy_item *item, uint64_t *ret_offset,
                         struct bytes *ret_chunk)
{
    struct source_download *from = (struct source_download *)source;
    if (from->extent == item->extent_count)
        return 0;
    const struct item_extent *extent = &item->extents[from->extent];
    uint64_t end = extent->offset + extent->length;
    *ret_offset = from->offset = MAX(from->offset, extent->offset);
    *ret_chunk = take_bytes(from);
    ret_chunk->len = MIN(ret_chunk->len, end - from->offset);
    from->offset += ret_chunk->len;
    from->extent += from->offset == end;
    return 1;
}

static void download_source_close(struct item_source *source)
{
    struct source_download *from = (struct source_download *)source;
    download_index_close(&from->index);
    id_paths_close(&from->links);
    buf_close(&from->xattrs);
    buf_close(&from->extents);
    free(from);
}

struct item_source *source_download_new(struct cli *cli, const struct download *download)
{
    struct source_download *from = calloc(1, sizeof *from);
    if (!from)
        return NULL;
    from->source = (struct item_source){
        .next = download_next, .open = download_open, .read = download_read, .close = download_source_close};
    int rc = download_index_init(&from->index, download);
    if (rc == 0)
        return &from->source;
    cli_error(cli, "cannot index the snapshot: %s", error_text(rc));
    download_source_close(&from->source);
    return NULL;
}
