/* Detects that a store has evicted keys of a copy. A full store with an eviction policy accepts every write, so the
 * totals of the copy do not show that. Evicting other keys is what a cache is for, and is no failure.
 */
#ifndef KV_CLI_COPY_EVICTIONS_H
#define KV_CLI_COPY_EVICTIONS_H

#include "kvcore/base/buf.h"
#include "kvcore/cli/common/cli.h"

/* A zeroed struct records and reports nothing. */
struct evictions {
    struct cli *cli;
    const struct slot_map *map;
    int64_t before;    /* the store's count of evictions, or -1 if it is hidden from this user */
    struct buf keys;   /* for each key: its expiry time, and the key with a NUL */
    struct buf limits; /* likewise for each directory that has got a limit, with that in place of the time */
};

/* Call this before the first write. Borrows `map`, which may be NULL. */
void evictions_begin(struct evictions *evictions, struct cli *cli, const struct slot_map *map);
/* Records a key that the copy has written or kept. `expires_ns` is as in struct copy_item. */
void evictions_add_key(struct evictions *evictions, struct bytes key, int64_t expires_ns);
/* Records that the copy has set user.kv.limit. It does that after the contents, so no write has been checked. */
void evictions_add_limit(struct evictions *evictions, struct bytes key, struct bytes value);
/* Returns the copy's final exit code, and frees the keys. If a successful copy has lost keys, prints a message that
 * ends with `next_step`, and returns EXIT_FAILED. A directory that exceeds its new limit also fails the copy. */
int evictions_end(struct evictions *evictions, int exit_code, const char *next_step);
/* Like evictions_end, for a copy that also removes keys and so records none. Any eviction fails it. If the count
 * is hidden from this user, only the copy's own comparison detects a loss. */
int evictions_end_by_count(struct evictions *evictions, int exit_code, const char *next_step);

#endif
