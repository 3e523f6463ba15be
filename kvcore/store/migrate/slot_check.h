/* Decides in a cluster whether a request is served here. docs/reference/protocol.md, "Clusters", tells what clients do
 * about it.
 *
 *   its slots are open                         it passes
 *   one is frozen or has just arrived,
 *   or it meets a file that is being renamed   it is parked (store_outcome.parks)
 *   they are another shard's                   an error with a stamp
 *   it renames a file to another shard         a transfer begins (rename_source.h), and it is parked
 */
#ifndef KV_STORE_MIGRATE_SLOT_CHECK_H
#define KV_STORE_MIGRATE_SLOT_CHECK_H

#include "kvcore/store/exec/exec.h"

/* False: the reply is the answer, or the outcome says that the request is parked. */
bool gate_passes(struct store *store, struct session *session, const struct kv_request *request, struct kv_reply *reply,
                 struct store_outcome *outcome);

enum gate { GATE_OPEN, GATE_WAITS, GATE_ELSEWHERE };

/* Judges the slot of a ref. *ret_slot is -1 if it has none: the root, a node without a key, an id that is not here. */
enum gate gate_judge(const struct store *store, const struct kv_ref *ref, int *ret_slot);

/* The stamp of an -ESTALE; 0: no other shard can have the node. */
uint64_t gate_stale_stamp(const struct store *store);

#endif
