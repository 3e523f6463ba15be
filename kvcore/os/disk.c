/* Implements the disk interface with system calls.
 *
 * Streams (DISK_STREAM) are written with O_DIRECT. In the page cache they would evict useful pages and count towards
 * vm.dirty_ratio, at which the kernel throttles every writer, including the log. If the file system or device rejects
 * O_DIRECT, writeback starts after each write (sync_file_range(2)), so that few dirty pages accumulate. The latency of
 * the log's small writes did not affect this choice: on ext4 none of them waited for a stream with either method.
 *
 * The calls that an event loop makes, and that can wait for a busy disk, are marked for blocking.h. Syncs are not,
 * because they run in the thread pool.
 */
#include "kvcore/os/disk.h"

#include "kvcore/base/liveness.h"
#include "kvcore/os/blocking.h"
#include "kvcore/os/clock.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/sysmacros.h>
#include <sys/uio.h>
#include <unistd.h>

struct system_disk {
    struct disk disk; /* must be first */
    int fd;           /* the directory */
};

struct system_file {
    struct disk_file file; /* must be first */
    int fd;
    bool stream;       /* opened for writing with DISK_STREAM */
    bool lacks_nowait; /* the file system rejects RWF_NOWAIT */
};

static int directory_fd(const struct disk *disk) { return ((const struct system_disk *)disk)->fd; }
static int file_fd(const struct disk_file *file) { return ((const struct system_file *)file)->fd; }
static struct system_file *file_of(struct disk_file *file) { return (struct system_file *)file; }
static int result(int rc) { return rc < 0 ? -errno : 0; }

static int open_stream(int directory, const char *name, int open_flags)
{
    int fd = openat(directory, name, open_flags | O_DIRECT, 0600);
    return fd < 0 && errno == EINVAL ? openat(directory, name, open_flags, 0600) : fd;
}

static int system_open(struct disk *disk, const char *name, unsigned flags, struct disk_file **ret_file)
{
    int open_flags = O_CLOEXEC | O_NOFOLLOW | (flags & DISK_WRITE ? O_RDWR : O_RDONLY);
    open_flags |= flags & DISK_CREATE ? O_CREAT : 0;
    open_flags |= flags & DISK_EXCLUSIVE ? O_EXCL : 0;
    open_flags |= flags & DISK_TRUNCATE ? O_TRUNC : 0;
    struct system_file *file = malloc(sizeof *file);
    if (!file)
        return -ENOMEM;
    *file = (struct system_file){.file = {disk}, .stream = flags & DISK_STREAM && flags & DISK_WRITE};
    blocking_begin();
    file->fd = file->stream ? open_stream(directory_fd(disk), name, open_flags)
                            : openat(directory_fd(disk), name, open_flags, 0600);
    blocking_end();
    if (file->fd >= 0 && !(flags & DISK_WRITE)) /* an update of the access time would wait for the journal */
        (void)fcntl(file->fd, F_SETFL, O_NOATIME);
    if (file->fd >= 0 && flags & DISK_STREAM)
        posix_fadvise(file->fd, 0, 0, POSIX_FADV_SEQUENTIAL);
    if (file->fd < 0) {
        int rc = -errno;
        free(file);
        return rc;
    }
    *ret_file = &file->file;
    return 0;
}

static void system_close(struct disk_file *file)
{
    blocking_begin();
    close(file_fd(file));
    blocking_end();
    free(file);
}

static int64_t system_read(struct disk_file *file, uint64_t offset, void *bytes, size_t length)
{
    size_t done = 0;
    while (done < length) {
        blocking_begin();
        ssize_t got = pread(file_fd(file), (char *)bytes + done, length - done, (off_t)(offset + done));
        blocking_end();
        if (got < 0 && errno == EINTR)
            continue;
        if (got < 0)
            return -errno;
        if (got == 0)
            break;
        done += (size_t)got;
    }
    return (int64_t)done;
}

/* A read that the page cache serves in part is short, and the next one tells that from the end of the file. */
static int64_t system_read_cached(struct disk_file *file, uint64_t offset, void *bytes, size_t length)
{
    size_t done = 0;
    while (done < length && !file_of(file)->lacks_nowait) {
        const struct iovec rest = {(char *)bytes + done, length - done};
        ssize_t got = preadv2(file_fd(file), &rest, 1, (off_t)(offset + done), RWF_NOWAIT);
        if (got == 0)
            return (int64_t)done;
        if (got < 0 && errno == EAGAIN)
            return -EAGAIN;
        file_of(file)->lacks_nowait = got < 0; /* as on tmpfs; system_read reports any other error */
        done += got < 0 ? 0 : (size_t)got;
    }
    return done == length ? (int64_t)done : system_read(file, offset, bytes, length);
}

