/* Injects bugs into the real client that lose no data, but prolong an outage or extend it to other shards. Only
 * cluster_outages.c detects them.
 */
#include "kvcore/client/link/link_machine_internal.h"
#include "kvcore/client/route/order_queue.h"
#include "kvcore/client/route/router.h"
#include "tests/sim/cluster/cluster_internal.h"

WRAPPED(hello_decode);
WRAPPED(attempts_fail);
WRAPPED(order_queue_assign);
WRAPPED(router_new);

void __wrap_hello_decode(struct decoder *decoder, const struct message *message, bool while_loading,
                         struct hello_reply *ret_reply)
{
    __real_hello_decode(decoder, message, while_loading, ret_reply);
    if (cluster.bug == CLUSTER_BACKS_OFF_FROM_LOADING)
        ret_reply->is_loading = false;
}

void __wrap_attempts_fail(struct link_machine *machine, struct link_socket *sock, int code, bool rejected,
                          const char *reason)
{
    struct client_node *node = sock->node;
    __real_attempts_fail(machine, sock, code, rejected, reason);
    if (cluster.bug == CLUSTER_BACKS_OFF_TOO_LONG && node->backoff_ms == CLIENT_BACKOFF_LAST_MS && !node->sockets)
        node->due_ms = cluster.now_ms + 3000;
}

void __wrap_order_queue_assign(struct order_queue_set *set, const struct spread_table *spreads, bool has_one_shard,
                               const struct kv_request *request)
{
    __real_order_queue_assign(set, spreads, has_one_shard, request);
    if (cluster.bug == CLUSTER_SHARES_ORDER_QUEUE && set->count)
        set->indexes[0] = 0;
}

int __wrap_router_new(const struct router_ops *ops, void *user, const struct router_options *options,
                      struct router **ret_router)
{
    struct router_options altered = *options;
    if (cluster.bug == CLUSTER_ROOT_AWAITS_ALL)
        altered.for_mount = false;
    return __real_router_new(ops, user, &altered, ret_router);
}
