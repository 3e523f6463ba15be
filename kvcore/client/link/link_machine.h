/* The state machine of a client's connection to the primary of a shard. It tries all known nodes in parallel, and
 * starts over after every failure, indefinitely. No I/O and no clock: primary_conn.c supplies the events and carries
 * out the actions.
 *
 *                 a node accepts            the session                no reply to a ping,
 *                 `hello`                   has started                or the primary lacks its lease
 *       DIALING ----------------> SELECTED -------------> UP ---------------------------------------> SUSPECT
 *        ^ ^ ^                     |   ^                  | ^------------------ a reply ---------------| | |
 *        | | +------- failed ------+   +------------------|----------- another node is the primary ------+ |
 *        | +------------------- broken -------------------+                                                |
 *        +--------------------- broken --------------------------------------------------------------------+
 *
 * LINK_CLOSE leads from every state to CLOSED. Backoff is not a state of the connection, because each node has its own
 * (link_attempts.c). Attempts also run in SUSPECT (responsiveness.c), and in SELECTED if the node is slow to reply.
 *
 * Selection: by default only the primary accepts `hello`. Other nodes reply MOVED and may include the primary's
 * address, which is then tried as well. The first node that accepts (a candidate) is selected, and all other attempts
 * are cancelled. While several attempts are in flight, the first `hello` requests no session: two addresses may lead to
 * the same node, and a session must be resumed only once. The same applies once the client has used or seen a shard,
 * because the client may then reject the node.
 *
 * Sentinels: the given nodes of a kv+sentinel:// address are sentinels. Their `hello` includes the shard's name, and
 * they reply MOVED like a replica. Each sentinel is polled until the client is connected, and a primary that it reports
 * is tried immediately, so an unresponsive address delays nothing.
 *
 * Identity: a candidate is rejected if it is not in the client's shard (identity_check.h). A standalone node is
 * selected only after the other nodes have failed or have had a moment to reply. A new client has no shard yet, and
 * derives it from the given nodes (store_vote.h).
 *
 * Cached nodes: a new client may also try the nodes that an earlier client has learned (cached_nodes.c).
 *
 * Tunnels: the given nodes may be proxies that tunnel the connection to one shard's primary. The addresses that this
 * primary reports are then ignored, because they may be unreachable. If the connection is unresponsive, the client
 * opens a second one to the same address, which may be a load balancer in front of several proxies.
 */
#ifndef KV_CLIENT_LINK_LINK_MACHINE_H
#define KV_CLIENT_LINK_LINK_MACHINE_H

#include "kvcore/client/link/hello.h"
#include "kvcore/client/link/nodes.h"
#include "kvcore/client/link/stall.h"

enum link_mode {
    CONNECT_PRIMARY,  /* the primary, or a standalone node */
    CONNECT_REPLICA,  /* a replica if there is one, otherwise the primary; for read-only clients */
    CONNECT_ANY_NODE, /* the node at the given address, in any role; for requests about the node itself */
};

/* When to request a resumable session. */
enum link_resumable { RESUMABLE_NEVER, RESUMABLE_IN_SHARD, RESUMABLE_AT_NODE, RESUMABLE_ALWAYS };

struct link_options {
    enum link_mode mode;
    enum link_resumable resumable;
    uint64_t session;         /* key for a new resumable session; 0 lets the server choose */
    uint32_t tunnel;          /* number of the shard to reach through a proxy; 0 if none */
    bool wants_lease;         /* requires RESUMABLE_ALWAYS */
    bool while_loading;       /* accept a node that is loading its data */
    bool while_waiting;       /* accept a primary that cannot reply to requests now */
    bool verifies_first_node; /* check_node may reject even the first node, so no session starts before that check */
    bool checks_store;        /* the owner checks the store's id, so the nodes do not vote */
    bool probes_protocol;     /* detect a server of another kind (protocol_probe.h) */
    bool is_unmonitored;      /* the owner checks the peer's responsiveness itself, as a replica does */
};

enum link_state { LINK_DIALING, LINK_SELECTED, LINK_UP, LINK_SUSPECT, LINK_CLOSED };

enum link_socket_state {
    SOCKET_CONNECTING,
    SOCKET_HELLO_SENT,  /* waiting for the reply to hello */
    SOCKET_IDENTIFYING, /* the node has replied MOVED, which is saved in `reply`; waiting for its store id */
    SOCKET_CANDIDATE,   /* the node has accepted hello */
    SOCKET_SELECTED,    /* waiting for the reply to a second hello, which requests a session */
    SOCKET_UP,
    SOCKET_IDLE, /* rejected; kept for the node's next attempt */
};

