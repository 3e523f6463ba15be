/* Chunk n (chunk.h) stores the bytes from offset n * CHUNK_BYTES, and an absent chunk is a hole. A rope of up to
 * CHUNK_BYTES has only chunk 0, called its block, and no map; converting between the two forms just moves that pointer.
 * Invariants between calls:
 *
 *   chunked                        if and only if size > CHUNK_BYTES
 *   1 <= length of a chunk         an empty chunk is a hole, and is dropped
 *   n * CHUNK_BYTES + length <= size
 *
 * The last invariant keeps truncated bytes from reappearing. A truncate shortens the new last chunk, or a copy of it if
 * it is shared, so nothing is stored in the range that a later extension exposes.
 *
 * Atomicity: every update has two phases. The prepare phase does everything that can fail, with no visible effect: it
 * copies shared chunks, reallocates short ones, and fills holes with empty chunks. If it fails, only the empty chunks
 * have to be removed. The commit phase changes bytes, lengths and the size, and cannot fail. The price is that a shared
 * chunk is copied even if it is about to be overwritten completely. A separate list of replacement chunks would avoid
 * that, but would need an allocation of its own.
 *
 * A copy from another rope has the same two phases, with a single empty chunk as the placeholder for all chunks that
 * will be shared. A copy within one rope would overwrite bytes that it has yet to read, so the caller first shares the
 * source range into a temporary rope.
 *
 * Capacity: a new chunk is only as large as the data written to it, so a value that is written once wastes no memory,
 * even in its last chunk. A chunk that has to grow is probably being appended to, so a block grows by a quarter, and a
 * chunk of a larger value grows to CHUNK_BYTES.
 */
#include "kvcore/containers/rope.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/chunk.h"

/* Data ends at a page boundary, as on local file systems, because programs that search for holes expect that. */
enum { PAGE_BYTES = 4096 };

static_assert(VALUE_BYTES_MAX < 1ull << ROPE_SIZE_BITS, "a rope must hold the size of the largest value");

/* The contents of every hole. */
static const char zeros[CHUNK_BYTES];

/* The range [from, to) within one chunk. */
struct chunk_span {
    size_t from;
    size_t to;
};

/* Returns the part of [offset, end) that falls in chunk `number`. */
static struct chunk_span span_in(uint64_t number, uint64_t offset, uint64_t end)
{
    uint64_t start = number * CHUNK_BYTES;
    return (struct chunk_span){
        .from = offset > start ? (size_t)(offset - start) : 0,
        .to = end - start < CHUNK_BYTES ? (size_t)(end - start) : CHUNK_BYTES,
    };
}

/* Returns the end of a range, clipped to the size. `offset` must be within the value. */
static uint64_t range_end(const struct rope *rope, uint64_t offset, uint64_t length)
{
    return length < rope->size - offset ? offset + length : rope->size;
}

static struct chunk *chunk_at(const struct rope *rope, uint64_t number)
{
    if (rope->chunked)
        return radix_find(&rope->chunks, number);
    return number == 0 ? rope->block : NULL;
}

struct chunk *rope_next_chunk(const struct rope *rope, uint64_t from, uint64_t *ret_number)
{
    if (rope->chunked)
        return radix_next(&rope->chunks, from, ret_number);
    if (from > 0 || !rope->block)
        return NULL;
    *ret_number = 0;
    return rope->block;
}

static void drop_chunk(struct rope *rope, struct mem *mem, uint64_t number)
{
    struct chunk *chunk = chunk_at(rope, number);
    rope->stored -= chunk->capacity;
    if (rope->chunked)
        radix_remove(&rope->chunks, mem, number);
    else
        rope->block = NULL;
    chunk_release(chunk, mem);
}

/* Stores `chunk` under `number`, and releases the chunk that it replaces. On failure, releases `chunk` and returns
 * -ENOMEM. Replacing never fails. */
