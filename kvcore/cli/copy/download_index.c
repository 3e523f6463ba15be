#include "kvcore/cli/copy/download_index.h"

#include "kvcore/base/id.h"

#include <stdlib.h>
#include <sys/param.h>

#define ALL_SHARDS UINT32_MAX

struct dir_copy {
    uint64_t id;
    int64_t mtime_ns;
};

/* The inode that a shard's snapshot has described last. More of its names may follow, even in the next block. */
struct last_inode {
    struct indexed_name name;
    bool has_expired;
};

static const struct spread_dir *find_spread(const struct download_index *index, uint32_t shard, uint64_t id)
{
    const struct slot_map *map = index->download->shards[shard].map;
    return id == ROOT_ID ? &spread_root : map ? spread_by_id(&map->spreads, id) : NULL;
}

/* Returns how many names directly follow the record. */
static uint64_t count_following_names(const struct inode_record *record)
{
    return record->name_count == 1 ? 0 : MIN(record->name_count, CODEC_NAMES_MAX);
}

/* --- building --- */

static int add_name(struct download_index *index, struct last_inode *inode)
{
    struct indexed_name *name = &inode->name;
    const struct spread_dir *spread = find_spread(index, name->shard, name->dir);
    const struct slot_set *owned = &index->download->shards[name->shard].owned;
    if (!name->record || !name->name.len)
        return -EPROTO;
    if (inode->has_expired || (spread && !slot_set_has(owned, spread_name_slot(spread, name->name))))
        return 0;
    name->dir_shard = spread ? ALL_SHARDS : name->shard;
    return buf_append(&index->names, name, sizeof *name);
}

static int add_names(struct download_index *index, struct last_inode *inode, struct decode *decode, uint64_t count)
{
    int rc = 0;
    for (; rc == 0 && count; count--) {
        inode_codec_get_name(decode, &inode->name.dir, &inode->name.name);
        rc = decode->bad ? -EPROTO : add_name(index, inode);
    }
    return rc;
}

static int add_inode(struct download_index *index, struct last_inode *inode, struct decode *decode,
                     struct inode_codec_base *base)
{
    const struct download_shard *shard = &index->download->shards[inode->name.shard];
    struct inode_record record = {0};
    struct bytes name, value;
    inode->name.record = decode->at;
    inode->name.base = *base;
    inode_codec_get(decode, base, &record);
    if (decode->bad)
        return -EPROTO;
    inode->name.dir = record.dir;
    inode->name.name = record.name;
    inode->has_expired = record.expires_ns <= shard->expiry_now_ns;
    if (record.id == ROOT_ID && slot_set_has(&shard->owned, 0))
        index->root = inode->name;
    int rc = record.name_count == 1 ? add_name(index, inode)
                                    : add_names(index, inode, decode, count_following_names(&record));
    for (uint64_t left = record.has_xattrs ? inode_codec_get_count(decode, XATTR_TOTAL_BYTES_MAX) : 0; left; left--)
        inode_codec_get_xattr(decode, &name, &value);
    if (rc == 0 && S_ISDIR(record.mode) && find_spread(index, inode->name.shard, record.id))
        rc = buf_append(&index->copies, &(struct dir_copy){record.id, record.mtime_ns}, sizeof(struct dir_copy));
    return rc;
}

static int add_block(struct download_index *index, const struct download_block *block, struct last_inode *inode)
{
    const char *payload = index->download->data + block->offset;
    struct decode decode = {payload, payload + block->length, false};
    struct inode_codec_base base = {0};
    int rc = 0;
    inode->name.shard = block->shard;
    for (unsigned kind; rc == 0 && !decode.bad && (kind = inode_codec_get_kind(&decode));) {
        if (kind == CODEC_INODE) {
            rc = add_inode(index, inode, &decode, &base);
        } else if (kind == CODEC_NAMES) {
            rc = add_names(index, inode, &decode, inode_codec_get_count(&decode, CODEC_NAMES_MAX));
        } else {
            struct indexed_chunk chunk = {.shard = block->shard};
            inode_codec_get_chunk(&decode, &chunk.record);
            rc = chunk.record.data.len ? buf_append(&index->chunks, &chunk, sizeof chunk) : 0;
        }
    }
    return decode.bad ? -EPROTO : rc;
}

