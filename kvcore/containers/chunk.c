#include "kvcore/containers/chunk.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/size_class.h"

#include <malloc.h>

/* Pins beyond this limit count as references, which only overstates the memory used by files. */
enum { PINS_MAX = (1 << 24) - 1 };

/* jemalloc has no size class between 7/8 of a chunk and a full one, so above this size a full chunk costs no more. */
enum { WHOLE_FROM_BYTES = CHUNK_BYTES / 8 * 7 - sizeof(struct chunk) };

static size_t separate_cost(size_t capacity)
{
    return size_class_ceil(sizeof(struct chunk)) + size_class_ceil(capacity);
}

static bool is_separate(size_t capacity)
{
    return separate_cost(capacity) < size_class_ceil(sizeof(struct chunk) + capacity);
}

static struct chunk *new_separate(struct mem *mem, size_t capacity)
{
    struct chunk *chunk = mem_alloc(mem, sizeof *chunk);
    if (!chunk)
        return NULL;
    char *bytes = mem_alloc(mem, capacity);
    if (!bytes) {
        mem_free(mem, chunk);
        return NULL;
    }
    if (capacity == CHUNK_BYTES) {
        mem_prefault(bytes, CHUNK_BYTES);
        liveness_report(CHUNK_BYTES);
    }
    *chunk = (struct chunk){.references = 1, .capacity = (uint32_t)capacity, .bytes = bytes};
    return chunk;
}

struct chunk *chunk_new(struct mem *mem, size_t capacity)
{
    CHECK(capacity > 0 && capacity <= CHUNK_BYTES);
    if (capacity > WHOLE_FROM_BYTES)
        capacity = CHUNK_BYTES;
    if (is_separate(capacity))
        return new_separate(mem, capacity);
    struct chunk *chunk = mem_alloc(mem, sizeof *chunk + capacity);
    if (chunk)
        *chunk = (struct chunk){.references = 1, .capacity = (uint32_t)capacity, .bytes = (char *)(chunk + 1)};
    return chunk;
}

struct chunk *chunk_copy(const struct chunk *chunk, struct mem *mem, size_t length, size_t capacity)
{
    CHECK(length <= chunk->length && length <= capacity);
    struct chunk *copy = chunk_new(mem, capacity);
    if (!copy)
        return NULL;
    memcpy(copy->bytes, chunk->bytes, length);
    copy->length = (uint32_t)length;
    return copy;
}

size_t chunk_memory_bytes(const struct chunk *chunk)
{
    return malloc_usable_size((void *)chunk) + (is_separate(chunk->capacity) ? malloc_usable_size(chunk->bytes) : 0);
}

size_t chunk_cost(size_t capacity)
{
    if (capacity > WHOLE_FROM_BYTES)
        capacity = CHUNK_BYTES;
    if (capacity && is_separate(capacity))
        return separate_cost(capacity);
    return capacity ? size_class_ceil(sizeof(struct chunk) + capacity) : 0;
}

struct chunk *chunk_share(struct chunk *chunk, struct mem *mem)
{
    struct mem *tree_mem = mem->parent ? mem->parent : mem;
    if (mem->parent && chunk->pins < PINS_MAX)
        chunk->pins++;
    else if (chunk->references++ > 0)
        tree_mem->shared += chunk->capacity;
    else
        tree_mem->retained -= chunk_memory_bytes(chunk);
    return chunk;
}

static void drop_reference(struct chunk *chunk, struct mem *tree_mem)
{
    CHECK(chunk->references > 0);
    if (--chunk->references > 0) {
        CHECK(tree_mem->shared >= chunk->capacity);
        tree_mem->shared -= chunk->capacity;
    } else if (chunk->pins) {
        tree_mem->retained += chunk_memory_bytes(chunk);
    }
}

void chunk_release(struct chunk *chunk, struct mem *mem)
{
    if (mem->parent && chunk->pins) {
        chunk->pins--;
    } else {
        mem = mem->parent ? mem->parent : mem;
        drop_reference(chunk, mem);
    }
    if (chunk->references || chunk->pins)
        return;
    if (is_separate(chunk->capacity))
        mem_free(mem, chunk->bytes);
    mem_free(mem, chunk);
}

void chunk_write(struct chunk *chunk, size_t from, struct bytes data)
{
    CHECK(!chunk_is_shared(chunk) && from + data.len <= chunk->capacity);
    if (from > chunk->length)
        memset(chunk->bytes + chunk->length, 0, from - chunk->length);
    memcpy(chunk->bytes + from, data.data, data.len);
    liveness_report(data.len);
    if (from + data.len > chunk->length)
        chunk->length = (uint32_t)(from + data.len);
}

struct chunk *chunk_move(struct chunk *chunk, struct mem_mover *mover)
{
    if (chunk_is_shared(chunk))
        return chunk;
    chunk = mover->move(mover, chunk);
    chunk->bytes = is_separate(chunk->capacity) ? mover->move(mover, chunk->bytes) : (char *)(chunk + 1);
    return chunk;
}
