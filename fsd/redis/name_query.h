/* Decides which commands a lookup or one page of a listing needs, and computes its result. It does no I/O.
 *
 * A query runs in rounds. In each, the caller sends TYPE for every check, runs a barrier (redis_tracker.h) at the same
 * time if the query needs one, and calls name_query_step once all of them have completed.
 *
 * Only the doubtful names of the page are checked. For a directory with only doubtful keys below it, the query checks
 * one of them, then eight times as many in each round, until one exists or none is left.
 */
#ifndef KV_FSD_REDIS_NAME_QUERY_H
#define KV_FSD_REDIS_NAME_QUERY_H

#include "fsd/redis/name_tree.h"

struct name_query {
    /* For the caller to read after name_query_step. */
    bool needs_barrier;
    bool needs_scan; /* TYPE is forbidden for a doubtful key, so only a scan can tell whether it exists */
    bool is_done;
    struct name_info info; /* the result, as in redis_index.h */
    struct name_entry *entries;
    size_t count;

    /* private */
    struct name_tree *tree;
    struct buf path, item_paths, items, check_paths, checks;
    uint64_t after;
    size_t max, next_check, probe_total;
    bool has_self, has_page, has_barrier_after_checks;
};

/* Begins the first round. `max` is 0 for a lookup. Returns -ENOMEM on failure; close the query in any case. */
int name_query_init(struct name_query *query, struct name_tree *tree, struct bytes path, uint64_t after, size_t max);
void name_query_close(struct name_query *query);

/* Returns the next check of this round, or false if there is none. The path is valid until name_query_step. */
bool name_query_next_check(struct name_query *query, size_t *ret_check, struct bytes *ret_path);

/* Records the result of a check. A path that is not a key has KEY_TYPE_NONE. */
void name_query_record(struct name_query *query, size_t check, enum key_type type);

/* Updates the tree with the results, and then finishes the query or begins another round. Must not be called while
 * name_tree_blocks_queries. Returns -ENOMEM on failure. */
int name_query_step(struct name_query *query);

#endif
