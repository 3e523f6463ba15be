/* Mounting a part of a server's store: kv://HOST/DIRECTORY.
 *
 * The client takes the directory for the root (kvcore/client/route/subtree_root.h), by its id: so the directory stays
 * mounted when it is renamed. Only .kvfs/watch gets whole keys from the store; this module cuts them down to the part
 * below the directory.
 */
#ifndef KV_FSD_REQUEST_SUBDIR_H
#define KV_FSD_REQUEST_SUBDIR_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/client.h"
#include "kvcore/client/watch/events.h"

/* Finds the directory that the address names, and makes it the client's root. Waits for the server, as each request
 * does. Or a negative code, with a sentence in `errmsg`. */
int subdir_resolve(struct client *client, const struct address *store, struct errmsg *errmsg);

/* Turns an event of the whole store into what a mount of the directory `part` sees: a rename that leads out of the
 * directory is a removal, one that leads into it makes a key. False: the event changes nothing in the directory. */
bool subdir_translate_event(struct bytes subdir, struct event *event);

#endif
