/* The scripts that a host's clients have sent, by digest. The host turns EVALSHA into EVAL, so a script that was loaded
 * through kvproxy runs on every shard, also after a failover. No I/O.
 *
 * At its limits the cache drops the least recently used script. Clients then get NOSCRIPT, as after a restart of Redis.
 */
#ifndef KV_REDIS_SCRIPT_CACHE_H
#define KV_REDIS_SCRIPT_CACHE_H

#include "kvcore/base/bytes.h"

#include <sys/queue.h>

enum { SCRIPT_CACHE_COUNT_MAX = 4096, SCRIPT_CACHE_BYTES_MAX = 16 << 20 };

/* A zeroed struct is empty. */
struct script_cache {
    void *by_digest;                    /* for tsearch(3) */
    TAILQ_HEAD(, cached_script) by_use; /* the least recently used first */
    size_t count, bytes;
};

void script_cache_clear(struct script_cache *cache);

/* Copies a script of at most RESP_SCRIPT_BYTES_MAX. Returns 0 or -ENOMEM. */
int script_cache_add(struct script_cache *cache, struct bytes source);

/* Finds a script by its digest in either case. The source is valid until the cache changes. */
bool script_cache_find(struct script_cache *cache, struct bytes digest, struct bytes *ret_source);

#endif
