#include "kvcore/redis/script_cache.h"

#include "kvcore/resp/sha1.h"

#include <errno.h>
#include <search.h>
#include <stdlib.h>
#include <strings.h>

struct cached_script {
    struct resp_sha1 digest; /* must be first */
    TAILQ_ENTRY(cached_script) entry;
    struct script_pool *pool;
    size_t len;
    char source[];
};

static const struct {
    size_t count, bytes;
} pool_limits[SCRIPT_ORIGINS] = {[SCRIPT_FROM_EVAL] = {4096, 16 << 20}, [SCRIPT_FROM_LOAD] = {65536, 64 << 20}};

static int compare_digests(const void *a, const void *b) { return strcasecmp(a, b); }

static void add_to_pool(struct cached_script *script, struct script_pool *pool)
{
    if (!pool->count)
        TAILQ_INIT(&pool->by_use);
    TAILQ_INSERT_TAIL(&pool->by_use, script, entry);
    script->pool = pool;
    pool->count++;
    pool->bytes += script->len;
}

static void remove_from_pool(struct cached_script *script, struct script_pool *pool)
{
    TAILQ_REMOVE(&pool->by_use, script, entry);
    pool->count--;
    pool->bytes -= script->len;
}

static void drop_oldest(struct script_cache *cache, struct script_pool *pool)
{
    struct cached_script *script = TAILQ_FIRST(&pool->by_use);
    remove_from_pool(script, pool);
    tdelete(script, &cache->by_digest, compare_digests);
    free(script);
}

void script_cache_clear(struct script_cache *cache)
{
    for (size_t i = 0; i < SCRIPT_ORIGINS; i++)
        while (cache->pools[i].count)
            drop_oldest(cache, &cache->pools[i]);
}

static struct cached_script *use(struct script_cache *cache, const struct resp_sha1 *digest)
{
    struct cached_script **found = tfind(digest, &cache->by_digest, compare_digests);
    if (!found)
        return NULL;
    remove_from_pool(*found, (*found)->pool);
    add_to_pool(*found, (*found)->pool);
    return *found;
}

/* Returns a script that is in no pool yet, or NULL if out of memory. */
static struct cached_script *insert(struct script_cache *cache, const struct resp_sha1 *digest, struct bytes source)
{
    struct cached_script *script = digest->text[0] ? malloc(sizeof *script + source.len) : NULL;
    if (!script)
        return NULL;
    *script = (struct cached_script){.digest = *digest, .len = source.len};
    if (source.len)
        memcpy(script->source, source.data, source.len);
    if (tsearch(script, &cache->by_digest, compare_digests))
        return script;
    free(script);
    return NULL;
}

int script_cache_add(struct script_cache *cache, struct bytes source, enum script_origin origin)
{
    struct resp_sha1 digest = resp_sha1_of(source);
    struct script_pool *pool = &cache->pools[origin];
    struct cached_script *script = use(cache, &digest);
    if (script && origin == SCRIPT_FROM_EVAL)
        return 0;
    if (script)
        remove_from_pool(script, script->pool);
    else if (!(script = insert(cache, &digest, source)))
        return -ENOMEM;
    add_to_pool(script, pool);
    while (pool->count > pool_limits[origin].count || pool->bytes > pool_limits[origin].bytes)
        drop_oldest(cache, pool);
    return 0;
}

bool script_cache_find(struct script_cache *cache, struct bytes digest, struct bytes *ret_source)
{
    struct resp_sha1 wanted = {""};
    if (digest.len != sizeof wanted.text - 1)
        return false;
    memcpy(wanted.text, digest.data, digest.len);
    const struct cached_script *script = use(cache, &wanted);
    if (script)
        *ret_source = bytes_make(script->source, script->len);
    return script != NULL;
}
