/* Text as people's editors and shells save it. It may begin with a byte order mark. Text in UTF-16 is refused with a
 * clear message rather than misread. */
#ifndef KV_TEXT_TEXT_H
#define KV_TEXT_TEXT_H

#include "kvcore/base/bytes.h"

/* Length of the UTF-8 byte order mark at the start of the text: 3, or 0 if there is none. */
static inline size_t text_mark_len(struct bytes text)
{
    return text.len >= 3 && memcmp(text.data, "\xef\xbb\xbf", 3) == 0 ? 3 : 0;
}

/* Does the text begin with the byte order mark of UTF-16? */
static inline bool text_is_utf16(struct bytes text)
{
    return text.len >= 2 && (memcmp(text.data, "\xff\xfe", 2) == 0 || memcmp(text.data, "\xfe\xff", 2) == 0);
}

/* Length of the blank at the start of the text, 0 if there is none: space, tab, carriage return, and Unicode's blank
 * and invisible characters, which come along when text is copied from a web page. */
static inline size_t text_blank_len(const char *text)
{
    static const char *const blanks[] = {
        " ", "\t", "\r", "\xc2\xa0", "\xef\xbb\xbf", "\xe2\x80\xaf", "\xe2\x80\x87", "\xe2\x80\x8b", "\xe3\x80\x80"};
    if ((unsigned char)text[0] > ' ' && (unsigned char)text[0] < 0xc2)
        return 0; /* most are none */
    for (size_t i = 0; i < sizeof blanks / sizeof blanks[0]; i++)
        if (strncmp(text, blanks[i], strlen(blanks[i])) == 0)
            return strlen(blanks[i]);
    return 0;
}

#endif
