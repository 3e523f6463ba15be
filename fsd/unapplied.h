/* Reports the mount options that are valid, but that this mount or remount does not apply. */
#ifndef KV_FSD_UNAPPLIED_H
#define KV_FSD_UNAPPLIED_H

#include "fsd/options.h"

/* Prints a warning for each option without effect. These are not errors, so that existing fstab entries still mount. */
void unapplied_warn(const struct options *options);

/* Compares the options of a remount with the mount's .kvfs/config, because mount(8) repeats all options from fstab.
 * Sets `errmsg` and returns -EINVAL if an option that cannot change differs, or -ENOMEM. Prints a warning for each
 * option that cannot be compared. */
int unapplied_check_remount(const struct options *options, struct errmsg *errmsg);

#endif
