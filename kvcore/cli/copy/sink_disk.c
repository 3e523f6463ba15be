/* The sink that writes into a local directory.
 *
 * Each file is written under a temporary name in its directory, gets its xattrs, owner, mode and times, and is then
 * renamed. Readers therefore never see an incomplete file, and a file with the right mtime is complete. As with tar(1),
 * ownership is preserved only for root; other users own the files that they create.
 */
#include "kvcore/cli/copy/copy.h"

#include "kvcore/base/error.h"
#include "kvcore/cli/common/attr_text.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

struct sink_disk {
    struct item_sink sink; /* must be first */
    const char *top;
    unsigned temp_count; /* number of temporary names used */
    int fd;              /* the file being written, or -1 */
    char path[PATH_MAX];
    char temp_path[PATH_MAX]; /* temporary path of that file */
};

static int join(char *out, const char *top, const char *path)
{
    int len = snprintf(out, PATH_MAX, "%s%s%s", top, *path ? "/" : "", path);
    return len < 0 || len >= PATH_MAX ? -ENAMETOOLONG : 0;
}

static int result(int rc) { return rc < 0 ? -errno : 0; }

static int64_t ns_of(struct timespec time) { return time.tv_sec * 1000000000 + time.tv_nsec; }

/* Returns whether this process may set the xattr. Some namespaces are restricted to root; see xattr(7). */
static bool can_set_xattr(struct bytes name)
{
    return geteuid() == 0 || (name.len > 5 && memcmp(name.data, "user.", 5) == 0) ||
           (name.len > 7 && memcmp(name.data, "system.", 7) == 0);
}

static int set_xattrs(const char *path, const struct copy_item *item)
{
    char name[XATTR_NAME_BYTES_MAX + 1];
    for (size_t i = 0; i < item->xattr_count; i++) {
        const struct item_xattr *xattr = &item->xattrs[i];
        if (!can_set_xattr(xattr->name) || xattr->name.len >= sizeof name)
            continue;
        memcpy(name, xattr->name.data, xattr->name.len);
        name[xattr->name.len] = '\0';
        if (lsetxattr(path, name, xattr->value.data, xattr->value.len, 0) < 0)
            return -errno;
    }
    return 0;
}

/* Sets the owner first, because chown clears set-id bits and capabilities. */
static int set_attributes(const char *path, const struct copy_item *item)
{
    struct timespec times[] = {attr_timespec(item->atime_ns), attr_timespec(item->mtime_ns)};
    int rc = result(lchown(path, item->uid, item->gid));
    if (rc == -EPERM && geteuid() != 0)
        rc = 0;
    if (rc == 0)
        rc = set_xattrs(path, item);
    if (rc == 0 && !S_ISLNK(item->mode))
        rc = result(chmod(path, item->mode & 07777));
    if (rc == 0)
        rc = result(utimensat(AT_FDCWD, path, times, AT_SYMLINK_NOFOLLOW));
    return rc;
}

static bool disk_has(struct item_sink *sink, const struct copy_item *item)
{
    struct sink_disk *disk = (struct sink_disk *)sink;
    struct stat existing, first;
    if (join(disk->path, disk->top, item->path) < 0 || lstat(disk->path, &existing) < 0)
        return false;
    if (item->hard_link)
        return join(disk->temp_path, disk->top, item->hard_link) == 0 && lstat(disk->temp_path, &first) == 0 &&
               first.st_ino == existing.st_ino && first.st_dev == existing.st_dev;
    if ((existing.st_mode ^ item->mode) & S_IFMT || ns_of(existing.st_mtim) != item->mtime_ns)
        return false;
    return !S_ISREG(item->mode) || (uint64_t)existing.st_size == item->size;
}

static int make_dir(struct sink_disk *disk)
{
    struct stat existing;
    if (mkdir(disk->path, 0700) == 0)
        return 0;
    if (errno != EEXIST)
        return -errno;
    if (lstat(disk->path, &existing) < 0)
        return -errno;
    if (disk->path[strlen(disk->top)] == '\0' && stat(disk->path, &existing) < 0) /* the top may be a symlink */
        return -errno;
    return S_ISDIR(existing.st_mode) ? 0 : -ENOTDIR;
}

static int begin_temporary(struct sink_disk *disk)
{
    const char *slash = strrchr(disk->path, '/');
    int len = snprintf(disk->temp_path, sizeof disk->temp_path, "%.*s/.kv-%ld-%u", (int)(slash - disk->path),
                       disk->path, (long)getpid(), disk->temp_count++);
    if (len < 0 || (size_t)len >= sizeof disk->temp_path)
        return -ENAMETOOLONG;
    disk->fd = open(disk->temp_path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    return result(disk->fd);
}

/* Creates a symlink, a special file or a hard link, replacing any existing one. */
static int make_other(struct sink_disk *disk, const struct copy_item *item)
{
    if (unlink(disk->path) < 0 && errno != ENOENT)
        return -errno;
    if (item->hard_link) {
        int rc = join(disk->temp_path, disk->top, item->hard_link);
        return rc < 0 ? rc : result(link(disk->temp_path, disk->path));
    }
    int rc = S_ISLNK(item->mode) ? result(symlink(item->target, disk->path))
                                 : result(mknod(disk->path, (item->mode & S_IFMT) | 0600, item->rdev));
    return rc < 0 ? rc : set_attributes(disk->path, item);
}

static int disk_make(struct item_sink *sink, const struct copy_item *item)
{
    struct sink_disk *disk = (struct sink_disk *)sink;
    int rc = join(disk->path, disk->top, item->path);
    if (rc < 0)
        return rc;
    if (S_ISDIR(item->mode))
        return make_dir(disk);
    return S_ISREG(item->mode) && !item->hard_link ? begin_temporary(disk) : make_other(disk, item);
}

static int disk_write(struct item_sink *sink, const struct copy_item *item, uint64_t offset, struct bytes chunk)
{
    struct sink_disk *disk = (struct sink_disk *)sink;
    (void)item;
    for (size_t done = 0; done < chunk.len;) {
        ssize_t put = pwrite(disk->fd, chunk.data + done, chunk.len - done, (off_t)(offset + done));
        if (put < 0)
            return -errno;
        done += (size_t)put;
    }
    return 0;
}

static int disk_end(struct item_sink *sink, const struct copy_item *item, int rc)
{
    struct sink_disk *disk = (struct sink_disk *)sink;
    if (rc == 0)
        rc = result(ftruncate(disk->fd, (off_t)item->size));
    if (close(disk->fd) < 0 && rc == 0)
        rc = -errno;
    disk->fd = -1;
    if (rc == 0)
        rc = set_attributes(disk->temp_path, item);
    if (rc == 0)
        rc = result(rename(disk->temp_path, disk->path));
    if (rc < 0)
        unlink(disk->temp_path);
    return rc;
}

static int disk_leave(struct item_sink *sink, const struct copy_item *item)
{
    struct sink_disk *disk = (struct sink_disk *)sink;
    int rc = join(disk->path, disk->top, item->path);
    return rc < 0 ? rc : set_attributes(disk->path, item);
}

static void disk_close(struct item_sink *sink) { free(sink); }

struct item_sink *sink_disk_new(const char *path)
{
    struct sink_disk *disk = calloc(1, sizeof *disk);
    if (!disk)
        return NULL;
    disk->sink = (struct item_sink){.has = disk_has,
                                    .make = disk_make,
                                    .write = disk_write,
                                    .end = disk_end,
                                    .leave = disk_leave,
                                    .close = disk_close};
    disk->top = path;
    disk->fd = -1;
    return &disk->sink;
}
