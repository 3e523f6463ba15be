/* What depends on the running kernel: its version, its settings, and its features that libfuse 3.14 does not know. */
#ifndef KV_FSD_HOST_KERNEL_H
#define KV_FSD_HOST_KERNEL_H

#include <linux/fuse.h>
#include <stdbool.h>

/* Does the kernel drop a name that it has cached as missing when it is told that the name exists now
 * (FUSE_NOTIFY_INVAL_ENTRY)? Linux 6.19 to 7.1 do not: a program that waits there for a file would never see it come.
 * `release` is utsname's (uname(2)); false where it cannot be parsed. */
bool kernel_invalidates_negative(const char *release);

/* What the kernel can do, as its message INIT says. */
struct kernel_features {
    /* A name can expire without being dropped, which would unmount what is mounted on it (Linux 6.2). */
    bool can_expire_entries;
    bool has_killpriv_v2; /* says whether a write, truncate or chown takes set-id bits off (Linux 5.11) */
};

struct kernel_features kernel_parse_init(const struct fuse_init_in *init);

/* Does this message of the kernel take set-id bits off, should the file have them? If the kernel does not say, the
 * answer is yes for each chown, and for each write or truncate by a user other than root, except a write from a
 * mapping. */
bool kernel_drops_setid(const struct kernel_features *kernel, const struct fuse_in_header *message);

/* How many seconds an answer may take before the kernel ends the mount (Linux 6.15), as /proc/sys/fs/fuse says in
 * "default_request_timeout", which a mount may replace, or in "max_request_timeout". 0: there is no limit. */
unsigned kernel_request_timeout(const char *setting);

/* How many background requests the kernel allows without an answer if we ask for `wanted`. A user who is not root gets
 * no more than the kernel thinks good for its memory. */
unsigned kernel_background_max(unsigned wanted);

/* Adds to the answer to INIT what libfuse 3.14 does not:
 *   HANDLE_KILLPRIV  we take set-id bits off by ourselves (setattr.h); version 2 if the kernel has it. Otherwise the
 *                    kernel does it by a chmod, which a user who may write to the file need not be allowed to do
 *   REQUEST_TIMEOUT  if the kernel has a default limit for answers, the longest limit instead: a mount waits for a
 *                    server that is away
 */
void kernel_complete_init(const struct kernel_features *kernel, struct fuse_init_out *reply,
                          unsigned default_timeout_s);

#endif
