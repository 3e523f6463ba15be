/* FUSE epochs (Linux 6.16). Incrementing the connection's epoch invalidates all cached dentries without taking a lock:
 * the kernel looks up each name again at its next use. They are unrelated to a shard's epoch.
 */
#ifndef KV_FSD_CACHE_FUSE_EPOCH_H
#define KV_FSD_CACHE_FUSE_EPOCH_H

#include <linux/fuse.h>
#include <stdbool.h>
#include <unistd.h>

/* Returns false if the kernel does not support epochs. */
static inline bool fuse_epoch_increment(int fuse_fd)
{
    enum { NOTIFY_INC_EPOCH = 8 }; /* enum fuse_notify_code */
    struct fuse_out_header header = {.len = sizeof header, .error = NOTIFY_INC_EPOCH};
    return write(fuse_fd, &header, sizeof header) == sizeof header;
}

#endif
