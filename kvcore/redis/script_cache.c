#include "kvcore/redis/script_cache.h"

#include "kvcore/resp/sha1.h"

#include <errno.h>
#include <search.h>
#include <stdlib.h>
#include <strings.h>

struct cached_script {
    struct resp_sha1 digest; /* must be first */
    TAILQ_ENTRY(cached_script) entry;
    size_t len;
    char source[];
};

static int compare_digests(const void *a, const void *b) { return strcasecmp(a, b); }

static void drop_oldest(struct script_cache *cache)
{
    struct cached_script *script = TAILQ_FIRST(&cache->by_use);
    TAILQ_REMOVE(&cache->by_use, script, entry);
    tdelete(script, &cache->by_digest, compare_digests);
    cache->count--;
    cache->bytes -= script->len;
    free(script);
}

void script_cache_clear(struct script_cache *cache)
{
    while (cache->count)
        drop_oldest(cache);
}

static struct cached_script *use(struct script_cache *cache, const struct resp_sha1 *digest)
{
    struct cached_script **found = tfind(digest, &cache->by_digest, compare_digests);
    if (!found)
        return NULL;
    TAILQ_REMOVE(&cache->by_use, *found, entry);
    TAILQ_INSERT_TAIL(&cache->by_use, *found, entry);
    return *found;
}

int script_cache_add(struct script_cache *cache, struct bytes source)
{
    struct resp_sha1 digest = resp_sha1_of(source);
    if (use(cache, &digest))
        return 0;
    struct cached_script *script = digest.text[0] ? malloc(sizeof *script + source.len) : NULL;
    if (!script)
        return -ENOMEM;
    *script = (struct cached_script){.digest = digest, .len = source.len};
    if (source.len)
        memcpy(script->source, source.data, source.len);
    if (!tsearch(script, &cache->by_digest, compare_digests)) {
        free(script);
        return -ENOMEM;
    }
    if (!cache->count)
        TAILQ_INIT(&cache->by_use);
    TAILQ_INSERT_TAIL(&cache->by_use, script, entry);
    cache->count++;
    cache->bytes += source.len;
    while (cache->count > SCRIPT_CACHE_COUNT_MAX || cache->bytes > SCRIPT_CACHE_BYTES_MAX)
        drop_oldest(cache);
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
