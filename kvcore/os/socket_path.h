/* Makes the path of a Unix socket fit bind(2) and connect(2), which take at most 107 bytes. A longer path is replaced
 * by /proc/self/fd/N/NAME, where N is an open descriptor of the socket's directory. Both paths name the same socket.
 */
#ifndef KV_OS_SOCKET_PATH_H
#define KV_OS_SOCKET_PATH_H

#include <sys/socket.h>
#include <sys/un.h>

struct socket_path {
    char text[sizeof(((struct sockaddr_un *)0)->sun_path)];
    int directory; /* the open directory, or -1 if the path was short enough */
};

/* Prepares a path. Close it after connect(2) has returned or, for a bound socket, after the socket has been unlinked.
 * Returns -ENAMETOOLONG if the last component alone is too long, or the error from opening the directory. */
int socket_path_open(struct socket_path *path, const char *text);
void socket_path_close(struct socket_path *path);

/* Checks without blocking whether a server is listening on the socket. Returns 0 or the error of connect(2): -ENOENT if
 * the file is missing, -ECONNREFUSED if there is no server or the file is not a socket, -EAGAIN if the server's backlog
 * is full. */
int socket_path_probe(const char *text);

#endif
