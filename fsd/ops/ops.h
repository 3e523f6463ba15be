/* The mount's handlers for the operations of kernel_dispatch.h. Each serves one FUSE request by sending requests to the
 * store through fsd/request/call.h.
 */
#ifndef KV_FSD_OPS_OPS_H
#define KV_FSD_OPS_OPS_H

#include "fsd/fuse/kernel_dispatch.h"
#include "fsd/state/fs.h"

/* kernel_conn.fs must be the struct fs. */
extern const struct kernel_ops fs_ops;

/* Sets file->fh and the flags for the reply to an open or create. Returns -ENOMEM on failure. */
int ops_open_file(struct kernel_request *req, uint64_t id, struct kernel_file *file);
/* Undoes ops_open_file, and ends the handle's locks. Accepts a file without a handle. */
void ops_release_file(struct fs *fs, const struct kernel_file *file);
/* Buffers a setattr without replying, if its outcome follows from `stored`, the inode's attributes in the store.
 * Returns false otherwise. `handle` is the file's handle in the write buffer, or 0. */
bool ops_buffer_setattr(struct kernel_request *req, struct kv_request request, bool needs_owner,
                        const struct kv_attr *stored, uint64_t handle);

void op_lookup(struct kernel_request *req, uint64_t parent, const char *name);
void op_forget(struct kernel_request *req, uint64_t ino, uint64_t lookups);
void op_create(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode, struct kernel_file *file);
void op_tmpfile(struct kernel_request *req, uint64_t parent, mode_t mode, struct kernel_file *file);
void op_mknod(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode, dev_t rdev);
void op_mkdir(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode);
void op_symlink(struct kernel_request *req, const char *target, uint64_t parent, const char *name);
void op_readlink(struct kernel_request *req, uint64_t ino);
void op_link(struct kernel_request *req, uint64_t ino, uint64_t parent, const char *name);
void op_unlink(struct kernel_request *req, uint64_t parent, const char *name);
void op_rmdir(struct kernel_request *req, uint64_t parent, const char *name);
void op_rename(struct kernel_request *req, uint64_t parent, const char *name, uint64_t new_parent, const char *new_name,
               unsigned flags);
void op_getattr(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
void op_setattr(struct kernel_request *req, uint64_t ino, struct stat *attr, int valid, struct kernel_file *file);
void op_statfs(struct kernel_request *req, uint64_t ino);
void op_ioctl(struct kernel_request *req, unsigned command, struct bytes input, size_t output_bytes);
void op_open(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
void op_flush(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
void op_release(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
void op_read(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *file);
void op_write(struct kernel_request *req, uint64_t ino, const char *data, size_t size, off_t offset,
              struct kernel_file *file);
void op_fallocate(struct kernel_request *req, uint64_t ino, int mode, off_t offset, off_t length);
void op_lseek(struct kernel_request *req, uint64_t ino, off_t offset, int whence);
void op_copy_file_range(struct kernel_request *req, uint64_t ino, off_t offset, uint64_t target, off_t target_offset,
                        size_t length, int flags);
void op_fsync(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
void op_flock(struct kernel_request *req, uint64_t ino, struct kernel_file *file, int operation);
void op_setlk(struct kernel_request *req, uint64_t ino, struct kernel_file *file, struct flock *lock, int sleep);
void op_getlk(struct kernel_request *req, uint64_t ino, struct kernel_file *file, struct flock *lock);
void op_readdir(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *file);
void op_getxattr(struct kernel_request *req, uint64_t ino, const char *name, size_t size);
void op_setxattr(struct kernel_request *req, uint64_t ino, const char *name, const char *value, size_t size, int flags);
void op_listxattr(struct kernel_request *req, uint64_t ino, size_t size);
void op_removexattr(struct kernel_request *req, uint64_t ino, const char *name);

/* Puts a range of a file into fs->scratch as it will be after the file's buffered changes. Returns false if the read
 * must wait for those changes, or if there are none. */
bool ops_read_buffer(struct fs *fs, uint64_t id, uint64_t offset, size_t size);
/* Runs a READ that bypasses the page cache. `flags` are those of the open file. */
void direct_read_start(struct kernel_request *req, uint64_t id, uint64_t offset, size_t size, int flags);
/* Serves a READ for the page cache that page_owner.h has admitted. */
void ops_read_pages(struct kernel_request *req, uint64_t id, uint64_t offset, uint64_t size, bool claims);

#endif