static int put_chunk(struct rope *rope, struct mem *mem, uint64_t number, struct chunk *chunk)
{
    struct chunk *old = chunk_at(rope, number);
    int rc = 0;
    if (rope->chunked)
        rc = radix_set(&rope->chunks, mem, number, chunk);
    else
        rope->block = chunk;
    struct chunk *dropped = rc < 0 ? chunk : old;
    if (rc == 0)
        rope->stored = rope->stored + chunk->capacity - (old ? old->capacity : 0);
    if (dropped)
        chunk_release(dropped, mem);
    return rc;
}

/* Converts a block to the chunked form if `size` requires it. Returns -ENOMEM, with the rope unchanged, on failure. */
static int to_chunks(struct rope *rope, struct mem *mem, uint64_t size)
{
    if (rope->chunked || size <= CHUNK_BYTES)
        return 0;
    struct radix chunks = {0};
    if (rope->block) {
        int rc = radix_set(&chunks, mem, 0, rope->block);
        if (rc < 0)
            return rc;
    }
    rope->chunks = chunks;
    rope->chunked = true;
    return 0;
}

/* Converts the chunked form to a block if the size allows it. Only chunk 0 may be left in that case. */
static void to_block(struct rope *rope, struct mem *mem)
{
    if (!rope->chunked || rope->size > CHUNK_BYTES)
        return;
    struct chunk *block = radix_remove(&rope->chunks, mem, 0);
    CHECK(rope->chunks.count == 0);
    radix_close(&rope->chunks, mem);
    rope->block = block;
    rope->chunked = false;
}

/* Returns the capacity for a chunk that must store `need` bytes and replaces `chunk`, which may be NULL. */
static size_t capacity_for(const struct rope *rope, const struct chunk *chunk, size_t need)
{
    if (!chunk)
        return need;
    if (need <= chunk->capacity)
        return need > chunk->length ? need : chunk->length;
    size_t more = rope->chunked ? CHUNK_BYTES : chunk->capacity + chunk->capacity / 4;
    return more < need ? need : more < CHUNK_BYTES ? more : CHUNK_BYTES;
}

/* Ensures that chunk `number` exists, is not shared, and has a capacity of at least `need`. Fills a hole with an empty
 * chunk. Returns -ENOMEM on failure. */
static int make_writable(struct rope *rope, struct mem *mem, uint64_t number, size_t need)
{
    struct chunk *chunk = chunk_at(rope, number);
    if (chunk && !chunk_is_shared(chunk) && need <= chunk->capacity)
        return 0;
    size_t capacity = capacity_for(rope, chunk, need);
    struct chunk *writable = chunk ? chunk_copy(chunk, mem, chunk->length, capacity) : chunk_new(mem, capacity);
    return writable ? put_chunk(rope, mem, number, writable) : -ENOMEM;
}

/* Removes the empty chunks numbered [first, end), to roll back a prepare phase. */
static void drop_empty(struct rope *rope, struct mem *mem, uint64_t first, uint64_t end)
{
    for (uint64_t number = first; number < end; number++) {
        struct chunk *chunk = chunk_at(rope, number);
        if (chunk && chunk->length == 0)
            drop_chunk(rope, mem, number);
    }
}

/* Runs the prepare phase of a write. Returns -ENOMEM, with the value unchanged, on failure. */
static int prepare_write(struct rope *rope, struct mem *mem, uint64_t offset, uint64_t end)
{
    int rc = to_chunks(rope, mem, end);
    if (rc < 0)
        return rc;
    uint64_t first = offset / CHUNK_BYTES, last = (end - 1) / CHUNK_BYTES;
    for (uint64_t number = first; number <= last; number++) {
        rc = make_writable(rope, mem, number, span_in(number, offset, end).to);
        if (rc < 0) {
            drop_empty(rope, mem, first, number);
            to_block(rope, mem);
            return rc;
        }
    }
    return 0;
}

