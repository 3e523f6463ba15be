/* Hashes of passwords, by crypt(3). Both functions are slow on purpose, some tens of milliseconds, and safe in any
 * thread. */
#ifndef KV_AUTH_PASSWORD_HASH_H
#define KV_AUTH_PASSWORD_HASH_H

#include "kvcore/base/limits.h"

#include <stdbool.h>

/* With a new salt, by the method that the system prefers: on Debian yescrypt. 0 or -errno. */
int hashes_make(const char *password, char ret_hash[USER_HASH_BYTES]);

/* 1: it is the password of that hash; 0: it is not; -EINVAL: this system does not know the method; -ENOMEM. */
int hashes_check(const char *password, const char *hash);

#endif
