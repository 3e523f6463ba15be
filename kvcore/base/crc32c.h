/* CRC-32C (Castagnoli; RFC 3720, appendix B.4), as in iSCSI and ext4: the checksum of records and blocks on disk. */
#ifndef KV_BASE_CRC32C_H
#define KV_BASE_CRC32C_H

#include <stddef.h>
#include <stdint.h>

/* Returns the checksum of `bytes`, continuing from `crc`. Pass 0 for the first block and the previous result for later
 * blocks. For example, crc32c(0, "123456789", 9) is 0xe3069283. */
uint32_t crc32c(uint32_t crc, const void *bytes, size_t length);

#endif
