#ifndef KV_BASE_CONTAINER_OF_H
#define KV_BASE_CONTAINER_OF_H

#include <stddef.h>

/* Returns the struct of type `type` whose field `member` is at `pointer`. The result is not const, even if `pointer`
 * is. */
#define container_of(pointer, type, member) ((type *)((char *)(pointer)-offsetof(type, member)))

#endif
