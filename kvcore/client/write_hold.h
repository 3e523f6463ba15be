/* Lets a mount delay the requests for some files, also those that the client would resend after a reconnect. The
 * requests keep their order, message ids and deadlines, and can be cancelled.
 *
 * A `stat` or `getxattr` without a lease is never delayed, because the mount needs these to end the hold.
 */
#ifndef KV_CLIENT_WRITE_HOLD_H
#define KV_CLIENT_WRITE_HOLD_H

#include "kvcore/base/hash_set.h"

struct client;

/* Holds the requests that name this file by id. The client must request leases. Returns false if memory runs out. */
bool write_hold_add(struct client *client, uint64_t id);
/* Ends the hold of each file that is not in `kept_ids`, and sends its requests. Takes the set. */
void write_hold_reduce(struct client *client, struct hash_set *kept_ids);

#endif
