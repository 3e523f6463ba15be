/* Keeps requests for the same data in order across redirects. Pure.
 *
 * A lane counts the routes for one slot, or for the ids of one hash. A route is sent only if no earlier one of its
 * lanes is held, and those in flight are at the shard that it goes to. `table` is an array of LANES lanes.
 */
#ifndef KV_CLIENT_ROUTE_ORDER_QUEUE_H
#define KV_CLIENT_ROUTE_ORDER_QUEUE_H

#include "kvcore/base/slot.h"
#include "kvcore/rpc/request.h"

enum { LANES = 2 * SLOTS };

struct lane {
    uint32_t held, flying;
    uint16_t shard; /* of those in flight */
    /* One route at a time, until a shard has served one. Otherwise a new owner that does not have the new map yet could
     * reject the first of two writes and accept the second. */
    bool careful;
};

/* How a route counts in its lanes. */
enum lane_use { LANE_NONE, LANE_HELD, LANE_FLYING };

/* The lanes of one route. */
struct lane_set {
    enum lane_use use;
    uint32_t count;
    uint16_t *indexes; /* room for the request's node_count + 2; borrowed */
};

/* The slot of a ref, or an index from SLOTS on if the ref is routed by its id. */
uint16_t lane_of(const struct kv_ref *ref);

/* Fills in the lanes of a request. The set must not count in any. */
void lanes_find(struct lane_set *set, const struct kv_request *request);
/* `shard` is used only with LANE_FLYING. */
void lanes_use(struct lane *table, struct lane_set *set, enum lane_use use, uint32_t shard);
/* Is a route held in one of these lanes? */
bool lanes_have_held(const struct lane *table, const struct lane_set *set);
void lanes_set_careful(struct lane *table, const struct lane_set *set, bool careful);
/* May a route with these lanes be sent to this shard now? */
bool lanes_are_free(const struct lane *table, const struct lane_set *set, uint32_t shard);

#endif
