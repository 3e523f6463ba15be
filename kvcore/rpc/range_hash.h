/* The value of the option `hash` of a write (docs/dev/protocol.md, "Conditional writes").
 *
 * It covers the blocks that the write overlaps, with null bytes after the end of the file. Each block has its own hash,
 * and that of a range is computed from those. So a mount can keep eight bytes for a page, and still knows the hash of
 * any run of pages.
 *
 * Rejected: ISA-L's CRC-64, which is faster, but crashes on a processor without PCLMULQDQ.
 */
#ifndef KV_RPC_RANGE_HASH_H
#define KV_RPC_RANGE_HASH_H

#include <endian.h>
#include <stdint.h>
#include <xxhash.h>

/* This header makes XXH3 use AVX2 where the processor has it. The hashes are the same. */
#if defined(__x86_64__) && __has_include(<xxh_x86dispatch.h>)
#include <xxh_x86dispatch.h>
#endif

enum { HASH_BLOCK_BYTES = 4096 };

static inline uint64_t range_hash_of_block(const void *block) { return XXH3_64bits(block, HASH_BLOCK_BYTES); }

/* Returns the hash of a range after one more block. That of an empty range is 0. */
static inline uint64_t range_hash_add(uint64_t range_hash, uint64_t block_hash)
{
    uint64_t encoded = htole64(block_hash);
    return XXH3_64bits_withSeed(&encoded, sizeof encoded, range_hash);
}

#endif
