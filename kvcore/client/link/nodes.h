/* The nodes at which a client looks for its store, and how its last attempt at each has ended. Pure lists and texts;
 * primary_conn.c makes the attempts.
 *
 * Who knows of a node decides how long it stays in the list:
 *
 *   GIVEN    by the user: for ever; sentinels, if the address names those
 *   MEMBER   a node has named it as a member of the shard: until a primary no longer does
 *   NAMED    a node has called it the primary, which may be long past: for one round of attempts
 */
#ifndef KV_CLIENT_LINK_NODES_H
#define KV_CLIENT_LINK_NODES_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"
#include "kvcore/client/link/identity_check.h"
#include "kvcore/topology/address.h"

#include <stdint.h>
#include <sys/queue.h>
#include <uv.h>

/* Given nodes, members, and as many again that others name. */
#define NODES_MAX (3 * ADDRESS_NODES_MAX)

struct resolver_request;
struct uplink;

enum node_origin { NODE_GIVEN, NODE_MEMBER, NODE_NAMED };

enum node_standing {
    NODE_UNKNOWN,  /* it has not answered, or is in no shard */
    NODE_LOADS,    /* it cannot tell yet whether it belongs to a shard */
    NODE_FOLLOWS,  /* it has answered MOVED */
    NODE_HINDERED, /* it has answered MOVED with a reason, which says what to do */
    NODE_WAITS,    /* it would serve us, and has said why it cannot now */
    NODE_IN_SHARD,
};

/* The store that a given node has last reported (store_vote.h). */
struct store_vote {
    bool is_cast;
    uint64_t shard, cluster; /* ids; 0: none */
    uint32_t members;        /* given_bit of each other given node that it lists as a member */
};

struct client_node {
    TAILQ_ENTRY(client_node) list;
    enum node_origin origin;
    struct address_node at; /* TCP; an empty host: the Unix socket */
    bool is_sentinel;       /* it never serves, but tells who does */
    bool is_whole_shard;    /* the slot map lists it as the only node of the shard */
    uint64_t named_hash;    /* of a sentinel: the primary's address in its last answer, hashed */
    uint32_t given_bit;     /* a bit that no other node has, if the user's address contains it; else 0 */
    struct store_vote vote;
    /* The attempts: */
    bool trying;
    unsigned lines; /* connections that are under way or stand */
    int64_t due_ms; /* trying: when the attempt has taken too long; else when the next one begins */
    unsigned backoff_ms;
    bool failed; /* since the last round of attempts at all nodes */
    /* How the last attempt ended: */
    bool answered; /* the node did, or one of its addresses */
    int code;
    bool refused;               /* further attempts will probably fail, too */
    char why[ERROR_TEXT_BYTES]; /* "connection refused" */
    /* What the node has said since the client was last served: */
    enum node_standing standing;
    /* The name lookup of the current attempt: */
    struct uplink *uplink;
    struct resolver_request *lookup; /* NULL: none is in flight */
};

TAILQ_HEAD(node_list, client_node);

struct nodes {
    struct node_list list;
    unsigned count;
};

/* How a round of attempts at all nodes has ended. */
struct verdict {
    int code;
    bool refused;
    char why[ERROR_TEXT_BYTES]; /* of a single node the reason; of several "a:7400, b:7400: connection refused; ..." */
};

/* The list of the nodes that an address names. After -ENOMEM the list is still to be closed. */
int nodes_init(struct nodes *nodes, const struct address *address);

/* Frees the list. Accepts a zeroed one. */
void nodes_close(struct nodes *nodes);

/* Takes a node out of the list; the caller frees it. */
void nodes_remove(struct nodes *nodes, struct client_node *node);

/* Finds the node HOST:PORT, or adds it. NULL: that is no address, there are too many nodes, or no memory is left. */
struct client_node *nodes_meet(struct nodes *nodes, struct bytes host_port, enum node_origin origin);

/* Adds a second entry for the address of the first node. NULL: no memory is left. */
struct client_node *nodes_add_twin(struct nodes *nodes);

/* Meets each of `members`: addresses with spaces between them. */
void nodes_meet_all(struct nodes *nodes, struct bytes members);

/* Adds the members that another list knows of. */
void nodes_copy_members(struct nodes *nodes, const struct nodes *from);

/* Does such a text name the node? */
bool nodes_named_in(const struct client_node *node, struct bytes members);

/* Does another node than `but` belong to a shard, or may it do so? */
bool nodes_shard_nearby(const struct nodes *nodes, const struct client_node *but);

/* Do replicas answer, while no node loads or waits that may be their primary? A node that gives a reason of its own
 * does not count. */
bool nodes_lack_primary(const struct nodes *nodes);

/* Has an attempt at every node failed since the last round? */
bool nodes_all_failed(const struct nodes *nodes);

/* `was_up`: the client has been connected once. A node that is silent may then well be the one that serves it, whatever
 * others answer. */
void nodes_judge(const struct nodes *nodes, bool was_up, struct verdict *ret_verdict);

#endif
