/* Checks the mount point and the host before a new mount. */
#ifndef KV_FSD_PREFLIGHT_H
#define KV_FSD_PREFLIGHT_H

#include "fsd/options.h"

/* Makes options->mountpoint canonical, and unmounts a dead kvfs there. */
int preflight_check(struct options *options, struct errmsg *errmsg);
/* Logs warnings about conditions that do not prevent the mount. */
void preflight_warn(const struct options *options);

/* Returns whether the absolute path leads through the mount point. Does not enter the mount. */
bool preflight_is_below_mountpoint(const struct options *options, const char *path);

#endif
