/* Mounts a subdirectory of a server's store: kv://HOST/DIRECTORY.
 *
 * The client uses the directory as its root (kvcore/client/route/subtree_root.h) and addresses it by id, so the mount
 * survives a rename of the directory. Only .kvfs/watch and dir_follower.h receive full keys from the store, and this
 * module makes them relative to the directory.
 */
#ifndef KV_FSD_STATE_SUBDIR_H
#define KV_FSD_STATE_SUBDIR_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/client.h"
#include "kvcore/client/watch/events.h"

/* Looks up the directory in the address and makes it the client's root. On failure, sets `errmsg` and returns a
 * negative code: -ETIMEDOUT if the directory's shard does not reply within a few seconds. */
int subdir_resolve(uv_loop_t *loop, struct client *client, const struct address *store, struct errmsg *errmsg);

/* Removes `subdir` and the following slash from the key. Returns false if the key is outside the directory. */
bool subdir_strip(struct bytes subdir, struct bytes *key);

/* Translates an event of the whole store for a mount of `subdir`. A rename out of the directory becomes a removal, and
 * a rename into it becomes a creation. Returns false if the event does not affect the directory. */
bool subdir_translate_event(struct bytes subdir, struct event *event);

#endif
