/* The steps that the commands on strings share: reading a key, and writing its value and expiry. Internal to the store.
 */
#ifndef KV_STORE_REDIS_VALUE_H
#define KV_STORE_REDIS_VALUE_H

#include "kvcore/store/redis/key.h"

enum {
    REDIS_STRING_BYTES_MAX = 512 << 20, /* as in Redis, APPEND and SETRANGE make no value longer */
    REDIS_FLOAT_BYTES_MAX = 5120,       /* fits any long double without an exponent */
};

/* Special expiry times for redis_value_set. */
#define REDIS_NO_EXPIRY   INT64_MAX
#define REDIS_KEEP_EXPIRY INT64_MIN

/* Looks up the command's key number `index`, and counts a hit or a miss. */
static inline int redis_value_find(struct redis_call *call, size_t index, struct redis_key *ret_key)
{
    int rc = redis_key_find(call, &call->paths[index], ret_key);
    call->hits += rc == 0 && ret_key->inode;
    call->misses += rc == 0 && !ret_key->inode;
    return rc;
}

bool redis_value_equals(const struct inode *file, struct bytes value);

/* Stores the value, and creates the key if it is missing. With REDIS_NO_EXPIRY the key gets its directory's default
 * time to live, if any. An expiry time that has passed removes the key. */
int redis_value_set(struct redis_call *call, struct redis_key *key, struct bytes value, int64_t expires_ns);

/* Writes at an offset, and creates the key if it is missing. */
int redis_value_write(struct redis_call *call, struct redis_key *key, uint64_t offset, struct bytes value);
/* Returns the memory for such a write. */
uint64_t redis_value_write_cost(const struct redis_call *call, const struct redis_key *key, uint64_t offset,
                                uint64_t length);

/* Returns the most memory that giving the key an expiry time needs. */
uint64_t redis_value_expiry_cost(const struct redis_key *key, uint64_t value_len);

/* Changes an existing key's expiry time. REDIS_NO_EXPIRY removes the expiry, and a time that has passed the key. */
int redis_value_expire(struct redis_call *call, struct redis_key *key, int64_t expires_ns);

#endif
