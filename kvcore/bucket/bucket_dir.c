/* A bucket in a directory. Each object is a file below PATH/kvfs-STORE, with the bytes alone.
 *
 * Every call opens kvfs-STORE by its path, and no descriptor stays open. The node therefore notices when the disk is
 * unmounted, and does not prevent that.
 */
#include "kvcore/bucket/bucket.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>
#include <xxhash.h>

enum { NAME_BYTES = BUCKET_NAME_BYTES, DIR_FLAGS = O_RDONLY | O_DIRECTORY | O_CLOEXEC };

/* A file takes at least one block. More bytes in flight would delay the log on a disk that it shares. */
static const struct bucket_limits dir_limits = {
    .file_bytes_min = 4096, .upload_bytes_max = 4 << 20, .deletions_max = 1, .read_ahead_max = 4};

struct bucket_dir {
    struct bucket bucket; /* must be first */
    char path[PATH_MAX], store_path[PATH_MAX + NAME_BYTES], data_dir[PATH_MAX];
    _Atomic bool is_durable[BUCKET_PARTITIONS]; /* the partition's name has been synced */
};

static struct bucket_dir *dir_of(struct bucket *bucket) { return (struct bucket_dir *)bucket; }

/* ext4 reports a wrong checksum of its own metadata with EBADMSG, which must not look like a damaged object. */
static int last_error(void) { return errno == EBADMSG ? -EIO : -errno; }
static int result(int rc) { return rc < 0 ? last_error() : 0; }

/* --- the store's directory --- */

static int read_ids(DIR *stream, unsigned partition, struct buf *ids)
{
    const struct dirent *entry;
    while (errno = 0, (entry = readdir(stream)))
        if (bucket_add_listed(ids, partition, bytes_of(entry->d_name)) < 0)
            return -ENOMEM;
    return last_error();
}

static int list_partition(int store_fd, unsigned partition, struct buf *ids)
{
    char name[NAME_BYTES];
    snprintf(name, sizeof name, "%02x", partition);
    int fd = openat(store_fd, name, DIR_FLAGS);
    if (fd < 0)
        return errno == ENOENT ? 0 : last_error();

    DIR *stream = fdopendir(fd);
    int rc = stream ? read_ids(stream, partition, ids) : last_error();
    if (stream)
        closedir(stream);
    else
        close(fd);
    return rc;
}

/* Returns a descriptor of the store's directory, or a negative error. */
static int open_store(const struct bucket_dir *dir)
{
    int fd = open(dir->store_path, DIR_FLAGS);
    return fd >= 0 ? fd : errno == ENOENT ? -ENODEV : last_error();
}

static int sync_dir(int parent_fd, const char *path)
{
    int fd = openat(parent_fd, path, DIR_FLAGS);
    if (fd < 0)
        return last_error();
    int rc = result(fsync(fd));
    close(fd);
    return rc;
}

/* Creates a directory unless it exists, and syncs its name. */
static int make_dir(const char *path)
{
    char parent[PATH_MAX + 2 * NAME_BYTES];
    if (mkdir(path, 0700) < 0 && errno != EEXIST)
        return last_error();
    snprintf(parent, sizeof parent, "%s/..", path);
    return sync_dir(AT_FDCWD, parent);
}

/* Two new file systems may assign the same inode number, and the hosts of an NFS mount differ in its device number. */
static int hash_dir(const char *path, uint64_t *ret_hash)
{
    struct statx found;
    if (statx(AT_FDCWD, path, 0, STATX_INO | STATX_BTIME, &found) < 0)
        return last_error();

    uint64_t identity[] = {found.stx_ino, 0, 0};
    if (found.stx_mask & STATX_BTIME) {
        identity[1] = (uint64_t)found.stx_btime.tv_sec;
        identity[2] = found.stx_btime.tv_nsec;
    }
    *ret_hash = XXH3_64bits(identity, sizeof identity);
    return 0;
}

/* The node may lack the permission to open the parent of a bucket that the operator has created. */
static int dir_create(struct bucket *bucket, uint64_t *ret_hash)
{
    const struct bucket_dir *dir = dir_of(bucket);
    int rc = access(dir->path, F_OK) == 0 ? 0 : make_dir(dir->path);
    if (rc == 0)
        rc = make_dir(dir->store_path);
    return rc < 0 ? rc : hash_dir(dir->store_path, ret_hash);
}

/* --- put --- */

/* If the log shares the disk, a full bucket would otherwise make the store reject all writes. */
static int check_space(const struct bucket_dir *dir, int store_fd, uint64_t bytes)
{
    struct statvfs space;
    struct stat own, log;
    if (fstatvfs(store_fd, &space) < 0 || (uint64_t)space.f_bavail * space.f_frsize >= bytes)
        return 0;
    bool shares_disk = fstat(store_fd, &own) == 0 && stat(dir->data_dir, &log) == 0 && own.st_dev == log.st_dev;
    return shares_disk ? -ENOSPC : 0;
}

static int make_partition(struct bucket_dir *dir, int store_fd, const char *name, unsigned partition)
{
    int rc = result(mkdirat(store_fd, name, 0700));
    if (rc < 0 && rc != -EEXIST)
        return rc;

    /* Another thread may have created the directory, and not have synced its name yet. */
    if (rc == -EEXIST && dir->is_durable[partition])
        return 0;
    rc = result(fsync(store_fd));
    dir->is_durable[partition] = rc == 0;
    return rc;
}

