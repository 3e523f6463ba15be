/* Keeps a successor's environment from leading into its own mount.
 *
 * The loader and the libraries open the paths in LD_LIBRARY_PATH, OPENSSL_CONF, TZ and many other variables. After a
 * crash, a successor would wait there for a reply that only it can send. After an upgrade, it could map a library from
 * the mount, and wait for itself at a page fault.
 *
 * No list of such variables is complete. So every value counts as a list of paths, and loses those that lead into the
 * mount. A relative path starts at "/", which is the successor's working directory. A variable that loses all its paths
 * stays set, because OpenSSL would trust the system's CAs without an SSL_CERT_FILE.
 */
#ifndef KV_FSD_KEEPER_KEEPER_ENVIRONMENT_H
#define KV_FSD_KEEPER_KEEPER_ENVIRONMENT_H

#include "fsd/host/mountpoint.h"

/* Shortens the strings of `environment` in place. */
void keeper_environment_filter(char **environment, const struct mountpoint_set *mounts);

#endif
