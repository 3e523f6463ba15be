/* The nodes of a shard without the replication protocol. The test decides which node is primary, when records are
 * copied between logs, and when they are applied.
 */
#ifndef KV_TESTS_SIM_NODE_MEMBERS_H
#define KV_TESTS_SIM_NODE_MEMBERS_H

#include "kvcore/engine/engine_role.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/rng.h"

enum { MEMBERS = 3, MOUNTS = 3, MOUNT_SLOTS = 4 };

/* A client with a resumable session. */
struct mount {
    struct client_sim client;
    bool connected;
    uint64_t session;
    uint32_t requests;
    uint64_t last[MOUNT_SLOTS]; /* the message id of each reply slot's last request if that was a write, else 0 */
};

struct members {
    struct node_sim nodes[MEMBERS];
    bool is_running[MEMBERS];
    unsigned primary;
    uint64_t epoch;
    struct mount mounts[MOUNTS];
    struct rng rng;
};

/* Starts the members with identical, empty stores. The first is the primary. `lease_ms` is the duration of the mounts'
 * leases; 0 disables leases. */
void members_begin(struct members *members, uint64_t seed, uint32_t lease_ms);
/* Safe to call after a test has failed. */
void members_end(struct members *members);

struct engine *members_engine(struct members *members, unsigned nth);
struct node_sim *members_primary(struct members *members);

/* Appends the log's complete records after index `after` to `out`. */
void members_read_log(struct disk *disk, uint64_t after, struct buf *out);
/* Copies the primary's records to this member's log, in batches of random size, without applying them. */
void members_replicate(struct members *members, unsigned nth);
/* Like members_replicate, and applies the records. */
void members_catch_up(struct members *members, unsigned nth);

/* Replicates all records to `next`, demotes the primary, and promotes `next`. */
void members_switch_over(struct members *members, unsigned next);
/* Like members_switch_over, but `next` has only the records that were replicated earlier. */
void members_fail_over(struct members *members, unsigned next);
/* Kills the primary's process, or cuts its power, and promotes the member with the most recent log. */
void members_crash(struct members *members, bool power);
void members_stop(struct members *members, unsigned nth);
/* Calls engine_promote with the next epoch until it succeeds. Returns the index of the epoch's first record. */
uint64_t members_start_epoch(struct members *members, unsigned nth, bool lost);
void members_start(struct members *members, unsigned nth);

/* These truncate the records that the primary lacks, with a reload if necessary, or run a full sync from `from`. */
void members_truncate(struct members *members, unsigned nth);
void members_full_sync(struct members *members, unsigned nth, unsigned from);

/* Truncates or fully syncs a member until it can continue from the primary's log, however the logs have diverged. */
void members_rejoin(struct members *members, unsigned nth);

/* Makes a random mount connect, disconnect or send one random request. */
void members_random_step(struct members *members);
void mount_connect(struct members *members, struct mount *mount);
void mount_disconnect(struct members *members, struct mount *mount);

/* Asserts that both states have the same tree, sessions, cached replies and history. */
void members_compare(struct members *members, const struct store_state *expected, const struct store_state *found);
/* Asserts that a restart would load the member's current state. */
void members_compare_restart(struct members *members, unsigned nth);

#endif
