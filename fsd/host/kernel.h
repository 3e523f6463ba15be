/* Detects the running kernel's version, its FUSE settings, and the FUSE features that libfuse 3.14 does not support. */
#ifndef KV_FSD_HOST_KERNEL_H
#define KV_FSD_HOST_KERNEL_H

#include <linux/fuse.h>
#include <stdbool.h>

/* Returns whether FUSE_NOTIFY_INVAL_ENTRY invalidates a negative dentry. In Linux 6.19 to 7.1 it does not, so a program
 * that polls for a file would never see it appear. `release` is from uname(2). Returns false if it cannot be parsed. */
bool kernel_invalidates_negative(const char *release);

/* The features that the kernel announces in FUSE_INIT. */
struct kernel_features {
    /* A dentry can be expired instead of dropped (Linux 6.2). Dropping a dentry unmounts whatever is mounted on it. */
    bool can_expire_entries;
    bool has_killpriv_v2; /* a write, truncate or chown states whether it clears set-id bits (Linux 5.11) */
};

struct kernel_features kernel_parse_init(const struct fuse_init_in *init);

/* Returns whether this FUSE request must clear the file's set-id bits, if it has any. Without FUSE_HANDLE_KILLPRIV_V2,
 * returns true for every chown, and for every write or truncate by a non-root user except the write-back of a mapping.
 */
bool kernel_drops_setid(const struct kernel_features *kernel, const struct fuse_in_header *message);

/* Returns the number of seconds that a reply may take before the kernel aborts the mount (Linux 6.15), or 0 if there is
 * no limit. `setting` is a file in /proc/sys/fs/fuse: "default_request_timeout", which a mount may override, or
 * "max_request_timeout". */
unsigned kernel_request_timeout(const char *setting);

/* Returns how many background requests the kernel allows in flight if the mount asks for `wanted`. The kernel limits
 * non-root users according to the size of its memory. */
unsigned kernel_background_max(unsigned wanted);

/* Adds the flags that libfuse 3.14 omits to the reply to FUSE_INIT:
 *   HANDLE_KILLPRIV  kvfs clears set-id bits itself (setattr.h); version 2 if the kernel has it. Otherwise the
 *                    kernel sends a chmod, which may be forbidden to a user who may write to the file.
 *   REQUEST_TIMEOUT  replaces the kernel's default request timeout, if any, with the maximum, because a mount
 *                    waits for a disconnected server.
 */
void kernel_complete_init(const struct kernel_features *kernel, struct fuse_init_out *reply,
                          unsigned default_timeout_s);

#endif
