/* A cluster in one process under virtual time. All of it comes from one seed.
 *
 *   users ──> router ──> lines ──> primaries: store, leases, recorder, mover <──> the register <── an operator
 *
 * Router, codec, store, leases, records and mover are the product's. Modelled are the connections, what kvcore/server
 * does around a store, replication (a record is committed a little later; shard_sim.h has the real thing), the
 * register and `kv cluster`. Each world begins as one node with data, and has two parts:
 *
 *   STORM   users work; slots move, moves are cancelled, shards come and go; primaries fail and go on for a while
 *           without a lease; lines break, hosts are cut off, the register is late or silent
 *   CALM    no faults: all calls are answered, all moves end, and then one more move succeeds
 *
 * In worlds with an odd seed, three of the four users may write some places, read others, and not see the rest.
 *
 * CHECKED: all answers, also those from caches, are those of one store (cluster_model.h); no lock and no id is given
 * twice; a slot is served by at most one shard, and in the end by one; a move's target has every attribute and byte
 * that its source has frozen; nothing is left where it does not belong; a store equals the one that its records make,
 * and a snapshot the store of its start.
 */
#ifndef KV_TESTS_SIM_CLUSTER_CLUSTER_SIM_H
#define KV_TESTS_SIM_CLUSTER_CLUSTER_SIM_H

#include <stdbool.h>
#include <stdint.h>

/* Each flaw breaks one promise that the product's code relies on. The number is a seed that finds it;
 * `simulate_cluster --flaws` prints new ones. */
#define CLUSTER_FLAW_LIST(X)                                                                                           \
    X(ANSWERS_EARLY, 2, "a client is answered before the record is committed")                                         \
    X(CARRIES_EARLY, 2, "another shard is answered before the record is committed")                                    \
    X(ALWAYS_SAFE, 2, "the mover is told that a freeze or an intent is safe at once")                                  \
    X(LOSES_RECORD, 2, "a new primary lacks committed records")                                                        \
    X(SWAPS_ANY_VERSION, 2, "the register takes a swap that expects an older version")                                 \
    X(DROPS_RECALLS, 1, "a mount acknowledges a recall and keeps its cache")                                           \
    X(REPEATS_AS_NEW, 1, "a change without an answer is sent again under a new id")                                    \
    X(CLAIMS_NO_LOCK, 6, "a mount does not claim its lock at a new primary")                                           \
    X(NO_STAMP, 2, "ESTALE comes without its stamp, so that nobody seeks")                                             \
    X(NEVER_UNPARKS, 2, "a request that waits for a slot is not run again")                                            \
    X(CARRIES_NO_USER, 5, "the target of a rename between shards is not told whose it is")                             \
    X(FORGETS_USER, 1, "a new primary lets a user do everything")

enum cluster_flaw {
    CLUSTER_SOUND,
#define X(symbol, seed, text) CLUSTER_##symbol,
    CLUSTER_FLAW_LIST(X)
#undef X
        CLUSTER_FLAWS
};

struct cluster_flaw_info {
    const char *symbol, *text;
    uint64_t seed;
};

#define CLUSTER_COUNT_LIST(X)                                                                                          \
    X(virtual_ms, "ms of virtual time")                                                                                \
    X(calls, "calls answered and checked")                                                                             \
    X(cached, "of them from a cache")                                                                                  \
    X(renames, "renames between shards")                                                                               \
    X(refused, "calls refused for lack of a right")                                                                    \
    X(locks, "locks granted")                                                                                          \
    X(parked, "requests that waited for a slot or a file")                                                             \
    X(moves, "moves begun")                                                                                            \
    X(moved, "moves completed")                                                                                        \
    X(added, "shards added")                                                                                           \
    X(removed, "shards removed")                                                                                       \
    X(failovers, "changes of primary")                                                                                 \
    X(snapshots, "snapshots compared")                                                                                 \
    X(faults, "other faults")                                                                                          \
    X(messages, "messages between hosts")                                                                              \
    X(consults, "calls of the register")

struct cluster_counts {
#define X(field, text) uint64_t field;
    CLUSTER_COUNT_LIST(X)
#undef X
};

struct cluster_result {
    char violation[300]; /* "": none */
    struct cluster_counts counts;
};

/* Runs one world. With `tells` its history is printed. */
void cluster_world_run(uint64_t seed, enum cluster_flaw flaw, bool tells, struct cluster_result *ret_result);

const struct cluster_flaw_info *cluster_flaw_info(enum cluster_flaw flaw);

/* What a cluster without faults costs. Bytes are those of the heap. */
struct cluster_costs {
    double request_messages; /* for each get or set of a client that knows the map, the answer included */
    double rename_messages;  /* for each rename between two shards */
    double idle_messages;    /* for each node and second, to the register and back included */
    double move_messages;    /* for one move of a slot with one key */
    uint64_t node_bytes, client_bytes,
        map_bytes; /* an empty node; a router that has used every shard; the encoded map */
};

void cluster_world_measure(unsigned shards, struct cluster_costs *ret_costs);

#endif
