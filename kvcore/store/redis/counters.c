/* The commands that add to a number. They accept what Redis accepts, and also one newline at the end of the stored
 * value, which `echo 5 > counter` writes. */
#include "kvcore/store/ops/integer.h"
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/value.h"

#include <ctype.h>
#include <float.h>
#include <math.h>
#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>

/* Returns the text of a key's number: "0" if the key is missing, and no bytes if the value does not fit in `space`. */
static struct bytes number_text(const struct inode *file, char *space, size_t space_bytes)
{
    if (!file)
        return bytes_of("0");
    uint64_t size = inode_size(file);
    if (size == 0 || size > space_bytes)
        return bytes_of("");
    redis_copy_range(file, 0, size, space);
    return bytes_make(space, size - (space[size - 1] == '\n'));
}

/* Several times as fast as snprintf, which would be the largest part of an INCR. */
static struct bytes format_integer(int64_t number, char space[INTEGER_BYTES])
{
    size_t at = INTEGER_BYTES;
    uint64_t rest = number < 0 ? -(uint64_t)number : (uint64_t)number;
    do
        space[--at] = (char)('0' + rest % 10);
    while (rest /= 10);
    if (number < 0)
        space[--at] = '-';
    return bytes_make(space + at, INTEGER_BYTES - at);
}

static int parse_delta(struct redis_call *call, int64_t *ret_delta)
{
    int64_t amount = 1;
    int rc = call->argc > 2 ? redis_parse_integer(call, call->argv[2], &amount) : 0;
    if (rc < 0)
        return rc;
    bool subtracts = call->spec->id == RESP_CMD_DECR || call->spec->id == RESP_CMD_DECRBY;
    if (subtracts && amount == INT64_MIN)
        return redis_fail(call, "ERR decrement would overflow");
    *ret_delta = subtracts ? -amount : amount;
    return 0;
}

int redis_INCR(struct redis_call *call)
{
    struct redis_key key;
    char space[INTEGER_BYTES];
    int64_t delta = 0, number = 0;
    int rc = parse_delta(call, &delta);
    if (rc == 0)
        rc = redis_key_find(call, call->paths, &key);
    if (rc == 0)
        rc = redis_parse_integer(call, number_text(key.inode, space, sizeof space), &number);
    if (rc < 0)
        return rc;
    if (ckd_add(&number, number, delta))
        return redis_fail(call, "ERR increment or decrement would overflow");
    resp_write_int(&call->out, number);
    return redis_value_set(call, &key, format_integer(number, space), REDIS_KEEP_EXPIRY);
}

/* Accepts what strtold does, except for leading white space, NaN and numbers out of range. */
static bool parse_float(struct bytes text, long double *ret_number)
{
    char copy[REDIS_FLOAT_BYTES_MAX], *end;
    if (text.len == 0 || text.len >= sizeof copy || isspace((unsigned char)text.data[0]))
        return false;
    *(char *)mempcpy(copy, text.data, text.len) = '\0';
    errno = 0;
    *ret_number = strtold(copy, &end);
    bool is_out_of_range = errno == ERANGE && (isinf(*ret_number) || *ret_number == 0);
    return end == copy + text.len && !is_out_of_range && !isnan(*ret_number);
}

/* Writes 17 decimals without the trailing zeros, and no exponent. */
static struct bytes format_float(long double number, char space[REDIS_FLOAT_BYTES_MAX])
{
    size_t len = (size_t)snprintf(space, REDIS_FLOAT_BYTES_MAX, "%.17Lf", number);
    while (space[len - 1] == '0')
        len--;
    struct bytes text = bytes_make(space, len - (space[len - 1] == '.'));
    return bytes_equal(text, bytes_of("-0")) ? bytes_of("0") : text;
}

/* Converting between a float and its text takes quadratic time, which is milliseconds for the longest. */
static int charge_digits(struct redis_call *call, size_t digits)
{
    enum { SQUARED_DIGITS_PER_WORK = 8192 };
    return redis_charge(call, digits * digits / SQUARED_DIGITS_PER_WORK);
}

int redis_INCRBYFLOAT(struct redis_call *call)
{
    struct redis_key key;
    char space[REDIS_FLOAT_BYTES_MAX];
    long double number, delta;
    int rc = redis_key_find(call, call->paths, &key);
    if (rc < 0)
        return rc;
    struct bytes stored = number_text(key.inode, space, sizeof space);
    if ((rc = charge_digits(call, stored.len + call->argv[2].len)) < 0)
        return rc;
    if (!parse_float(stored, &number) || !parse_float(call->argv[2], &delta))
        return redis_fail(call, "ERR value is not a valid float");
    if (!isfinite(number + delta))
        return redis_fail(call, "ERR increment would produce NaN or Infinity");
    if (fabsl(number + delta) > DBL_MAX && (rc = charge_digits(call, REDIS_FLOAT_BYTES_MAX)) < 0)
        return rc;
    struct bytes text = format_float(number + delta, space);
    resp_write_bulk(&call->out, text);
    return call->out.failed ? -ENOMEM : redis_value_set(call, &key, text, REDIS_KEEP_EXPIRY);
}
