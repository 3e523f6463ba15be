#include "kvcore/store/ops/integer.h"

#include "kvcore/base/error.h"
#include "kvcore/text/text.h"

#include <stdckdint.h>

int exec_parse_integer(struct bytes text, int64_t *ret_number)
{
    static const char spaces[] = " \t\r\n";
    size_t at = text_bom_len(text);
    while (text.len && memchr(spaces, text.data[text.len - 1], sizeof spaces - 1))
        text.len--;
    while (at < text.len && memchr(spaces, text.data[at], sizeof spaces - 1))
        at++;

    bool negative = at < text.len && text.data[at] == '-';
    at += negative;
    if (at == text.len)
        return -EINVAL;

    /* Accumulate a negative value, because INT64_MIN has no positive counterpart. */
    int64_t number = 0;
    for (; at < text.len; at++) {
        int digit = text.data[at] - '0';
        if (digit < 0 || digit > 9)
            return -EINVAL;
        if (ckd_mul(&number, number, 10) || ckd_sub(&number, number, digit))
            return -EINVAL;
    }

    if (!negative && ckd_sub(&number, 0, number))
        return -EINVAL;
    *ret_number = number;
    return 0;
}
