/* Fuzzes the decoder of Redis replies. The scanner's result must not depend on how the input is split, and reading the
 * items must end exactly where the scanner has found the end of the reply.
 */
#include "kvcore/base/check.h"
#include "kvcore/resp/reply.h"

#include <errno.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* The first byte sets the size of the pieces in which the rest arrives, and the size limit. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    struct bytes input = bytes_make(data + 1, size - 1);
    size_t step = 1 + data[0] % 64, bytes_max = data[0] & 0x80 ? 100 : 1 << 20;
    struct resp_reply_scanner whole = {0}, pieces = {0};
    ssize_t rc = resp_reply_scan(&whole, input, bytes_max), resumed_rc = 0;
    CHECK(rc >= 0 ? (size_t)rc <= input.len && (size_t)rc <= bytes_max : rc == -EPROTO || rc == -EMSGSIZE);
    for (size_t len = 0; resumed_rc == 0; len += step) {
        resumed_rc = resp_reply_scan(&pieces, bytes_make(input.data, len < input.len ? len : input.len), bytes_max);
        if (len >= input.len)
            break;
    }
    CHECK(resumed_rc == rc);

    struct bytes rest = input;
    struct resp_item item;
    uint64_t remaining = 1;
    while (remaining > 0 && resp_reply_next(&rest, &item))
        remaining += item.count - 1;
    if (rc != -EMSGSIZE)
        CHECK(rc > 0 ? remaining == 0 && rest.data == input.data + rc : remaining > 0);
    return 0;
}
