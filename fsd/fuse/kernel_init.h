/* Negotiates the features and limits of a FUSE connection (FUSE_INIT). Does no I/O. */
#ifndef KV_FSD_FUSE_KERNEL_INIT_H
#define KV_FSD_FUSE_KERNEL_INIT_H

#include "fsd/fuse/abi.h"

#include <stddef.h>

enum {
    KERNEL_MINOR_MIN = 23,     /* the oldest protocol with today's message layouts (Linux 3.15) */
    KERNEL_MINOR = 31,         /* the version that kvfs announces; later features are negotiated by flags */
    KERNEL_IO_BYTES = 1 << 20, /* the maximum size of a read or write */
    KERNEL_MESSAGE_BYTES = KERNEL_IO_BYTES + 4096, /* the maximum size of a request, with its headers */
    KERNEL_BACKGROUND_MAX = 512,                   /* readahead, write-back and direct I/O requests in flight */
};

/* The features that the kernel announces. */
struct kernel_features {
    /* A dentry can be expired instead of dropped (Linux 6.2). Dropping a dentry unmounts whatever is mounted on it. */
    bool can_expire_entries;
    /* The kernel distrusts the reply to a lookup if it has evicted the inode since the request (Linux 6.14). */
    bool detects_evictions;
    bool has_killpriv_v2;    /* a write, truncate or chown states whether it clears set-id bits (Linux 5.11) */
    bool can_skip_flush;     /* the kernel knows FOPEN_NOFLUSH (Linux 5.16) */
    bool can_map_direct;     /* a file with FOPEN_DIRECT_IO can have shared mappings (Linux 6.6) */
    bool has_direct_map_bug; /* but writes through them can be lost (before Linux 6.9) */
    bool has_setxattr_ext;   /* setting an ACL states whether it clears S_ISGID (Linux 5.13) */
    bool awaits_write_back;  /* a page stays under write-back until the reply, and is not copied (Linux 6.16) */
};

/* Returns the offset of the name in the body of a SETXATTR. */
static inline size_t kernel_init_setxattr_bytes(const struct kernel_features *features)
{
    return features->has_setxattr_ext ? sizeof(struct abi_setxattr_in)
                                      : offsetof(struct abi_setxattr_in, setxattr_flags);
}

/* The properties of the host that FUSE_INIT does not report. */
struct kernel_settings {
    unsigned page_bytes;
    bool has_default_timeout; /* the sysctl fs.fuse.default_request_timeout is set */
};

struct kernel_features kernel_init_features(const struct abi_init_in *init);

/* Returns the reply, which enables those of the flags in `wanted` that the kernel offers, and also:
 *   HANDLE_KILLPRIV  kvfs clears set-id bits itself (setattr.h); version 2 if the kernel has it. Otherwise the
 *                    kernel sends a chmod, which may be forbidden to a user who may write to the file.
 *   REQUEST_TIMEOUT  replaces the kernel's default request timeout, if any, with the maximum, because a mount
 *                    waits for a disconnected server.
 */
struct abi_init_out kernel_init_reply(const struct abi_init_in *init, const struct kernel_settings *settings,
                                      uint64_t wanted);

#endif
