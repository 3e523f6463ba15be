/* The migrator, a state machine that runs on each primary of a cluster. It migrates slots to other shards, sends files
 * for cross-shard renames, purges slots that it no longer owns, and keeps its slot map up to date. The migrator
 * modifies its store directly, and does all I/O through struct migrator_host. The receiving side needs no such module,
 * because the store handles the migrator's requests (the operation `carry`).
 *
 * A slot migration begins when it is added to the slot map, and is driven by its source:
 *
 *    SENDING ───> RECALLING ──> FROZEN ──────> DELIVERING ───> COMMITTING ───> the migration has left the map
 *    inodes, and  recalls the   logs the       sends the rest; makes the       on reading that map, each shard opens
 *    later writes slots' leases freeze; waits  the target      target the      or unfreezes its slots, and purges
 *    to them      in advance    for the sync   syncs it and    owner in the    the ones it does not own
 *        │            │         and recalls    confirms        map
 *        └────────────┴─────────────┴──────────────┴──> CANCELLING: removes the migration from the map
 *
 * One owner: the map assigns the slots to the target only after the freeze is durable at the source and all the data is
 * durable at the target. The source unfreezes only on seeing a newer map without the migration. Commit and cancel are
 * compare-and-swaps on one register, so only one of them succeeds. A shard that is not frozen can serve without the
 * register.
 *
 * Failures: the progress of a migration is kept only in memory. A new primary of the source that finds a freeze cancels
 * the migration. A new primary of the target rejects the remaining data, so the source cancels. The source also cancels
 * if the target is unresponsive or a freeze lasts MIGRATOR_FROZEN_MS. The client that began the migration then begins
 * it again. Rejected: resuming where the old primary stopped, because the source's log would have to record what the
 * target has.
 *
 * A cross-shard rename sends one file to another shard (kvcore/store/migrate/rename_source.h). The current primary
 * keeps resending the file until the target accepts or rejects it.
 */
#ifndef KV_REPLICA_MIGRATE_MIGRATOR_H
#define KV_REPLICA_MIGRATE_MIGRATOR_H

#include "kvcore/store/exec/store.h"
#include "kvcore/topology/slot_map.h"

enum {
    MIGRATOR_FROZEN_MS = 1000,
    MIGRATOR_TIMEOUT_MS = 3000, /* a target that makes no progress for this long has timed out */
    MIGRATOR_READ_MS = 5000,    /* interval between reads of the register; shorter during a migration */
};

struct migrator;

/* The I/O that the migrator needs. No function may call the migrator before it returns. After `send` or `call_register`
 * has returned 0, exactly one reply follows, within a bounded time unless the message is still being transmitted. The
 * reply may be an error even though the receiver has executed the request, or will. */
struct migrator_host {
    /* Sends the operation `carry` to the primary of a shard. With `syncs`, the option `durability` is set to synced.
     * The reply goes to migrator_handle_reply, with the tag. */
    int (*send)(void *user, const struct map_shard *shard, struct bytes message, bool syncs, uint64_t tag);
    /* Reads the register CLUSTER_REGISTER, or does a compare-and-swap if `value` is not NULL. The reply goes to
     * migrator_handle_register_reply. */
    int (*call_register)(void *user, uint64_t expected, const struct register_value *value);
    /* Returns whether every in-sync member has synced its log up to `index`. If not, starts the sync. */
    bool (*is_durable)(void *user, uint64_t index);
    void *user;
};

/* `seed` is a random number. The store and `host` are borrowed. Returns NULL if out of memory. */
struct migrator *migrator_new(struct store *store, const struct migrator_host *host, uint64_t seed);
/* Overrides MIGRATOR_FROZEN_MS and scales MIGRATOR_TIMEOUT_MS with it, for distant members and slow disks. */
void migrator_set_frozen_ms(struct migrator *migrator, int64_t frozen_ms);
/* Accepts NULL. Pending replies must not be delivered afterwards. */
void migrator_free(struct migrator *migrator);

/* Does the work that is due, for a fraction of a millisecond. Returns the delay in ms until the next step, or INT64_MAX
 * to wait for an event: a reply, an EFFECT_SLOT_OWNERSHIP applied by the store, or a promotion. While the store is a
 * replica or is loading, a step only discards the migrator's state. Never call this inside a request. */
int64_t migrator_step(struct migrator *migrator, int64_t now_ms);

/* Sets the addresses to publish in the slot map: the HOST:PORT of the shard's members, with this primary first, or NULL
 * if unknown. The text is copied. */
void migrator_set_addresses(struct migrator *migrator, const char *addresses);

/* Deliver replies, which are borrowed. `rc` and `value` are as in registers_on_value. Call migrator_step afterwards. */
void migrator_handle_reply(struct migrator *migrator, uint64_t tag, const struct kv_reply *reply, int64_t now_ms);
void migrator_handle_register_reply(struct migrator *migrator, int rc, const struct register_value *value,
                                    int64_t now_ms);

#endif
