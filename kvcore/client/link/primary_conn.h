/* A client's connection to the primary of a shard, with automatic reconnection. It tries all known nodes in parallel,
 * and starts over after every failure, indefinitely.
 *
 *               +------------------ backoff <--- rejected, broken, timed out ---+
 *               v                                                               |
 *    each node: resolving --> connecting --> hello --> CANDIDATE --> SELECTED --+--> up
 *                                                                    (second hello, if a session must be started)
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
 * Member discovery: the primary reports the members of the shard, so the client finds the next primary even if the user
 * listed only one node. While there is traffic or an outstanding request, the list is refreshed every
 * CLIENT_MEMBERS_MS, because replicas come and go, and a store may get its first replica long after the client has
 * connected. An idle client does not poll.
 *
 * Identity: a candidate is rejected if it is not in the client's shard (identity_check.h). A standalone node is
 * selected only after the other nodes have failed or have had a moment to reply. A new client has no shard yet, and
 * derives it from the given nodes (store_vote.h).
 *
 * Backoff: an attempt takes at most CLIENT_CONNECT_MS. The delay before the next attempt doubles from
 * CLIENT_BACKOFF_FIRST_MS to CLIENT_BACKOFF_LAST_MS, with jitter so that the clients of a restarted server do not all
 * return together. The backoff is reset by a reply to a request, not by the reply to `hello`, so a request that crashes
 * its server is retried ever more slowly. A shard fails over quickly, so when the connection breaks, all its nodes are
 * tried immediately, and then every FAST_RETRY_MS for one second. With sentinels, a node that replies MOVED is still
 * polled several times a second after that.
 *
 * A TLS handshake costs a node as much as hundreds of requests, so a few clients in fast retry could saturate the next
 * primary. A TLS connection is therefore kept after MOVED and reused by the next attempts, but only for TLS_REUSE_MS,
 * because a load balancer may direct a new connection to another node.
 *
 * Unresponsive primaries: see responsiveness.h. The other members are also polled if a selected node does not reply to
 * the second `hello`. In a shard, a client that holds leases limits its backoff to LEASE_RETRY_MS, because writes at a
 * new primary wait for that client.
 *
 * Deposed primaries: a primary that is partitioned from its shard still reaches its clients, and cannot detect that it
 * has been replaced. Without its lease it withholds the replies to heartbeats, so it appears unresponsive. Other
 * replies, such as errors, could mask that, so an active client also repeats `hello` every LEASE_POLL_MS; the reply
 * reports a missing lease. The client then polls the other members, and closes the connection only for a primary of a
 * later epoch. A short gap in the lease therefore fails no request. For a new connection to the same node, see stall.h.
 *
 * Tunnels: the given nodes may be proxies that tunnel the connection to one shard's primary. The addresses that this
 * primary reports are then ignored, because they may be unreachable. If the connection is unresponsive, the client
 * opens a second one to the same address, which may be a load balancer in front of several proxies.
 *
 * Nothing is sent before the reply to `hello`, which carries the client's name and password. Host names are resolved
 * again for every attempt, because a failover may change their addresses.
 */
#ifndef KV_CLIENT_LINK_PRIMARY_CONN_H
#define KV_CLIENT_LINK_PRIMARY_CONN_H

#include "kvcore/client/link/identity_check.h"
#include "kvcore/client/link/nodes.h"
#include "kvcore/client/link/responsiveness.h"
#include "kvcore/net/conn.h"

struct primary_conn;
struct node_socket;

