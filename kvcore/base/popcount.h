/* Counts the set bits of a word. Distributions build for the first x86-64 processors, which lack the instruction, so
 * __builtin_popcountll would call a library function there. */
#ifndef KV_BASE_POPCOUNT_H
#define KV_BASE_POPCOUNT_H

#include <stdint.h>

static inline unsigned popcount(uint64_t word)
{
#if defined(__x86_64__) && !defined(__POPCNT__)
    if (__builtin_expect(__builtin_cpu_supports("popcnt") != 0, 1)) {
        __asm__ volatile("popcnt %0, %0" : "+r"(word) : : "cc"); /* volatile keeps it after the test */
        return (unsigned)word;
    }
#endif
    return (unsigned)__builtin_popcountll(word);
}

#endif
