/* `kv cluster`: what its files share.
 *
 *   cmd_cluster.c       the command line
 *   cluster_shards.c    create, add, remove, dissolve      cluster_status.c, cluster_check.c
 *   cluster_migrate.c     carries a plan out                 cluster_sentinels.c   starts and ends sentinels in nodes
 *   cluster_plan.h      decides                            cluster_root.c        the root's attributes
 *   cluster_calls.c     asks nodes, and the register       cluster_fence.c       shuts a lost shard's members out
 *   cluster_takeover.c   gives a lost shard's slots to a new one
 *
 * THE TOOL KEEPS NO STATE. Each step looks at what is so, and does what is missing. So a command that was killed at any
 * point is simply repeated, and a swap of the map needs no answer to the question whose swap has won.
 *
 * Functions that return an int return 0, or a negative error with a sentence in cluster->why.
 */
#ifndef KV_CLI_CLUSTER_CLUSTER_ADMIN_H
#define KV_CLI_CLUSTER_CLUSTER_ADMIN_H

#include "kvcore/cli/cluster/cluster_plan.h"
#include "kvcore/cli/common/tool.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/rpc/reply_copy.h"
#include "kvcore/text/progress.h"
#include "kvcore/topology/member_status.h"

#include <jansson.h>

enum {
    CLUSTER_ASK_MS = 2000,   /* for an answer that a node has at hand */
    CLUSTER_ORDER_MS = 5000, /* for one that takes its disk and its replicas */
    CLUSTER_PAUSE_MS = 20,   /* between two looks at something that is awaited */
    CLUSTER_WHY_BYTES = 4 * ERROR_TEXT_BYTES,
    CLUSTER_ADDRESSES_BYTES = SHARD_MEMBERS_MAX * ROSTER_ADDRESS_BYTES,
};

struct cluster {
    struct tool *tool;
    bool quiet, force;
    struct sentinel_group home; /* where the register is asked */
    struct slot_map *map;       /* the latest that is known; NULL: none */
    uint64_t version;           /* of the register, when it was last read */
    char why[CLUSTER_WHY_BYTES];
    struct progress progress;
    json_t *done; /* array of sentences */
    unsigned moved_slots;
    /* cluster_calls.c's own: */
    struct peers peers;
    struct peers strangers; /* connections without the password */
    uv_timer_t timer;
    struct reply_copy answer;
    bool waits;
    uint32_t preferred; /* the sentinel that has answered last */
};

/* What a node says of itself. */
struct node_view {
    char address[ROSTER_ADDRESS_BYTES];
    struct member_status standing;
    bool serves;      /* as the primary of a shard, or alone */
    bool loads;       /* its data; then the fields below are not known */
    bool has_log;     /* on a disk */
    uint64_t node_id; /* of its data directory */
    uint64_t nodes, used_bytes, max_bytes, lease_ms;
    uint64_t users, users_mark;
    char users_trouble[ERROR_TEXT_BYTES];
    /* The section `cluster` of `info`; zeroed: it is in none. */
    uint64_t cluster, number, map, move, sent_nodes, sent_bytes, failed_move, sweeping, transfers;
    char stage[16], failure[ERROR_TEXT_BYTES], trouble[ERROR_TEXT_BYTES];
};

/* --- cluster_calls.c --- */

void cluster_init(struct cluster *cluster, struct tool *tool);
void cluster_close(struct cluster *cluster);

