/* The sockets on which keepers listen. Functions return a descriptor or a negative errno.
 *
 * `kvfs --keeper` listens on a path. Any other keeper listens on the abstract name kvfs-keeper/DEVICE/RANDOM, so that
 * `kvfs --restart` finds it without access to the mount. The random part keeps other users from taking the name first.
 */
#ifndef KV_FSD_KEEPER_KEEPER_SOCKET_H
#define KV_FSD_KEEPER_KEEPER_SOCKET_H

#include "kvcore/base/errmsg.h"

int keeper_socket_listen(const char *path, struct errmsg *errmsg);
int keeper_socket_listen_abstract(const char *device);
/* Rejects a peer that is neither this user nor root. The descriptor does not block. */
int keeper_socket_accept(int listener);

/* A keeper can read and forge all data of the mount. So in a sticky directory such as /tmp, this returns -EPERM unless
 * the keeper is root, this user, or the directory's owner. */
int keeper_socket_connect(const char *path);

/* Runs `kvfs --restart`. Returns 0 once the new daemon serves. */
int keeper_socket_restart(const char *mountpoint, struct errmsg *errmsg);

#endif
