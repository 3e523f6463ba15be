/* A reference-counted buffer of up to CHUNK_BYTES, the unit in which a rope (rope.h) stores file data.
 *
 * The bytes follow the struct in one allocation, unless the struct would push them into the next size class, as it does
 * for every power of two. They are then allocated separately.
 *
 * Only the first `length` bytes are valid. The rest of the chunk's range in the file reads as zeros without being
 * stored, so a new chunk need not be zeroed before it is written. Truncated bytes cannot reappear, because a write
 * beyond `length` zeroes the gap.
 *
 * The counts are not atomic: a tree and everything that shares its chunks belong to one thread.
 */
#ifndef KV_CONTAINERS_CHUNK_H
#define KV_CONTAINERS_CHUNK_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct chunk {
    uint64_t references : 40; /* references from files */
    uint64_t pins : 24;       /* references from a snapshot */
    uint32_t length;          /* valid bytes */
    uint32_t capacity;        /* allocated bytes */
    char *bytes;
};

/* Allocates an empty chunk of at least `capacity` bytes (1..CHUNK_BYTES), with one reference. Returns NULL if out of
 * memory. */
struct chunk *chunk_new(struct mem *mem, size_t capacity);

/* Allocates a chunk with a copy of the first `length` bytes of `chunk`. Returns NULL if out of memory. */
struct chunk *chunk_copy(const struct chunk *chunk, struct mem *mem, size_t length, size_t capacity);

/* chunk_share adds a reference, or a pin if `mem` belongs to a snapshot (mem.h). chunk_release drops one, and frees the
 * chunk when none is left. In the tree's accounting, mem->shared counts the capacity once for each reference after the
 * first, and mem->retained includes the chunks that have only pins. */
struct chunk *chunk_share(struct chunk *chunk, struct mem *mem);
void chunk_release(struct chunk *chunk, struct mem *mem);

/* Returns whether the chunk is shared, in which case it must not be modified. */
static inline bool chunk_is_shared(const struct chunk *chunk) { return chunk->references > 1 || chunk->pins; }

/* chunk_memory_bytes returns the memory that a chunk occupies. chunk_cost returns the memory that chunk_new would
 * allocate for `capacity`, or 0 if `capacity` is 0. */
size_t chunk_memory_bytes(const struct chunk *chunk);
size_t chunk_cost(size_t capacity);

/* Writes `data` at offset `from`. Asserts that the data fits and that the chunk is not shared. */
void chunk_write(struct chunk *chunk, size_t from, struct bytes data);

/* Offers the chunk to the mover, unless it is shared. Returns its address. */
struct chunk *chunk_move(struct chunk *chunk, struct mem_mover *mover);

#endif
