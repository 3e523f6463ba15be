/* Finds systemd's copy of a file that only root may read, for a daemon that runs as another user. */
#ifndef KV_CONFIG_CREDENTIAL_H
#define KV_CONFIG_CREDENTIAL_H

#include <limits.h>

/* Returns the path to open: `path` itself or, if this process may not read it, the path of systemd's copy, which is
 * written to ret_copy. A unit with LoadCredential=kvfs:/etc/kvfs finds /etc/kvfs/password as kvfs_password
 * in $CREDENTIALS_DIRECTORY (systemd.exec(5)). */
const char *credential_path(const char *path, char ret_copy[PATH_MAX]);

#endif
