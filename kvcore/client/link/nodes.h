/* The list of nodes at which a client looks for its store, with the result of the last connection attempt to each. No
 * I/O: link_attempts.c schedules the attempts.
 *
 * A node's origin determines how long it stays in the list:
 *
 *    NODE_GIVEN      in the user's address (which may list sentinels): permanently
 *    NODE_MEMBER     reported as a shard member: until a primary no longer lists it
 *    NODE_REDIRECT   the target of a redirect, which may be stale: for one round of attempts
 *    NODE_CACHED     learned by an earlier client (cached_nodes.c): at most until a primary has reported the members
 */
#ifndef KV_CLIENT_LINK_NODES_H
#define KV_CLIENT_LINK_NODES_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"
#include "kvcore/client/link/identity_check.h"
#include "kvcore/topology/address.h"

#include <stdint.h>
#include <sys/queue.h>

/* Room for the nodes of each origin. */
#define NODES_MAX (4 * ADDRESS_NODES_MAX)

struct resolver_request;
struct primary_conn;
struct protocol_probe;

/* A node with several origins has the first of them. */
enum node_origin { NODE_GIVEN, NODE_MEMBER, NODE_REDIRECT, NODE_CACHED };

enum node_state {
    NODE_UNKNOWN,     /* has not replied, or is standalone */
    NODE_LOADING,     /* is loading its data, so its shard is not known yet */
    NODE_NOT_PRIMARY, /* replied MOVED */
    NODE_UNAVAILABLE, /* replied MOVED with a reason that includes advice for the operator */
    NODE_WAITING,     /* would accept the client, but has reported why it cannot serve now */
    NODE_IN_SHARD,
};

/* The machine's timer sets the last two states, and link_machine_take_due turns them into DIAL_RUNNING. */
enum dial_state { DIAL_IDLE, DIAL_RUNNING, DIAL_DUE, DIAL_TIMED_OUT };

/* The store that a given node last reported (store_vote.h). */
struct store_vote {
    bool is_cast;
    uint64_t shard, cluster; /* ids; 0 if none */
    uint32_t members;        /* given_bit of each other given node that the voter lists as a member */
};

struct client_node {
    TAILQ_ENTRY(client_node) list;
    enum node_origin origin;
    struct address_node at; /* TCP address; an empty host means the Unix socket */
    bool is_sentinel;       /* the node only redirects to the primary */
    bool is_cached;         /* the node returns to NODE_CACHED when a redirect to it has failed */
    bool is_member;         /* a shard has listed this address, so it is not that of a load balancer */
    bool is_whole_shard;    /* the slot map lists this node as the only member of the shard */
    uint64_t primary_hash;  /* for a sentinel: hash of the primary's address in its last reply */
    uint32_t given_bit;     /* a unique bit if the node is in the user's address; otherwise 0 */
    struct store_vote vote;
    /* The last reply (cached_nodes.c): */
    bool is_unidentified;    /* it lacked the store's id, which the node may report later */
    bool replied_to_hello;   /* the node has replied in the current or last attempt */
    uint64_t reported_shard; /* id; 0 if none */
    /* Connection attempts: */
    enum dial_state dial;
    unsigned sockets; /* number of connecting or connected sockets */
    int64_t due_ms;   /* timeout of the current attempt, or start of the next one */
    unsigned backoff_ms;
    bool failed; /* an attempt has failed in the current round */
    /* Result of the last attempt: */
    bool replied; /* at least one of the node's addresses replied */
    int code;
    enum error_cause cause;
    bool rejected;                 /* the error is probably permanent */
    char reason[ERROR_TEXT_BYTES]; /* for example "connection refused" */
    /* State that the node has reported since the client was last connected: */
    enum node_state state;
    /* Used only by dial.c: */
    struct primary_conn *link;
    struct resolver_request *lookup; /* NULL if no lookup is in flight */
    struct protocol_probe *probe;    /* NULL unless the attempt is checking for a server of another kind */
    bool skips_close_probe;          /* a probe has found no cause for a closed connection */
};

TAILQ_HEAD(node_list, client_node);

struct nodes {
    struct node_list list;
    unsigned count;
};

/* The combined result of a round in which every node failed. */
struct connect_failure {
    int code;
    enum error_cause cause; /* of any node; ERROR_CAUSE_NOT_ACCEPTED takes precedence */
    bool rejected;
    char reason[ERROR_TEXT_BYTES]; /* the reason; for several nodes "a:7400, b:7400: connection refused; ..." */
};

/* Fills the list with the nodes of `address`. Returns -ENOMEM on failure; the list must still be closed. */
int nodes_init(struct nodes *nodes, const struct address *address);

/* Appends the node's HOST:PORT. */
void nodes_append_address(const struct client_node *node, struct errmsg *errmsg);

/* Frees the list. Accepts a zeroed list. */
void nodes_close(struct nodes *nodes);

/* Removes a node from the list. The caller frees the node. */
void nodes_remove(struct nodes *nodes, struct client_node *node);

/* Returns the node HOST:PORT, adding it if necessary. Returns NULL if the address is invalid, the list is full, or
 * memory runs out. */
struct client_node *nodes_add(struct nodes *nodes, struct bytes host_port, enum node_origin origin);

/* Adds a second entry with the address of the first node. Returns NULL if memory runs out. */
struct client_node *nodes_duplicate_first(struct nodes *nodes);

/* Adds each of the space-separated addresses in `members`. */
void nodes_add_members(struct nodes *nodes, struct bytes members);

/* Adds the space-separated addresses that are not in the list yet as NODE_CACHED, to be tried at `due_ms`. */
void nodes_add_cached(struct nodes *nodes, struct bytes addresses, int64_t due_ms);

/* Adds the given nodes and members of `from`, except sentinels. */
void nodes_copy_members(struct nodes *nodes, const struct nodes *from);

/* Returns whether the node is among the space-separated addresses in `members`. */
bool nodes_is_listed(const struct client_node *node, struct bytes members);

/* Returns whether any node other than `except` belongs, or may belong, to a shard. Ignores cached nodes. */
bool nodes_have_shard(const struct nodes *nodes, const struct client_node *except);

/* Returns whether replicas reply while no node that could be their primary is loading or waiting. Nodes in
 * NODE_UNAVAILABLE do not count. */
bool nodes_lack_primary(const struct nodes *nodes);

/* Returns the first node in DIAL_DUE or DIAL_TIMED_OUT, or NULL. */
struct client_node *nodes_find_due(const struct nodes *nodes);

/* Records why an attempt failed. If a name has several addresses, an error from an address that replied takes
 * precedence. */
void nodes_record_error(struct client_node *node, int code, bool rejected, const char *reason);

/* Returns whether every node with this origin or an earlier one has failed in the current round. */
bool nodes_all_failed(const struct nodes *nodes, enum node_origin last);

/* Returns a node at which the login or the TLS handshake has failed, or NULL if a member has accepted the login. */
const struct client_node *nodes_find_login_error(const struct nodes *nodes);

/* Combines the errors of all nodes, and picks the most informative code. If the client has been connected before
 * (`was_up`), a timeout outranks a rejection, because the unresponsive node may well be the primary. */
void nodes_summarize_failure(const struct nodes *nodes, bool was_up, struct connect_failure *ret_failure);

#endif
