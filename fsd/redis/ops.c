/* The table of FUSE operations. */
#include "fsd/redis/ops.h"

static void reject_mknod(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode, dev_t device)
{
    (void)parent, (void)name, (void)mode, (void)device;
    kernel_reply_error(req, EPERM);
}

static void reject_symlink(struct kernel_request *req, const char *target, uint64_t parent, const char *name)
{
    (void)target, (void)parent, (void)name;
    kernel_reply_error(req, EPERM);
}

static void reject_link(struct kernel_request *req, uint64_t ino, uint64_t parent, const char *name)
{
    (void)ino, (void)parent, (void)name;
    kernel_reply_error(req, EPERM);
}

const struct kernel_ops redis_ops = {
    .lookup = redis_op_lookup,
    .forget = redis_op_forget,
    .getattr = redis_op_getattr,
    .setattr = redis_op_setattr,
    .access = redis_op_access,
    .statfs = redis_op_statfs,
    .create = redis_op_create,
    .open = redis_op_open,
    .read = redis_op_read,
    .write = redis_op_write,
    .flush = redis_op_flush,
    .fsync = redis_op_fsync,
    .release = redis_op_release,
    .flock = redis_op_flock,
    .setlk = redis_op_setlk,
    .getlk = redis_op_getlk,
    .opendir = redis_op_opendir,
    .readdir = redis_op_readdir,
    .mkdir = redis_op_mkdir,
    .rmdir = redis_op_rmdir,
    .unlink = redis_op_unlink,
    .rename = redis_op_rename,
    .mknod = reject_mknod,
    .symlink = reject_symlink,
    .link = reject_link,
    .getxattr = redis_op_getxattr,
    .setxattr = redis_op_setxattr,
    .listxattr = redis_op_listxattr,
    .removexattr = redis_op_removexattr,
};
