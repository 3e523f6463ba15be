#include "kvcore/os/socket_path.h"

#include "kvcore/base/error.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

static int open_directory(const char *text, const char *name)
{
    char directory[PATH_MAX];
    size_t len = (size_t)(name - text);
    if (len >= sizeof directory)
        return -ENAMETOOLONG;
    memcpy(directory, text, len);
    directory[len] = '\0';
    int fd = open(len ? directory : ".", O_PATH | O_DIRECTORY | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

int socket_path_open(struct socket_path *path, const char *text)
{
    const char *slash = strrchr(text, '/'), *name = slash ? slash + 1 : text;
    path->directory = -1;
    if (strlen(text) < sizeof path->text) {
        strcpy(path->text, text);
        return 0;
    }
    int directory = open_directory(text, name);
    if (directory < 0)
        return directory;
    int len = snprintf(path->text, sizeof path->text, "/proc/self/fd/%d/%s", directory, name);
    path->directory = directory;
    if ((size_t)len < sizeof path->text)
        return 0;
    socket_path_close(path);
    return -ENAMETOOLONG;
}

void socket_path_close(struct socket_path *path)
{
    if (path->directory >= 0)
        close(path->directory);
    path->directory = -1;
}

int socket_path_probe(const char *text)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct socket_path path;
    int rc = socket_path_open(&path, text);
    if (rc < 0)
        return rc;
    memcpy(address.sun_path, path.text, sizeof path.text);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0 || connect(fd, (struct sockaddr *)&address, sizeof address) < 0)
        rc = -errno;
    if (fd >= 0)
        close(fd);
    socket_path_close(&path);
    return rc;
}
