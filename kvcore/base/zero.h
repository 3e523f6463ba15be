/* Clears the structs that every request initializes. */
#ifndef KV_BASE_ZERO_H
#define KV_BASE_ZERO_H

#include <string.h>

/* Like memset with 0, for a constant size of a few hundred bytes. Above 80 bytes, GCC compiles memset and initializers
 * for x86 to `rep stos`, whose startup takes several times as long as the plain stores that it emits for each step. */
static inline __attribute__((always_inline)) void zero_struct(void *block, size_t bytes)
{
    enum { STEP_BYTES = 64 };
    size_t steps = bytes / STEP_BYTES;
#pragma GCC unroll 8
    for (size_t i = 0; i < steps; i++) {
        memset((char *)block + i * STEP_BYTES, 0, STEP_BYTES);
        __asm__(""); /* stops the compiler from merging the steps into one memset */
    }
    memset((char *)block + steps * STEP_BYTES, 0, bytes % STEP_BYTES);
}

#endif
