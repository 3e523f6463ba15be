#include "kvcore/cli/common/diagnose_connect.h"

#include "kvcore/cli/common/attr_text.h"
#include "kvcore/cli/common/datadir.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/os/socket_path.h"
#include "kvcore/topology/lost_host.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

enum socket_diagnosis {
    FOUND_NO_SOCKET,     /* the socket does not exist */
    FOUND_NO_DIRECTORY,  /* the data directory does not exist */
    FOUND_NOT_DIRECTORY, /* the data directory's path is not a directory */
    FOUND_NOT_SOCKET,
    FOUND_FORBIDDEN,
    FOUND_STALE_SOCKET, /* no process listens on the socket: its owner has died */
    FOUND_OTHER,        /* the cause is unknown or has disappeared */
};

static enum socket_diagnosis probe_socket(const char *directory, const char *path)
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
        return FOUND_NO_SOCKET;
    case -EACCES:
        return FOUND_FORBIDDEN;
    case -ECONNREFUSED:
        return stat(path, &status) == 0 && !S_ISSOCK(status.st_mode) ? FOUND_NOT_SOCKET : FOUND_STALE_SOCKET;
    default:
        return FOUND_OTHER;
    }
}

/* Reports the owner of the socket, or of the directory if the socket cannot be inspected. */
static void report_forbidden(const char *directory, const char *path)
{
    struct stat status;
    if (stat(path, &status) == 0 || (directory[0] && stat(directory, &status) == 0))
        fprintf(stderr, "kv: permission denied: this store belongs to the user %s\n", attr_user(status.st_uid));
    else
        fprintf(stderr, "kv: permission denied: you cannot search a directory on the path to this store\n");
}

/* The usual advice, to start a store in the directory, would put one store's files inside another. */
static bool report_mounted(const char *directory)
{
    struct mount_path mount;
    struct errmsg errmsg;
    char real[PATH_MAX];
    if (!realpath(directory, real) || mount_path_find(real, &mount, &errmsg) < 0)
        return false;
    fprintf(stderr, "kv: %s is in a mount, and no store runs there; use -s %s, or name a key by its path: %s/KEY\n",
            directory, mount.store, real);
    return true;
}

/* Handles a locked directory without a socket, as on a file system that does not support sockets. */
static bool report_without_socket(const char *directory)
{
    bool in_use = datadir_is_in_use(directory);
    if (in_use)
        fprintf(stderr,
                "kv: a process has locked %s but has no socket there. If it is starting or stopping, try again. If its "
                "log shows that it could not create the socket, use the mount, or name the server with -s kv://HOST\n",
                directory);
    return in_use;
}

static void report_directory(const char *directory, const char *path)
{
    struct stat status;
    switch (probe_socket(directory, path)) {
    case FOUND_NO_DIRECTORY:
        fprintf(stderr, "kv: no such directory: %s\n", directory);
        if (!strpbrk(directory, "/ "))
            fprintf(stderr, "kv: if you mean a server, use kv://%s\n", directory);
        break;
    case FOUND_NOT_DIRECTORY:
        if (stat(directory, &status) == 0 && S_ISSOCK(status.st_mode))
            fprintf(stderr, "kv: %s is a socket: use -s kv+unix://%s\n", directory, directory);
        else
            fprintf(stderr, "kv: %s is not a directory\n", directory);
        break;
    case FOUND_NOT_SOCKET:
        if (report_without_socket(directory))
            break;
        fprintf(stderr, "kv: %s is not a socket: is %s a store's data directory?\n", path, directory);
        break;
    case FOUND_FORBIDDEN:
        report_forbidden(directory, path);
        break;
    case FOUND_STALE_SOCKET:
        fprintf(stderr,
                "kv: the kvfs or kvcored that served %s has died; start it again: kvfs %s MOUNTPOINT, or kvcored "
                "--dir %s\n",
                directory, directory, directory);
        break;
    case FOUND_NO_SOCKET:
    case FOUND_OTHER:
        if (report_without_socket(directory) || report_mounted(directory))
            break;
        fprintf(stderr, "kv: no kvfs or kvcored serves %s; start one: kvfs %s MOUNTPOINT, or kvcored --dir %s\n",
                directory, directory, directory);
        break;
    }
}

static void report_socket(const char *path)
{
    switch (probe_socket("", path)) {
    case FOUND_FORBIDDEN:
        report_forbidden("", path);
        break;
    case FOUND_NOT_SOCKET:
        fprintf(stderr, "kv: %s is not a socket\n", path);
        break;
    case FOUND_STALE_SOCKET:
        fprintf(stderr, "kv: the kvcored or kvfs that listened there has died; start it again\n");
        break;
    default:
        fprintf(stderr, "kv: start a store with kvcored --unix %s, or name another with -s or $KV_STORE\n", path);
        break;
    }
}

const char *diagnose_connect_setup_advice(const struct cli *cli)
{
    if (strcmp(cli->store_source, CLI_SOURCE_DEFAULT) != 0 || access("kvfs-setup", F_OK) < 0)
        return NULL;
    return "this host is not a client of the store in kvfs-setup; run kv on one of its servers, or first run: "
           "sudo kv setup client --private /mnt/kv < kvfs-setup/client";
}

void diagnose_connect_failure(const struct cli *cli, const char *message)
{
    const struct address *address = &cli->address;
    const char *setup_advice = diagnose_connect_setup_advice(cli);
    fprintf(stderr, "kv: %s\n", message);
    if (setup_advice)
        fprintf(stderr, "kv: %s\n", setup_advice);
    else if (cli->directory[0])
        report_directory(cli->directory, address->path);
    else if (address->kind == ADDRESS_UNIX)
        report_socket(address->path);
    else if (address->by_sentinels)
        fprintf(stderr, "kv: start the sentinels (kvsentinel), or connect to the nodes directly: -s kv://HOST,HOST\n");
    else if (address->by_hash)
        fprintf(stderr, "kv: start that node: with kv+hash:// no other node has its keys\n");
    else if (cli_in_cluster(cli))
        fprintf(stderr, "kv: " CLI_SHARD_DOWN "\n");
    else if (address->other_count)
        fprintf(stderr, "kv: start kvcored on these hosts; if they are lost, " LOST_HOST_RESTORE "\n");
    else
        fprintf(stderr, "kv: start a store with kvcored, or name another with -s or $KV_STORE\n");
    if (cli->store_source[0] == '$' || cli->store_source[0] == '/')
        fprintf(stderr, "kv: (%s names this store)\n", cli->store_source);
}
