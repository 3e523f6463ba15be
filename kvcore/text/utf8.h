/* Checks UTF-8 as RFC 3629 defines it: no surrogates, nothing overlong, code points up to U+10FFFF. */
#ifndef KV_TEXT_UTF8_H
#define KV_TEXT_UTF8_H

#include "kvcore/base/bytes.h"

/* The length of the valid sequence that begins at `at`; 0: there is none. */
size_t utf8_len(struct bytes text, size_t at);

bool utf8_valid(struct bytes text);

#endif
