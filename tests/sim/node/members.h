/* A few members of a shard without the shard: nodes that a test tells which of them leads, when records go from log to
 * log, and when they are applied. */
#ifndef KV_TESTS_SIM_NODE_MEMBERS_H
#define KV_TESTS_SIM_NODE_MEMBERS_H

#include "kvcore/engine/engine_role.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/rng.h"

enum { MEMBERS = 3, MOUNTS = 3, MOUNT_SLOTS = 4 };

/* A client whose session outlives its connections. */
struct mount {
    struct client_sim client;
    bool connected;
    uint64_t session;
    uint32_t requests;
    uint64_t last[MOUNT_SLOTS]; /* the last request of each slot if it has changed something; else 0 */
};

struct members {
    struct node_sim nodes[MEMBERS];
    bool runs[MEMBERS];
    unsigned primary;
    uint64_t epoch;
    struct mount mounts[MOUNTS];
    struct rng chance;
};

/* Starts them with equal, empty stores. The first one leads. `lease_ms`: term of the mounts' leases; 0: none. */
void members_begin(struct members *members, uint64_t seed, uint32_t lease_ms);
/* Also where the test has failed. */
void members_end(struct members *members);

struct engine *members_engine(struct members *members, unsigned nth);
struct node_sim *members_primary(struct members *members);

/* Puts the whole records of one log behind `after` into `out`. */
void members_read_log(struct disk *disk, uint64_t after, struct buf *out);
/* Brings the primary's records to this member, in pieces of any length; applies none. */
void members_feed(struct members *members, unsigned nth);
/* The same, and applies them. */
void members_catch_up(struct members *members, unsigned nth);

/* The primary steps down; `next` has all its records and leads. */
void members_hand_over(struct members *members, unsigned next);
/* The same, but `next` has only what it was fed. */
void members_take_over(struct members *members, unsigned next);
/* The primary's process is killed, or its power fails. Of the others the one that is further on leads then. */
void members_crash(struct members *members, bool power);
void members_stop(struct members *members, unsigned nth);
void members_start(struct members *members, unsigned nth);

/* Loads a member again: what the primary does not have is cut off its log before, or all is replaced by a copy of
 * `from`. */
void members_reload_cut(struct members *members, unsigned nth);
void members_reload_copy(struct members *members, unsigned nth, unsigned from);

/* Brings a member to where its log can go on as the primary's does, however they have parted. */
void members_rejoin(struct members *members, unsigned nth);

/* One random request of a mount, or one begins or loses its connection. */
void members_act(struct members *members);
void mount_connect(struct members *members, struct mount *mount);
void mount_disconnect(struct members *members, struct mount *mount);

/* Do both have the same tree, sessions, answers and history? */
void members_compare(struct members *members, const struct store_state *expected, const struct store_state *found);
/* Does a restart load the same as this member has? */
void members_compare_restart(struct members *members, unsigned nth);

#endif