/* Sets cluster->why, which may be among the arguments, and returns `code`. */
int cluster_fail(struct cluster *cluster, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));
/* Tells the user of a step that is done. */
void cluster_say(struct cluster *cluster, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* When to give up on something that is awaited from now on, by --timeout. */
int64_t cluster_deadline(const struct cluster *cluster);
/* Sleeps. False, at once: the deadline has passed. */
bool cluster_pause(struct cluster *cluster, uint32_t pause_ms, int64_t deadline_ms);

/* One request to one address. The reply is borrowed until the next call; an error is also put into cluster->why. */
const struct kv_reply *cluster_call(struct cluster *cluster, const char *address, const struct kv_request *request,
                                    uint32_t patience_ms);
/* Copies kv_reply_text to `room` as a C string, and returns `room`. */
const char *reply_text(const struct kv_reply *reply, const char *name, char *room, size_t room_bytes);
/* Takes the next of the addresses that have spaces between them. False: there is none. */
bool addresses_next(const char **addresses, char ret_address[ROSTER_ADDRESS_BYTES]);
bool addresses_have(const char *addresses, const char *address);
/* The same, but the address may be spelled differently (address_match.h). */
bool cluster_addresses_match(const struct cluster *cluster, const char *addresses, const char *address);

int cluster_look(struct cluster *cluster, const char *address, struct node_view *ret_view);
/* Whether a node that has answered asks for a password. */
int cluster_asks_password(struct cluster *cluster, const char *address, bool *ret_asks);
/* Finds the node that serves, among these and whom they name, until the deadline; 0: in one round. */
int cluster_find(struct cluster *cluster, const char *addresses, int64_t deadline_ms, struct node_view *ret_view);
/* The same for a shard of the map, as a part of this cluster. -ENOENT: the map has no such shard; -ENXIO: the node that
 * serves there is not that shard, and is in the view. */
int cluster_primary(struct cluster *cluster, uint32_t shard, int64_t deadline_ms, struct node_view *ret_view);
/* A node's copy of the map, which the caller frees. -ENOENT: it is in no cluster. */
int cluster_map_of(struct cluster *cluster, const char *address, struct slot_map **ret_map);
/* Tells a primary the map; with `shard`, that it is this shard. `map` NULL: it leaves its cluster. */
int cluster_join(struct cluster *cluster, const char *address, const struct slot_map *map, uint32_t shard);
/* Tells the map to a shard, if it can be reached now. It would read the register by itself, only later. */
void cluster_tell(struct cluster *cluster, uint32_t shard);

/* Appends the TCP addresses that -s names, with spaces between them and a NUL behind. */
void cluster_list_named(const struct address *address, struct buf *out);
/* Sets home, and perhaps a node's copy of the map, by the store that -s names. -ENOENT: that is in no cluster. */
int cluster_locate(struct cluster *cluster);
/* Asks the sentinels in turn until one answers, or the deadline has passed. The reply is as that of cluster_call. */
const struct kv_reply *cluster_ask_sentinels(struct cluster *cluster, const struct kv_request *request,
                                             int64_t deadline_ms);
/* The version of any register; 0: it is empty. */
int cluster_peek(struct cluster *cluster, const char *name, uint64_t *ret_version);
/* Stores `next` if the register holds the version before; NULL: only reads. *ret_held: what it holds then, zeroed if
 * nothing. The two may be the same. */
int cluster_swap_roster(struct cluster *cluster, const char *name, const struct membership *next,
                        struct membership *ret_held);
/* Reads the map from the register. -ENOENT: that has none; -EPROTO: it has something else. */
int cluster_read(struct cluster *cluster, int64_t deadline_ms);
/* Stores `next`, which it takes, if the register is as it was read; NULL: it is to have no map. Afterwards
 * cluster->map is what the register holds, as after cluster_read: the caller looks whether that is what it wanted. */
int cluster_swap(struct cluster *cluster, struct slot_map *next);
/* The next version of the map, to be changed and swapped. */
struct slot_map *cluster_next(const struct cluster *cluster);

/* --- cluster_migrate.c --- */

struct goal {
    enum { GOAL_REBALANCE, GOAL_DRAIN, GOAL_MOVE } kind;
    uint32_t shard;        /* to drain, or to move to */
    struct slot_set slots; /* to move */
};

/* Moves slots until the goal is reached. */
int cluster_reach(struct cluster *cluster, const struct goal *goal);
/* Cancels the move in which this shard takes part; 0: all moves. */
int cluster_cancel(struct cluster *cluster, uint32_t shard);
/* Adds the ties of a primary's slots. `keys`, unless NULL, is an array that gets [slot, key] of each tied file. */
int cluster_read_ties(struct cluster *cluster, const char *address, struct ties *ties, json_t *keys);

/* --- cluster_sentinels.c --- */

/* Finds the sentinels that one of these nodes runs, or has the first found new ones. Sets home. */
int cluster_found_sentinels(struct cluster *cluster, const struct map_shard *shards, uint32_t count);
/* Asks the sentinels of home for their list and their registers' id. */
int cluster_meet_sentinels(struct cluster *cluster);
/* Has the right nodes of these shards run the sentinels, and none of the shard `leaving`. Does nothing where no
 * sentinel is the duty of a node. */
int cluster_arrange_sentinels(struct cluster *cluster, const struct map_shard *shards, uint32_t count,
                              uint32_t leaving);
/* Ends the sentinels that the members of a shard run as their duty, as far as they answer. The primary comes first. */
int cluster_end_sentinels(struct cluster *cluster, const char *addresses);

/* --- cluster_fence.c --- */

/* Sees that no former member serves this shard of the map again, before `heir` joins as it. -EEXIST: one runs, or
 * cannot be shut out. */
int cluster_fence(struct cluster *cluster, uint32_t shard, const struct node_view *heir);

/* --- cluster_takeover.c --- */

/* Gives all slots of a lost shard to `heir`, a shard without data, and takes the lost one out of the map. */
int cluster_inherit(struct cluster *cluster, uint32_t lost, uint32_t heir);

/* --- cluster_root.c --- */

/* Mode, owner, group and xattrs of a primary's root, as an object that the caller frees. */
int cluster_read_root(struct cluster *cluster, const char *address, json_t **ret_root);
/* Gives each shard the root's attributes of the owner of slot 0; `only`: this one, unless it is 0. */
int cluster_copy_root(struct cluster *cluster, uint32_t only);

/* --- cluster_shards.c; `shards` have their addresses, the primary first, and are numbered from 1 --- */

/* With `sentinels` those keep the map. */
int cluster_create(struct cluster *cluster, const struct map_shard *shards, uint32_t count,
                   const struct sentinel_list *sentinels);
int cluster_add(struct cluster *cluster, const struct map_shard *shards, uint32_t count);
/* Ends what an `add` has left undone, and puts sentinels and the root's attributes right. */
int cluster_mend(struct cluster *cluster);
int cluster_remove(struct cluster *cluster, uint32_t shard);
/* Dissolves the cluster of the nodes at these addresses. `frees`: a node that was removed from its cluster leaves it
 * instead. */
int cluster_dissolve(struct cluster *cluster, const char *named, bool frees);
/* For when the register cannot be read: brings the copy of the map up to date. True, with a sentence in cluster->why:
 * the last shard has left the cluster. */
bool cluster_is_dissolved(struct cluster *cluster);
/* Takes a shard that is in the map no more away from the sentinels, which have ceased to watch it. */
int cluster_release(struct cluster *cluster, const char *addresses);

/* --- cluster_status.c, cluster_check.c; `unread`: why the map is a node's copy, or "". Return exit codes. --- */

int cluster_status(struct cluster *cluster, const char *unread);
int cluster_check(struct cluster *cluster, const char *unread);

#endif
