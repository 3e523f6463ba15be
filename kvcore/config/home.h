/* Refuses a path such as "~/data". A shell replaces the "~", but not behind `--dir=`, and no shell reads a
 * configuration or fstab: kvfs would make a directory of the name "~". */
#ifndef KV_CONFIG_HOME_H
#define KV_CONFIG_HOME_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

/* 0, or -EINVAL for a path that begins with "~", with a sentence in `errmsg` that says what to write instead. */
int home_check(const char *path, struct errmsg *errmsg);

#endif