/* Switches the file to buffered I/O. Returns false if it was not using O_DIRECT. */
static bool disable_direct_io(struct system_file *file)
{
    int flags = file->stream ? fcntl(file->fd, F_GETFL) : 0;
    return flags & O_DIRECT && fcntl(file->fd, F_SETFL, flags & ~O_DIRECT) == 0;
}

static int system_write(struct disk_file *file, uint64_t offset, const void *bytes, size_t length)
{
    size_t done = 0;
    while (done < length) {
        bool is_sliced = !file_of(file)->stream && length - done > LIVENESS_STEP_BYTES;
        size_t step = is_sliced ? LIVENESS_STEP_BYTES : length - done;
        blocking_begin();
        ssize_t put = pwrite(file_fd(file), (const char *)bytes + done, step, (off_t)(offset + done));
        blocking_end();
        if (put < 0 && (errno == EINTR || (errno == EINVAL && disable_direct_io(file_of(file)))))
            continue;
        if (put < 0)
            return -errno;
        if (put == 0)
            return -EIO;
        done += (size_t)put;
        liveness_report((size_t)put);
    }
    if (file_of(file)->stream) /* does nothing if no page is dirty; disk_sync will report an error */
        sync_file_range(file_fd(file), (off_t)offset, (off_t)length, SYNC_FILE_RANGE_WRITE);
    return 0;
}

static int system_allocate(struct disk_file *file, uint64_t offset, uint64_t length)
{
    int rc;
    blocking_begin();
    do
        rc = result(fallocate(file_fd(file), FALLOC_FL_KEEP_SIZE, (off_t)offset, (off_t)length));
    while (rc == -EINTR);
    blocking_end();
    return rc == -EOPNOTSUPP ? 0 : rc;
}

static int system_truncate(struct disk_file *file, uint64_t size)
{
    blocking_begin();
    int rc = result(ftruncate(file_fd(file), (off_t)size));
    blocking_end();
    return rc;
}

static int system_size(struct disk_file *file, uint64_t *ret_size)
{
    struct stat stat;
    if (fstat(file_fd(file), &stat) < 0)
        return -errno;
    *ret_size = (uint64_t)stat.st_size;
    return 0;
}

static int system_birth_time(struct disk_file *file, int64_t *ret_time_ns)
{
    struct statx stat;
    int rc = result(statx(file_fd(file), "", AT_EMPTY_PATH, STATX_BTIME, &stat));
    if (rc < 0 && rc != -ENOSYS)
        return rc;
    bool known = rc == 0 && stat.stx_mask & STATX_BTIME;
    *ret_time_ns = known ? stat.stx_btime.tv_sec * 1000000000ll + stat.stx_btime.tv_nsec : 0;
    return 0;
}

static int system_sync(struct disk_file *file) { return result(fdatasync(file_fd(file))); }

/* Waits for the previous step only after starting this one, so that the device is never idle. */
static void system_write_back(struct disk_file *file, uint64_t offset, uint64_t length)
{
    const off_t earlier = (off_t)MIN(offset, DISK_WRITE_BACK_BYTES_MAX);
    sync_file_range(file_fd(file), (off_t)offset, (off_t)length, SYNC_FILE_RANGE_WRITE);
    if (earlier)
        sync_file_range(file_fd(file), (off_t)offset - earlier, earlier, SYNC_FILE_RANGE_WAIT_BEFORE);
}

