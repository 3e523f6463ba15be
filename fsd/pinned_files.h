/* Keeps the files that every daemon needs reachable, through descriptors that the daemons inherit from their keeper.
 *
 * A data directory, socket or TLS file below the mount point is hidden by the mount, and a daemon that used its path
 * would wait for itself. Such a path becomes /proc/self/fd/N/REST, where N is the directory beneath the mount.
 *
 * A TLS file may be missing at the time of a crash, so each has a backup in memory (kvcore/tls/settings.h).
 */
#ifndef KV_FSD_PINNED_FILES_H
#define KV_FSD_PINNED_FILES_H

#include "fsd/options.h"

/* Call this after preflight_check and before keeper_fork. Changes the paths and the TLS settings in `options`. */
int pinned_files_open(struct options *options, struct errmsg *errmsg);

/* For a successor. Returns -EINVAL if a path still leads through the mount, as it may with the option keeper. */
int pinned_files_check(struct options *options, struct errmsg *errmsg);

#endif
