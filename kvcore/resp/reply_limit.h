/* The limit on the reply to a `resp_read`, which is stored in its flags as a power of two. A node fails the request
 * with -EOVERFLOW instead of sending a longer reply. kvproxy needs this to bound the replies that are in flight.
 */
#ifndef KV_RESP_REPLY_LIMIT_H
#define KV_RESP_REPLY_LIMIT_H

#include <stdint.h>

enum {
    REPLY_LIMIT_SHIFT = 2,
    REPLY_LIMIT_EXPONENT_MAX = 31,
    REPLY_LIMIT_MASK = REPLY_LIMIT_EXPONENT_MAX << REPLY_LIMIT_SHIFT
};

/* Returns the flags for the smallest limit above `bytes`, or for the largest one. */
static inline uint64_t reply_limit_flags(uint64_t bytes)
{
    unsigned exponent = 64 - (unsigned)__builtin_clzll(bytes | 1);
    return (exponent < REPLY_LIMIT_EXPONENT_MAX ? exponent : REPLY_LIMIT_EXPONENT_MAX) << REPLY_LIMIT_SHIFT;
}

/* Returns UINT64_MAX if the flags have no limit. */
static inline uint64_t reply_limit_bytes(uint64_t flags)
{
    return flags & REPLY_LIMIT_MASK ? 1ull << ((flags & REPLY_LIMIT_MASK) >> REPLY_LIMIT_SHIFT) : UINT64_MAX;
}

#endif
