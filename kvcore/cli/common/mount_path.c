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

/* Returns the kvfs mount that shows a canonical path, or NULL. The root is "". */
static const struct mountinfo_entry *find_kvfs(const char *path)
{
    const struct mountinfo_entry *entry = NULL;
    for (size_t len = 0, end = strlen(path); len <= end; len++)
        if (len == end || path[len] == '/')
            entry = cross_mounts(entry, path, len);
    return entry && strcmp(entry->type, "fuse.kvfs") == 0 ? entry : NULL;
}

/* Applies the components of `path` to the canonical path `real`. */
static int walk(char real[PATH_MAX], const char *path, int *links)
{
    if (path[0] == '/')
        real[0] = '\0';
    for (size_t len; (len = strcspn(path += strspn(path, "/"), "/")); path += len) {
        char target[PATH_MAX] = "";
        size_t end = strlen(real);
        if (len <= 2 && strncmp(path, "..", len) == 0) {
            if (len == 2 && end)
                *strrchr(real, '/') = '\0';
            continue;
        }
        if (end + 1 + len >= PATH_MAX)
            return -ENAMETOOLONG;
        snprintf(real + end, PATH_MAX - end, "/%.*s", (int)len, path);
        if (find_kvfs(real) || readlink(real, target, sizeof target - 1) < 0)
            continue;
        real[end] = '\0';
        int rc = ++*links > FOLLOWED_LINKS_MAX ? -ELOOP : walk(real, target, links);
        if (rc < 0)
            return rc;
    }
    return 0;
}

int mount_path_find(const char *path, struct mount_path *ret_mount, struct errmsg *errmsg)
{
    char real[PATH_MAX] = "", key[sizeof ret_mount->key];
    struct address address;
    int links = 0, rc = mounts.len ? 0 : load_mounts();
    if (rc < 0)
        return errmsg_set(errmsg, -ENOENT, "cannot read /proc/self/mountinfo: %s", strerror(-rc));
    if (path[0] != '/' && (!getcwd(real, sizeof real) || !real[1]))
        real[0] = '\0';
    if ((rc = walk(real, path, &links)) < 0)
        return errmsg_set(errmsg, rc, "%s: %s", path, strerror(-rc));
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
    return 0;
}

const char *mount_path_find_embedded(const char *socket)
{
    char directory[PATH_MAX], source[PATH_MAX];
    if (!realpath(socket, directory) || (!mounts.len && load_mounts() < 0))
        return NULL;
    *strrchr(directory, '/') = '\0';
    BUF_FOREACH(const struct mountinfo_entry, entry, &mounts)
        if (entry->source[0] == '/' && !entry->root[1] && find_kvfs(entry->path) == entry &&
            realpath(entry->source, source) && strcmp(source, directory) == 0)
            return entry->path;
    return NULL;
}
