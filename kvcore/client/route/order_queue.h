/* Keeps a client's requests for the same data in order when shards redirect them. No I/O.
 *
 * An ordering queue counts the requests (struct route) for one hash slot, or for the inode ids that hash to the same
 * queue. A request is sent only if no earlier request in its queues is blocked, and all those in flight are at its own
 * destination. In all functions, `table` is an array of ORDER_QUEUES queues.
 *
 * On an only shard, a script may use any key. All Redis commands with keys therefore share one further queue there.
 */
#ifndef KV_CLIENT_ROUTE_ORDER_QUEUE_H
#define KV_CLIENT_ROUTE_ORDER_QUEUE_H

#include "kvcore/base/spread.h"
#include "kvcore/rpc/request.h"

enum { ORDER_QUEUE_RESP = 2 * SLOTS, ORDER_QUEUES };

struct order_queue {
    uint32_t blocked, in_flight;
    uint16_t shard; /* destination of the routes in flight; 0 if they have several, so that no other may be sent */
    /* Send one route at a time until a shard has executed one. Otherwise a new owner that does not have the new map yet
     * could reject the first of two writes and accept the second. */
    bool serialized;
};

/* How a route is counted in its ordering queues. */
enum order_state { ORDER_NONE, ORDER_BLOCKED, ORDER_IN_FLIGHT };

/* The ordering queues of one route. */
struct order_queue_set {
    enum order_state state;
    uint32_t count;
    uint16_t *indexes; /* borrowed, with room for the request's node_count + 2 entries */
};

/* Computes the queues of a request: for each reference its slot, or an index of at least SLOTS if it is routed by id.
 * The set must be in the state ORDER_NONE. */
void order_queue_assign(struct order_queue_set *set, const struct spread_table *spreads, bool has_one_shard,
                        const struct kv_request *request);
/* Changes the set's state, and updates the counters of its queues. `shard` is used only with ORDER_IN_FLIGHT. */
void order_queue_set_state(struct order_queue *table, struct order_queue_set *set, enum order_state state,
                           uint32_t shard);
/* Returns whether a route is blocked in one of these queues. */
bool order_queue_has_blocked(const struct order_queue *table, const struct order_queue_set *set);
void order_queue_serialize(struct order_queue *table, const struct order_queue_set *set, bool serialized);
/* Returns whether a route with these queues may be sent to this shard now. */
bool order_queue_allows(const struct order_queue *table, const struct order_queue_set *set, uint32_t shard);

#endif
