/* Connects the mount of a kvfs store to the FUSE device. Negotiates the FUSE features, and meters each request. */
#ifndef KV_FSD_STORE_DRIVER_H
#define KV_FSD_STORE_DRIVER_H

#include "fsd/device.h"
#include "fsd/state/fs.h"

/* Like device_mount. */
int store_driver_mount(struct device *device, uv_loop_t *loop, struct fs *fs, const struct options *options,
                       struct errmsg *errmsg);

/* Makes `fs` serve the requests of `conn`. store_driver_mount does this itself. */
void store_driver_attach(struct fs *fs, struct kernel_conn *conn);

#endif