/* One socket to one address of a node. The caller allocates it, zeroed. */
struct link_socket {
    struct client_node *node; /* NULL once the machine has closed the socket */
    enum link_socket_state state;
    struct hello hello;       /* the last hello sent, without the client's name and credentials */
    struct hello_reply reply; /* its reply, without the borrowed fields */
    char redirect[sizeof(struct address_node) + 32]; /* in SOCKET_IDENTIFYING: the primary from the MOVED reply */
    int64_t reuse_until_ms; /* no attempt reuses the socket after this time; 0 if it was never idle */
    int64_t redial_ms; /* while connecting or suspect: when to open another socket to the same node; 0 if not set */
    int close_code;
    TAILQ_ENTRY(link_socket) list;
};

TAILQ_HEAD(link_sockets, link_socket);

/* The comments name the fields of struct link_event that each kind uses. */
enum link_event_kind {
    LINK_TIMER,          /* actions.due_ms has been reached */
    LINK_CONTINUE,       /* actions.report has been delivered, or a node's name is being resolved */
    LINK_CONNECTING,     /* socket, node, is_redial: a new socket to the node */
    LINK_CONNECTED,      /* socket: it has connected, or it is idle and the attempt reuses it */
    LINK_DIALED,         /* node: the attempt gets no further sockets */
    LINK_RECHECKED,      /* node, reason: an attempt at the current node has ended; a reason breaks the connection */
    LINK_NODE_FAILED,    /* node, code, rejected, reason: the whole attempt has failed */
    LINK_SOCKET_FAILED,  /* socket, code, cause, rejected, reason, is_probing */
    LINK_HELLO_REPLY,    /* socket, reply */
    LINK_REDIRECTED,     /* addresses: a request has failed with MOVED, which may name the new primary */
    LINK_MEMBERS_LISTED, /* addresses: another source, such as the slot map, has reported the shard's members */
    LINK_RECEIVED,       /* see link_machine_record_message */
    LINK_EXPECT_REPLY,   /* requests are outstanding */
    LINK_POLL,           /* see link_machine_is_poll_due */
    LINK_QUERY_IDENTITY, /* the owner needs the node's identity now */
    LINK_CLOSE,
};

struct link_event {
    enum link_event_kind kind;
    struct link_socket *socket;
    struct client_node *node;
    const struct hello_reply *reply;
    struct bytes addresses; /* space-separated HOST:PORT */
    const char *reason;
    int code;
    enum error_cause cause;
    bool rejected;   /* the error is probably permanent */
    bool is_probing; /* a protocol probe continues the attempt, and ends it with LINK_DIALED or LINK_NODE_FAILED */
    bool is_redial;  /* the socket is the result of actions.redial */
    /* With every kind, the traffic on the current connection: */
    bool is_waiting;            /* a request is outstanding */
    bool is_transferring;       /* bytes of a large message are moving; needed only while check_due_ms is set */
    struct in_flight in_flight; /* needed only in LINK_SUSPECT */
};

enum link_report { LINK_REPORT_NONE, LINK_REPORT_UP, LINK_REPORT_LOST, LINK_REPORT_FAILED, LINK_REPORT_IDENTITY };

/* The caller carries the actions out in this order. It also cancels the lookup and probe of each node in DIAL_IDLE. */
struct link_actions {
    struct node_list removed;  /* free these nodes */
    struct link_socket *hello; /* send hello->hello on this socket */
    bool polls, pings;         /* send `hello` or `ping` on the current connection */
    int64_t due_ms;            /* when to send LINK_TIMER; INT64_MAX for never */
    enum link_report report;   /* notify the owner, and send LINK_CONTINUE after the other actions */
    int code;                  /* with LINK_REPORT_LOST and LINK_REPORT_FAILED; the reason is in last_error */
    bool rejected;
    struct link_sockets closed; /* close these sockets, each with its close_code */
    bool dials;                 /* handle each node that link_machine_take_due returns */
    struct link_socket *redial; /* open another socket to this socket's node, unless the socket is closed by now */
};

struct link_machine;

/* Returns the reason to reject a node, or NULL to accept it. Must have no side effects. */
typedef const char *link_check_node(const struct link_machine *machine, const struct identity *candidate);

