/* A store as one shard of a cluster: what its primary keeps in memory about that, and what replica/migrate/mover.h does
 * to it. Pure. The parts:
 *
 *   slot_ownership.h   what the log knows: the slot map, the stage of a move, renames between shards
 *   gate.h        which requests are served here, wait, or are sent elsewhere
 *   export.h      a move's source: the stream of the moving slots' nodes and changes
 *   transfer.h    a rename's source: the file's way to another shard
 *   carry.h       the messages between shards; exec_carry.c and exec_take.c receive them
 *   companions.h  the sessions and locks that go along
 *   sweep.c       removes what has left
 *
 * NODES THAT NOBODY SEES. A target builds the arriving slots in its own tree, and a source removes its own only after
 * the move, little by little. No request reaches a node below a name whose slot is not open. So to open or close slots
 * costs the same for one key as for a million.
 */
#ifndef KV_STORE_STATE_SHARD_RUNTIME_H
#define KV_STORE_STATE_SHARD_RUNTIME_H

#include "kvcore/base/buf.h"
#include "kvcore/base/limits.h"
#include "kvcore/store/state/slot_ownership.h"

struct exporter;

struct cluster {
    uint64_t terms;            /* how often the store has begun to lead */
    struct exporter *exporter; /* NULL: no slots are being sent; borrowed */
    bool is_closing;           /* the moving slots are about to freeze, so no transfer from them begins */
    bool rests;                /* a transfer has met another one; none begins for a moment */
    bool is_behind;            /* a client has named a shard that is newer than the map; the mover reads that anew */
    bool is_crowded;           /* set by the owner: it has no room to park more requests */
    struct {
        uint64_t move, run; /* whose stream is being received; 0: none */
        uint64_t position;  /* bytes of it so far */
        uint64_t bytes;     /* memory that it has added to the tree */
    } import;
    bool is_swept; /* the tree has nothing but owned and arriving slots */
    uint64_t swept_cookie, swept_dir;
    struct buf verdicts; /* how transfers have ended, for their parked requests (transfer.c) */
    /* For `info`: */
    uint64_t sent_nodes, sent_bytes, parked, failed_move;
    char failure[ERROR_TEXT_BYTES];
    char trouble[ERROR_TEXT_BYTES]; /* why a transfer does not end; "": none has failed */
};

/* The store begins to lead: forgets all that an earlier term was doing. */
void cluster_lead(struct cluster *cluster);

/* What is about to leave this shard: some slots, or else one node. */
struct leaving {
    const struct slot_set *slots;
    uint64_t id;
};

#endif
