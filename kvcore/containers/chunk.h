/* A reference-counted run of up to CHUNK_BYTES bytes. Ropes are made of chunks.
 *
 *   capacity below CHUNK_BYTES   one allocation, as long as asked for:  | struct chunk | bytes          |
 *   capacity of CHUNK_BYTES      two, so that the bytes are a whole size class of the allocator; together with the
 *                                struct they would take the next one (80 KiB of jemalloc's for 64 KiB)
 *
 * Only the first `length` bytes mean anything. What lies behind them, up to the end of the chunk's place in the value,
 * reads as zeros without being stored; so a new chunk is never zeroed only to be overwritten, and bytes cut off cannot
 * come back, because a chunk that grows again zeroes what it skips.
 *
 * The counts are plain integers: a tree and all that shares with it belong to one thread.
 */
#ifndef KV_CONTAINERS_CHUNK_H
#define KV_CONTAINERS_CHUNK_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct chunk {
    uint64_t references : 40; /* by files */
    uint64_t pins : 24;       /* references by a snapshot */
    uint32_t length;          /* bytes that are set */
    uint32_t capacity;        /* bytes allocated */
    char *bytes;
};

/* An empty chunk with room for at least `capacity` bytes (1..CHUNK_BYTES) and one reference. NULL when out of
 * memory. */
struct chunk *chunk_new(struct mem *mem, size_t capacity);

/* A new chunk with a copy of the first `length` bytes of `chunk`. */
struct chunk *chunk_copy(const struct chunk *chunk, struct mem *mem, size_t length, size_t capacity);

/* chunk_share adds a reference; through a snapshot's mem (mem.h) it adds a pin. chunk_release drops one, and frees the
 * chunk with the last. The tree's mem->shared is the sum of the capacities for all references but the first, and its
 * mem->retained includes the chunks that have only pins. */
struct chunk *chunk_share(struct chunk *chunk, struct mem *mem);
void chunk_release(struct chunk *chunk, struct mem *mem);

/* A shared chunk must not be changed. */
static inline bool chunk_is_shared(const struct chunk *chunk) { return chunk->references > 1 || chunk->pins; }

/* Memory that the chunk takes; memory that chunk_new would take for this capacity, 0 for none. */
size_t chunk_memory_bytes(const struct chunk *chunk);
size_t chunk_cost(size_t capacity);

/* Writes `data` at `from`. CHECKs that the data fits and that the chunk is not shared. */
void chunk_write(struct chunk *chunk, size_t from, struct bytes data);

#endif
