#include "kvcore/rpc/endpoint.h"

#include "kvcore/base/error.h"
#include "kvcore/base/socket_path.h"

#include <arpa/inet.h>
#include <libgen.h>
#include <limits.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

int endpoint_resolve(const struct address *address, struct sockaddr_storage *ret_socket, char *why, size_t why_bytes)
{
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE | AI_NUMERICSERV}, *found;
    char port[16];
    snprintf(port, sizeof port, "%d", address->port);
    int rc = getaddrinfo(address->host, port, &hints, &found);
    if (rc != 0) {
        snprintf(why, why_bytes, "cannot listen on '%s': %s", address->host, gai_strerror(rc));
        return -EINVAL;
    }
    memcpy(ret_socket, found->ai_addr, found->ai_addrlen);
    freeaddrinfo(found);
    return 0;
}

/* Does the folder of this path exist? */
static bool directory_exists(const char *path)
{
    char folder[PATH_MAX];
    struct stat stat_buf;
    snprintf(folder, sizeof folder, "%s", path);
    return stat(dirname(folder), &stat_buf) == 0;
}

int endpoint_clear(const char *path, char *why, size_t why_bytes)
{
    struct stat found;
    if (!directory_exists(path)) { /* libuv would say "permission denied" */
        snprintf(why, why_bytes, "cannot listen on '%s': its directory does not exist", path);
        return -ENOENT;
    }
    if (lstat(path, &found) < 0)
        return 0;
    if (!S_ISSOCK(found.st_mode)) {
        snprintf(why, why_bytes, "cannot listen on '%s': something that is not a socket is there", path);
        return -EEXIST;
    }
    /* -EAGAIN also means that somebody listens, but is too busy to answer */
    if (socket_path_probe(path) != -ECONNREFUSED) {
        snprintf(why, why_bytes, "cannot listen on '%s': another process listens there", path);
        return -EADDRINUSE;
    }
    unlink(path);
    return 0;
}

void endpoint_of_peer(int fd, char *text, size_t text_bytes)
{
    struct sockaddr_storage peer;
    struct ucred user;
    socklen_t len = sizeof peer, user_len = sizeof user;
    char host[INET6_ADDRSTRLEN] = "";
    text[0] = '\0';
    if (getpeername(fd, (struct sockaddr *)&peer, &len) < 0)
        return;
    const struct sockaddr_in *ip4 = (struct sockaddr_in *)&peer;
    const struct sockaddr_in6 *ip6 = (struct sockaddr_in6 *)&peer;
    if (peer.ss_family == AF_INET && inet_ntop(AF_INET, &ip4->sin_addr, host, sizeof host))
        snprintf(text, text_bytes, "%s:%u", host, ntohs(ip4->sin_port));
    else if (peer.ss_family == AF_INET6 && inet_ntop(AF_INET6, &ip6->sin6_addr, host, sizeof host))
        snprintf(text, text_bytes, "[%s]:%u", host, ntohs(ip6->sin6_port));
    else if (peer.ss_family == AF_UNIX && getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &user, &user_len) == 0)
        snprintf(text, text_bytes, "pid:%d", (int)user.pid);
}

int endpoint_absolute(const char *path, char *ret_path, size_t path_bytes)
{
    char folder[PATH_MAX], real[PATH_MAX] = "";
    const char *slash = strrchr(path, '/'), *name = slash ? slash + 1 : path;
    int len;
    snprintf(folder, sizeof folder, "%s", path);
    if (path[0] == '/')
        len = snprintf(ret_path, path_bytes, "%s", path);
    else if (realpath(dirname(folder), real))
        len = snprintf(ret_path, path_bytes, "%s/%s", strcmp(real, "/") == 0 ? "" : real, name);
    else
        return -errno;
    return (size_t)len < path_bytes ? 0 : -ENAMETOOLONG;
}