struct link_machine {
    enum link_state state;
    struct link_options options;
    struct identity server;            /* the current or last node; set it before the first step to require a shard */
    struct link_session session;       /* of the current or last connection */
    char last_error[ERROR_TEXT_BYTES]; /* why the last round of attempts failed, such as "connection refused" */
    enum error_cause last_cause;       /* of that round */
    unsigned failures;                 /* failed rounds since the last connection */
    bool in_shard;                     /* the store has, or may have, several nodes */
    bool was_up;
    /* The fields below are private. */
    const struct address *address;
    link_check_node *check_node;
    struct nodes nodes;
    uint64_t cached_cluster, cached_shard; /* the id that a NODE_CACHED must report; the other is 0 */
    struct link_sockets sockets;           /* connecting or connected sockets */
    struct link_sockets idle;              /* TLS sockets kept for their node's next attempt */
    struct link_socket *current;           /* NULL in LINK_DIALING and LINK_CLOSED */
    /* When to settle for a candidate that is not preferred or, in LINK_SELECTED, to try other nodes; 0 if never. */
    int64_t select_due_ms;
    int64_t fast_retry_until_ms; /* end of the fast retry period */
    int64_t up_ms;               /* when the last connection was established */
    uint64_t jitter;             /* state of a random number generator */
    bool has_reply;              /* the peer has replied to a request */
    /* responsiveness.c: */
    int64_t check_due_ms; /* next check of responsiveness; 0 if no reply is expected */
    bool has_received;    /* a message has arrived since the last check */
    bool pinged;
    struct stall stall;
    enum { POLL_IDLE, POLL_SENT, POLL_AGAIN /* sent, and to be repeated after its reply */ } poll;
    int64_t poll_due_ms; /* next poll of the member list */
    bool expects_reply;  /* a request may still be outstanding at poll_due_ms, so the timer must fire then */
    /* The arguments of the current step: */
    const struct link_event *event;
    int64_t now_ms;
    struct link_actions *actions;
};

/* Initializes the machine, whose first LINK_TIMER is due at once. Borrows `address`. `seed` determines the jitter.
 * Returns -ENOMEM on failure. LINK_CLOSE frees the machine's memory. */
int link_machine_init(struct link_machine *machine, const struct address *address, const struct link_options *options,
                      link_check_node *check_node, uint64_t seed, int64_t now_ms);

/* Restricts a new machine to the store that `from` has used, and adds the members that `from` has discovered. Does
 * nothing if `from` has not been connected to a shard or a cluster. */
void link_machine_inherit(struct link_machine *machine, const struct link_machine *from);

/* Adds the space-separated nodes of a cluster, or of a shard if `cluster` is 0, to a new machine. Does nothing if the
 * machine has inherited a store. */
void link_machine_add_cached(struct link_machine *machine, uint64_t cluster, uint64_t shard, struct bytes nodes,
                             int64_t now_ms);

void link_machine_step(struct link_machine *machine, const struct link_event *event, int64_t now_ms,
                       struct link_actions *ret_actions);

/* Returns the next node whose attempt must be started or has timed out, or NULL. The caller must then send an event for
 * the attempt. */
struct client_node *link_machine_take_due(struct link_machine *machine, bool *ret_timed_out);

/* Returns whether a new client cannot choose between the stores that its address lists, and then appends the reason. */
bool link_machine_describe_tie(const struct link_machine *machine, struct errmsg *errmsg);

static inline bool link_machine_is_up(const struct link_machine *machine)
{
    return machine->state == LINK_UP || machine->state == LINK_SUSPECT;
}

static inline bool link_machine_is_serving(const struct link_machine *machine, const struct client_node *node)
{
    return link_machine_is_up(machine) && machine->current->node == node;
}

/* The functions below spare most requests and replies a step. */

/* Records a message on the current connection. Returns whether to send LINK_RECEIVED. */
static inline bool link_machine_record_message(struct link_machine *machine)
{
    machine->has_received = true;
    return machine->state == LINK_SUSPECT && machine->options.tunnel;
}

/* Records that the peer has replied to a request, which resets the backoff for the next reconnect. */
static inline void link_machine_reset_backoff(struct link_machine *machine)
{
    machine->has_reply = true;
    machine->stall.replacements = 0;
}

static inline bool link_machine_is_poll_due(const struct link_machine *machine, int64_t now_ms)
{
    return machine->options.mode != CONNECT_ANY_NODE && now_ms >= machine->poll_due_ms;
}

/* A client with leases also checks a single server, because it loses its locks unless it reconnects in time. So does
 * a client of a replica, which may be a mount too. */
static inline bool link_machine_checks_peer(const struct link_machine *machine)
{
    bool is_urgent = machine->session.lease_ms || machine->options.mode == CONNECT_REPLICA;
    return machine->in_shard || (is_urgent && machine->address->kind == ADDRESS_TCP);
}

/* Returns whether LINK_EXPECT_REPLY would start no check. */
static inline bool link_machine_is_watching(const struct link_machine *machine)
{
    return machine->options.mode == CONNECT_ANY_NODE ||
           (machine->expects_reply && (machine->check_due_ms || !link_machine_checks_peer(machine)));
}

#endif