struct primary_conn_events {
    /* A node has accepted `hello`. Requests may now be appended to primary_conn_socket. */
    void (*on_up)(struct primary_conn *link);
    /* The peer has sent a message other than a reply to primary_conn's own `hello` or ping. */
    void (*on_message)(struct primary_conn *link, const struct message *message);
    /* Every node has failed, or the connection was lost (`was_up`). link->last_error has the reason. `rejected` means
     * that the error is probably permanent (wrong password, bad certificate, foreign protocol); attempts continue
     * regardless. -ETIMEDOUT means that no node has replied yet.
     *
     * If the client breaks the connection, the peer notices only after this callback returns. The callback must drop
     * all leased data, because the peer may then end the leases.
     */
    void (*on_down)(struct primary_conn *link, int code, bool was_up, bool rejected);
    /* Returns whether any request is outstanding. NULL if the owner monitors the connection itself, as a replica
     * does. */
    bool (*is_waiting)(const struct primary_conn *link);
    /* Describes the outstanding requests. May be NULL. */
    struct in_flight (*in_flight)(const struct primary_conn *link);
    /* Returns the reason to reject this candidate, or NULL to accept it. Called again whenever the current node reports
     * its identity. May be NULL. */
    const char *(*check_node)(const struct primary_conn *link, const struct identity *candidate);
    /* The current node has reported its identity again, in link->server. May be NULL. */
    void (*on_identity)(struct primary_conn *link);
    /* After primary_conn_close: the loop no longer uses the struct. */
    void (*on_closed)(struct primary_conn *link);
};

enum primary_conn_mode {
    CONNECT_PRIMARY,  /* the primary, or a standalone node */
    CONNECT_REPLICA,  /* a replica if there is one, otherwise the primary; for read-only clients */
    CONNECT_ANY_NODE, /* the node at the given address, in any role; for requests about the node itself */
};

struct primary_conn {
    uv_loop_t *loop;
    const struct primary_conn_events *events;
    void *owner;
    char last_error[ERROR_TEXT_BYTES]; /* why the last round of attempts failed, such as "connection refused" */
    unsigned failures;                 /* failed rounds since the last connection */
    bool forbidden;                    /* the last failure was a Unix socket without access permission */
    enum primary_conn_mode mode;       /* option: which node to connect to */
    bool while_loading;                /* option: accept a node that is loading its data */
    bool while_waiting;                /* option: accept a primary that cannot reply to requests now */
    bool wants_lease;                  /* option: request leases */
    int64_t lease_ms;                  /* lease duration granted by the peer; 0 if none */
    bool wants_session;                /* option: request a resumable session */
    bool wants_shard_session;          /* option: request a resumable session only in a shard or cluster */
    bool verifies_first_node;          /* option: check_node may reject even the first node */
    bool checks_store;                 /* option: the owner checks the store's id, so the nodes do not vote */
    bool probes_protocol;              /* option: detect a server of another kind (protocol_probe.h) */
    uint32_t tunnel;                   /* option: number of the shard to reach through a proxy; 0 if none */
    uint64_t session;                  /* key of the resumable session, 0 if none yet; may be set as an option */
    bool resumed;                      /* the peer resumed the session at the last `hello` */
    bool restarted;         /* the peer resumed the session, but has restarted since the previous connection */
    bool supports_round;    /* the peer supports the option `round` */
    bool supports_traverse; /* the peer supports the option `traverse` */
    bool supports_value;    /* the peer supports the option `value` */
    /* the peer supports the option `long` of stat */
    bool supports_descendants;
    bool supports_min_size; /* the peer supports the option `size` of write */
    bool supports_spread;   /* the peer supports spread directories */
    bool has_fencing;       /* the peer supports KV_FENCING_OPTIONS */
    int64_t hello_sent_ms;  /* when `hello` was sent, on clock_now_ms */
    bool has_reply;         /* the peer has replied to a request */
    struct identity server; /* the current or last node; may be set as an option, to require a shard */
    /* The fields below are private. */
    struct address address;
    char *name;
    struct conn_group group;
    struct nodes nodes;
    TAILQ_HEAD(, node_socket) sockets; /* connecting or connected sockets */
    TAILQ_HEAD(, node_socket) idle;    /* TLS sockets kept for their node's next attempt */
    struct node_socket *selected;      /* candidate that has been sent a session request, or NULL */
    struct node_socket *up;            /* the connection for requests; NULL while disconnected */
    uv_timer_t timer;                  /* fires at the earliest deadline */
    int64_t select_due_ms;             /* when to settle for a candidate that is not preferred; 0 if none */
    int64_t fast_retry_until_ms;       /* end of the fast retry period */
    int64_t up_ms;                     /* when the last connection was established */
    /* when to try other nodes if the selected one has not replied; 0 if they are being tried */
    int64_t selected_due_ms;
    struct responsiveness health;
    unsigned pings;      /* number of outstanding pings */
    int64_t pinged_ms;   /* since when a ping has been outstanding without a reply to any */
    int64_t poll_due_ms; /* next poll of the member list */
    bool is_polling;     /* a poll of the member list is outstanding */
    bool repeats_poll;   /* poll again as soon as that reply arrives */
    bool expects_reply;  /* a request may still be outstanding at poll_due_ms, so the timer must fire then */
    bool in_shard;
    bool was_up;
    bool closing;
    unsigned refs; /* number of sockets, timers and resolvers that the loop still uses */
};

