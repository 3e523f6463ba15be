/* Translates a local path inside a kvfs mount to the mount's store and a key.
 *
 * Everything comes from /proc/self/mountinfo, which contains no credentials. No request goes to a kvfs mount, because
 * the mount may be unresponsive. Symbolic links are therefore followed only outside such mounts. Inside, the store
 * follows them, and ".." is an error, because the previous component may be a link.
 */
#ifndef KV_CLI_COMMON_MOUNT_PATH_H
#define KV_CLI_COMMON_MOUNT_PATH_H

#include "kvcore/base/errmsg.h"

#include <limits.h>

struct mount_path {
    char mountpoint[PATH_MAX];
    char store[PATH_MAX];   /* the address of the whole store, even if only a directory of it is mounted */
    char key[3 * PATH_MAX]; /* relative to the store's root, which is "" */
    bool is_redis;          /* `store` is the URL of a Redis */
    bool is_mountpoint;     /* the path is the mount point itself */
    bool is_alias;          /* the last component is ".", ".." or a symbolic link outside the mount */
    bool is_trusted;        /* root or this user made the mount; with fusermount3, any user can choose `store` */
};

/* `path` may be relative, and need not exist. Returns -ENOENT if it is not inside a kvfs mount. Every error sets
 * `errmsg`. Reads the mount table once in each process. */
int mount_path_find(const char *path, struct mount_path *ret_mount, struct errmsg *errmsg);

/* Returns whether a relative path leads into a kvfs mount. Unlike mount_path_find, it follows no symbolic link on a
 * network or FUSE file system, because the path may be meant as a key, and that file system may be unresponsive. */
bool mount_path_probe(const char *path, struct mount_path *ret_mount);

/* Returns the trusted mount point of the whole embedded store that listens on `socket`, or NULL. */
const char *mount_path_find_embedded(const char *socket);

#endif
