/* The functions that the files of the kernel model (vfs.h) share. */
#ifndef KV_TESTS_SIM_MOUNT_VFS_INTERNAL_H
#define KV_TESTS_SIM_MOUNT_VFS_INTERNAL_H

#include "kvcore/base/bytes.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_text.h"
#include "tests/sim/mount/vfs.h"

#define BYTES_OF(object) bytes_make(&(object), sizeof(object))

struct vfs_args {
    uint32_t opcode;
    uint64_t nodeid;
    struct bytes in[3];
    void *out;
    size_t out_bytes;
    /* For a background request. Runs in the fiber that writes the reply. May be NULL. */
    void (*on_end)(void *user, int result);
    void *user;
};

/* The connection's counters from before a request. A zeroed struct lets the reply be applied unchecked. */
struct vfs_versions {
    uint64_t attr, evictions;
};

static inline struct vfs_versions vfs_versions(const struct vfs *vfs)
{
    return (struct vfs_versions){vfs->attr_version, vfs->evictions};
}

static inline uint64_t vfs_deadline_us(uint64_t s, uint32_t ns)
{
    return s || ns ? fiber_now_us() + s * 1000000 + ns / 1000 : 0;
}

static inline struct bytes vfs_name_bytes(const char *name) { return bytes_make(name, strlen(name) + 1); }

/* vfs_device.c */

/* Returns the length of the reply, or -errno. */
int vfs_call(struct vfs *vfs, const struct vfs_args *args);
/* Likewise, but the fiber is not preempted before the request is queued. */
int vfs_call_now(struct vfs *vfs, const struct vfs_args *args);
void vfs_call_background(struct vfs *vfs, const struct vfs_args *args);
void vfs_forget(struct vfs *vfs, uint64_t nodeid, uint64_t lookups);

/* vfs_inode.c. A function that returns an inode returns a reference. */

struct vfs_inode *vfs_find_inode(struct vfs *vfs, uint64_t nodeid);
struct vfs_inode *vfs_instantiate(struct vfs *vfs, const struct fuse_entry_out *entry, struct vfs_versions sent);
struct vfs_inode *vfs_get_inode(struct vfs_inode *inode);
void vfs_put_inode(struct vfs_inode *inode);
/* Makes the inode discard the replies to all requests so far, and invalidates the attributes in `mask`. */
void vfs_supersede_attrs(struct vfs_inode *inode, unsigned mask);
/* dentry_needs_remove_privs. A write calls it under the lock of the inode, and a truncation before it. */
void vfs_check_privileges(struct vfs_inode *inode);
/* Sends a GETATTR unless the attributes in `mask` are valid. */
int vfs_refresh_attrs(struct vfs_file *file, unsigned mask);

/* vfs_pages.c */

void vfs_truncate_pages(struct vfs_inode *inode, uint64_t size_bytes);

/* vfs_file.c */

/* Takes the references to the inode and to the dentry, which may be NULL. */
struct vfs_file *vfs_new_file(struct vfs_inode *inode, struct vfs_dentry *dentry, int flags);
/* `created` is part of the reply to a CREATE, or NULL. */
int vfs_open_file(struct vfs_file *file, const struct fuse_open_out *created);
void vfs_put_file(struct vfs_file *file);

/* vfs_name.c */

void vfs_put_dentry(struct vfs_dentry *dentry);
void vfs_lock_dirop(struct vfs_inode *dir);
void vfs_unlock_dirop(struct vfs_inode *dir);
void vfs_add_listed_name(struct vfs_inode *dir, const char *name, const struct fuse_entry_out *entry,
                         struct vfs_versions sent);

#endif
