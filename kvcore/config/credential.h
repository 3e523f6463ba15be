/* Finds files that only root may read, for a node that runs as another user. */
#ifndef KV_CONFIG_CREDENTIAL_H
#define KV_CONFIG_CREDENTIAL_H

#include <limits.h>

/* The file to open for `path`: `path` itself, or if this process may not read it, the copy that systemd has passed on,
 * whose path is put in ret_passed. A unit with LoadCredential=kvfs:/etc/kvfs finds /etc/kvfs/password as kvfs_password
 * in $CREDENTIALS_DIRECTORY (systemd.exec(5)). */
const char *credential_path(const char *path, char ret_passed[PATH_MAX]);

#endif
