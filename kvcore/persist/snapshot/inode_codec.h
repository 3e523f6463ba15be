/* Encodes images of nodes in the blocks of a snapshot: as records, one after the other.
 *
 * Of a node only the differences from the node before it in the block are written (the id is the next, mode and owner
 * are the same, ...). So most nodes take a dozen bytes beside their name and value. A value that is a rope follows in
 * separate records, one for each chunk, which may lie anywhere behind the node. Additional names follow at once.
 */
#ifndef KV_PERSIST_SNAPSHOT_INODE_CODEC_H
#define KV_PERSIST_SNAPSHOT_INODE_CODEC_H

#include "kvcore/base/code.h"
#include "kvcore/base/limits.h"
#include "kvcore/tree/mutate/inode_record.h"

enum image_record {
    IMAGE_NODE = 1,
    IMAGE_NAMES = 2, /* more names of the last node */
    IMAGE_CHUNK = 3,
};

enum {
    IMAGE_NAMES_MAX = 64, /* in one record */
    IMAGE_NAME_BYTES_MAX = 2 * VARINT_BYTES_MAX + 2 + NAME_BYTES_MAX,
    IMAGE_CHUNK_HEAD_MAX = 1 + 4 * VARINT_BYTES_MAX,
};

/* The node before, from which the differences are taken; all zeros at the start of a block. */
struct image_base {
    uint64_t id, version, dir;
    int64_t mtime_ns;
    uint32_t mode, uid, gid;
};

/* The most bytes that image_put writes for this node. */
size_t image_bytes_max(const struct inode *node);
/* Writes a node with up to IMAGE_NAMES_MAX names; *ret_next is the first name left out. Returns the address behind the
 * record. */
char *image_put(char *at, struct image_base *base, const struct inode *node, const struct inode_record *image,
                const struct inode_link **ret_next);
/* Writes up to IMAGE_NAMES_MAX more names from *next on. Takes at most 2 bytes, and IMAGE_NAME_BYTES_MAX for each
 * name. */
char *image_put_names(char *at, const struct inode_link **next);
/* Writes the part of a chunk's record before its bytes: at most IMAGE_CHUNK_HEAD_MAX. */
char *image_put_chunk_head(char *at, uint64_t id, uint64_t number, size_t length);

struct image_chunk {
    uint64_t id, number;
    struct bytes data;
};

/* Reading: first image_get_kind (0: no more records), then the functions for that kind. An invalid record sets
 * decode.bad. */
unsigned image_get_kind(struct decode *decode);
/* Reads a node, whose name and value are borrowed. If it does not have exactly one name, min(names, IMAGE_NAMES_MAX)
 * names follow. Then, with has_xattrs, follow the number of xattrs (image_get_count) and the xattrs. */
void image_get_node(struct decode *decode, struct image_base *base, struct inode_record *ret_image);
void image_get_name(struct decode *decode, uint64_t *ret_dir, struct bytes *ret_name);
uint64_t image_get_count(struct decode *decode, uint64_t max);
void image_get_xattr(struct decode *decode, struct bytes *ret_name, struct bytes *ret_value);
void image_get_chunk(struct decode *decode, struct image_chunk *ret_chunk);

#endif