/* Truncates chunk `number` to `length` > 0, if it exists and is longer. Can fail (-ENOMEM) only for a shared chunk. */
static int shorten(struct rope *rope, struct mem *mem, uint64_t number, size_t length)
{
    struct chunk *chunk = chunk_at(rope, number);
    if (!chunk || chunk->length <= length)
        return 0;
    bool shared = chunk_is_shared(chunk);
    if (shared || length <= chunk->capacity / 2) {
        struct chunk *copy = chunk_copy(chunk, mem, length, length);
        if (copy)
            return put_chunk(rope, mem, number, copy);
        if (shared)
            return -ENOMEM;
    }
    chunk->length = (uint32_t)length;
    return 0;
}

/* Returns whether zeroing `span` would remove some, but not all, of the chunk's data. `chunk` may be NULL. */
static bool is_partly_zeroed(const struct chunk *chunk, struct chunk_span span)
{
    return chunk && span.from < chunk->length && (span.from > 0 || span.to < chunk->length);
}

/* Runs the prepare phase of a punch for one end of the range. Returns -ENOMEM, with the value unchanged, on failure. */
static int prepare_punch(struct rope *rope, struct mem *mem, uint64_t number, struct chunk_span span)
{
    struct chunk *chunk = chunk_at(rope, number);
    return is_partly_zeroed(chunk, span) ? make_writable(rope, mem, number, chunk->length) : 0;
}

/* Runs the commit phase of a punch for one chunk. */
static void punch_chunk(struct rope *rope, struct mem *mem, uint64_t number, struct chunk_span span)
{
    struct chunk *chunk = chunk_at(rope, number);
    if (span.from >= chunk->length)
        return;
    if (!is_partly_zeroed(chunk, span)) {
        drop_chunk(rope, mem, number);
    } else if (span.to < chunk->length) {
        memset(chunk->bytes + span.from, 0, span.to - span.from);
    } else {
        int rc = shorten(rope, mem, number, span.from);
        CHECK(rc == 0);
    }
}

/* Returns the offset in the value at which the data of chunk `number` ends. */
static uint64_t data_end(const struct chunk *chunk, uint64_t number)
{
    return number * CHUNK_BYTES + ((uint64_t)chunk->length + PAGE_BYTES - 1) / PAGE_BYTES * PAGE_BYTES;
}

/* Returns the offset of the first data at or after `offset`, or UINT64_MAX if there is none. */
static uint64_t data_from(const struct rope *rope, uint64_t offset)
{
    struct chunk *chunk;
    uint64_t number = offset / CHUNK_BYTES;
    while ((chunk = rope_next_chunk(rope, number, &number))) {
        uint64_t start = number * CHUNK_BYTES;
        if (offset < data_end(chunk, number))
            return start > offset ? start : offset;
        number++;
    }
    return UINT64_MAX;
}

/* Returns the offset of the first hole at or after `offset`, which may be beyond the end of the value. */
static uint64_t hole_from(const struct rope *rope, uint64_t offset)
{
    struct chunk *chunk;
    uint64_t number;
    while ((chunk = rope_next_chunk(rope, offset / CHUNK_BYTES, &number)) && number == offset / CHUNK_BYTES) {
        uint64_t end = data_end(chunk, number);
        if (end <= offset)
            break;
        offset = end;
        if (end % CHUNK_BYTES)
            break;
    }
    return offset;
}

/* --- copying from another rope --- */

/* A copy from `source`, starting at source_offset, to [offset, end) of the destination. */
struct range_copy {
    const struct rope *source;
    uint64_t source_offset;
    uint64_t offset;
    uint64_t end;
};

/* How to copy into one chunk. Both phases choose the same method, because chunks that the source shares with the
 * destination are never overwritten in place. */
enum copy_method { COPY_SHARE, COPY_HOLE, COPY_BYTES };

