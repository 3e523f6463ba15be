/* Prepares the path of a server's Unix socket, and formats peer addresses as text. Only a stale socket is ever removed,
 * never another file or a socket on which a process listens.
 */
#ifndef KV_NET_ENDPOINT_H
#define KV_NET_ENDPOINT_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

/* Prepares `path` for a new Unix socket by removing a stale socket file; nothing else is ever removed. Returns
 * -EADDRINUSE if a process is listening there, -EEXIST if the file is not a socket, or -ENOENT if the directory does
 * not exist. */
int endpoint_prepare_path(const char *path, struct errmsg *errmsg);

/* Formats the peer's address: "10.0.0.7:40312", "[fe80::1]:40312", or "pid:4711" for a Unix socket. */
void endpoint_of_peer(int fd, char *text, size_t text_bytes);

/* Makes a path absolute, for use by processes with another working directory. The path's directory must exist. */
int endpoint_absolute(const char *path, char *ret_path, size_t path_bytes);

#endif
