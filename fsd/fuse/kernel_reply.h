/* Encodes and sends the replies to FUSE requests. Each function that takes a request frees it, and returns a negative
 * errno if the kernel has not accepted the reply. The kernel then sends no FORGET or RELEASE for it.
 */
#ifndef KV_FSD_FUSE_KERNEL_REPLY_H
#define KV_FSD_FUSE_KERNEL_REPLY_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/base/bytes.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

enum { KERNEL_REPLY_PIECES_MAX = 512 };

/* An open file. A field that a request does not carry is 0. */
struct kernel_file {
    uint64_t fh; /* the handle that the reply to the open has assigned */
    uint64_t lock_owner;
    int flags;                           /* as in open(2) */
    bool writepage;                      /* the write-back of a mapping */
    bool direct_io, keep_cache, noflush; /* the FOPEN_* flags for the reply to an open */
};

/* The result of a lookup. */
struct kernel_entry {
    uint64_t ino; /* 0 for a negative dentry */
    struct stat attr;
    double attr_timeout_s, entry_timeout_s;
};

/* `error` is a positive errno, or 0 for a success without a result. */
int kernel_reply_error(struct kernel_request *req, int error);
int kernel_reply_data(struct kernel_request *req, const void *data, size_t len);
/* Sends at most KERNEL_REPLY_PIECES_MAX pieces, without copying them. */
int kernel_reply_pieces(struct kernel_request *req, const struct bytes *pieces, size_t count);
int kernel_reply_entry(struct kernel_request *req, const struct kernel_entry *entry);
int kernel_reply_create(struct kernel_request *req, const struct kernel_entry *entry, const struct kernel_file *file);
int kernel_reply_open(struct kernel_request *req, const struct kernel_file *file);
int kernel_reply_attr(struct kernel_request *req, const struct stat *stat, double timeout_s);
int kernel_reply_statx(struct kernel_request *req, const struct stat *stat, struct timespec btime, double timeout_s);
int kernel_reply_write(struct kernel_request *req, size_t written_bytes);
int kernel_reply_statfs(struct kernel_request *req, const struct statvfs *stat);
/* Replies to a getxattr or listxattr whose buffer has `size` bytes. A size of 0 requests the length of the value. */
int kernel_reply_xattr(struct kernel_request *req, size_t size, struct bytes value);
int kernel_reply_lock(struct kernel_request *req, const struct flock *lock);
int kernel_reply_lseek(struct kernel_request *req, off_t offset);
int kernel_reply_ioctl(struct kernel_request *req, const void *output, size_t len);

/* Returns the size of an entry in the reply to a readdir, or with `plus` to a readdirplus, and writes the entry to
 * `out` if it fits. A readdir uses only st_ino and st_mode. A listing that resumes after the entry sends `cookie`. */
size_t kernel_reply_encode_dirent(char *out, size_t space, struct bytes name, const struct kernel_entry *entry,
                                  uint64_t cookie, bool plus);

#endif
