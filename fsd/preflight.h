/* Checks the mount point and the host before a new mount. */
#ifndef KV_FSD_PREFLIGHT_H
#define KV_FSD_PREFLIGHT_H

#include "fsd/options.h"

/* Makes options->mountpoint canonical, and unmounts a dead kvfs there. */
int preflight_check(struct options *options, struct errmsg *errmsg);
/* Logs warnings about conditions that do not prevent the mount. */
void preflight_warn(const struct options *options);
/* One of those warnings. A daemon repeats it in syslog, because the output of mount(8) may be lost at boot. */
void preflight_warn_of_hidden_files(const struct options *options);

#endif
