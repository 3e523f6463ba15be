/* What the primary of a shard does for its cluster: it moves slots away, takes renamed files to other shards, removes
 * what is no longer its own, and keeps its slot map up to date. Pure: it changes its store, and asks its owner for
 * everything else (struct mover_io). The receiving side needs no such part: the store answers the operation `carry`.
 *
 * A MOVE is begun by whoever puts it into the map, and driven by its source:
 *
 *   SENDING ──> RECALLING ──> FROZEN ─────> DELIVERING ────> GIVING ──────> the map has no such move any more
 *   nodes, and  leases there  logged; waits the rest; the    swaps the map: whoever reads that opens the slots,
 *   changes to  are recalled  for the sync  target syncs it  the target     or thaws them, and sweeps
 *   sent ones   once before   and recalls   and says so      is the owner
 *       └───────────┴─────────────┴─────────────┴──> CANCELLING: swaps the map to one without the move
 *
 * ONE OWNER. The map names the target only after the freeze is safe at the source and the whole copy at the target. The
 * source thaws only on a later map without the move. Giving and cancelling are swaps of one register, so only one of
 * them happens. A shard that is not frozen needs no register to serve.
 *
 * FAILURES. The copy's progress is in memory only. A new primary of the source that finds a freeze cancels; one of the
 * target refuses the rest, so the source cancels. So it does if the target is silent, or a freeze lasts
 * MOVER_FROZEN_MS. Whoever has begun the move begins it again. Rejected: to go on where the old primary was, for which
 * the source's log would have to say what the target has.
 *
 * A TRANSFER takes one file to another shard for a rename (kvcore/store/migrate/transfer.h). It is sent until the
 * target has said yes or no, by whoever is the primary.
 */
#ifndef KV_REPLICA_MIGRATE_MIGRATOR_H
#define KV_REPLICA_MIGRATE_MIGRATOR_H

#include "kvcore/store/exec/store.h"
#include "kvcore/topology/slot_map.h"

enum {
    MOVER_FROZEN_MS = 1000,
    MOVER_SILENT_MS = 3000, /* a target that takes nothing for so long */
    MOVER_READ_MS = 5000,   /* between two looks at the register; shorter during a move */
};

struct mover;

/* None of these calls the mover before it returns. After `carry` or `consult` has returned 0, exactly one answer
 * follows, in bounded time unless the message is still being transmitted; it may be an error although the other side
 * has done, or will do, what was asked. */
struct mover_io {
    /* Sends the operation `carry` to the primary of a shard, with the option `durability` synced if `syncs`. The answer
     * goes to mover_carried, with the tag. */
    int (*carry)(void *user, const struct map_shard *shard, struct bytes message, bool syncs, uint64_t tag);
    /* Gets the register CLUSTER_REGISTER, or swaps it if `value` is not NULL. The answer goes to mover_consulted. */
    int (*consult)(void *user, uint64_t expected, const struct register_value *value);
    /* Has every member in sync the log up to `index` on its disk? If not, sees to that. */
    bool (*is_safe)(void *user, uint64_t index);
    void *user;
};

/* `chance`: a random number. The store and `io` are borrowed. NULL: out of memory. */
struct mover *mover_new(struct store *store, const struct mover_io *io, uint64_t chance);
/* Replaces MOVER_FROZEN_MS, and scales MOVER_SILENT_MS with it: for shards whose members are far apart. */
void mover_set_frozen_ms(struct mover *mover, int64_t frozen_ms);
/* No answer may follow. Accepts NULL. */
void mover_free(struct mover *mover);

/* Does what is due, for a fraction of a millisecond, and returns in how many ms to call again; INT64_MAX: only when
 * something has happened. That is: an answer has come, the store has applied an EFFECT_SLOT_OWNERSHIP, or it has begun
 * to lead. While the store follows or loads, it only forgets what it was doing. Never call it inside a request. */
int64_t mover_step(struct mover *mover, int64_t now_ms);

/* HOST:PORT of the shard's members, this primary's first, for the map; NULL: they are not known. Copied. */
void mover_locate(struct mover *mover, const char *addresses);

/* The replies are borrowed. `rc`, `value`: as registers_on_value has them. Call mover_step afterwards. */
void mover_carried(struct mover *mover, uint64_t tag, const struct kv_reply *reply, int64_t now_ms);
void mover_consulted(struct mover *mover, int rc, const struct register_value *value, int64_t now_ms);

#endif
