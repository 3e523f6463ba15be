/* Reads a password from a file, for clients and nodes alike. */
#ifndef KV_TOPOLOGY_PASSWORD_H
#define KV_TOPOLOGY_PASSWORD_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/errmsg.h"

#include <stdio.h>

/* Reads the first line of a file or pipe, without its line end and a byte order mark. 0, or a negative error with a
 * sentence in `errmsg` that names the file. It is an error if the password is empty, or does not fit into
 * `password_bytes` with its NUL. */
int password_read(const char *path, char *ret_password, size_t password_bytes, struct errmsg *errmsg);

/* The same from an open file, which messages call `name`. */
int password_read_stream(FILE *file, const char *name, char *ret_password, size_t password_bytes,
                         struct errmsg *errmsg);

/* Is this the password? The time that it takes does not tell how much of it is right. */
bool password_matches(const char *password, struct bytes given);

#endif
