/* Begins a new epoch (Linux 6.16): the kernel looks up every name that it has cached again at its next use. Takes no
 * lock. */
#ifndef KV_FSD_CACHE_FUSE_EPOCH_H
#define KV_FSD_CACHE_FUSE_EPOCH_H

#include <linux/fuse.h>
#include <stdbool.h>
#include <unistd.h>

/* False: the kernel knows no epochs. */
static inline bool fuse_epoch_increment(int fuse_fd)
{
    enum { NOTIFY_INC_EPOCH = 8 }; /* enum fuse_notify_code */
    struct fuse_out_header header = {.len = sizeof header, .error = NOTIFY_INC_EPOCH};
    return write(fuse_fd, &header, sizeof header) == sizeof header;
}

#endif