/* Returns whether the whole range is a hole. */
static bool is_hole(const struct rope *rope, uint64_t offset, size_t len)
{
    for (uint64_t number = offset / CHUNK_BYTES; number * CHUNK_BYTES < offset + len; number++) {
        const struct chunk *chunk = chunk_at(rope, number);
        if (chunk && span_in(number, offset, offset + len).from < chunk->length)
            return false;
    }
    return true;
}

static uint64_t copy_source_offset(const struct range_copy *copy, uint64_t number, struct chunk_span span)
{
    return number * CHUNK_BYTES + span.from - copy->offset + copy->source_offset;
}

static enum copy_method choose_copy_method(const struct rope *rope, const struct range_copy *copy, uint64_t number,
                                           struct chunk_span span)
{
    uint64_t from = copy_source_offset(copy, number, span);
    if (is_hole(copy->source, from, span.to - span.from))
        return COPY_HOLE;
    if (span.from > 0 || from % CHUNK_BYTES)
        return COPY_BYTES;
    const struct chunk *theirs = chunk_at(copy->source, from / CHUNK_BYTES), *ours = chunk_at(rope, number);
    return theirs->length <= span.to && (!ours || ours->length <= span.to) ? COPY_SHARE : COPY_BYTES;
}

/* Runs the prepare phase of a copy for one chunk. `empty` is the placeholder for a chunk that will be shared. Returns
 * -ENOMEM on failure. */
static int prepare_chunk_copy(struct rope *rope, struct mem *mem, const struct range_copy *copy, uint64_t number,
                              struct chunk *empty)
{
    struct chunk_span span = span_in(number, copy->offset, copy->end);
    switch (choose_copy_method(rope, copy, number, span)) {
    case COPY_SHARE:
        return chunk_at(rope, number) ? 0 : put_chunk(rope, mem, number, chunk_share(empty, mem));
    case COPY_HOLE:
        return prepare_punch(rope, mem, number, span);
    case COPY_BYTES:
        break;
    }
    return make_writable(rope, mem, number, span.to);
}

/* Runs the commit phase of a copy for one chunk. */
static void commit_chunk_copy(struct rope *rope, struct mem *mem, const struct range_copy *copy, uint64_t number)
{
    struct chunk_span span = span_in(number, copy->offset, copy->end);
    uint64_t from = copy_source_offset(copy, number, span), got;
    struct bytes pieces[4]; /* data and zeros from each of two chunks */
    size_t count;
    switch (choose_copy_method(rope, copy, number, span)) {
    case COPY_SHARE:
        CHECK(put_chunk(rope, mem, number, chunk_share(chunk_at(copy->source, from / CHUNK_BYTES), mem)) == 0);
        return;
    case COPY_HOLE:
        if (chunk_at(rope, number))
            punch_chunk(rope, mem, number, span);
        return;
    case COPY_BYTES:
        count = rope_pieces(copy->source, from, span.to - span.from, pieces, 4, &got);
        CHECK(got == span.to - span.from);
        for (size_t i = 0; i < count; span.from += pieces[i++].len)
            chunk_write(chunk_at(rope, number), span.from, pieces[i]);
        return;
    }
}

void rope_close(struct rope *rope, struct mem *mem)
{
    struct chunk *chunk;
    for (uint64_t number = 0; (chunk = rope_next_chunk(rope, number, &number)); number++)
        chunk_release(chunk, mem);
    if (rope->chunked)
        radix_close(&rope->chunks, mem);
    *rope = (struct rope){0};
}

int rope_write(struct rope *rope, struct mem *mem, uint64_t offset, struct bytes data)
{
    CHECK(offset <= VALUE_BYTES_MAX && data.len <= VALUE_BYTES_MAX - offset);
    if (data.len == 0) /* as in pwrite(2), an empty write does not extend the value */
        return 0;
    uint64_t end = offset + data.len;
    int rc = prepare_write(rope, mem, offset, end);
    if (rc < 0)
        return rc;
    for (uint64_t number = offset / CHUNK_BYTES; data.len > 0; number++) {
        struct chunk_span span = span_in(number, offset, end);
        size_t len = span.to - span.from;
        chunk_write(chunk_at(rope, number), span.from, bytes_make(data.data, len));
        data = bytes_make(data.data + len, data.len - len);
    }
    if (end > rope->size)
        rope->size = end;
    return 0;
}

