/* An etcd watch on all keys under a prefix, which is re-created whenever it breaks or stays idle.
 *
 * An idle watch is indistinguishable from a watch on a stopped member, because etcd reports progress only every ten
 * minutes. The watch is therefore replaced after a few seconds without a message. Changes between two watches are not
 * fetched. Instead, the caller is notified that any key may have changed, unless etcd's revision is the same.
 */
#ifndef KV_SENTINEL_ETCD_ETCD_WATCH_H
#define KV_SENTINEL_ETCD_ETCD_WATCH_H

#include "sentinel/etcd/etcd_client.h"

struct etcd_watch;

/* Starts the watch. on_change reports that `key` was written or deleted; a NULL key means that any key may have
 * changed. on_broken reports that the watch has failed and will be re-created. No callback fires inside this call.
 * Borrows the client. Returns -ENOMEM on failure. */
int etcd_watch_new(struct etcd_client *client, const char *prefix, struct etcd_watch **ret_watch,
                   void (*on_change)(void *user, const char *key), void (*on_broken)(void *user), void *user);
/* May be called from a callback. No callback fires afterwards. */
void etcd_watch_free(struct etcd_watch *watch);

/* Moves the watch to another endpoint if its own has failed a transaction and the other has not. */
void etcd_watch_check_endpoint(struct etcd_watch *watch);

#endif
