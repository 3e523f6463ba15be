#include "kvcore/net/endpoint.h"

#include "kvcore/base/error.h"
#include "kvcore/net/socket_address.h"
#include "kvcore/os/socket_path.h"

#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* Returns whether the parent directory of `path` exists. */
static bool directory_exists(const char *path)
{
    char directory[PATH_MAX];
    struct stat stat_buf;
    snprintf(directory, sizeof directory, "%s", path);
    return stat(dirname(directory), &stat_buf) == 0;
}

int endpoint_prepare_path(const char *path, struct errmsg *errmsg)
{
    struct stat found;
    if (!directory_exists(path)) { /* libuv would report "permission denied" */
        return errmsg_set(errmsg, -ENOENT, "cannot listen on '%s': its directory does not exist", path);
    }
    if (lstat(path, &found) < 0)
        return 0;
    if (!S_ISSOCK(found.st_mode))
        return errmsg_set(errmsg, -EEXIST, "cannot listen on '%s': the file exists and is not a socket", path);
    /* -EAGAIN also means that a process is listening, with a full backlog. */
    if (socket_path_probe(path) != -ECONNREFUSED)
        return errmsg_set(errmsg, -EADDRINUSE, "cannot listen on '%s': another process is listening there", path);
    unlink(path);
    return 0;
}

void endpoint_of_peer(int fd, char *text, size_t text_bytes)
{
    union socket_address peer;
    struct ucred user;
    socklen_t len = sizeof peer, user_len = sizeof user;
    char host[INET6_ADDRSTRLEN] = "";
    text[0] = '\0';
    if (getpeername(fd, &peer.any, &len) < 0)
        return;
    if (socket_address_from(&peer.any, &peer) == 0) {
        socket_address_host(&peer, host);
        snprintf(text, text_bytes, strchr(host, ':') ? "[%s]:%d" : "%s:%d", host, socket_address_port(&peer));
    } else if (peer.any.sa_family == AF_UNIX && getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &user, &user_len) == 0) {
        snprintf(text, text_bytes, "pid:%d", (int)user.pid);
    }
}

int endpoint_absolute(const char *path, char *ret_path, size_t path_bytes)
{
    char directory[PATH_MAX], real[PATH_MAX] = "";
    const char *slash = strrchr(path, '/'), *name = slash ? slash + 1 : path;
    int len;
    snprintf(directory, sizeof directory, "%s", path);
    if (path[0] == '/')
        len = snprintf(ret_path, path_bytes, "%s", path);
    else if (realpath(dirname(directory), real))
        len = snprintf(ret_path, path_bytes, "%s/%s", strcmp(real, "/") == 0 ? "" : real, name);
    else
        return -errno;
    return (size_t)len < path_bytes ? 0 : -ENAMETOOLONG;
}
