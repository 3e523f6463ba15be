/* Paths of the Unix sockets that a server listens on, and addresses of its clients as text. */
#ifndef KV_NET_ENDPOINT_H
#define KV_NET_ENDPOINT_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

/* Prepares `path` for a new Unix socket: removes a socket that nobody listens on, and nothing else. Negative with a
 * sentence in `errmsg`: -EADDRINUSE: somebody listens there; -EEXIST: not a socket; -ENOENT: no such folder. */
int endpoint_clear(const char *path, struct errmsg *errmsg);

/* The address of a connection's peer, for people: "10.0.0.7:40312", "[fe80::1]:40312"; for a Unix socket "pid:4711". */
void endpoint_of_peer(int fd, char *text, size_t text_bytes);

/* Makes a path absolute, since other processes have other working directories. The path's folder must exist. */
int endpoint_absolute(const char *path, char *ret_path, size_t path_bytes);

#endif