int rope_truncate(struct rope *rope, struct mem *mem, uint64_t size)
{
    CHECK(size <= VALUE_BYTES_MAX);
    int rc = to_chunks(rope, mem, size);
    if (rc < 0)
        return rc;
    uint64_t number = size / CHUNK_BYTES;
    if (size % CHUNK_BYTES) {
        rc = shorten(rope, mem, number++, size % CHUNK_BYTES);
        if (rc < 0)
            return rc;
    }
    while (rope_next_chunk(rope, number, &number))
        drop_chunk(rope, mem, number);
    rope->size = size;
    to_block(rope, mem);
    return 0;
}

int rope_punch(struct rope *rope, struct mem *mem, uint64_t offset, uint64_t length)
{
    if (offset >= rope->size || length == 0)
        return 0;
    uint64_t end = range_end(rope, offset, length);
    uint64_t first = offset / CHUNK_BYTES, last = (end - 1) / CHUNK_BYTES;
    int rc = prepare_punch(rope, mem, first, span_in(first, offset, end));
    if (rc < 0)
        return rc;
    rc = prepare_punch(rope, mem, last, span_in(last, offset, end));
    if (rc < 0)
        return rc;
    for (uint64_t number = first; rope_next_chunk(rope, number, &number) && number <= last; number++)
        punch_chunk(rope, mem, number, span_in(number, offset, end));
    return 0;
}

size_t rope_pieces(const struct rope *rope, uint64_t offset, uint64_t length, struct bytes *pieces, size_t max,
                   uint64_t *ret_bytes)
{
    uint64_t at = offset, end = offset < rope->size ? range_end(rope, offset, length) : offset;
    size_t count = 0;
    while (at < end && count < max) {
        const struct chunk *chunk = chunk_at(rope, at / CHUNK_BYTES);
        struct chunk_span span = span_in(at / CHUNK_BYTES, at, end);
        if (chunk && span.from < chunk->length) {
            span.to = span.to < chunk->length ? span.to : chunk->length;
            pieces[count] = bytes_make(chunk->bytes + span.from, span.to - span.from);
        } else {
            pieces[count] = bytes_make(zeros, span.to - span.from);
        }
        at += pieces[count++].len;
    }
    *ret_bytes = at - offset;
    return count;
}

int rope_seek(const struct rope *rope, uint64_t offset, bool hole, uint64_t *ret_offset)
{
    if (offset >= rope->size)
        return -ENXIO;
    uint64_t found = hole ? hole_from(rope, offset) : data_from(rope, offset);
    if (!hole && found >= rope->size)
        return -ENXIO;
    *ret_offset = found < rope->size ? found : rope->size;
    return 0;
}

uint64_t rope_write_cost(const struct rope *rope, uint64_t offset, uint64_t length)
{
    uint64_t end = offset + length, cost = 0;
    for (uint64_t number = offset / CHUNK_BYTES; number * CHUNK_BYTES < end; number++) {
        const struct chunk *chunk = chunk_at(rope, number);
        size_t capacity = capacity_for(rope, chunk, span_in(number, offset, end).to);
        size_t owned = chunk && chunk->references == 1 ? chunk->capacity : 0;
        cost += capacity > owned ? chunk_cost(capacity) - chunk_cost(owned) : 0;
    }
    return cost;
}

uint64_t rope_cost(uint64_t length)
{
    return length / CHUNK_BYTES * chunk_cost(CHUNK_BYTES) + chunk_cost(length % CHUNK_BYTES);
}

uint64_t rope_memory_bytes(const struct rope *rope, bool with_shared)
{
    const struct chunk *chunk;
    uint64_t bytes = 0;
    for (uint64_t number = 0; (chunk = rope_next_chunk(rope, number, &number)); number++)
        if (with_shared || chunk->references == 1)
            bytes += chunk_cost(chunk->capacity) / chunk->references;
    return bytes;
}

