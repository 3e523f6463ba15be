/* Parses decimal integers in values and xattrs. */
#ifndef KV_STORE_OPS_INTEGER_H
#define KV_STORE_OPS_INTEGER_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

enum {
    INTEGER_BYTES = 24,      /* fits a decimal 64-bit integer, its sign and a NUL */
    INTEGER_TEXT_BYTES = 64, /* the same, with white space around the number */
};

/* Parses a decimal 64-bit integer, or returns -EINVAL. Ignores surrounding white space and a byte order mark, because
 * `echo 5 > counter` writes "5\n", an editor on Windows "5\r\n", and `wc -l` on some systems "      5\n". */
int exec_parse_integer(struct bytes text, int64_t *ret_number);

#endif
