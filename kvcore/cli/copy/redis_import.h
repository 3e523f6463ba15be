/* `kv import redis://...`: copies the keys of a Redis into a store, once or continuously.
 *
 *   redis_import.c   queues the keys that the tracker reports, and decides when the copy is complete
 *   redis_copy.c     reads a round of queued keys, and turns each into writes
 *   redis_sink.c     pipelines those writes to the store
 *   redis_source.c   checks the state of the servers before and after
 *   redis_verify.c   compares both sides at the end
 *   redis_keys.c     the queue, and what has been stored
 *
 * A report only names a key. The import then reads the key's current state and makes the store equal to it, so reports
 * may be merged or repeated. One round ends before the next begins, so an older state never overwrites a newer one.
 */
#ifndef KV_CLI_COPY_REDIS_IMPORT_H
#define KV_CLI_COPY_REDIS_IMPORT_H

#include "kvcore/cli/copy/copy.h"
#include "kvcore/redis_client/redis_url.h"

struct redis_import_options {
    struct redis_url url;
    struct connect_options connection; /* for the source */
    const char *directory;             /* the target; "" is the root, and NULL the directory of the URL's database */
    const char *prefix;
    bool is_file; /* the URL is of a private server, and the caller accounts for its other databases */
    bool follows;
    bool verifies; /* names all differences, including files that only the store has */
};

/* --verify only compares, unless it is combined with --follow. */
static inline bool redis_import_writes(const struct redis_import_options *options)
{
    return options->follows || !options->verifies;
}

/* Counts the keys in `copy`, whose cli must be connected. Returns an exit code, after printing any error. It is EXIT_OK
 * only if a final comparison has found no difference. */
int redis_import_run(struct copy *copy, struct redis_import_options *options);

#endif
