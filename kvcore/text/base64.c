#include "kvcore/text/base64.h"

#include "kvcore/base/check.h"

#include <stdlib.h>

static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

char *base64_encode(struct bytes bytes)
{
    char *text = malloc((bytes.len + 2) / 3 * 4 + 1), *to = text;
    CHECK(text);
    for (size_t at = 0; at < bytes.len; at += 3) {
        size_t left = bytes.len - at;
        uint32_t group = 0;
        for (size_t i = 0; i < 3; i++)
            group = group << 8 | (i < left ? (unsigned char)bytes.data[at + i] : 0);
        *to++ = digits[group >> 18];
        *to++ = digits[group >> 12 & 63];
        *to++ = left > 1 ? digits[group >> 6 & 63] : '=';
        *to++ = left > 2 ? digits[group & 63] : '=';
    }
    *to = '\0';
    return text;
}

bool base64_decode(struct bytes text, char *to, size_t *ret_len)
{
    uint32_t group = 0;
    size_t count = 0, len = 0, at = 0;
    for (; at < text.len && text.data[at] != '='; at++) {
        if (strchr(" \t\r\n", text.data[at]))
            continue;
        const char *digit = strchr(digits, text.data[at]);
        if (!digit)
            return false;
        group = group << 6 | (uint32_t)(digit - digits);
        if (++count % 4 != 1) /* the first 6 bits of a group are not a byte yet */
            to[len++] = (char)(group >> (count % 4 == 2 ? 4 : count % 4 == 3 ? 2 : 0));
    }
    for (; at < text.len; at++)
        if (!strchr("= \t\r\n", text.data[at]))
            return false;
    *ret_len = len;
    return count % 4 != 1;
}
