/* The source that reads a local directory, in name order, with fts(3). It finds holes with lseek(2) SEEK_DATA, and
 * xattrs with llistxattr(2), including POSIX ACLs in the kernel's format. It also descends into other file systems
 * mounted below the directory.
 */
#include "kvcore/cli/copy/copy.h"

#include "kvcore/base/error.h"
#include "kvcore/cli/copy/id_paths.h"
#include "kvcore/cli/copy/self_copy.h"
#include "kvcore/tree/dir_policy.h"

#include <fcntl.h>
#include <fts.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

enum { READ_CHUNK_BYTES = 1 << 20, XATTRS_MAX = 1024 };

struct source_disk {
    struct item_source source; /* must be first */
    struct cli *cli;
    const char *top;
    const char *destination; /* key to skip; NULL once `skipped` is set, or if there is none */
    dev_t mount;             /* the device of the store's mount */
    uint64_t skipped;        /* id of the directory to skip on that mount, or 0 */
    FTS *fts;
    const FTSENT *entry;
    char target[SYMLINK_BYTES_MAX + 1];
    struct id_paths links;
    struct item_xattr xattrs[XATTRS_MAX];
    char names[XATTR_TOTAL_BYTES_MAX], values[XATTR_TOTAL_BYTES_MAX];
    char chunk[READ_CHUNK_BYTES];
    int fd;
    off_t offset, hole; /* file offsets of the next read and of the end of the current extent */
};

static int by_name(const FTSENT **a, const FTSENT **b) { return strcmp((*a)->fts_name, (*b)->fts_name); }

static int64_t ns_of(struct timespec time) { return time.tv_sec * 1000000000 + time.tv_nsec; }

static int begin(struct source_disk *disk, struct copy *copy)
{
    char *paths[] = {(char *)disk->top, NULL};
    struct stat stat_top;
    int rc = stat(disk->top, &stat_top) < 0 ? -errno : S_ISDIR(stat_top.st_mode) ? 0 : -ENOTDIR;
    if (rc == 0)
        disk->fts = fts_open(paths, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, by_name);
    if (rc == 0 && !disk->fts)
        rc = -errno;
    if (rc < 0)
        cli_error(copy->cli, "%s: %s (%s)", disk->top, error_text(rc), error_name(rc));
    return rc;
}

/* Returns the entry's path relative to the top. */
static const char *path_of(const struct source_disk *disk, const FTSENT *entry)
{
    const char *path = entry->fts_path + strlen(disk->top);
    while (*path == '/')
        path++;
    return path;
}

static int fill_item(struct source_disk *disk, struct copy_item *item)
{
    const FTSENT *entry = disk->entry;
    const struct stat *stat = entry->fts_statp;
    *item = (struct copy_item){
        .path = path_of(disk, entry),
        .mode = stat->st_mode,
        .uid = stat->st_uid,
        .gid = stat->st_gid,
        .size = S_ISREG(stat->st_mode) ? (uint64_t)stat->st_size : 0,
        .rdev = stat->st_rdev,
        .atime_ns = ns_of(stat->st_atim),
        .mtime_ns = ns_of(stat->st_mtim),
    };
    if (S_ISLNK(stat->st_mode)) {
        ssize_t len = readlink(entry->fts_accpath, disk->target, sizeof disk->target - 1);
        if (len < 0)
            return -errno;
        disk->target[len] = '\0';
        item->target = disk->target;
    }
    if (!S_ISDIR(stat->st_mode) && stat->st_nlink > 1)
        item->hard_link = id_paths_find_or_add(&disk->links, stat->st_dev, stat->st_ino, item->path);
    return 0;
}

/* Finds the directory to skip. Called once the sink has created the top of the copy. */
static void find_skipped(struct source_disk *disk)
{
    struct kv_attr attr;
    struct stat top;
    if (self_copy_inode_id(disk->cli, disk->top) && cli_stat(disk->cli, disk->destination, KV_OPT_FOLLOW, &attr) == 0 &&
        stat(disk->top, &top) == 0) {
        disk->mount = top.st_dev;
        disk->skipped = attr.id;
    }
    disk->destination = NULL;
}

static bool is_skipped(const struct source_disk *disk)
{
    const struct stat *stat = disk->entry->fts_statp;
    return disk->skipped && disk->entry->fts_level > 0 && stat->st_ino == disk->skipped && stat->st_dev == disk->mount;
}

