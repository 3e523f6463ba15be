/* `kv import redis://...`: copies the keys of a Redis into a store, once or continuously.
 *
 *   redis_import.c   queues the keys that the tracker reports, and decides when the copy is complete
 *   redis_copy.c     reads a round of queued keys, and turns each into writes
 *   redis_sink.c     pipelines those writes to the store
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
    bool follows;
};

/* Counts the keys in `copy`, whose cli must be connected. Returns an exit code, after printing any error. */
int redis_import_run(struct copy *copy, struct redis_import_options *options);

#endif
