#include "kvcore/cli/common/diagnose_connect.h"

#include "kvcore/cli/common/attr_text.h"
#include "kvcore/cli/common/datadir.h"
#include "kvcore/os/socket_path.h"

#include <limits.h>
#include <stdio.h>
#include <sys/stat.h>

enum finding {
    FOUND_NOTHING,       /* there is no such socket */
    FOUND_NO_DIRECTORY,  /* not even the socket's directory exists */
    FOUND_NOT_DIRECTORY, /* the directory is something else */
    FOUND_NOT_SOCKET,
    FOUND_FORBIDDEN,
    FOUND_NOBODY, /* a socket that nobody listens on, since its owner has died */
    FOUND_OTHER,  /* the cause has gone, or is unknown */
};

static enum finding look(const char *directory, const char *path)
{
    struct stat status;
    if (directory[0]) {
        if (stat(directory, &status) < 0)
            return errno == EACCES ? FOUND_FORBIDDEN : FOUND_NO_DIRECTORY;
        if (!S_ISDIR(status.st_mode))
            return FOUND_NOT_DIRECTORY;
    }
    switch (socket_path_probe(path)) {
    case -ENOENT:
    case -ENOTDIR:
        return FOUND_NOTHING;
    case -EACCES:
        return FOUND_FORBIDDEN;
    case -ECONNREFUSED:
        return stat(path, &status) == 0 && !S_ISSOCK(status.st_mode) ? FOUND_NOT_SOCKET : FOUND_NOBODY;
    default:
        return FOUND_OTHER;
    }
}

/* Reports who owns the socket, as far as that is visible; if the directory hides it, who owns the directory. */
static void say_forbidden(const char *directory, const char *path)
{
    struct stat status;
    if (stat(path, &status) == 0 || (directory[0] && stat(directory, &status) == 0))
        fprintf(stderr, "kv: you may not use this store: it belongs to the user %s\n", attr_user(status.st_uid));
    else
        fprintf(stderr, "kv: you may not use this store: a directory on the way to it is closed to you\n");
}

/* The directory is a mount of a store, and the mount names that store (fsd/request/own.h). The usual advice, to start a
 * store in the directory, would put a store's files into a store. */
static bool say_mounted(const char *directory)
{
    char path[PATH_MAX], store[PATH_MAX];
    int len = snprintf(path, sizeof path, "%s/.kvfs/config", directory);
    FILE *file = len < (int)sizeof path ? fopen(path, "re") : NULL;
    bool found = file && fscanf(file, "store: %4095[^\n]", store) == 1;
    if (file)
        fclose(file);
    if (found)
        fprintf(stderr, "kv: %s is where a store is mounted; name the store itself: -s %s\n", directory, store);
    return found;
}

/* The owner of the directory could not make a socket there, as on a file system without sockets. */
static bool say_without_socket(const char *directory)
{
    bool in_use = datadir_is_in_use(directory);
    if (in_use)
        fprintf(stderr,
                "kv: a process has %s, but no socket there: it is starting or stopping, so try again; or it could make "
                "none, as its log says: then name the address that kvcored printed at its start, as "
                "-s kv://127.0.0.1:7400, or use the mount\n",
                directory);
    return in_use;
}

static void say_directory(const char *directory, const char *path)
{
    struct stat status;
    switch (look(directory, path)) {
    case FOUND_NO_DIRECTORY:
        fprintf(stderr, "kv: there is no directory %s\n", directory);
        if (!strpbrk(directory, "/ "))
            fprintf(stderr, "kv: a server of that name is written kv://%s\n", directory);
        break;
    case FOUND_NOT_DIRECTORY:
        if (stat(directory, &status) == 0 && S_ISSOCK(status.st_mode))
            fprintf(stderr, "kv: %s is a socket: say -s kv+unix://%s\n", directory, directory);
        else
            fprintf(stderr, "kv: %s is not a directory\n", directory);
        break;
    case FOUND_NOT_SOCKET:
        if (say_without_socket(directory))
            break;
        fprintf(stderr, "kv: %s is not a socket: is %s a store's data directory?\n", path, directory);
        break;
    case FOUND_FORBIDDEN:
        say_forbidden(directory, path);
        break;
    case FOUND_NOBODY:
        fprintf(stderr,
                "kv: the kvfs or kvcored that served %s has died; start it again: kvfs %s MOUNTPOINT, or kvcored "
                "--dir %s\n",
                directory, directory, directory);
        break;
    case FOUND_NOTHING:
    case FOUND_OTHER:
        if (say_mounted(directory) || say_without_socket(directory))
            break;
        fprintf(stderr, "kv: no kvfs or kvcored serves %s; start one: kvfs %s MOUNTPOINT, or kvcored --dir %s\n",
                directory, directory, directory);
        break;
    }
}

static void say_socket(const char *path)
{
    switch (look("", path)) {
    case FOUND_FORBIDDEN:
        say_forbidden("", path);
        break;
    case FOUND_NOT_SOCKET:
        fprintf(stderr, "kv: %s is not a socket\n", path);
        break;
    case FOUND_NOBODY:
        fprintf(stderr, "kv: the kvcored or kvfs that listened there has died; start it again\n");
        break;
    default:
        fprintf(stderr, "kv: start a store with kvcored --unix %s, or name another with -s or $KV_STORE\n", path);
        break;
    }
}

void unreachable_complain(const struct tool *tool, const char *why)
{
    const struct address *address = &tool->address;
    fprintf(stderr, "kv: %s\n", why);
    if (tool->directory[0])
        say_directory(tool->directory, address->path);
    else if (address->kind == ADDRESS_UNIX)
        say_socket(address->path);
    else if (address->by_sentinels)
        fprintf(stderr, "kv: start the sentinels (kvsentinel); without them the store is reached at its nodes: -s "
                        "kv://HOST,HOST\n");
    else if (address->by_hash)
        fprintf(stderr, "kv: start that node: with kv+hash:// no other has its keys\n");
    else if (tool_in_cluster(tool))
        fprintf(stderr, "kv: " TOOL_SHARD_DOWN "\n");
    else
        fprintf(stderr, "kv: start a store with kvcored, or name another with -s or $KV_STORE\n");
    if (tool->store_source[0] == '$')
        fprintf(stderr, "kv: (%s names this store)\n", tool->store_source);
}
