/* One watch on all keys below a prefix, which is made again whenever it breaks or falls silent.
 *
 * An idle watch cannot be told from one whose member is stopped: etcd reports progress only every ten minutes. So a
 * watch is replaced after a few seconds of silence. Changes between two watches are not fetched; the owner is told that
 * anything may have changed, unless etcd's revision is still the same.
 */
#ifndef KV_SENTINEL_ETCD_ETCD_WATCH_H
#define KV_SENTINEL_ETCD_ETCD_WATCH_H

#include "sentinel/etcd/etcd_client.h"

struct etcd_watch;

/* `key` was written or deleted; NULL: any key may have been. on_broken: the watch has failed, and is made again. No
 * callback fires inside this call. Borrows the client. -ENOMEM. */
int etcd_watch_new(struct etcd_client *client, const char *prefix, struct etcd_watch **ret_watch,
                   void (*on_change)(void *user, const char *key), void (*on_broken)(void *user), void *user);
/* May be called from a callback; none fires afterwards. */
void etcd_watch_free(struct etcd_watch *watch);

/* Moves the watch if its endpoint has failed a transaction, and another one has not. */
void etcd_watch_reconsider(struct etcd_watch *watch);

#endif
