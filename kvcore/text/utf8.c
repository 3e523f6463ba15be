#include "kvcore/text/utf8.h"

/* Returns the length of the first UTF-8 sequence, or 0 if it is invalid (Unicode 15, table 3-7). */
static size_t sequence_len(const unsigned char *at, size_t len)
{
    unsigned char first = at[0], low = 0x80, high = 0xbf;
    size_t count;
    if (first < 0x80)
        return 1;
    if (first >= 0xc2 && first <= 0xdf) {
        count = 2;
    } else if (first >= 0xe0 && first <= 0xef) {
        count = 3;
        low = first == 0xe0 ? 0xa0 : low;   /* rejects overlong sequences */
        high = first == 0xed ? 0x9f : high; /* rejects surrogates */
    } else if (first >= 0xf0 && first <= 0xf4) {
        count = 4;
        low = first == 0xf0 ? 0x90 : low;   /* rejects overlong sequences */
        high = first == 0xf4 ? 0x8f : high; /* rejects code points above U+10FFFF */
    } else {
        return 0;
    }
    if (len < count || at[1] < low || at[1] > high)
        return 0;
    for (size_t i = 2; i < count; i++)
        if ((at[i] & 0xc0) != 0x80)
            return 0;
    return count;
}

size_t utf8_len(struct bytes text, size_t at)
{
    return sequence_len((const unsigned char *)text.data + at, text.len - at);
}

bool utf8_valid(struct bytes text)
{
    if (text.len == 0)
        return true; /* text.data may be NULL here */
    const unsigned char *at = (const unsigned char *)text.data, *end = at + text.len;
    while (at < end) {
        uint64_t word;
        if (end - at >= 8) { /* names are mostly ASCII */
            memcpy(&word, at, sizeof word);
            if (!(word & 0x8080808080808080)) {
                at += 8;
                continue;
            }
        }
        size_t len = sequence_len(at, (size_t)(end - at));
        if (len == 0)
            return false;
        at += len;
    }
    return true;
}
