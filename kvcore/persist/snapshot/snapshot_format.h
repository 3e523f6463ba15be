/* The format of a snapshot file: a header, then blocks, numbered from 0, each with a checksum. The first block has the
 * slots' sequences, and the last one counts the contents. The blocks between them have the nodes (inode_codec.h).
 * docs/reference/formats.md has the bytes.
 *
 * The header's checksum is the initial value of each block's checksum. So a block of another snapshot is not valid
 * here.
 */
#ifndef KV_PERSIST_SNAPSHOT_SNAPSHOT_FORMAT_H
#define KV_PERSIST_SNAPSHOT_SNAPSHOT_FORMAT_H

#include "kvcore/base/bytes.h"
#include "kvcore/persist/aof/corruption.h"
#include "kvcore/tree/tree.h"

enum {
    SNAPSHOT_VERSION = 4, /* version 1 had no notes, 2 no origin, 3 no least sequence of new ids */
    SNAPSHOT_HEADER_BYTES = 64,
    BLOCK_HEAD_BYTES = 16,
    BLOCK_BYTES = 128 << 10,   /* a block is closed when it has reached this size */
    BLOCK_BYTES_MAX = 1 << 20, /* largest size of a block, since one node's image may be long */
    COUNTS_BYTES = 24,
};

enum block_kind {
    BLOCK_SLOTS = 1, /* next_sequence of the slots that have had nodes, and where the tree's ids begin */
    BLOCK_NODES = 2,
    BLOCK_END = 3,   /* struct snapshot_counts */
    BLOCK_NOTES = 4, /* the owner's notes; behind BLOCK_SLOTS, before all others */
};

struct snapshot_header {
    uint64_t epoch, index;
    int64_t time_ns;
    uint64_t hash_seed;
    uint64_t nodes; /* number of nodes when the snapshot began, for a progress bar */
};

/* The contents of all BLOCK_NODES together. */
struct snapshot_counts {
    uint64_t nodes, names, chunks;
};

struct block_head {
    uint32_t length; /* of the whole block */
    uint32_t number;
    enum block_kind kind;
};

void snapshot_header_encode(const struct snapshot_header *header, char out[SNAPSHOT_HEADER_BYTES]);
/* *ret_seed is the initial value of the blocks' checksums. -ENODATA: the header is incomplete; -EBADMSG; KV_VERSION:
 * the format is newer. */
int snapshot_header_decode(struct bytes bytes, struct snapshot_header *ret_header, uint32_t *ret_seed);
/* Updates the header's checksum. */
void snapshot_header_seal(char header[SNAPSHOT_HEADER_BYTES]);
/* The initial value of the blocks' checksums, from an encoded header. */
uint32_t snapshot_seed(const char header[SNAPSHOT_HEADER_BYTES]);

/* Writes the head of a complete block: its first BLOCK_HEAD_BYTES. */
void block_seal(char *block, const struct block_head *head, uint32_t seed);
/* Checks the block at the front of `bytes`. -ENODATA: the block is incomplete; -EBADMSG. */
int block_check(struct bytes bytes, uint32_t seed, struct block_head *ret_head);
/* Could these BLOCK_HEAD_BYTES be the head of a block? */
bool block_is_plausible(const char *head, struct block_head *ret_head);

void counts_encode(const struct snapshot_counts *counts, char out[COUNTS_BYTES]);
void counts_decode(const char bytes[COUNTS_BYTES], struct snapshot_counts *ret_counts);

/* Encodes the payload of BLOCK_SLOTS: at most SLOTS_BYTES_MAX. `origin`, `first_sequence`: the tree's. Returns its
 * length. */
enum { SLOTS_BYTES_MAX = 3 + SLOTS * 13 + 20 };
size_t slots_encode(const uint64_t next_sequence[SLOTS], uint64_t origin, uint64_t first_sequence, char *out);
/* Sets the sequences of the tree; NULL: only checks them. -EBADMSG. */
int slots_decode(struct bytes bytes, struct tree *tree);

#endif
