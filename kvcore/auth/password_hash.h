/* Password hashing with crypt(3). Both functions are thread-safe and deliberately slow, taking tens of milliseconds. */
#ifndef KV_AUTH_PASSWORD_HASH_H
#define KV_AUTH_PASSWORD_HASH_H

#include "kvcore/base/limits.h"

/* Hashes a password with a new salt and the system's preferred method (yescrypt on Debian). Returns 0 or -errno. */
int password_hash_make(const char *password, char ret_hash[USER_HASH_BYTES]);

/* Returns 1 if the password matches the hash, 0 if not, -EINVAL if the system does not support the hash method, or
 * -ENOMEM. */
int password_hash_check(const char *password, const char *hash);

#endif
