#include "kvcore/base/crc32c.h"

#include "kvcore/base/liveness.h"

#include <isa-l/crc.h>

/* ISA-L takes and returns the bare register, which is the complement of the usual checksum. */
uint32_t crc32c(uint32_t crc, const void *bytes, size_t length)
{
    uint32_t state = ~crc;
    for (const unsigned char *at = bytes; length > 0;) {
        int piece = length > LIVENESS_STEP_BYTES ? LIVENESS_STEP_BYTES : (int)length;
        state = crc32_iscsi((unsigned char *)at, piece, state);
        at += piece;
        length -= (size_t)piece;
        if (length)
            liveness_report((size_t)piece);
    }
    return ~state;
}
