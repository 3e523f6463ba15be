/* The scripts that a host's clients have sent, by digest. The host turns EVALSHA into EVAL, so a script that was loaded
 * through kvproxy runs on every shard, also after a failover. No I/O.
 *
 * Scripts from SCRIPT LOAD and those from EVAL are in separate pools, because applications load a script once and then
 * send only its digest. A full pool drops its least recently used script. Clients then get NOSCRIPT, as after a restart
 * of Redis.
 */
#ifndef KV_REDIS_SCRIPT_CACHE_H
#define KV_REDIS_SCRIPT_CACHE_H

#include "kvcore/base/bytes.h"

#include <sys/queue.h>

enum script_origin { SCRIPT_FROM_EVAL, SCRIPT_FROM_LOAD, SCRIPT_ORIGINS };

struct script_pool {
    TAILQ_HEAD(, cached_script) by_use; /* the least recently used first */
    size_t count, bytes;
};

/* A zeroed struct is empty. */
struct script_cache {
    void *by_digest; /* for tsearch(3) */
    struct script_pool pools[SCRIPT_ORIGINS];
};

void script_cache_clear(struct script_cache *cache);

/* Copies a script of at most RESP_SCRIPT_BYTES_MAX. Returns 0 or -ENOMEM. */
int script_cache_add(struct script_cache *cache, struct bytes source, enum script_origin origin);

/* Finds a script by its digest in either case. The source is valid until the cache changes. */
bool script_cache_find(struct script_cache *cache, struct bytes digest, struct bytes *ret_source);

#endif
