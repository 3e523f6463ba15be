/* Detects the running kernel's version and settings. */
#ifndef KV_FSD_HOST_KERNEL_H
#define KV_FSD_HOST_KERNEL_H

/* Returns whether FUSE_NOTIFY_INVAL_ENTRY invalidates a negative dentry. In Linux 6.19 to 7.1 it does not, so a program
 * that polls for a file would never see it appear. `release` is from uname(2). Returns false if it cannot be parsed. */
bool kernel_invalidates_negative(const char *release);

/* Returns whether a cached read(2) may return at most the size that the file had at the start of the call. Linux 7.3
 * does that, and 6.18 does not. The versions between them are untested, so the result is true for those too. */
bool kernel_limits_read_to_first_size(const char *release);

/* Returns the number of seconds that a reply may take before the kernel aborts the mount (Linux 6.15), or 0 if there is
 * no limit. `setting` is a file in /proc/sys/fs/fuse: "default_request_timeout", which a mount may override, or
 * "max_request_timeout". */
unsigned kernel_request_timeout(const char *setting);

/* Returns how many background requests the kernel allows in flight if the mount asks for `wanted`. The kernel limits
 * non-root users according to the size of its memory. */
unsigned kernel_background_max(unsigned wanted);

/* Returns whether a sysctl such as /proc/sys/fs/protected_regular is certainly 0. */
bool kernel_has_disabled(const char *path);

/* Returns whether SELinux is enabled and has a policy. Otherwise mount(2) rejects SELinux's options. */
bool kernel_has_selinux(void);

#endif
