/* The FUSE protocol as linux/fuse.h defines it, completed with the parts that kvfs uses and older kernel headers lack.
 * The running kernel decides which features a mount has; the headers that kvfs was built with do not.
 *
 * Structs that are missing from older headers, or have other fields there, are defined here under the prefix abi_.
 */
#ifndef KV_FSD_FUSE_ABI_H
#define KV_FSD_FUSE_ABI_H

#include <assert.h>
#include <linux/fuse.h>
#include <stdint.h>

/* linux/fuse.h declares these in enums, which the preprocessor cannot test. The macros hide the enumerators. */
#define FUSE_SYNCFS             50
#define FUSE_TMPFILE            51
#define FUSE_STATX              52
#define FUSE_COPY_FILE_RANGE_64 53
#define FUSE_NOTIFY_INC_EPOCH   8

#ifndef FUSE_HANDLE_KILLPRIV_V2
#define FUSE_HANDLE_KILLPRIV_V2 (1 << 28)
#define FUSE_WRITE_KILL_SUIDGID (1 << 2)
#define FATTR_KILL_SUIDGID      (1 << 11)
#endif
#ifndef FUSE_SETXATTR_EXT
#define FUSE_SETXATTR_EXT           (1 << 29)
#define FUSE_SETXATTR_ACL_KILL_SGID (1 << 0)
#endif
#ifndef FUSE_INIT_EXT
#define FUSE_INIT_EXT (1 << 30)
#endif
#ifndef FUSE_HAS_EXPIRE_ONLY
#define FUSE_HAS_EXPIRE_ONLY (1ULL << 35)
#endif
#ifndef FUSE_DIRECT_IO_ALLOW_MMAP
#define FUSE_DIRECT_IO_ALLOW_MMAP (1ULL << 36)
#endif
#ifndef FUSE_REQUEST_TIMEOUT
#define FUSE_REQUEST_TIMEOUT (1ULL << 42)
#endif
#ifndef FUSE_EXPIRE_ONLY
#define FUSE_EXPIRE_ONLY (1 << 0)
#endif
#ifndef FOPEN_NOFLUSH
#define FOPEN_NOFLUSH (1 << 5)
#endif

struct abi_init_in {
    uint32_t major, minor, max_readahead, flags;
    uint32_t flags2; /* present only with FUSE_INIT_EXT */
};

struct abi_init_out {
    uint32_t major, minor, max_readahead, flags;
    uint16_t max_background, congestion_threshold;
    uint32_t max_write, time_gran;
    uint16_t max_pages, map_alignment;
    uint32_t flags2, max_stack_depth;
    uint16_t request_timeout, unused[11];
};

struct abi_setxattr_in {
    uint32_t size, flags;
    uint32_t setxattr_flags, padding; /* present only with FUSE_SETXATTR_EXT */
};

struct abi_inval_entry_out {
    uint64_t parent;
    uint32_t namelen, flags;
};

struct abi_statx_time {
    int64_t s;
    uint32_t ns;
    int32_t reserved;
};

struct abi_statx_out {
    uint64_t valid_s;
    uint32_t valid_ns;
    uint32_t flags;
    uint64_t spare[2];
    uint32_t mask, block_bytes;
    uint64_t attributes;
    uint32_t nlink, uid, gid;
    uint16_t mode, spare_mode;
    uint64_t ino, size, blocks, attributes_mask;
    struct abi_statx_time atime, btime, ctime, mtime;
    uint32_t rdev_major, rdev_minor, dev_major, dev_minor;
    uint64_t spare_end[14];
};

static_assert(sizeof(struct abi_init_out) == 64, "must match struct fuse_init_out");
static_assert(sizeof(struct abi_statx_out) == 288, "must match struct fuse_statx_out");

#endif
