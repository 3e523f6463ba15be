#include "fsd/fuse/kernel_reply.h"

#include "kvcore/base/check.h"
#include "kvcore/base/log.h"

#include <dirent.h>
#include <errno.h>
#include <inttypes.h>
#include <sys/sysmacros.h>

enum { ERRNO_MAX = 511 }; /* the kernel rejects a reply with a higher error, and its caller would wait forever */

static int send_reply(struct kernel_request *req, int error, const struct bytes *pieces, size_t count)
{
    struct kernel_conn *conn = req->conn;
    struct fuse_out_header header = {.error = -error, .unique = req->unique};
    struct iovec parts[1 + KERNEL_REPLY_PIECES_MAX];
    int used = 0;
    CHECK(count <= KERNEL_REPLY_PIECES_MAX);
    parts[used++] = (struct iovec){&header, sizeof header};
    for (size_t i = 0; i < count; i++)
        if (pieces[i].len)
            parts[used++] = (struct iovec){(void *)(uintptr_t)pieces[i].data, pieces[i].len};
    if (conn->driver->on_reply)
        conn->driver->on_reply(conn->fs, parts, used);
    int rc = conn->recorder ? conn->recorder->send_reply(req, parts, used) : kernel_conn_send(conn, parts, used);
    log_debug("FUSE reply %" PRIu64 ": error %d, %u bytes", req->unique, error, header.len);
    if (rc == -EINVAL)
        log_error("the kernel has rejected a malformed reply to FUSE opcode %u; this is a bug in kvfs", req->opcode);
    kernel_request_free(req);
    return rc;
}

static void encode_timeout(double timeout_s, uint64_t *ret_s, uint32_t *ret_ns)
{
    double clamped_s = timeout_s < 0 ? 0 : timeout_s < UINT32_MAX ? timeout_s : UINT32_MAX;
    *ret_s = (uint64_t)clamped_s;
    *ret_ns = (uint32_t)((clamped_s - (double)*ret_s) * 1e9);
}

static struct fuse_attr encode_attr(const struct stat *stat)
{
    return (struct fuse_attr){
        .ino = stat->st_ino,
        .size = (uint64_t)stat->st_size,
        .blocks = (uint64_t)stat->st_blocks,
        .atime = (uint64_t)stat->st_atim.tv_sec,
        .mtime = (uint64_t)stat->st_mtim.tv_sec,
        .ctime = (uint64_t)stat->st_ctim.tv_sec,
        .atimensec = (uint32_t)stat->st_atim.tv_nsec,
        .mtimensec = (uint32_t)stat->st_mtim.tv_nsec,
        .ctimensec = (uint32_t)stat->st_ctim.tv_nsec,
        .mode = stat->st_mode,
        .nlink = (uint32_t)stat->st_nlink,
        .uid = stat->st_uid,
        .gid = stat->st_gid,
        .rdev = (uint32_t)stat->st_rdev,
        .blksize = (uint32_t)stat->st_blksize,
    };
}

static struct fuse_entry_out encode_entry(const struct kernel_entry *entry)
{
    struct fuse_entry_out out = {.nodeid = entry->ino, .attr = encode_attr(&entry->attr)};
    encode_timeout(entry->entry_timeout_s, &out.entry_valid, &out.entry_valid_nsec);
    encode_timeout(entry->attr_timeout_s, &out.attr_valid, &out.attr_valid_nsec);
    return out;
}

static struct fuse_open_out encode_open(const struct kernel_file *file)
{
    uint32_t flags = (file->direct_io ? FOPEN_DIRECT_IO : 0) | (file->keep_cache ? FOPEN_KEEP_CACHE : 0) |
                     (file->noflush ? FOPEN_NOFLUSH : 0);
    return (struct fuse_open_out){.fh = file->fh, .open_flags = flags};
}

static struct abi_statx_time encode_time(struct timespec time)
{
    return (struct abi_statx_time){.s = time.tv_sec, .ns = (uint32_t)time.tv_nsec};
}

int kernel_reply_error(struct kernel_request *req, int error)
{
    if (error < 0 || error > ERRNO_MAX) {
        log_error("replying to FUSE opcode %u with EIO instead of the invalid errno %d; this is a bug in kvfs",
                  req->opcode, error);
        error = EIO;
    }
    return send_reply(req, error, NULL, 0);
}

int kernel_reply_data(struct kernel_request *req, const void *data, size_t len)
{
    struct bytes piece = bytes_make(data, len);
    return send_reply(req, 0, &piece, 1);
}

int kernel_reply_pieces(struct kernel_request *req, const struct bytes *pieces, size_t count)
{
    return send_reply(req, 0, pieces, count);
}