size_t rope_add_memory(const struct rope *rope, size_t max, uint64_t *next, uint64_t *bytes)
{
    const struct chunk *chunk;
    size_t count = 0;
    for (; count < max && (chunk = rope_next_chunk(rope, *next, next)); count++, ++*next)
        *bytes += chunk_memory_bytes(chunk) / chunk->references + (rope->chunked ? sizeof chunk : 0);
    return count;
}

uint64_t rope_truncate_cost(const struct rope *rope, uint64_t offset)
{
    const struct chunk *chunk = chunk_at(rope, offset / CHUNK_BYTES);
    return chunk && offset % CHUNK_BYTES && chunk->references > 1 ? chunk->length : 0;
}

int rope_copy(struct rope *rope, struct mem *mem, uint64_t offset, const struct rope *source, uint64_t source_offset,
              uint64_t length)
{
    CHECK(rope != source && source_offset <= source->size && length <= source->size - source_offset);
    CHECK(offset <= VALUE_BYTES_MAX && length <= VALUE_BYTES_MAX - offset);
    if (length == 0)
        return 0;
    const struct range_copy copy = {source, source_offset, offset, offset + length};
    uint64_t first = offset / CHUNK_BYTES, last = (copy.end - 1) / CHUNK_BYTES, number;
    struct chunk *empty = chunk_new(mem, 1);
    if (!empty)
        return -ENOMEM;
    int rc = to_chunks(rope, mem, copy.end);
    for (number = first; rc == 0 && number <= last; number++)
        rc = prepare_chunk_copy(rope, mem, &copy, number, empty);
    if (rc < 0) {
        drop_empty(rope, mem, first, number);
        to_block(rope, mem);
        chunk_release(empty, mem);
        return rc;
    }
    for (number = first; number <= last; number++)
        commit_chunk_copy(rope, mem, &copy, number);
    if (copy.end > rope->size)
        rope->size = copy.end;
    chunk_release(empty, mem);
    return 0;
}

int rope_share_part(const struct rope *rope, struct mem *mem, uint64_t offset, uint64_t length, struct rope *ret_copy)
{
    struct rope copy = {.size = rope->size, .chunked = rope->chunked};
    struct chunk *chunk;
    uint64_t number = offset / CHUNK_BYTES;
    for (; (chunk = rope_next_chunk(rope, number, &number)) && number * CHUNK_BYTES < offset + length; number++) {
        int rc = 0;
        if (copy.chunked)
            rc = radix_set(&copy.chunks, mem, number, chunk);
        else
            copy.block = chunk;
        if (rc < 0) {
            rope_close(&copy, mem);
            return rc;
        }
        copy.stored += chunk_share(chunk, mem)->capacity;
    }
    *ret_copy = copy;
    return 0;
}

int rope_restore(struct rope *rope, struct mem *mem, uint64_t number, struct bytes data)
{
    if (data.len == 0 || data.len > CHUNK_BYTES || number > rope->size / CHUNK_BYTES ||
        number * CHUNK_BYTES + data.len > rope->size || chunk_at(rope, number))
        return -EINVAL;
    struct chunk *chunk = chunk_new(mem, data.len);
    if (!chunk)
        return -ENOMEM;
    chunk_write(chunk, 0, data);
    return put_chunk(rope, mem, number, chunk);
}

void rope_move(struct rope *rope, struct mem *mem, struct mem_mover *mover)
{
    uint64_t number = rope->size / CHUNK_BYTES;
    struct chunk *chunk = chunk_at(rope, number);
    if (chunk && rope->chunked)
        CHECK(radix_set(&rope->chunks, mem, number, chunk_move(chunk, mover)) == 0);
    else if (chunk)
        rope->block = chunk_move(chunk, mover);
}
