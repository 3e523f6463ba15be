/* Faulting in a fresh page costs more than all other work for a 4 KiB value, and most of the time of a 1 MiB write. A
 * store that has used much memory will probably need it again, so freed memory is returned to the system within a
 * minute instead of the default ten seconds. For a large store this could exceed the machine's memory, so it is then
 * returned within seconds. Partly used pages cannot be returned until their blocks have moved (defragmenter.h).
 *
 *    malloc_conf          Read by jemalloc at startup (jemalloc(3)); MALLOC_CONF in the environment overrides it. Lets
 *                         the chunks of a removed file be reused after they have coalesced. By default the extent
 *                         would be too large to split, and each rewrite of a large file would grow the process for a
 *                         while.
 *    slab_sizes           Also in malloc_conf. A slab has 128 bytes of metadata, which is 3% of the single page that
 *                         jemalloc would use for inodes of 64, 128 or 256 bytes.
 *    oversize_threshold   An extent that has coalesced to 8 MiB would be returned immediately. Arena 0, which the
 *                         store uses, ignores the option of this name (jemalloc 5.3), so it is set for that arena.
 *    thread.arena         The recovery thread allocates from the store's arena. Otherwise the loaded data would be
 *                         subject to other settings when it is freed.
 *    background_thread    Returns memory even if no thread allocates, and without blocking the store. It does not
 *                         survive fork(2).
 *
 * Rejected: thp:always. It makes large writes a third faster, but the kernel sometimes compacts memory for seconds
 * before it can supply huge pages.
 */
#include "kvcore/engine/heap.h"

#include <fcntl.h>
#include <jemalloc/jemalloc.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/types.h>
#include <unistd.h>

/* Tests and sanitizers use other allocators, which lack these functions. */
#pragma weak mallctl
#pragma weak mallctlnametomib
#pragma weak mallctlbymib
#pragma weak mallocx
#pragma weak sdallocx

extern const char *malloc_conf;
const char *malloc_conf = "lg_extent_max_active_fit:16,dirty_decay_ms:60000,"
                          "slab_sizes:64-64:4|128-128:16|256-256:4|512-512:4";

enum { DECAY_MS = 60000, TIGHT_DECAY_MS = 1000 };

static void set_background(bool on) { (void)mallctl("background_thread", NULL, NULL, &on, sizeof on); }

void heap_configure(void)
{
    size_t never = SIZE_MAX;
    if (!mallctl)
        return;
    /* If a setting is rejected, memory is only returned sooner or later than intended, which needs no log message. */
    (void)mallctl("arena.0.oversize_threshold", NULL, NULL, &never, sizeof never);
    set_background(true);
}

/* The background thread may be sleeping for the old period, so it is restarted. */
void heap_set_tight(bool tight)
{
    ssize_t decay_ms = tight ? TIGHT_DECAY_MS : DECAY_MS;
    if (!mallctl)
        return;
    set_background(false);
    (void)mallctl("arena.0.dirty_decay_ms", NULL, NULL, &decay_ms, sizeof decay_ms);
    set_background(true);
}

unsigned heap_switch(unsigned arena)
{
    unsigned before = arena;
    size_t len = sizeof before;
    if (mallctl)
        (void)mallctl("thread.arena", &before, &len, &arena, sizeof arena);
    return before;
}

static size_t read_size(const char *name)
{
    size_t value = 0, len = sizeof value;
    return mallctl(name, &value, &len, NULL, 0) == 0 ? value : 0;
}

/* Returns the pages that follow the store's large blocks (kvcore/base/mem.c). They count as active, but are unused. */
static size_t padding_pages(void)
{
    bool has_padding = false;
    size_t len = sizeof has_padding;
    (void)mallctl("config.cache_oblivious", &has_padding, &len, NULL, 0);
    return has_padding ? read_size("stats.arenas.0.large.nmalloc") - read_size("stats.arenas.0.large.ndalloc") : 0;
}

struct heap_usage heap_read_usage(void)
{
    uint64_t epoch = 1; /* writing it refreshes the statistics */
    if (!mallctl || mallctl("epoch", NULL, NULL, &epoch, sizeof epoch) != 0)
        return (struct heap_usage){0};
    size_t allocated = read_size("stats.allocated"), active = read_size("stats.active");
    size_t page_bytes = read_size("arenas.page"), needed = allocated + padding_pages() * page_bytes;
    return (struct heap_usage){allocated, active > needed ? active - needed : 0,
                               read_size("stats.arenas.0.pdirty") * page_bytes};
}

uint64_t heap_resident_bytes(void)
{
    char text[128] = "";
    int fd = open("/proc/self/statm", O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return 0;
    const char *pages = read(fd, text, sizeof text - 1) > 0 ? strchr(text, ' ') : NULL;
    close(fd);
    return pages ? strtoull(pages, NULL, 10) * (uint64_t)sysconf(_SC_PAGESIZE) : 0;
}

void heap_purge(void)
{
    if (mallctl)
        (void)mallctl("arena.0.purge", NULL, NULL, NULL, 0);
}

/* The reply to experimental.utilization.query. jemalloc rejects the query if the size differs from its own struct. */
struct slab_usage {
    const char *filling; /* the slab that gets the next block of this size */
    size_t free_blocks, blocks, bytes;
    size_t class_free_blocks, class_blocks;
};

/* The thread cache is bypassed, because it would return blocks of the same sparse slabs. */
static void *move_block(struct mem_mover *base, void *block)
{
    enum { SPARSE_SHARE = 16 }; /* a slab is sparse if more than 1/SPARSE_SHARE of it is free */
    struct heap_mover *mover = (struct heap_mover *)base;
    struct slab_usage slab;
    size_t len = sizeof slab;
    if (!block || mallctlbymib(mover->query, HEAP_QUERY_PARTS, &slab, &len, &block, sizeof block) != 0 ||
        slab.free_blocks * SPARSE_SHARE <= slab.blocks || slab.class_free_blocks < slab.blocks ||
        (uintptr_t)block - (uintptr_t)slab.filling < slab.bytes)
        return block;
    size_t bytes = malloc_usable_size(block);
    void *moved = mallocx(bytes, MALLOCX_TCACHE_NONE);
    if (!moved)
        return block;
    memcpy(moved, block, bytes);
    sdallocx(block, bytes, MALLOCX_TCACHE_NONE);
    mover->moved_bytes += bytes;
    return moved;
}

bool heap_mover_init(struct heap_mover *mover)
{
    size_t len = HEAP_QUERY_PARTS;
    *mover = (struct heap_mover){.mover.move = move_block};
    return mallctl && mallctlnametomib("experimental.utilization.query", mover->query, &len) == 0;
}
