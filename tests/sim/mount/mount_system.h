/* Replaces the functions through which kvfs uses its host. Its calls on its own mount go to the kernel model. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_SYSTEM_H
#define KV_TESTS_SIM_MOUNT_MOUNT_SYSTEM_H

/* Closes the files that killed threads have left open on their mounts. */
void system_close_orphaned_files(void);

struct vfs_file;

/* The descriptors of kvfs's threads, which inode_probe_close closes. */
int system_add_descriptor(struct vfs_file *file);
struct vfs_file *system_find_descriptor(int fd);

#endif