static int compare_numbers(uint64_t a, uint64_t b) { return (a > b) - (a < b); }

static int compare_dirs(const void *a, const void *b)
{
    const struct indexed_name *x = a, *y = b;
    return x->dir != y->dir ? compare_numbers(x->dir, y->dir) : compare_numbers(x->dir_shard, y->dir_shard);
}

static int compare_names(const void *a, const void *b)
{
    const struct indexed_name *x = a, *y = b;
    int order = compare_dirs(a, b);
    return order ? order : bytes_compare(x->name, y->name);
}

static int compare_files(const void *a, const void *b)
{
    const struct indexed_chunk *x = a, *y = b;
    return x->shard != y->shard ? compare_numbers(x->shard, y->shard) : compare_numbers(x->record.id, y->record.id);
}

static int compare_chunks(const void *a, const void *b)
{
    const struct indexed_chunk *x = a, *y = b;
    int order = compare_files(a, b);
    return order ? order : compare_numbers(x->record.number, y->record.number);
}

static void sort_array(struct buf *array, size_t size, int (*compare)(const void *, const void *))
{
    if (array->len)
        qsort(array->data, array->len / size, size, compare);
}

int download_index_init(struct download_index *index, const struct download *download)
{
    *index = (struct download_index){.download = download};
    const struct download_block *blocks = (const void *)download->blocks.data;
    struct last_inode *inodes = calloc(download->shard_count, sizeof *inodes);
    int rc = inodes ? 0 : -ENOMEM;
    for (size_t i = 0; rc == 0 && i < download->blocks.len / sizeof *blocks; i++)
        rc = add_block(index, &blocks[i], &inodes[blocks[i].shard]);
    free(inodes);
    if (rc < 0)
        return rc;
    sort_array(&index->names, sizeof(struct indexed_name), compare_names);
    sort_array(&index->chunks, sizeof(struct indexed_chunk), compare_chunks);
    return index->root.record ? 0 : -EPROTO;
}

void download_index_close(struct download_index *index)
{
    buf_close(&index->names);
    buf_close(&index->chunks);
    buf_close(&index->copies);
}

/* --- lookups --- */

struct decode download_index_inode(const struct download_index *index, const struct indexed_name *name,
                                   struct inode_record *ret_record)
{
    const struct dir_copy *copies = (const void *)index->copies.data;
    struct decode decode = {name->record, index->download->data + index->download->size, false};
    struct indexed_name scratch = *name;
    inode_codec_get(&decode, &scratch.base, ret_record);
    for (uint64_t left = count_following_names(ret_record); left; left--)
        inode_codec_get_name(&decode, &scratch.dir, &scratch.name);
    bool has_copies = S_ISDIR(ret_record->mode) && find_spread(index, name->shard, ret_record->id);
    for (size_t i = 0; has_copies && i < index->copies.len / sizeof *copies; i++)
        if (copies[i].id == ret_record->id)
            ret_record->mtime_ns = MAX(ret_record->mtime_ns, copies[i].mtime_ns);
    return decode;
}

/* Returns the elements of a sorted array that compare equal to `key`. */
static struct index_range find_range(const struct buf *array, const void *key, size_t size,
                                     int (*compare)(const void *, const void *))
{
    size_t count = array->len / size;
    const char *found = count ? bsearch(key, array->data, count, size, compare) : NULL;
    if (!found)
        return (struct index_range){0};
    size_t first = (size_t)(found - array->data) / size, end = first + 1;
    while (first > 0 && compare(key, array->data + (first - 1) * size) == 0)
        first--;
    while (end < count && compare(key, array->data + end * size) == 0)
        end++;
    return (struct index_range){first, end};
}

struct index_range download_index_entries(const struct download_index *index, uint32_t shard, uint64_t id)
{
    const struct indexed_name key = {.dir = id, .dir_shard = find_spread(index, shard, id) ? ALL_SHARDS : shard};
    return find_range(&index->names, &key, sizeof key, compare_dirs);
}

struct index_range download_index_chunks(const struct download_index *index, uint32_t shard, uint64_t id)
{
    const struct indexed_chunk key = {.shard = shard, .record.id = id};
    return find_range(&index->chunks, &key, sizeof key, compare_files);
}
