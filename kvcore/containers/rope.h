/* A sparse byte array that stores a file's contents when they are too large to be inline in the inode.
 *
 *   up to CHUNK_BYTES  a single block, as long as the value (rounded up by the allocator)
 *   larger             chunks of CHUNK_BYTES in a radix map, keyed by chunk number; an absent chunk is a hole
 *
 * Blocks and chunks are reference-counted and copied on write, so file copies and snapshots can share them. When a
 * value grows, the bytes between its old and new end read as zeros; truncated bytes never reappear. A failed operation
 * leaves the value unchanged.
 */
#ifndef KV_CONTAINERS_ROPE_H
#define KV_CONTAINERS_ROPE_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"
#include "kvcore/containers/radix.h"

struct chunk;

enum { ROPE_SIZE_BITS = 45, ROPE_AGE_BITS = 37 };

/* Packed, because one more word would move the extension of every inode into a larger size class. */
struct __attribute__((packed, aligned(8))) rope {
    uint64_t size : ROPE_SIZE_BITS; /* logical length, holes included */
    bool chunked : 1;
    uint64_t age : ROPE_AGE_BITS;     /* for the owner: see inode_data_version */
    uint64_t stored : ROPE_SIZE_BITS; /* total capacity of the chunks */
    union {
        struct chunk *block; /* if !chunked; NULL if the value is one hole */
        struct radix chunks; /* if chunked: chunk number -> struct chunk * */
    };
};

/* Releases all chunks. A zeroed struct is an empty rope. */
void rope_close(struct rope *rope, struct mem *mem);

/* Writes `data` at `offset`, extending the value if needed. Requires offset + data.len <= VALUE_BYTES_MAX. Returns
 * -ENOMEM on failure. */
int rope_write(struct rope *rope, struct mem *mem, uint64_t offset, struct bytes data);

/* Truncates the value, or extends it with a hole, to `size` <= VALUE_BYTES_MAX. Returns -ENOMEM on failure. */
int rope_truncate(struct rope *rope, struct mem *mem, uint64_t size);

/* Punches a hole in [offset, offset + length) without changing the size: frees the chunks inside the range and zeroes
 * partial chunks. Returns -ENOMEM on failure. */
int rope_punch(struct rope *rope, struct mem *mem, uint64_t offset, uint64_t length);

/* Reads [offset, offset + length), clipped to the size, without copying: stores up to `max` consecutive slices in
 * `pieces` and returns their number. The slices are valid until the rope changes; those of holes point to a static
 * buffer of zeros. *ret_bytes is their total length, which is short if `max` was too small. */
size_t rope_pieces(const struct rope *rope, uint64_t offset, uint64_t length, struct bytes *pieces, size_t max,
                   uint64_t *ret_bytes);

/* Copies [source_offset, source_offset + length), which must be within `source`, to `offset` in a different rope,
 * extending it if needed. Whole chunks are shared if the two offsets are equal modulo CHUNK_BYTES; otherwise the bytes
 * are copied. Holes are preserved, except in chunks that also contain data. Requires offset + length <=
 * VALUE_BYTES_MAX. Returns -ENOMEM on failure. */
int rope_copy(struct rope *rope, struct mem *mem, uint64_t offset, const struct rope *source, uint64_t source_offset,
              uint64_t length);

/* Implements lseek(2) with SEEK_DATA or SEEK_HOLE: finds the first data or hole at or after `offset`. Data extends from
 * the start of a chunk to the end of its last stored page, and the end of the value counts as a hole. Returns -ENXIO
 * where lseek does. */
int rope_seek(const struct rope *rope, uint64_t offset, bool hole, uint64_t *ret_offset);

/* Returns the allocated size to report in st_blocks. Shared chunks count in full. */
static inline uint64_t rope_stored_bytes(const struct rope *rope) { return rope->stored; }

/* Returns the memory that a new value of this length would occupy. */
uint64_t rope_cost(uint64_t length);

/* Returns the memory of the chunks, including allocator rounding. A chunk shared with other files counts proportionally
 * if `with_shared` is set, and not at all otherwise. */
uint64_t rope_memory_bytes(const struct rope *rope, bool with_shared);

/* Adds the memory of up to `max` chunks to *bytes, starting with chunk number *next, and advances *next past them.
 * Includes their share of the radix map. A shared chunk counts proportionally. Returns the number of chunks. */
size_t rope_add_memory(const struct rope *rope, size_t max, uint64_t *next, uint64_t *bytes);

/* Returns the memory that a write to this range would add, which is 0 if the range is allocated and not shared with
 * another file. Copying a chunk that is pinned by a snapshot costs nothing, because the old chunk is then accounted as
 * retained memory (mem.h). */
uint64_t rope_write_cost(const struct rope *rope, uint64_t offset, uint64_t length);

/* Returns the memory that a truncate to `offset`, or a punch that starts or ends there, would add by copying a shared
 * chunk. */
uint64_t rope_truncate_cost(const struct rope *rope, uint64_t offset);

/* Makes *ret_copy, which must be zeroed, a copy of `rope` that shares its chunks in [offset, offset + length). The copy
 * has the size of `rope`, but may have holes outside this range. Returns -ENOMEM on failure. */
int rope_share_part(const struct rope *rope, struct mem *mem, uint64_t offset, uint64_t length, struct rope *ret_copy);

/* Iterates over the chunks, for saving a snapshot. Returns the first chunk with a number >= `from` and stores the
 * number in *ret_number, or returns NULL if there is none. The chunk is borrowed; use chunk_share to keep it. */
struct chunk *rope_next_chunk(const struct rope *rope, uint64_t from, uint64_t *ret_number);

/* Adds a chunk with these bytes, for loading a snapshot. The rope must already have its final size (rope_truncate).
 * Returns -EINVAL if the chunk exists, is empty or too long, or extends beyond the size, and -ENOMEM if out of memory.
 */
int rope_restore(struct rope *rope, struct mem *mem, uint64_t number, struct bytes data);

/* Offers the last chunk to the mover. The others are usually full, and then share no page with other data. */
void rope_move(struct rope *rope, struct mem *mem, struct mem_mover *mover);

#endif
