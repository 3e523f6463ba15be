/* The keys of a Redis as a tree of names, kept current by scans and change reports. It does no I/O.
 *
 * A scanned key is *certain*. A reported key is *doubtful*: it may be new, changed, deleted, or of another database.
 * It stays doubtful until a query checks it with TYPE (name_query.h) or a scan finds it. Each directory counts its
 * children that have a certain key, so a single such key proves that all its ancestors exist.
 *
 * Every event gives its key a new stamp from a counter. The result of TYPE is applied only if the key has no stamp from
 * after the command was sent, and a sweep after a scan removes the keys with no stamp from after the scan began.
 */
#ifndef KV_FSD_REDIS_NAME_TREE_H
#define KV_FSD_REDIS_NAME_TREE_H

#include "fsd/redis/name_info.h"
#include "kvcore/base/buf.h"
#include "kvcore/base/mem.h"

struct name_node;

/* Callers may read the fields. */
struct name_tree {
    struct mem mem;
    struct name_node *root;
    uint64_t seed;
    size_t key_count;    /* certain and doubtful */
    size_t unseen_count; /* keys with a stamp below scan_stamp */
    uint64_t stamp, scan_stamp, reset_stamp, swept_stamp;
    uint64_t reset_ns;

    bool is_sweeping, is_scan_complete;
    struct buf sweep_path; /* the directory in which the sweep continues */
    uint64_t sweep_cookie;
};

/* Functions that return an int return -ENOMEM on failure, and leave the tree valid. Paths must be those of keys, except
 * that the empty path is the root for the functions that only read. */
int name_tree_init(struct name_tree *tree, uint64_t hash_seed, uint64_t now_ns);
void name_tree_close(struct name_tree *tree);

/* --- the events of redis_tracker.h --- */

/* Must not be called while a sweep is in progress. */
void name_tree_begin_scan(struct name_tree *tree);
int name_tree_add_scanned(struct name_tree *tree, struct bytes path, bool is_tracking);
/* Starts the sweep, if any key was not seen. After an incomplete scan it makes those keys doubtful instead. */
void name_tree_end_scan(struct name_tree *tree, bool is_complete);
int name_tree_add_changed(struct name_tree *tree, struct bytes path, uint64_t now_ns);
void name_tree_reset(struct name_tree *tree, uint64_t now_ns);

/* Continues the sweep for about `node_count` nodes. */
void name_tree_sweep(struct name_tree *tree, size_t node_count);

/* Returns whether queries must wait for the sweep, because it removes keys whose deletion was not reported. */
bool name_tree_blocks_queries(const struct name_tree *tree);

/* Records the result of a TYPE that was sent when tree->stamp was `sent_stamp`. */
int name_tree_record_type(struct name_tree *tree, struct bytes path, enum key_type type, uint64_t sent_stamp);

/* --- reading; a node is valid until the tree changes --- */

/* Returns NULL if no key is at or below the path. */
const struct name_node *name_tree_find(const struct name_tree *tree, struct bytes path);

/* Counts doubtful keys as existing, with KEY_TYPE_UNKNOWN. Accepts NULL for the node. */
struct name_info name_tree_info(const struct name_tree *tree, const struct name_node *node);

uint64_t name_tree_cookie(const struct name_tree *tree, struct bytes name);

bool name_node_is_doubtful(const struct name_node *node);
bool name_node_has_certain_child(const struct name_node *node);
struct bytes name_node_name(const struct name_node *node);

/* Appends the node's path to a buffer. */
int name_node_append_path(const struct name_node *node, struct buf *buf);

/* Stores up to `max` children with a cookie greater than `after` in cookie order, and returns their number. `max` is
 * NAME_PAGE_MIN to NAME_PAGE_MAX. */
size_t name_tree_list(const struct name_tree *tree, const struct name_node *dir, uint64_t after, size_t max,
                      const struct name_node **ret_children);

/* Returns the next key below `dir` after `previous`, which is `dir` at the start, or NULL at the end. */
const struct name_node *name_node_next_key(const struct name_node *dir, const struct name_node *previous);

#endif
