/* The checksum in the option `crc` of a write (docs/dev/protocol.md, "Conditional writes").
 *
 * It covers the blocks that the write overlaps, with null bytes after the end of the file. Each block has its own CRC,
 * and the checksum of a range is the CRC of those. So a mount can keep eight bytes for a page, and still knows the
 * checksum of any run of pages.
 */
#ifndef KV_RPC_RANGE_CRC_H
#define KV_RPC_RANGE_CRC_H

#include <endian.h>
#include <isa-l/crc64.h>
#include <stdint.h>

enum { CRC_BLOCK_BYTES = 4096 };

/* Returns the CRC-64/XZ of a whole block. */
static inline uint64_t range_crc_of_block(const void *block) { return crc64_ecma_refl(0, block, CRC_BLOCK_BYTES); }

/* Returns the checksum of a range after one more block. That of an empty range is 0. */
static inline uint64_t range_crc_add(uint64_t range_crc, uint64_t block_crc)
{
    uint64_t encoded = htole64(block_crc);
    return crc64_ecma_refl(range_crc, (const unsigned char *)&encoded, sizeof encoded);
}

#endif
