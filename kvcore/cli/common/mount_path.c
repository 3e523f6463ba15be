#include "kvcore/cli/common/mount_path.h"

#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"
#include "kvcore/os/mount_table.h"
#include "kvcore/topology/address.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { FOLLOWED_LINKS_MAX = 40 }; /* as in path_resolution(7) */

static struct buf mounts; /* of struct mountinfo_entry */

static int load_mounts(void)
{
    struct buf text = {0};
    struct mountinfo_entry entry;
    int fd = open("/proc/self/mountinfo", O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    int rc = buf_read_all(&text, fd, SIZE_MAX);
    CHECK(buf_append(&text, "", 1) == 0);
    for (const char *at = text.data; rc >= 0 && mount_table_next(&at, &entry);) {
        if (strcmp(entry.path, "/") == 0)
            entry.path[0] = '\0';
        CHECK(buf_append(&mounts, &entry, sizeof entry) == 0);
    }
    buf_close(&text);
    close(fd);
    return rc;
}

/* Returns the topmost mount on the first `len` bytes of `path`, or else `parent`, the mount that contains them. */
static const struct mountinfo_entry *cross_mounts(const struct mountinfo_entry *parent, const char *path, size_t len)
{
    BUF_FOREACH(const struct mountinfo_entry, entry, &mounts)
        if (entry != parent && (!parent || entry->parent_id == parent->id) && strncmp(entry->path, path, len) == 0 &&
            !entry->path[len])
            return cross_mounts(entry, path, len);
    return parent;
}

/* Returns the mount that shows a canonical path, or NULL. The root is "". */
static const struct mountinfo_entry *find_mount(const char *path)
{
    const struct mountinfo_entry *entry = NULL;
    for (size_t len = 0, end = strlen(path); len <= end; len++)
        if (len == end || path[len] == '/')
            entry = cross_mounts(entry, path, len);
    return entry;
}

static bool is_kvfs(const struct mountinfo_entry *entry) { return entry && strcmp(entry->type, "fuse.kvfs") == 0; }

static const struct mountinfo_entry *find_kvfs(const char *path)
{
    const struct mountinfo_entry *entry = find_mount(path);
    return is_kvfs(entry) ? entry : NULL;
}

/* Returns whether a lookup on this mount never waits for a server or a daemon. */
static bool is_local(const struct mountinfo_entry *entry)
{
    static const char *const types[] = {"ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "tmpfs", "overlay"};
    for (size_t i = 0; entry && i < sizeof types / sizeof types[0]; i++)
        if (strcmp(entry->type, types[i]) == 0)
            return true;
    return false;
}

static bool is_trusted(const struct mountinfo_entry *entry) { return entry->owner == 0 || entry->owner == geteuid(); }

struct path_walk {
    char real[PATH_MAX]; /* the result so far; the root is "" */
    int links;
    bool is_local_only; /* reads symbolic links only on local file systems */
    bool is_unverified; /* `real` may be missing, or end with a symbolic link */
    bool is_alias;      /* as in struct mount_path */
};

/* Applies the components of `path` to walk->real. Returns -EINVAL for a ".." that it cannot resolve. */
static int walk_path(struct path_walk *walk, const char *path)
{
    char *real = walk->real;
    if (path[0] == '/')
        real[0] = '\0';
    for (size_t len; (len = strcspn(path += strspn(path, "/"), "/")); path += len) {
        char target[PATH_MAX] = "";
        size_t end = strlen(real);
        walk->is_alias = len <= 2 && strncmp(path, "..", len) == 0;
        if (walk->is_alias) {
            if (len == 2 && walk->is_unverified)
                return -EINVAL;
            if (len == 2 && end)
                *strrchr(real, '/') = '\0';
            continue;
        }
        if (end + 1 + len >= PATH_MAX)
            return -ENAMETOOLONG;
        snprintf(real + end, PATH_MAX - end, "/%.*s", (int)len, path);
        const struct mountinfo_entry *entry = find_mount(real);
        if (is_kvfs(entry) || (walk->is_local_only && !is_local(entry)))
            walk->is_unverified = true;
        else
            walk->is_unverified = readlink(real, target, sizeof target - 1) < 0 && errno != EINVAL;
        if (!target[0])
            continue;
        real[end] = '\0';
        int rc = ++walk->links > FOLLOWED_LINKS_MAX ? -ELOOP : walk_path(walk, target);
        if (rc < 0)
            return rc;
        walk->is_alias = true;
    }
    return 0;
}

static int find_path(const char *path, bool is_local_only, struct mount_path *ret_mount, struct errmsg *errmsg)
{
    struct path_walk walk = {.is_local_only = is_local_only};
    char *real = walk.real, key[sizeof ret_mount->key];
    struct address address;
    int rc = mounts.len ? 0 : load_mounts();
    if (rc < 0)
        return errmsg_set(errmsg, -ENOENT, "cannot read /proc/self/mountinfo: %s", strerror(-rc));
    if (path[0] != '/' && (!getcwd(real, PATH_MAX) || !real[1]))
        real[0] = '\0';
    if ((rc = walk_path(&walk, path)) < 0)
        return errmsg_set(errmsg, rc, "%s: %s", path,
                          rc == -EINVAL
                              ? "cannot resolve '..' inside a mount or a missing directory; use a path without it"
                              : strerror(-rc));
    const struct mountinfo_entry *entry = find_kvfs(real);
    if (!entry)
        return errmsg_set(errmsg, -ENOENT, "%s is not inside a kvfs mount", path);
    if (strstr(entry->root, "//deleted"))
        return errmsg_set(errmsg, -ESTALE, "the source of the bind mount %s has been removed", entry->path);
    const char *below = real + strlen(entry->path);
    bool is_tcp = address_is_tcp(entry->source);
    if (is_tcp && (rc = address_parse(entry->source, &address, errmsg)) < 0)
        return rc;
    snprintf(key, sizeof key, "%s%s%s", is_tcp ? address.path : "", entry->root[1] ? entry->root : "", below);
    strcpy(ret_mount->key, key + (key[0] == '/'));
    strcpy(ret_mount->mountpoint, entry->path[0] ? entry->path : "/");
    strcpy(ret_mount->store, is_tcp ? address.text : entry->source);
    if (is_tcp)
        ret_mount->store[address_store_len(&address)] = '\0';
    ret_mount->is_redis = entry->source[0] != '/' && strncmp(entry->source, "kv", 2) != 0;
    ret_mount->is_mountpoint = !below[0];
    ret_mount->is_alias = walk.is_alias;
    ret_mount->is_trusted = is_trusted(entry);
    return 0;
}

int mount_path_find(const char *path, struct mount_path *ret_mount, struct errmsg *errmsg)
{
    return find_path(path, false, ret_mount, errmsg);
}

bool mount_path_probe(const char *path, struct mount_path *ret_mount)
{
    struct errmsg errmsg;
    if (!mounts.len && load_mounts() < 0)
        return false;
    BUF_FOREACH(const struct mountinfo_entry, entry, &mounts)
        if (is_kvfs(entry))
            return find_path(path, true, ret_mount, &errmsg) == 0;
    return false;
}

const char *mount_path_find_embedded(const char *socket)
{
    char directory[PATH_MAX], source[PATH_MAX];
    if (!realpath(socket, directory) || (!mounts.len && load_mounts() < 0))
        return NULL;
    *strrchr(directory, '/') = '\0';
    BUF_FOREACH(const struct mountinfo_entry, entry, &mounts)
        if (is_trusted(entry) && entry->source[0] == '/' && !entry->root[1] && find_kvfs(entry->path) == entry &&
            realpath(entry->source, source) && strcmp(source, directory) == 0)
            return entry->path;
    return NULL;
}