static int disk_next(struct item_source *source, struct copy *copy, struct copy_item *ret_item)
{
    struct source_disk *disk = (struct source_disk *)source;
    int rc = 0;
    if (!disk->fts)
        rc = begin(disk, copy);
    else if (disk->destination)
        find_skipped(disk);
    if (rc < 0)
        return rc;
    for (;;) {
        errno = 0;
        disk->entry = fts_read(disk->fts);
        if (!disk->entry)
            return errno ? -errno : 0;
        switch (disk->entry->fts_info) {
        case FTS_DP:
            continue;
        case FTS_DNR:
        case FTS_ERR:
        case FTS_NS:
            copy_report_error(copy, path_of(disk, disk->entry), -disk->entry->fts_errno, NULL);
            continue;
        }
        if (is_skipped(disk)) {
            copy_report_error(copy, path_of(disk, disk->entry), -EINVAL, SELF_COPY_MESSAGE);
            fts_set(disk->fts, (FTSENT *)disk->entry, FTS_SKIP);
            continue;
        }
        rc = fill_item(disk, ret_item);
        if (rc == 0)
            return 1;
        copy_report_error(copy, path_of(disk, disk->entry), rc, NULL);
    }
}

/* Returns whether `name` is a virtual xattr of a kvfs mount. */
static bool is_virtual_xattr(const char *name)
{
    return strncmp(name, "user.kv.", 8) == 0 && !dir_policy_is_setting(bytes_of(name));
}

static int find_xattrs(struct source_disk *disk, struct copy_item *item)
{
    const char *path = disk->entry->fts_accpath;
    ssize_t names = llistxattr(path, disk->names, sizeof disk->names);
    if (names < 0)
        return errno == ENOTSUP ? 0 : -errno;
    size_t used = 0, count = 0;
    for (const char *name = disk->names; name < disk->names + names; name += strlen(name) + 1) {
        if (is_virtual_xattr(name))
            continue;
        ssize_t len = lgetxattr(path, name, disk->values + used, sizeof disk->values - used);
        if (len < 0 && errno == ENODATA)
            continue;
        if (len < 0)
            return -errno;
        if (count == XATTRS_MAX)
            return -E2BIG;
        disk->xattrs[count++] = (struct item_xattr){bytes_of(name), bytes_make(disk->values + used, (size_t)len)};
        used += (size_t)len;
    }
    item->xattrs = disk->xattrs;
    item->xattr_count = count;
    return 0;
}

static int disk_open(struct item_source *source, struct copy_item *item)
{
    struct source_disk *disk = (struct source_disk *)source;
    if (disk->fd >= 0)
        close(disk->fd);
    disk->fd = -1;
    disk->offset = disk->hole = 0;
    if (S_ISREG(item->mode)) {
        disk->fd = open(disk->entry->fts_accpath, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
        if (disk->fd < 0)
            return -errno;
    }
    return find_xattrs(disk, item);
}

/* Reads up to the size that the file had when it was listed. The next import copies any bytes appended since. */
static int disk_read(struct item_source *source, const struct copy_item *item, uint64_t *ret_offset,
                     struct bytes *ret_chunk)
{
    struct source_disk *disk = (struct source_disk *)source;
    off_t size = (off_t)item->size;
    if (disk->offset == disk->hole) {
        disk->offset = lseek(disk->fd, disk->hole, SEEK_DATA);
        disk->hole = disk->offset < 0 ? -1 : lseek(disk->fd, disk->offset, SEEK_HOLE);
        if (disk->hole < 0)
            return errno == ENXIO ? 0 : -errno;
    }
    if (disk->hole > size)
        disk->hole = size;
    if (disk->offset >= disk->hole)
        return 0;
    off_t left = disk->hole - disk->offset;
    ssize_t got = pread(disk->fd, disk->chunk, left < READ_CHUNK_BYTES ? (size_t)left : READ_CHUNK_BYTES, disk->offset);
    if (got < 0)
        return -errno;
    *ret_offset = (uint64_t)disk->offset;
    *ret_chunk = bytes_make(disk->chunk, (size_t)got);
    disk->offset += got;
    return got > 0;
}

static void disk_close(struct item_source *source)
{
    struct source_disk *disk = (struct source_disk *)source;
    if (disk->fd >= 0)
        close(disk->fd);
    if (disk->fts)
        fts_close(disk->fts);
    id_paths_close(&disk->links);
    free(disk);
}

struct item_source *source_disk_new(struct cli *cli, const char *path, const char *destination)
{
    struct source_disk *disk = calloc(1, sizeof *disk);
    if (!disk)
        return NULL;
    disk->source = (struct item_source){.next = disk_next, .open = disk_open, .read = disk_read, .close = disk_close};
    disk->cli = cli;
    disk->top = path;
    disk->destination = destination;
    disk->fd = -1;
    return &disk->source;
}