int kernel_reply_entry(struct kernel_request *req, const struct kernel_entry *entry)
{
    struct fuse_entry_out out = encode_entry(entry);
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_create(struct kernel_request *req, const struct kernel_entry *entry, const struct kernel_file *file)
{
    struct fuse_entry_out created = encode_entry(entry);
    struct fuse_open_out opened = encode_open(file);
    const struct bytes pieces[] = {bytes_make(&created, sizeof created), bytes_make(&opened, sizeof opened)};
    return send_reply(req, 0, pieces, 2);
}

int kernel_reply_open(struct kernel_request *req, const struct kernel_file *file)
{
    struct fuse_open_out out = encode_open(file);
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_attr(struct kernel_request *req, const struct stat *stat, double timeout_s)
{
    struct fuse_attr_out out = {.attr = encode_attr(stat)};
    encode_timeout(timeout_s, &out.attr_valid, &out.attr_valid_nsec);
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_statx(struct kernel_request *req, const struct stat *stat, struct timespec btime, double timeout_s)
{
    struct abi_statx_out out = {
        .mask = STATX_BASIC_STATS | STATX_BTIME,
        .block_bytes = (uint32_t)stat->st_blksize,
        .nlink = (uint32_t)stat->st_nlink,
        .uid = stat->st_uid,
        .gid = stat->st_gid,
        .mode = (uint16_t)stat->st_mode,
        .ino = stat->st_ino,
        .size = (uint64_t)stat->st_size,
        .blocks = (uint64_t)stat->st_blocks,
        .atime = encode_time(stat->st_atim),
        .btime = encode_time(btime),
        .ctime = encode_time(stat->st_ctim),
        .mtime = encode_time(stat->st_mtim),
        .rdev_major = major(stat->st_rdev),
        .rdev_minor = minor(stat->st_rdev),
    };
    encode_timeout(timeout_s, &out.valid_s, &out.valid_ns);
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_write(struct kernel_request *req, size_t written_bytes)
{
    struct fuse_write_out out = {.size = (uint32_t)written_bytes};
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_statfs(struct kernel_request *req, const struct statvfs *stat)
{
    struct fuse_kstatfs out = {
        .blocks = stat->f_blocks,
        .bfree = stat->f_bfree,
        .bavail = stat->f_bavail,
        .files = stat->f_files,
        .ffree = stat->f_ffree,
        .bsize = (uint32_t)stat->f_bsize,
        .namelen = (uint32_t)stat->f_namemax,
        .frsize = (uint32_t)stat->f_frsize,
    };
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_xattr(struct kernel_request *req, size_t size, struct bytes value)
{
    struct fuse_getxattr_out out = {.size = (uint32_t)value.len};
    if (!size)
        return kernel_reply_data(req, &out, sizeof out);
    return value.len > size ? kernel_reply_error(req, ERANGE) : kernel_reply_data(req, value.data, value.len);
}

int kernel_reply_lock(struct kernel_request *req, const struct flock *lock)
{
    struct fuse_file_lock out = {
        .start = (uint64_t)lock->l_start,
        .end = lock->l_len ? (uint64_t)lock->l_start + (uint64_t)lock->l_len - 1 : INT64_MAX,
        .type = (uint32_t)lock->l_type,
        .pid = (uint32_t)lock->l_pid,
    };
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_lseek(struct kernel_request *req, off_t offset)
{
    struct fuse_lseek_out out = {.offset = (uint64_t)offset};
    return kernel_reply_data(req, &out, sizeof out);
}

int kernel_reply_ioctl(struct kernel_request *req, const void *output, size_t len)
{
    static const struct fuse_ioctl_out success;
    const struct bytes pieces[] = {bytes_make(&success, sizeof success), bytes_make(output, len)};
    return send_reply(req, 0, pieces, 2);
}

size_t kernel_reply_encode_dirent(char *out, size_t space, struct bytes name, const struct kernel_entry *entry,
                                  uint64_t cookie, bool plus)
{
    size_t name_at = plus ? FUSE_NAME_OFFSET_DIRENTPLUS : FUSE_NAME_OFFSET;
    size_t bytes = FUSE_DIRENT_ALIGN(name_at + name.len);
    if (bytes > space)
        return bytes;
    if (plus) {
        struct fuse_entry_out lookup = encode_entry(entry);
        memcpy(out, &lookup, sizeof lookup);
    }
    struct fuse_dirent dirent = {
        .ino = entry->attr.st_ino, .off = cookie, .namelen = (uint32_t)name.len, .type = IFTODT(entry->attr.st_mode)};
    memcpy(out + name_at - FUSE_NAME_OFFSET, &dirent, FUSE_NAME_OFFSET);
    memcpy(out + name_at, name.data, name.len);
    memset(out + name_at + name.len, 0, bytes - name_at - name.len);
    return bytes;
}
