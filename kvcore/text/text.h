/* Helpers for text files written by editors and shells. They detect byte order marks, so that callers can skip a UTF-8
 * mark and reject UTF-16 with a clear message.
 */
#ifndef KV_TEXT_TEXT_H
#define KV_TEXT_TEXT_H

#include "kvcore/base/bytes.h"

/* Returns the length of a leading UTF-8 byte order mark: 3, or 0 if there is none. */
static inline size_t text_bom_len(struct bytes text)
{
    return text.len >= 3 && memcmp(text.data, "\xef\xbb\xbf", 3) == 0 ? 3 : 0;
}

/* Returns whether the text starts with a UTF-16 byte order mark. */
static inline bool text_is_utf16(struct bytes text)
{
    return text.len >= 2 && (memcmp(text.data, "\xff\xfe", 2) == 0 || memcmp(text.data, "\xfe\xff", 2) == 0);
}

/* Like isalnum(3), but independent of the locale. */
static inline bool text_is_alphanumeric(char c)
{
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9');
}

/* Returns the length of the whitespace character at the start of the text, or 0. Recognizes space, tab, carriage
 * return, and the Unicode spaces and invisible characters that appear in text copied from web pages. */
static inline size_t text_space_len(const char *text)
{
    static const char *const spaces[] = {
        " ", "\t", "\r", "\xc2\xa0", "\xef\xbb\xbf", "\xe2\x80\xaf", "\xe2\x80\x87", "\xe2\x80\x8b", "\xe3\x80\x80"};
    if ((unsigned char)text[0] > ' ' && (unsigned char)text[0] < 0xc2)
        return 0; /* fast path for ordinary characters */
    for (size_t i = 0; i < sizeof spaces / sizeof spaces[0]; i++)
        if (strncmp(text, spaces[i], strlen(spaces[i])) == 0)
            return strlen(spaces[i]);
    return 0;
}

#endif
