/* Finds the copy of a file that only root may read, for a daemon that systemd runs as another user.
 *
 * The shipped units copy /etc/kvfs/NAME to $KVFS_COPIES/etc/kvfs/NAME at each start and reload. A unit with
 * LoadCredential=kvfs:/etc/kvfs has it as $CREDENTIALS_DIRECTORY/kvfs_NAME (systemd.exec(5)); systemd limits those
 * copies to 1 MB in total, and never renews them.
 */
#ifndef KV_CONFIG_CREDENTIAL_H
#define KV_CONFIG_CREDENTIAL_H

#include "kvcore/base/errmsg.h"

#include <limits.h>

/* Returns the path to open: `path` itself or, if this process may not read it, the path of its copy, which is written
 * to ret_copy. */
const char *credential_path(const char *path, char ret_copy[PATH_MAX]);

/* Returns whether a copy is read instead of `path`, and the file has changed since the copy was made. */
bool credential_is_outdated(const char *path);

/* For a reload, which must not report success with old contents: returns -ESTALE if credential_is_outdated. */
int credential_check_current(const char *path, struct errmsg *errmsg);

#endif
