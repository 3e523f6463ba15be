/* Encodes and decodes the inode records in a snapshot's blocks.
 *
 * Each inode is delta-encoded against the previous inode in the block, so most inodes take about a dozen bytes plus
 * their name and value. If an inode has more names than fit in its record, the others follow immediately. A value that
 * is stored as a rope is written as one record for each chunk, anywhere after the inode. Its cold extents follow
 * the inode's names.
 */
#ifndef KV_PERSIST_SNAPSHOT_INODE_CODEC_H
#define KV_PERSIST_SNAPSHOT_INODE_CODEC_H

#include "kvcore/base/limits.h"
#include "kvcore/base/varint.h"
#include "kvcore/tree/cold.h"
#include "kvcore/tree/mutate/inode_record.h"

enum codec_kind {
    CODEC_INODE = 1,
    CODEC_NAMES = 2, /* more names of the preceding inode */
    CODEC_CHUNK = 3,
    CODEC_EXTENT = 4, /* like chunk 0, but the data is an encoded extent (kvcore/tree/cold.h) */
};

enum {
    CODEC_VALUE_BYTES_MAX = 255, /* a longer value follows its inode in chunk records, however it is stored in memory */
    CODEC_NAMES_MAX = 64,        /* most names in one record */
    CODEC_NAME_BYTES_MAX = 2 * VARINT_BYTES_MAX + 2 + NAME_BYTES_MAX,
    CODEC_CHUNK_HEADER_MAX = 1 + 4 * VARINT_BYTES_MAX,
};

/* The fields of the previous inode, against which the next is delta-encoded. All zeros at the start of a block. */
struct inode_codec_base {
    uint64_t id, version, dir;
    int64_t mtime_ns;
    uint32_t mode, uid, gid;
};

/* Returns an upper bound on the bytes that inode_codec_put writes for this inode. */
size_t inode_codec_bytes_max(const struct inode *inode);
/* Encodes an inode with up to CODEC_NAMES_MAX of its names, and sets *ret_next to the first omitted name. Returns the
 * end of the record. */
char *inode_codec_put(char *at, struct inode_codec_base *base, const struct inode *inode,
                      const struct inode_record *record, const struct inode_link **ret_next);
/* Encodes up to CODEC_NAMES_MAX more names and advances *next. Writes at most 2 bytes plus CODEC_NAME_BYTES_MAX for
 * each name. */
char *inode_codec_put_names(char *at, const struct inode_link **next);
/* Encodes a chunk record up to its data. Writes at most CODEC_CHUNK_HEADER_MAX bytes. */
char *inode_codec_put_chunk_header(char *at, uint64_t id, uint64_t number, size_t length);
/* Encodes an extent record. Writes at most CODEC_CHUNK_HEADER_MAX + EXTENT_ENCODED_BYTES_MAX bytes. */
char *inode_codec_put_extent(char *at, uint64_t id, const struct cold_extent *extent);

struct chunk_record {
    uint64_t id, number;
    struct bytes data;
};

/* Returns the kind of the next record, or 0 at the end. The caller then decodes the record with the functions for that
 * kind. All of them set decode->bad on invalid input. */
unsigned inode_codec_get_kind(struct decode *decode);
/* Decodes an inode, whose name and value point into the input. Unless the inode has exactly one name, min(names,
 * CODEC_NAMES_MAX) names follow. If has_xattrs is set, the number of xattrs (inode_codec_get_count) and the xattrs come
 * next. */
void inode_codec_get(struct decode *decode, struct inode_codec_base *base, struct inode_record *ret_record);
void inode_codec_get_name(struct decode *decode, uint64_t *ret_dir, struct bytes *ret_name);
uint64_t inode_codec_get_count(struct decode *decode, uint64_t max);
void inode_codec_get_xattr(struct decode *decode, struct bytes *ret_name, struct bytes *ret_value);
void inode_codec_get_chunk(struct decode *decode, struct chunk_record *ret_chunk);
/* If the next record is a chunk with the whole value of this inode, and the value fits inline, moves it into *record
 * and returns true. Otherwise consumes nothing. */
bool inode_codec_get_inline(struct decode *decode, struct inode_record *record);

#endif
