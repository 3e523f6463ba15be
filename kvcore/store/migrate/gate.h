/* Decides in a cluster whether a request is served here. docs/reference/protocol.md, "Clusters", tells what clients do about it.
 *
 *   its slots are open                         it passes
 *   one is frozen or has just arrived,
 *   or it meets a file that is being renamed   it is parked (store_outcome.parks)
 *   they are another shard's                   an error with a stamp
 *   it renames a file to another shard         a transfer begins (transfer.h), and it is parked
 */
#ifndef KV_STORE_MIGRATE_GATE_H
#define KV_STORE_MIGRATE_GATE_H

#include "kvcore/store/exec/exec.h"

/* False: the reply is the answer, or the outcome says that the request is parked. */
bool gate_passes(struct store *store, struct session *session, const struct kv_request *request, struct kv_reply *reply,
                 struct store_outcome *outcome);

enum gate { GATE_OPEN, GATE_WAITS, GATE_ELSEWHERE };

/* Judges the slot of a ref. *ret_slot is -1 if it has none: the root, a node without a key, an id that is not here. */
enum gate gate_judge(const struct store *store, const struct kv_ref *ref, int *ret_slot);

/* May the store itself remove the node now, because it has expired or to make room? */
bool gate_is_open(const struct store *store, const struct node *node);

/* The stamp of an -ESTALE; 0: no other shard can have the node. */
uint64_t gate_stale_stamp(const struct store *store);

/* Refuses a request whose key has led to this place by a symlink (tree_walk_within). */
int gate_detour(struct exec *exec, const struct tree_place *place);

/* --- exec_cluster.c --- */

/* Applies a note of placement.h that was written with the result `rc`, and frees it. */
int exec_note(struct exec *exec, int rc, struct buf *note);
void cluster_info(const struct store *store, struct kv_fields *fields);

/* --- sweep.c --- */

/* Removes one name of a node that another shard has now, or never gave, with the node's holds and locks. `flags`: of
 * the effect. Without a `dentry` the node has no name. */
int exec_give_up(struct exec *exec, uint64_t id, const struct dentry *dentry, uint32_t flags);

#endif
