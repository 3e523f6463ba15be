/* Reads passwords from files and compares them. Used by both clients and nodes. */
#ifndef KV_TOPOLOGY_PASSWORD_H
#define KV_TOPOLOGY_PASSWORD_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/errmsg.h"

#include <stdio.h>

/* Reads the first line of a file or pipe, without the newline and any byte order mark. Returns 0, or a negative error
 * and sets `errmsg`, which names the file. Fails if the password is empty or does not fit into `password_bytes` with
 * its NUL. Warns on stderr if a file contains more, unless `errmsg` is NULL. */
int password_read(const char *path, char *ret_password, size_t password_bytes, struct errmsg *errmsg);

/* Like password_read, for an open file. `name` identifies the file in error messages. */
int password_read_stream(FILE *file, const char *name, char *ret_password, size_t password_bytes,
                         struct errmsg *errmsg);

/* Returns whether `given` equals the password. The running time does not reveal how many bytes match. */
bool password_matches(const char *password, struct bytes given);

#endif
