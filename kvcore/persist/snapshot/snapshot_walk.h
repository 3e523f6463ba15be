/* Walks over a tree as it was at one instant, while the tree changes. Pure; only for the store's thread.
 *
 *   ids   0 ........ cursor ............ what there was at the start | born later
 *         encoded          encoded here and there:                     not in it
 *                          about to change (`saved`)
 *
 * Nodes are encoded in the order of their ids, slice by slice. If a node that the cursor has not reached is about to
 * change or go, it is encoded first, as it was. Each node is encoded once. Nodes created later are recognized by their
 * ids, since no sequence is used twice; those that come from another shard count as encoded.
 *
 * A long value is walked chunk by chunk, and its chunks are shared by reference. If its node changes meanwhile, the
 * remaining chunks are kept by reference (rope_share_part), and walked before anything else.
 *
 * Memory: the blocks (block_queue.h), and a bit for each node that was encoded ahead of the cursor. Rejected: a
 * mark in the node, which would have to be removed again after an aborted snapshot.
 */
#ifndef KV_PERSIST_SNAPSHOT_SNAPSHOT_WALK_H
#define KV_PERSIST_SNAPSHOT_SNAPSHOT_WALK_H

#include "kvcore/persist/snapshot/block_queue.h"
#include "kvcore/persist/snapshot/id_set.h"
#include "kvcore/tree/mutate/cow_hook.h"

/* The rest of a value whose node has changed. */
struct kept_value {
    struct kept_value *next;
    uint64_t id, number; /* the next chunk */
    struct rope rope;
};

struct walk {
    struct cow_hook watcher; /* first */
    struct tree *tree;
    struct blocks *blocks;
    unsigned slot; /* the cursor: the next id to look at */
    uint64_t sequence;
    uint64_t value_id, value_number; /* the node whose long value is being walked, and its next chunk; 0: none */
    struct kept_value *kept;
    uint64_t kept_bytes; /* capacity of the chunks that `kept` refers to */
    struct id_set saved; /* nodes that were encoded ahead of the cursor */
    uint64_t saved_page; /* the page of `saved` that the cursor is in */
    bool ended;
    uint64_t next_sequence[SLOTS]; /* at the start */
};

/* Starts a zeroed walk, which watches the tree from now on. Puts the slots' sequences into the blocks. -ENOMEM: the
 * walk must be stopped all the same. */
int walk_start(struct walk *walk, struct tree *tree, struct blocks *blocks);

/* Encodes about `bytes`. 1: everything is in the blocks; 0: more is left; negative: the walk has failed. */
int walk_slice(struct walk *walk, uint64_t bytes);

/* Stops watching, and frees what the walk holds. Accepts a zeroed walk. */
void walk_stop(struct walk *walk);

#endif
