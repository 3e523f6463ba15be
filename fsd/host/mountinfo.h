/* Which file systems are mounted, and where, by /proc/self/mountinfo (proc(5)); also changes the options of a mount.
 * Asks nothing of the mounts themselves, whose servers may be away. */
#ifndef KV_FSD_HOST_MOUNTINFO_H
#define KV_FSD_HOST_MOUNTINFO_H

#include "kvcore/base/errmsg.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

/* The device number, "0:39", of the file system of type fuse.kvfs at this real path. `mountinfo` is a text in the
 * format of that file. False: there is no such file system. */
bool mountinfo_find_device(const char *path, const char *mountinfo, char *ret_device, size_t device_bytes);

/* Where the file system with this device number is mounted now. `path` says where it was mounted, and changes if the
 * mount was moved or a directory above it renamed. False: it is mounted nowhere, or something else is mounted over
 * it. */
bool mountinfo_find_path(const char *device, const char *mountinfo, char *path, size_t path_bytes);

/* Where this store is mounted, or a directory in it, or a store's directory that contains it. `store` is compared with
 * what `mount` shows as the source. False: nowhere. */
bool mountinfo_find_store(const char *store, const char *mountinfo, char *ret_path, size_t path_bytes);

/* The directory below which a mount shows all of this store: what `mount --bind` takes to show it at another place.
 * False: it is mounted nowhere, or only a directory in it is. */
bool mountinfo_find_root(const char *store, const char *mountinfo, char *ret_path, size_t path_bytes);

/* The same four questions, answered from the mountinfo of now. */
bool mountinfo_current_store(const char *store, char *ret_path, size_t path_bytes);
bool mountinfo_current_root(const char *store, char *ret_path, size_t path_bytes);
bool mountinfo_current_device(const char *path, char *ret_device, size_t device_bytes);
bool mountinfo_current_path(const char *device, char *path, size_t path_bytes);

/* Calls on_directory for each path of this file system that is the source of a bind mount or has something mounted on
 * it. The path begins at the file system's root, with a slash; the root itself is omitted. */
typedef void mountinfo_dir_visitor(void *user, const char *path);
void mountinfo_visit_dirs(const char *device, const char *mountinfo, mountinfo_dir_visitor *on_directory, void *user);
/* The same for the mounts that a process sees now. */
void mountinfo_visit_process_dirs(pid_t process, const char *device, mountinfo_dir_visitor *on_directory, void *user);

/* A process in another mount namespace, such as a container's, where this store is mounted; 0: none can be seen. A copy
 * of the mount there keeps the daemon alive after an unmount here. */
pid_t mountinfo_find_namespace(const char *store, char *ret_path, size_t path_bytes);

/* The device number of the file system at `mountpoint`, as stat(2) has it; 0: it cannot be found out. */
uint64_t mountinfo_stat_device(const char *mountpoint);

/* Gives the kvfs mounted at `path` these flags of mount(2), such as MS_RDONLY, and takes all others off. Or a negative
 * code, with a sentence in `errmsg`: -EINVAL (no kvfs is mounted there), -EBUSY (a file is open for writing),
 * -EPERM. */
int mountinfo_remount(const char *path, unsigned long flags, struct errmsg *errmsg);

#endif
