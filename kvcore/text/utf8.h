/* Validates UTF-8 according to RFC 3629: no surrogates, no overlong sequences, and no code points above U+10FFFF. */
#ifndef KV_TEXT_UTF8_H
#define KV_TEXT_UTF8_H

#include "kvcore/base/bytes.h"

/* Returns the length of the sequence that starts at `at`, or 0 if it is invalid. */
size_t utf8_len(struct bytes text, size_t at);

bool utf8_valid(struct bytes text);

#endif