static bool system_is_removed(struct disk_file *file)
{
    struct statx info;
    return statx(file_fd(file), "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_NLINK, &info) == 0 &&
           info.stx_mask & STATX_NLINK && info.stx_nlink == 0;
}

static int system_rename(struct disk *disk, const char *from, const char *to)
{
    blocking_begin();
    int rc = result(renameat(directory_fd(disk), from, directory_fd(disk), to));
    blocking_end();
    return rc;
}

static int system_remove(struct disk *disk, const char *name)
{
    blocking_begin();
    int rc = result(unlinkat(directory_fd(disk), name, 0));
    blocking_end();
    return rc;
}

static int system_list(struct disk *disk, disk_on_name *on_name, void *user)
{
    int fd = openat(directory_fd(disk), ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    if (!dir) {
        int rc = -errno;
        if (fd >= 0)
            close(fd);
        return rc;
    }
    const struct dirent *entry;
    while (errno = 0, (entry = readdir(dir)))
        if (entry->d_type != DT_DIR)
            on_name(entry->d_name, user);
    int rc = -errno;
    closedir(dir);
    return rc;
}

static int system_sync_names(struct disk *disk) { return result(fsync(directory_fd(disk))); }

static uint64_t system_free_bytes(struct disk *disk)
{
    struct statvfs stat;
    return fstatvfs(directory_fd(disk), &stat) == 0 ? (uint64_t)stat.f_bavail * stat.f_frsize : UINT64_MAX;
}

/* Returns the id of the directory's mount, which the kernel never reuses (statx(2), Linux 6.8), or 0 if unavailable. */
static uint64_t unique_mount_id(const struct disk *disk)
{
    enum { MOUNT_ID_UNIQUE = 0x4000, AT_MOUNT_ID = 144 / 8 }; /* missing from older headers */
    union {
        struct statx stat;
        uint64_t words[sizeof(struct statx) / 8];
    } found;
    if (statx(directory_fd(disk), "", AT_EMPTY_PATH, MOUNT_ID_UNIQUE, &found.stat) < 0)
        return 0;
    return found.stat.stx_mask & MOUNT_ID_UNIQUE ? found.words[AT_MOUNT_ID] : 0;
}

/* Returns an id that all mounts of the directory's file system share until the last one ends, or 0 if unavailable. For
 * that time, ext4 and XFS have a directory in sysfs, whose inode number the kernel does not reuse. */
static uint64_t superblock_id(const struct disk *disk)
{
    static const char *const types[] = {"ext4", "xfs"};
    char path[PATH_MAX], device[PATH_MAX] = "";
    struct stat found;
    if (fstat(directory_fd(disk), &found) < 0)
        return 0;
    snprintf(path, sizeof path, "/sys/dev/block/%u:%u", major(found.st_dev), minor(found.st_dev));
    const char *name = readlink(path, device, sizeof device - 1) < 0 ? NULL : strrchr(device, '/');
    for (size_t i = 0; name && i < sizeof types / sizeof *types; i++) {
        snprintf(path, sizeof path, "/sys/fs/%s%.255s", types[i], name);
        if (stat(path, &found) == 0)
            return ~(uint64_t)found.st_ino; /* differs from each mount id */
    }
    return 0;
}

/* Combines the kernel's boot id (random(4)) with an id of the file system, because an unplugged disk loses unsynced
 * data without a reboot. The mount id is the second choice: a container or a systemd service gets new mounts at each
 * start, so a killed process would look like a power failure. */
static uint64_t system_boot_id(struct disk *disk)
{
    uint64_t superblock = superblock_id(disk), file_system = superblock ? superblock : unique_mount_id(disk);
    unsigned long long high = 0, low = 0;
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
    if (!file)
        return 0;
    int found = fscanf(file, "%8llx-%*x-%*x-%*x-%*4x%8llx", &high, &low);
    fclose(file);
    return found == 2 ? (high << 32 | low) ^ file_system * 0x9e3779b97f4a7c15ull : 0;
}

static void system_free(struct disk *disk)
{
    close(directory_fd(disk));
    free(disk);
}

static const struct disk_ops system_ops = {
    .open = system_open,
    .close = system_close,
    .read = system_read,
    .read_cached = system_read_cached,
    .write_back = system_write_back,
    .is_removed = system_is_removed,
    .write = system_write,
    .allocate = system_allocate,
    .truncate = system_truncate,
    .size = system_size,
    .birth_time = system_birth_time,
    .sync = system_sync,
    .rename = system_rename,
    .remove = system_remove,
    .list = system_list,
    .sync_names = system_sync_names,
    .free_bytes = system_free_bytes,
    .boot_id = system_boot_id,
    .free = system_free,
};

int disk_system(const char *path, struct disk **ret_disk)
{
    struct system_disk *disk = malloc(sizeof *disk);
    if (!disk)
        return -ENOMEM;
    *disk = (struct system_disk){.disk = {.ops = &system_ops}, .fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)};
    if (disk->fd < 0) {
        int rc = -errno;
        free(disk);
        return rc;
    }
    *ret_disk = &disk->disk;
    return 0;
}

void disk_free(struct disk *disk)
{
    if (disk)
        disk->ops->free(disk);
}

int disk_open(struct disk *disk, const char *name, unsigned flags, struct disk_file **ret_file)
{
    return disk->ops->open(disk, name, flags, ret_file);
}

void disk_close(struct disk_file *file)
{
    if (file)
        file->disk->ops->close(file);
}

int64_t disk_read(struct disk_file *file, uint64_t offset, void *bytes, size_t length)
{
    return file->disk->ops->read(file, offset, bytes, length);
}

int64_t disk_read_cached(struct disk_file *file, uint64_t offset, void *bytes, size_t length)
{
    const struct disk_ops *ops = file->disk->ops;
    return (ops->read_cached ? ops->read_cached : ops->read)(file, offset, bytes, length);
}

/* Returns the call's entry in disk->calls, or NULL if older calls occupy all entries. */
static _Atomic uint64_t *begin_call(struct disk *disk)
{
    uint64_t number = atomic_fetch_add(&disk->call_count, 1) + 1;
    for (int i = 0; i < DISK_TRACKED_CALLS; i++) {
        uint64_t unused = 0;
        if (atomic_compare_exchange_strong(&disk->calls[i], &unused, number))
            return &disk->calls[i];
    }
    return NULL;
}

static int end_call(_Atomic uint64_t *entry, int rc)
{
    if (entry)
        atomic_store_explicit(entry, 0, memory_order_release);
    return rc;
}

uint64_t disk_oldest_call(const struct disk *disk)
{
    uint64_t oldest = 0;
    for (int i = 0; i < DISK_TRACKED_CALLS; i++) {
        uint64_t number = atomic_load(&disk->calls[i]);
        if (number && (!oldest || number < oldest))
            oldest = number;
    }
    return oldest;
}

int disk_write(struct disk_file *file, uint64_t offset, const void *bytes, size_t length)
{
    _Atomic uint64_t *call = begin_call(file->disk);
    return end_call(call, file->disk->ops->write(file, offset, bytes, length));
}

int disk_allocate(struct disk_file *file, uint64_t offset, uint64_t length)
{
    _Atomic uint64_t *call = begin_call(file->disk);
    return end_call(call, file->disk->ops->allocate(file, offset, length));
}

int disk_truncate(struct disk_file *file, uint64_t size) { return file->disk->ops->truncate(file, size); }
int disk_size(struct disk_file *file, uint64_t *ret_size) { return file->disk->ops->size(file, ret_size); }
int disk_birth_time(struct disk_file *file, int64_t *ret_time_ns)
{
    return file->disk->ops->birth_time(file, ret_time_ns);
}

int disk_sync(struct disk_file *file)
{
    _Atomic uint64_t *call = begin_call(file->disk);
    return end_call(call, file->disk->ops->sync(file));
}

/* Each step costs CPU time, so the steps grow while the device finishes them at once. Two steps are in its queue, and
 * other requests wait behind them. Each call starts with short steps, because a disk's speed can change at any time. */
void disk_write_back(struct disk_file *file, uint64_t from, uint64_t to)
{
    enum { FAST_STEP_NS = 1000000 };
    uint64_t step_bytes = DISK_WRITE_BACK_BYTES_MIN;
    for (uint64_t at = from; file->disk->ops->write_back && at < to;) {
        uint64_t length = MIN(step_bytes, to - at);
        int64_t start_ns = clock_now_ns();
        _Atomic uint64_t *call = begin_call(file->disk);
        file->disk->ops->write_back(file, at, length);
        end_call(call, 0);

        /* The first step waits only for earlier calls, whose steps may have ended long ago. */
        bool is_fast = at > from && clock_now_ns() - start_ns < FAST_STEP_NS;
        step_bytes =
            is_fast ? MIN(4 * step_bytes, DISK_WRITE_BACK_BYTES_MAX) : MAX(step_bytes / 2, DISK_WRITE_BACK_BYTES_MIN);
        at += length;
    }
}

bool disk_is_removed(struct disk_file *file)
{
    return file->disk->ops->is_removed && file->disk->ops->is_removed(file);
}

int disk_rename(struct disk *disk, const char *from, const char *to) { return disk->ops->rename(disk, from, to); }
int disk_remove(struct disk *disk, const char *name) { return disk->ops->remove(disk, name); }

int disk_remove_if_exists(struct disk *disk, const char *name)
{
    int rc = disk_remove(disk, name);
    return rc == -ENOENT ? 0 : rc;
}

int disk_list(struct disk *disk, disk_on_name *on_name, void *user) { return disk->ops->list(disk, on_name, user); }

int disk_sync_names(struct disk *disk)
{
    _Atomic uint64_t *call = begin_call(disk);
    return end_call(call, disk->ops->sync_names(disk));
}

uint64_t disk_free_bytes(struct disk *disk) { return disk->ops->free_bytes(disk); }
uint64_t disk_boot_id(struct disk *disk) { return disk->ops->boot_id(disk); }