static int write_file(int store_fd, const char *name, struct bytes data, bool may_replace)
{
    int fd = openat(store_fd, name, O_WRONLY | O_CREAT | O_CLOEXEC | (may_replace ? O_NOFOLLOW : O_EXCL), 0600);
    if (fd < 0)
        return last_error();

    int rc = 0;
    for (size_t done = 0; rc == 0 && done < data.len;) {
        ssize_t written = write(fd, data.data + done, data.len - done);
        if (written > 0)
            done += (size_t)written;
        else if (written == 0 || errno != EINTR)
            rc = written == 0 ? -EIO : last_error();
    }

    /* With O_TRUNC, a reader could find `owner` empty, and a full disk could leave it so. */
    if (rc == 0 && may_replace)
        rc = result(ftruncate(fd, (off_t)data.len));
    if (rc == 0)
        rc = result(fdatasync(fd));
    return close(fd) < 0 && rc == 0 ? last_error() : rc;
}

/* A partial file needs no temporary name: nothing refers to it, so it is deleted like any other garbage. */
static int put_in_partition(struct bucket_dir *dir, int store_fd, const char *name, struct bytes data)
{
    char partition[NAME_BYTES];
    snprintf(partition, sizeof partition, "%.2s", name);
    int rc = make_partition(dir, store_fd, partition, (unsigned)strtoul(partition, NULL, 16));
    if (rc == 0)
        rc = write_file(store_fd, name, data, false);
    return rc < 0 ? rc : sync_dir(store_fd, partition);
}

/* Needs a temporary name, because an empty `owner` would read as the operator's sign that the objects are lost. */
static int create_at_top(int store_fd, const char *name, struct bytes data)
{
    char temp_name[NAME_BYTES + sizeof ".new"];
    snprintf(temp_name, sizeof temp_name, "%s.new", name);
    int rc = write_file(store_fd, temp_name, data, true);
    if (rc == 0)
        rc = result(renameat(store_fd, temp_name, store_fd, name));
    if (rc < 0)
        unlinkat(store_fd, temp_name, 0);
    return rc;
}

/* An existing file is rewritten in place, which usually needs no free space. */
static int put_at_top(int store_fd, const char *name, struct bytes data)
{
    bool is_new = faccessat(store_fd, name, F_OK, 0) < 0 && errno == ENOENT;
    int rc = is_new ? create_at_top(store_fd, name, data) : write_file(store_fd, name, data, true);
    return rc < 0 ? rc : result(fsync(store_fd));
}

static int dir_put(struct bucket *bucket, const char *name, struct bytes data, uint64_t log_bytes,
                   struct errmsg *errmsg)
{
    (void)errmsg;
    int store_fd = open_store(dir_of(bucket));
    if (store_fd < 0)
        return store_fd;

    int rc = check_space(dir_of(bucket), store_fd, data.len + log_bytes);
    if (rc == 0)
        rc = strchr(name, '/') ? put_in_partition(dir_of(bucket), store_fd, name, data)
                               : put_at_top(store_fd, name, data);
    close(store_fd);
    return rc;
}

/* --- get --- */

/* Asks for one more byte, which only a file that is too long has. */
static int read_file(int fd, char *ret_data, size_t length)
{
    for (size_t done = 0;;) {
        char extra;
        const struct iovec parts[] = {{ret_data + done, length - done}, {&extra, 1}};
        ssize_t got = readv(fd, parts, 2);
        if (got < 0 && errno != EINTR)
            return last_error();
        done += got < 0 ? 0 : (size_t)got;
        if (got == 0 || done >= length)
            return done == length ? 0 : -EBADMSG;
    }
}

static int dir_get(struct bucket *bucket, const char *name, char *ret_data, size_t length, struct errmsg *errmsg)
{
    (void)errmsg;
    int store_fd = open_store(dir_of(bucket));
    if (store_fd < 0)
        return store_fd;

    /* An update of the access time would wait for the journal. Only the file's owner may suppress it. */
    int fd = openat(store_fd, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NOATIME);
    if (fd < 0 && errno == EPERM)
        fd = openat(store_fd, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    int rc = fd < 0 ? last_error() : read_file(fd, ret_data, length);

    if (fd >= 0)
        close(fd);
    close(store_fd);
    return rc;
}

/* --- remove and list --- */

static int dir_remove(struct bucket *bucket, const char *name, struct errmsg *errmsg)
{
    (void)errmsg;
    int store_fd = open_store(dir_of(bucket));
    if (store_fd < 0)
        return store_fd;

    int rc = result(unlinkat(store_fd, name, 0));
    close(store_fd);
    return rc == -ENOENT ? 0 : rc;
}

static int dir_list(struct bucket *bucket, unsigned partition, struct buf *ids, struct errmsg *errmsg)
{
    (void)errmsg;
    int store_fd = open_store(dir_of(bucket));
    if (store_fd < 0)
        return store_fd;

    int rc = list_partition(store_fd, partition, ids);
    close(store_fd);
    return rc;
}

/* --- lifecycle --- */

static void dir_free(struct bucket *bucket) { free(dir_of(bucket)); }

static const struct bucket_ops dir_ops = {
    .create = dir_create, .put = dir_put, .get = dir_get, .remove = dir_remove, .list = dir_list, .free = dir_free};

struct bucket *bucket_dir_new(const char *path, uint64_t store_id, const char *data_dir)
{
    struct bucket_dir *dir = calloc(1, sizeof *dir);
    if (!dir)
        return NULL;

    snprintf(dir->path, sizeof dir->path, "%s", path);
    snprintf(dir->store_path, sizeof dir->store_path, "%s/kvfs-%016" PRIx64, dir->path, store_id);
    snprintf(dir->data_dir, sizeof dir->data_dir, "%s", data_dir);
    dir->bucket =
        (struct bucket){.ops = &dir_ops, .location = dir->store_path, .limits = dir_limits, .can_be_unmounted = true};
    return &dir->bucket;
}
