/* Decimal integers in values and xattrs. */
#ifndef KV_STORE_OPS_INTEGER_H
#define KV_STORE_OPS_INTEGER_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

enum {
    INTEGER_BYTES = 24,      /* room for a decimal 64-bit integer, its sign and a terminator */
    INTEGER_TEXT_BYTES = 64, /* the same, with blanks around the number */
};

/* Parses a decimal 64-bit integer. Ignores blanks, line ends and a byte order mark around it: `echo 5 > counter` writes
 * "5\n", an editor on Windows "5\r\n", `wc -l` on some systems "      5\n". -EINVAL. */
int exec_parse_integer(struct bytes text, int64_t *ret_number);

#endif
