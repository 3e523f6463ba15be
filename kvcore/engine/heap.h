/* Configures how long jemalloc keeps the store's freed memory for reuse before returning it to the system: at most a
 * minute.
 */
#ifndef KV_ENGINE_HEAP_H
#define KV_ENGINE_HEAP_H

#include <stdbool.h>

enum { HEAP_STORE_ARENA = 0 }; /* the arena of the main thread, in which the store runs */

/* Applies the settings. Call it once, in the store's thread, after the process's last fork(2). Does nothing if the
 * allocator is not jemalloc. */
void heap_configure(void);

/* If memory is `tight`, keeps freed memory for a second instead of a minute. */
void heap_set_tight(bool tight);

/* Makes the calling thread allocate from `arena`. Returns its previous arena. */
unsigned heap_switch(unsigned arena);

#endif
