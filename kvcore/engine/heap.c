/* Faulting in a fresh page costs more than all other work for a 4 KiB value, and most of the time of a 1 MiB write. A
 * store that has used much memory will probably need it again, so freed memory is returned to the system within a
 * minute instead of the default ten seconds. For a large store this could exceed the machine's memory, so it is then
 * returned within seconds. That does not help while many values change their size, because no allocator can return
 * partly used pages.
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

#include <jemalloc/jemalloc.h>
#include <stdint.h>
#include <sys/types.h>

/* Tests and sanitizers use other allocators, which lack these functions. */
#pragma weak mallctl

extern const char *malloc_conf;
const char *malloc_conf = "lg_extent_max_active_fit:16,dirty_decay_ms:60000,"
                          "slab_sizes:64-64:4|128-128:4|256-256:4|512-512:4";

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
