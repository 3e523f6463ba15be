/* Base64 (RFC 4648, section 4). */
#ifndef KV_TEXT_BASE64_H
#define KV_TEXT_BASE64_H

#include "kvcore/base/bytes.h"

/* Returns the encoded string, which the caller must free. */
char *base64_encode(struct bytes bytes);

/* Decodes into `to`, which needs 3 bytes for every 4 of input and may be the input itself. Whitespace is ignored, and
 * the '=' padding is optional. Returns false if the text is not valid base64. */
bool base64_decode(struct bytes text, char *to, size_t *ret_len);

#endif
