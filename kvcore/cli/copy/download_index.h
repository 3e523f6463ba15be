/* Joins downloaded snapshots into one tree, by indexing their names and chunks. Values stay in the mapped file. No I/O.
 *
 * A snapshot also contains slots that its shard is importing or purging. A name in the root or in a spread directory
 * therefore counts only if the shard owns its slot, and the entries of any other directory come from the shard that has
 * the directory's name. Expired inodes are left out.
 */
#ifndef KV_CLI_COPY_DOWNLOAD_INDEX_H
#define KV_CLI_COPY_DOWNLOAD_INDEX_H

#include "kvcore/cli/copy/download.h"
#include "kvcore/persist/snapshot/inode_codec.h"

/* A name of an inode. */
struct indexed_name {
    uint64_t dir;
    uint32_t dir_shard; /* `shard`, or UINT32_MAX if the directory is the root or spread */
    uint32_t shard;
    struct bytes name;
    const char *record;
    struct inode_codec_base base; /* needed to decode the record */
};

struct indexed_chunk {
    uint32_t shard;
    struct chunk_record record;
};

/* A run of elements in one of the sorted arrays. */
struct index_range {
    size_t next, end;
};

struct download_index {
    const struct download *download;
    struct indexed_name root;
    struct buf names, chunks;
    struct buf copies; /* the id and mtime of each copy of the root or a spread directory */
};

/* Borrows `download`. Returns -EPROTO or -ENOMEM on failure. The index must be closed in any case. */
int download_index_init(struct download_index *index, const struct download *download);
void download_index_close(struct download_index *index);

/* Decodes the inode that has this name. If it has xattrs, the returned decoder is positioned at their count. */
struct decode download_index_inode(const struct download_index *index, const struct indexed_name *name,
                                   struct inode_record *ret_record);
/* Return a directory's entries in name order, or a file's non-empty chunks in offset order. */
struct index_range download_index_entries(const struct download_index *index, uint32_t shard, uint64_t id);
struct index_range download_index_chunks(const struct download_index *index, uint32_t shard, uint64_t id);

static inline const struct indexed_name *download_index_name(const struct download_index *index, size_t at)
{
    return (const struct indexed_name *)(const void *)index->names.data + at;
}

static inline const struct chunk_record *download_index_chunk(const struct download_index *index, size_t at)
{
    return &((const struct indexed_chunk *)(const void *)index->chunks.data)[at].record;
}

#endif
