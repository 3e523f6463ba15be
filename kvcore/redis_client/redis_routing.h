/* The client's decisions, without I/O: how a request is framed, what its replies mean, and which servers are the
 * primaries.
 */
#ifndef KV_REDIS_CLIENT_REDIS_ROUTING_H
#define KV_REDIS_CLIENT_REDIS_ROUTING_H

#include "kvcore/redis_client/redis_link.h"
#include "kvcore/topology/address.h"

/* --- requests --- */

/* How a request is sent. ASKING applies to the next command, or to a whole transaction:
 *
 *    atomic       [ASKING] MULTI command... EXEC
 *    otherwise    [ASKING] command [ASKING] command ...
 */
struct redis_framing {
    size_t count; /* of the request's own commands */
    bool is_atomic, is_asking, is_idempotent;
    bool follows_redirects; /* false outside a cluster, and for a request that names its primary */
    bool follows_failover;  /* READONLY means that the server has been deposed */
};

/* Lists the encoded commands to send, each of which gets one reply. Returns their number. */
size_t redis_routing_frame(const struct redis_framing *framing, const struct bytes *commands,
                           struct bytes ret_pieces[REDIS_LINK_REPLIES_MAX]);

enum redis_next_step {
    REDIS_STEP_FINISH, /* deliver the results */
    REDIS_STEP_RETRY,  /* send it again after a delay, to the primary that is known then */
    REDIS_STEP_MOVED,  /* send it to `target` */
    REDIS_STEP_ASK,    /* the same, after ASKING */
};

struct redis_outcome {
    enum redis_next_step step;
    struct address_node target;                     /* an empty host means the host that has replied */
    const char *reason;                             /* unless finished: the error's message; points into `results` */
    struct redis_reply results[REDIS_COMMANDS_MAX]; /* one for each of the request's own commands */
};

/* Decides what follows the replies to the pieces of redis_routing_frame. A request that is not idempotent is repeated
 * only if none of its commands has been executed. */
void redis_routing_decide(const struct redis_framing *framing, const struct redis_reply *replies,
                          struct redis_outcome *ret_outcome);

/* Returns the delay before a request or a connection attempt is repeated, after `failures` of them. */
uint64_t redis_routing_backoff_ms(unsigned failures);

/* --- servers --- */

/* Updates `info` with what a reply to HELLO 3 or to ROLE reports. Ignores any other reply. */
void redis_routing_read_role(const struct redis_reply *reply, struct redis_server_info *info);

/* --- clusters --- */

enum { REDIS_NO_OWNER = UINT16_MAX };

struct redis_cluster_map {
    struct address_node *nodes; /* primaries and replicas */
    size_t node_count;
    uint16_t owners[SLOTS]; /* an index into `nodes`, or REDIS_NO_OWNER */
};

/* Decodes the reply to CLUSTER SLOTS. A node that announces no host is at `replying_host`. For an unknown host ("?"),
 * the node's IP address is used if the reply has it. Returns -EPROTO or -ENOMEM on failure. Free map->nodes in any
 * case. */
int redis_routing_read_slots(const struct redis_reply *reply, const char *replying_host, struct redis_cluster_map *map);

/* Finds the next node without slots to which the replying node is migrating one, in the text of CLUSTER NODES. Set
 * *rest to `text` first. A failed node is omitted, because it would make every listing wait. */
bool redis_routing_next_importer(struct bytes text, struct bytes *rest, const char *replying_host,
                                 struct address_node *ret_address);

/* --- sentinels --- */

/* What one sentinel has last reported. */
struct redis_sentinel_report {
    struct address_node primary; /* port 0 if it has reported none */
    int64_t epoch;               /* of the primary's configuration; each failover raises it */
    bool is_recent;              /* the sentinel is connected and responsive */
};

/* Decodes the replies to SENTINEL MASTER and SENTINEL GET-MASTER-ADDR-BY-NAME. The first has the epoch, but keeps the
 * old address until all replicas have been reconfigured. Returns the error of the second reply, -ENXIO if the sentinel
 * does not know the name, or -EPROTO. */
int redis_routing_read_sentinel(const struct redis_reply replies[2], struct redis_sentinel_report *report);

/* Returns the primary with the highest epoch, or NULL if none is reported. A tie goes to the address with more reports,
 * and then to `current`, which may be NULL. An old report counts only while the current primary works: it then keeps a
 * lagging sentinel from restoring a deposed primary, but cannot outvote sentinels that were set up again. */
const struct address_node *redis_routing_choose_primary(const struct redis_sentinel_report *reports, size_t count,
                                                        const struct address_node *current, bool current_works);

static inline bool redis_routing_same_address(const struct address_node *a, const struct address_node *b)
{
    return a->port == b->port && strcmp(a->host, b->host) == 0;
}

#endif