/* Starts connecting. on_up or on_down fires after this call returns. Set the fields marked "option" afterwards, before
 * the loop runs. Copies `address` (TCP or Unix) and `name`, which may be NULL. Returns -ENOMEM or a libuv error on
 * failure. */
int primary_conn_start(struct primary_conn *link, uv_loop_t *loop, const struct address *address, const char *name,
                       const struct primary_conn_events *events, void *owner);

/* Restricts the connection to the store that `from` has used, and adds the members that `from` has discovered. Call
 * this after primary_conn_start. Does nothing if `from` is NULL or has not been connected to a shard or a cluster. */
void primary_conn_inherit(struct primary_conn *link, const struct primary_conn *from);

/* Returns the connection to append requests to. Requires primary_conn_is_up. */
struct conn *primary_conn_socket(struct primary_conn *link);

/* Gets the address of the current node. Returns false if disconnected, or connected over a Unix socket. */
bool primary_conn_node(const struct primary_conn *link, struct address_node *ret_node);

/* Returns whether a node has been sent a password and has not replied yet. */
bool primary_conn_awaits_login(const struct primary_conn *link);

static inline bool primary_conn_is_up(const struct primary_conn *link) { return link->up; }

/* Returns whether replicas reply while their primary is unreachable or unresponsive. */
static inline bool primary_conn_lacks_primary(const struct primary_conn *link)
{
    return (!link->up || link->health.is_suspect) && nodes_lack_primary(&link->nodes);
}

/* Returns whether the node is connected and has not stopped replying. Sends a ping if none is outstanding, so that a
 * later call notices a node that has stopped while the connection is idle. */
bool primary_conn_probe(struct primary_conn *link);

/* Records that the peer has replied to a request, which resets the backoff for the next reconnect. */
static inline void primary_conn_reset_backoff(struct primary_conn *link)
{
    link->has_reply = true;
    link->health.stall.replacements = 0;
}

/* Returns whether a large message is being transferred, in either direction. */
bool primary_conn_is_transferring(const struct primary_conn *link);

/* Starts checking the peer for responsiveness, because requests are outstanding. Cheap to call often. */
void primary_conn_expect_reply(struct primary_conn *link);

/* Polls the member list if a poll is due. Requires primary_conn_is_up. Cheap to call often. */
void primary_conn_refresh(struct primary_conn *link);

/* Polls the node's identity and member list now. Does nothing while disconnected. */
void primary_conn_query_identity(struct primary_conn *link);

/* Adds shard members reported by another source, such as the slot map, as space-separated HOST:PORT. */
void primary_conn_add_members(struct primary_conn *link, struct bytes members);

/* Breaks the connection, for example after invalid data from the peer. Calls on_down before it returns. */
void primary_conn_break(struct primary_conn *link, int code, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Handles a MOVED reply to a request. `primary` is the new primary, or empty if unknown. Breaks the connection and
 * calls on_down before it returns. */
void primary_conn_redirect(struct primary_conn *link, struct bytes primary);

/* Closes all connections and stops reconnecting. on_closed fires later. */
void primary_conn_close(struct primary_conn *link);

#endif
