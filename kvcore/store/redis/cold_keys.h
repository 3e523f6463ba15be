/* Redis commands on values that are in a bucket (kvcore/store/exec/store_tier.h). Internal to the store.
 *
 * A request can wait for the bucket only before its first effect. A transaction or a script therefore fetches the keys
 * that it may read afterwards before it starts.
 */
#ifndef KV_STORE_REDIS_COLD_KEYS_H
#define KV_STORE_REDIS_COLD_KEYS_H

#include "kvcore/store/redis/call.h"

/* Reads the cold bytes of the call's keys, if the command may need them. Returns -EINPROGRESS if the request must wait.
 * Skips a key that is too large or unreadable, so that only a command that does read it fails. */
int redis_fetch_cold_keys(struct redis_call *call);

/* Returns the error of a command that has read absent bytes. */
int redis_fail_cold_read(struct redis_call *call);

#endif
