#include "kvcore/base/utf8.h"

#include "kvcore/base/redact.h"

#include <stdio.h>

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

bool utf8_is_control(struct bytes text, size_t at)
{
    const unsigned char *byte = (const unsigned char *)text.data + at;
    return *byte < 0x20 || *byte == 0x7f || (*byte == 0xc2 && at + 1 < text.len && byte[1] < 0xa0);
}

unsigned utf8_code_point(struct bytes text, size_t at)
{
    const unsigned char *byte = (const unsigned char *)text.data + at;
    size_t len = utf8_len(text, at);
    unsigned code = len > 1 ? byte[0] & (0xffu >> (len + 1)) : byte[0];
    for (size_t i = 1; i < len; i++)
        code = code << 6 | (byte[i] & 0x3f);
    return len ? code : 0;
}

bool utf8_is_bidi_control(struct bytes text, size_t at)
{
    unsigned code = utf8_code_point(text, at);
    return code == 0x061c || code == 0x200e || code == 0x200f || (code >= 0x202a && code <= 0x202e) ||
           (code >= 0x2066 && code <= 0x2069);
}

void utf8_escape_message(char *message, size_t capacity)
{
    redact_message(message);
    enum { ESCAPE_LEN = 4 };
    struct bytes text = bytes_of(message);
    size_t at = 0;
    while (at < text.len) {
        size_t len = utf8_len(text, at);
        if (len && !utf8_is_control(text, at) && !utf8_is_bidi_control(text, at)) {
            at += len;
            continue;
        }
        if (at + ESCAPE_LEN >= capacity)
            break;
        /* The other bytes of a multibyte control are then invalid, and are escaped next. */
        char escape[ESCAPE_LEN + 1];
        size_t rest = text.len - at - 1, room = capacity - 1 - at - ESCAPE_LEN;
        rest = rest < room ? rest : room;
        snprintf(escape, sizeof escape, "\\%03o", (unsigned char)message[at]);
        memmove(message + at + ESCAPE_LEN, message + at + 1, rest);
        memcpy(message + at, escape, ESCAPE_LEN);
        at += ESCAPE_LEN;
        text.len = at + rest;
    }
    message[at] = '\0';
}
