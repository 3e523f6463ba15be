#include "kvcore/base/mem.h"

#include "kvcore/base/check.h"

#include <malloc.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#ifndef MADV_POPULATE_WRITE /* glibc has this name only from version 2.35 */
#define MADV_POPULATE_WRITE 23
#endif

/* Accounts for a block whose size has changed from `before` to `after`. */
static inline void account(struct mem *mem, size_t before, size_t after)
{
    if (mem->parent) {
        mem = mem->parent;
        CHECK(mem->retained >= before);
        mem->retained += after - before;
    }
    CHECK(mem->used >= before);
    mem->used += after - before;
}

static bool should_fail(struct mem *mem)
{
    if (mem->parent)
        mem = mem->parent;
    if (mem->fail_after == 0)
        return false;
    if (mem->fail_after > 1) {
        mem->fail_after--;
        return false;
    }
    return true;
}

/* jemalloc starts a block beyond its slab sizes at a random offset, so that the block occupies one more page: a fifth
 * more for 20,000 bytes. An aligned block leaves that page untouched. Release 5.3 has no working option for this. */
static void *allocate(size_t bytes)
{
    enum { SLAB_BLOCK_BYTES_MAX = 14 << 10, PAGE_BYTES = 4096 };
    void *block;
    if (bytes <= SLAB_BLOCK_BYTES_MAX)
        return malloc(bytes);
    return posix_memalign(&block, PAGE_BYTES, bytes) == 0 ? block : NULL;
}

void *mem_alloc(struct mem *mem, size_t bytes)
{
    void *block = should_fail(mem) ? NULL : allocate(bytes);
    if (block)
        account(mem, 0, malloc_usable_size(block));
    return block;
}

void *mem_calloc(struct mem *mem, size_t bytes)
{
    void *block = should_fail(mem) ? NULL : calloc(1, bytes);
    if (block)
        account(mem, 0, malloc_usable_size(block));
    return block;
}

/* jemalloc's realloc has no fast path, and cannot resize a small block in place anyway. */
static void *resize(void *block, size_t before, size_t bytes)
{
    enum { SMALL_BYTES_MAX = 1024 };
    if (!block || bytes > SMALL_BYTES_MAX)
        return realloc(block, bytes);
    void *moved = malloc(bytes);
    if (moved) {
        memcpy(moved, block, before < bytes ? before : bytes);
        free(block);
    }
    return moved;
}

void *mem_realloc(struct mem *mem, void *block, size_t bytes)
{
    size_t before = malloc_usable_size(block);
    void *moved = should_fail(mem) ? NULL : resize(block, before, bytes);
    if (moved)
        account(mem, before, malloc_usable_size(moved));
    return moved;
}

/* The block is freed immediately, and the allocator keeps its pages for later allocations. A block of 8 MiB would be
 * returned to the kernel instead; see opt.oversize_threshold in jemalloc(3). */
void mem_prefault_heap(void)
{
    uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
    char *block = malloc(MEM_PREFAULT_BYTES);
    if (block)
        (void)madvise(block + (-(uintptr_t)block & (page - 1)), MEM_PREFAULT_BYTES - page, MADV_POPULATE_WRITE);
    free(block);
}

void mem_prefault(void *block, size_t bytes)
{
    uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE), start = (uintptr_t)block & ~(page - 1);
    uintptr_t last = ((uintptr_t)block + bytes - 1) & ~(page - 1);
    unsigned char residency;
    if (mincore((void *)last, page, &residency) == 0 && !(residency & 1))
        (void)madvise((void *)start, last + page - start, MADV_POPULATE_WRITE); /* fails before Linux 5.14 */
}

void mem_free(struct mem *mem, void *block)
{
    if (!block)
        return;
    account(mem, malloc_usable_size(block), 0);
    free(block);
}
