#include "kvcore/store/ops/integer.h"

#include "kvcore/base/error.h"
#include "kvcore/text/text.h"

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
    int64_t number = 0;
    for (; at < text.len; at++) {
        int digit = text.data[at] - '0';
        if (digit < 0 || digit > 9 || __builtin_mul_overflow(number, 10, &number) ||
            /* accumulates a negative value, because INT64_MIN cannot be negated */
            __builtin_sub_overflow(number, digit, &number))
            return -EINVAL;
    }
    if (!negative && __builtin_sub_overflow(0, number, &number))
        return -EINVAL;
    *ret_number = number;
    return 0;
}
