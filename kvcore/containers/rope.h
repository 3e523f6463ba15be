/* A value too long to lie in its node: a sparse run of bytes.
 *
 *   up to CHUNK_BYTES  one block, as long as the value (rounded up by the allocator)
 *   above              chunks of CHUNK_BYTES in a radix map by number; a chunk that is not there is a hole
 *
 * Blocks and chunks are reference-counted, so that copies and snapshots can share them. A shared one is copied before
 * it is changed. Bytes between the old and the new end of a grown value read as zeros; bytes cut off by a truncate
 * never come back. A failed change leaves the value as it was.
 */
#ifndef KV_CONTAINERS_ROPE_H
#define KV_CONTAINERS_ROPE_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"
#include "kvcore/containers/radix.h"

struct chunk;

struct rope {
    uint64_t size;   /* logical length, holes included */
    uint64_t stored; /* memory of the chunks */
    bool chunked;
    union {
        struct chunk *block; /* !chunked; NULL: all hole */
        struct radix chunks; /* chunked: number -> struct chunk * */
    };
};

/* A zeroed struct is an empty rope. */
void rope_close(struct rope *rope, struct mem *mem);

/* Writes `data` at `offset`, growing the value if needed. The caller checks that `offset + data.len` <=
 * VALUE_BYTES_MAX. -ENOMEM: unchanged. */
int rope_write(struct rope *rope, struct mem *mem, uint64_t offset, struct bytes data);

/* Cuts the value, or extends it by a hole, to `size` <= VALUE_BYTES_MAX. -ENOMEM: unchanged. */
int rope_truncate(struct rope *rope, struct mem *mem, uint64_t size);

/* Makes [offset, offset + length) a hole; the size stays. Frees whole chunks and zeroes parts of others. -ENOMEM:
 * unchanged. */
int rope_punch(struct rope *rope, struct mem *mem, uint64_t offset, uint64_t length);

/* The bytes of [offset, offset + length), up to the end of the value, as at most `max` borrowed pieces in order. They
 * are valid until the rope changes; holes point to a shared run of zeros. Returns the number of pieces. *ret_bytes is
 * their sum, which is less than requested if `max` was too small. */
size_t rope_pieces(const struct rope *rope, uint64_t offset, uint64_t length, struct bytes *pieces, size_t max,
                   uint64_t *ret_bytes);

/* Copies [source_offset, source_offset + length), which must lie within `source`, to `offset` of another rope, growing
 * it if needed. Whole chunks are shared if both offsets have the same distance from a chunk's start; otherwise bytes
 * are copied. Holes stay holes, unless their chunk also has data. `offset + length` <= VALUE_BYTES_MAX. -ENOMEM:
 * unchanged. */
int rope_copy(struct rope *rope, struct mem *mem, uint64_t offset, const struct rope *source, uint64_t source_offset,
              uint64_t length);

/* lseek(2) with SEEK_DATA and SEEK_HOLE: the first offset >= `offset` that is data, or a hole. Data begins at the start
 * of a chunk and ends with its last stored page; the end of the value counts as a hole. -ENXIO as for lseek. */
int rope_seek(const struct rope *rope, uint64_t offset, bool hole, uint64_t *ret_offset);

/* Memory that the value takes, as st_blocks shows it. A shared chunk counts in full. */
static inline uint64_t rope_stored_bytes(const struct rope *rope) { return rope->stored; }

/* Memory that a new value of this length takes. */
uint64_t rope_cost(uint64_t length);

/* Memory of the chunks as the allocator rounds it. Chunks that other files share count only with `with_shared`, and
 * then with this file's share. */
uint64_t rope_memory_bytes(const struct rope *rope, bool with_shared);

/* Memory that a write of this range would add. 0: the range is stored already, and no other file shares it. A chunk
 * that is copied because a snapshot has pinned it costs nothing: the old one becomes retained memory (mem.h). */
uint64_t rope_write_cost(const struct rope *rope, uint64_t offset, uint64_t length);

/* Memory that a truncate to `offset`, or a punch that begins or ends there, would add, since a shared chunk must be
 * copied. */
uint64_t rope_cut_cost(const struct rope *rope, uint64_t offset);

/* Makes *ret_copy, which must be zeroed, an equal value that shares the chunks of `rope`. -ENOMEM. */
int rope_share(const struct rope *rope, struct mem *mem, struct rope *ret_copy);

/* The same for [offset, offset + length) alone. The copy is as long as `rope`, but may have holes outside this
 * range. */
int rope_share_part(const struct rope *rope, struct mem *mem, uint64_t offset, uint64_t length, struct rope *ret_copy);

/* CHUNK BY CHUNK, as snapshots save a value. The first chunk with a number >= `from`, and its number in *ret_number;
 * NULL: there is none. Borrowed; chunk_share keeps it. */
struct chunk *rope_next_chunk(const struct rope *rope, uint64_t from, uint64_t *ret_number);

/* Adds a missing chunk with these bytes. The rope must have its final size (rope_truncate). -EINVAL: there can be no
 * such chunk; -ENOMEM: unchanged. */
int rope_restore(struct rope *rope, struct mem *mem, uint64_t number, struct bytes data);

#endif
