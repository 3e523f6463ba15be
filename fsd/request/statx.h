/* Encodes the reply to FUSE_STATX (Linux 6.6), a getattr that includes the creation time.
 *
 * libfuse 3.14 does not support this request, and the installed kernel headers may predate it. The request starts like
 * FUSE_GETATTR, so store_driver.c passes it to libfuse as one and sets `wants_btime`. The reply is sent as raw bytes in
 * the layout of struct fuse_statx_out in linux/fuse.h.
 */
#ifndef KV_FSD_REQUEST_STATX_H
#define KV_FSD_REQUEST_STATX_H

#include <assert.h>
#include <stdint.h>
#include <sys/stat.h>

enum { STATX_OPCODE = 52 };

struct statx_time {
    int64_t s;
    uint32_t ns;
    int32_t reserved;
};

struct statx_reply {
    uint64_t valid_s;
    uint32_t valid_ns;
    uint32_t flags;
    uint64_t spare[2];
    uint32_t mask, block_bytes;
    uint64_t attributes;
    uint32_t nlink, uid, gid;
    uint16_t mode, spare_mode;
    uint64_t ino, size, blocks, attributes_mask;
    struct statx_time atime, btime, ctime, mtime;
    uint32_t rdev_major, rdev_minor, dev_major, dev_minor;
    uint64_t spare_end[14];
};

static_assert(sizeof(struct statx_reply) == 288, "must match struct fuse_statx_out");

struct statx_reply statx_make_reply(const struct stat *stat, struct timespec btime, double timeout_s);

#endif
