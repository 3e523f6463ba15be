/* The table of FUSE operations. The kernel itself handles access checks (default_permissions), and the locks of an
 * embedded store (store_driver.c). It never sends releasedir, and sends release only with the option writeback
 * (op_open).
 */
#include "fsd/ops/ops.h"

const struct fuse_lowlevel_ops fs_ops = {
    .lookup = op_lookup,
    .forget = op_forget,
    .forget_multi = op_forget_multi,
    .create = op_create,
    .mknod = op_mknod,
    .mkdir = op_mkdir,
    .symlink = op_symlink,
    .readlink = op_readlink,
    .link = op_link,
    .unlink = op_unlink,
    .rmdir = op_rmdir,
    .rename = op_rename,
    .getattr = op_getattr,
    .setattr = op_setattr,
    .statfs = op_statfs,
    .ioctl = op_ioctl,
    .open = op_open,
    .opendir = op_opendir,
    .flush = op_flush,
    .release = op_release,
    .read = op_read,
    .write = op_write,
    .fallocate = op_fallocate,
    .lseek = op_lseek,
    .copy_file_range = op_copy_file_range,
    .flock = op_flock,
    .setlk = op_setlk,
    .getlk = op_getlk,
    .fsync = op_fsync,
    .fsyncdir = op_fsync,
    .readdir = op_readdir,
    .readdirplus = op_readdirplus,
    .getxattr = op_getxattr,
    .setxattr = op_setxattr,
    .listxattr = op_listxattr,
    .removexattr = op_removexattr,
};
