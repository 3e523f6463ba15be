/* Makes the path of a Unix socket fit bind(2) and connect(2), which take at most 107 bytes. A longer path is replaced
 * by /proc/self/fd/N/NAME, where N is an open descriptor of the socket's directory. Both paths name the same socket.
 */
#ifndef KV_OS_SOCKET_PATH_H
#define KV_OS_SOCKET_PATH_H

#include <sys/socket.h>
#include <sys/un.h>

struct socket_path {
    char text[sizeof(((struct sockaddr_un *)0)->sun_path)];
    int directory; /* the open directory; -1: the path was short enough */
};

/* Close the path when bind(2) or connect(2) has returned; for a socket that was bound, when the socket has been
 * removed. -ENAMETOOLONG: the socket's name alone is too long; or the error of open(2) for the directory. */
int socket_path_open(struct socket_path *path, const char *text);
void socket_path_close(struct socket_path *path);

/* Does a server answer at this socket? 0, or the error of connect(2): -ENOENT: no socket; -ECONNREFUSED: no server, or
 * not a socket; -EAGAIN: a server whose queue is full. Never waits. */
int socket_path_probe(const char *text);

#endif
