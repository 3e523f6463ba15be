/* Decodes the kernel's requests and calls a file system's handlers. Handles FUSE_INIT and FUSE_INTERRUPT itself. The
 * kernel is trusted to send well-formed messages.
 */
#ifndef KV_FSD_FUSE_KERNEL_DISPATCH_H
#define KV_FSD_FUSE_KERNEL_DISPATCH_H

#include "fsd/fuse/kernel_reply.h"

enum { KERNEL_OPCODES = 64 };

/* Every handler but `forget` replies exactly once (kernel_reply.h), and may do so after it has returned. Its other
 * arguments are borrowed until it returns. A request without a handler fails with ENOSYS; `forget` is required. */
struct kernel_ops {
    void (*lookup)(struct kernel_request *req, uint64_t parent, const char *name);
    void (*forget)(struct kernel_request *req, uint64_t ino, uint64_t lookups);
    void (*create)(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode,
                   struct kernel_file *file);
    void (*tmpfile)(struct kernel_request *req, uint64_t parent, mode_t mode, struct kernel_file *file);
    void (*mknod)(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode, dev_t rdev);
    void (*mkdir)(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode);
    void (*symlink)(struct kernel_request *req, const char *target, uint64_t parent, const char *name);
    void (*readlink)(struct kernel_request *req, uint64_t ino);
    void (*link)(struct kernel_request *req, uint64_t ino, uint64_t parent, const char *name);
    void (*unlink)(struct kernel_request *req, uint64_t parent, const char *name);
    void (*rmdir)(struct kernel_request *req, uint64_t parent, const char *name);
    void (*rename)(struct kernel_request *req, uint64_t parent, const char *name, uint64_t new_parent,
                   const char *new_name, unsigned flags);

    /* For these three, `file` is NULL unless the request names an open file. `valid` is a mask of FATTR_*. */
    void (*getattr)(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
    void (*statx)(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
    void (*setattr)(struct kernel_request *req, uint64_t ino, struct stat *attr, int valid, struct kernel_file *file);

    void (*access)(struct kernel_request *req, uint64_t ino, int access);
    void (*statfs)(struct kernel_request *req, uint64_t ino);
    void (*ioctl)(struct kernel_request *req, unsigned command, struct bytes input, size_t output_bytes);
    void (*getxattr)(struct kernel_request *req, uint64_t ino, const char *name, size_t size);
    void (*setxattr)(struct kernel_request *req, uint64_t ino, const char *name, const char *value, size_t size,
                     int flags);
    void (*listxattr)(struct kernel_request *req, uint64_t ino, size_t size);
    void (*removexattr)(struct kernel_request *req, uint64_t ino, const char *name);

    void (*open)(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
    void (*read)(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *file);
    void (*write)(struct kernel_request *req, uint64_t ino, const char *data, size_t size, off_t offset,
                  struct kernel_file *file);
    void (*fallocate)(struct kernel_request *req, uint64_t ino, int mode, off_t offset, off_t length);
    void (*lseek)(struct kernel_request *req, uint64_t ino, off_t offset, int whence);
    void (*copy_file_range)(struct kernel_request *req, uint64_t ino, off_t offset, uint64_t target,
                            off_t target_offset, size_t length, int flags);
    void (*fsync)(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
    void (*flush)(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
    void (*release)(struct kernel_request *req, uint64_t ino, struct kernel_file *file); /* also of a directory */

    void (*opendir)(struct kernel_request *req, uint64_t ino, struct kernel_file *file);
    /* Also serves FUSE_READDIRPLUS, if the file system has enabled that. */
    void (*readdir)(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *file);
    void (*fsyncdir)(struct kernel_request *req, uint64_t ino, struct kernel_file *file);

    void (*flock)(struct kernel_request *req, uint64_t ino, struct kernel_file *file, int operation);
    void (*setlk)(struct kernel_request *req, uint64_t ino, struct kernel_file *file, struct flock *lock, int waits);
    void (*getlk)(struct kernel_request *req, uint64_t ino, struct kernel_file *file, struct flock *lock);
};

/* Serves one message from the kernel. Its body follows the header in memory. */
void kernel_dispatch(struct kernel_conn *conn, const struct fuse_in_header *message);

/* Calls the handler of a request. For kernel_driver.on_request. */
void kernel_dispatch_run(struct kernel_request *req, const struct fuse_in_header *message);

/* Returns the opcode, which is then below KERNEL_OPCODES, or 0 if the opcode is unknown. */
uint32_t kernel_dispatch_index(uint32_t opcode);
/* Returns whether the request modifies the file system. */
bool kernel_dispatch_is_write(uint32_t opcode);
/* Returns the name of an opcode, such as "lookup", or "other". */
const char *kernel_dispatch_name(uint32_t opcode);

static inline bool kernel_dispatch_needs_reply(uint32_t opcode)
{
    return opcode != FUSE_FORGET && opcode != FUSE_BATCH_FORGET && opcode != FUSE_INTERRUPT;
}

#endif
