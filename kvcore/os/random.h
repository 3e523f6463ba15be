/* Cryptographically secure random numbers from the kernel, for ids, seeds, salts and secrets.
 *
 * These functions return no error. Early in a boot they block until the kernel's generator is seeded. If neither
 * getrandom(2) nor /dev/urandom is available, they abort the process: a predictable id or secret is not a safe
 * substitute.
 */
#ifndef KV_OS_RANDOM_H
#define KV_OS_RANDOM_H

#include <stddef.h>
#include <stdint.h>

void random_fill(void *ret_data, size_t len);

/* Never returns 0, which callers reserve for "none". */
uint64_t random_nonzero(void);

/* Returns a number from 0 to `max`, for spreading retries. Derived from the clock: not secure, but never blocks. */
uint32_t random_jitter(uint32_t max);

#endif
