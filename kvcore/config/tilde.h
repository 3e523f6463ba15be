/* Rejects a path such as "~/data". A shell expands the "~", but not after `--dir=`, and no shell reads a configuration
 * file or fstab, so kvfs would create a directory named "~". */
#ifndef KV_CONFIG_TILDE_H
#define KV_CONFIG_TILDE_H

#include "kvcore/base/errmsg.h"

/* Returns -EINVAL if the path is "~" or starts with "~/". The message says what to write instead. */
int tilde_check(const char *path, struct errmsg *errmsg);

#endif
