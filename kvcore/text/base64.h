/* Base64 (RFC 4648, section 4). */
#ifndef KV_TEXT_BASE64_H
#define KV_TEXT_BASE64_H

#include "kvcore/base/bytes.h"

/* The caller frees the text. */
char *base64_encode(struct bytes bytes);

/* Decodes to `to`, which needs 3 bytes for each 4 of the text, and may be the text itself. Ignores line ends and
 * blanks; the '=' at the end may be missing. False: the text is not base64. */
bool base64_decode(struct bytes text, char *to, size_t *ret_len);

#endif
