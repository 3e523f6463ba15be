/* A connection to the node that serves a client, which keeps itself up. It looks for that node at all addresses side by
 * side, and after a failure or a break looks again, for ever.
 *
 *              +------------------- rests <---- refused, broken, too slow ----+
 *              v                                                              |
 *   each node: resolving --> connecting --> hello --> WILLING --> CHOSEN -----+--> up
 *                                                                 (another hello, if a session is still to begin)
 *
 * WHO SERVES. By default the primary of a shard. Any other node refuses `hello` with MOVED and may name the primary,
 * which is then tried, too. The first node that is willing is chosen, and all other attempts end. While several are
 * tried, the first `hello` asks for no session: two addresses may lead to one node, and a session that lasts is to be
 * resumed once. Nor does it once a shard has served the client or is nearby, since the node may be refused then.
 *
 * SENTINELS. The given nodes of a kv+sentinel:// address are sentinels. Their `hello` names the shard, and they answer
 * as a replica does, with MOVED. Each is asked again and again until a node serves, and the node that one of them names
 * is tried at once. So no round of attempts has to end first, which a silent address would hold up.
 *
 * MEMBERS. From the primary the uplink learns the members of the shard, and so finds the next primary although the user
 * named one node only. While messages go either way, or a request waits, it asks for them again each
 * CLIENT_MEMBERS_MS: replicas come and go, and a store may get its first one long after the client has connected. An
 * idle client does not ask.
 *
 * WHICH STORE. A willing node is refused if it is not of the client's shard (identity_check.h). A node outside any
 * shard and any cluster is taken only after the other nodes have failed, or have had a moment to answer. A new client
 * does not know its shard yet, and takes it from the given nodes (store_vote.h).
 *
 * WHEN. An attempt at a node takes at most CLIENT_CONNECT_MS. After it the node rests for a wait that doubles from
 * CLIENT_BACKOFF_FIRST_MS to CLIENT_BACKOFF_LAST_MS, with jitter so that the clients of a restarted server do not come
 * back in step. The wait becomes short again when the peer has answered a request, not when it has answered `hello`: so
 * a request that kills its server is tried ever more slowly. In a shard another node takes over soon, and the pause
 * should be short: all nodes are tried at once when the connection breaks, and again each HURRY_MS during the first
 * second. With sentinels, whoever answers with MOVED is then still asked several times a second.
 * A TLS handshake costs a node as much as hundreds of requests, and a few clients in a hurry would keep the next
 * primary busy with nothing else. So with TLS a connection that has answered MOVED is kept, and the next attempts ask
 * on it. That lasts KEPT_MS only, since a balancer may lead a new connection to another node.
 *
 * SILENCE. A primary whose machine is gone, or that is stopped, breaks no connection. So if a node of a shard leaves
 * requests without an answer it gets a ping, and if it does not answer that either, the others are asked. The
 * connection stays until one of them is the primary. The same holds for a chosen node that leaves its second `hello`
 * without an answer. With sentinels these waits are shorter, so that they are over before a failover is.
 * Writers at a new primary wait for a client with leases. So in a shard such a client pings each SILENT_MS, also while
 * it is idle, and lets no node rest for more than STAND_BY_MS. Rejected: a waiting request at each replica, which saves
 * the pings but takes a connection to every member.
 *
 * DEPOSED PRIMARIES. A primary that is cut off from its shard still reaches its clients, and does not know that it has
 * been replaced. Without its lease it holds back the replies to heartbeats, so it appears silent. Other replies, such
 * as errors, could hide that; so an active client also repeats `hello` each LEASE_POLL_MS, whose reply reports a
 * missing lease. The client then polls the other members, and closes the connection only for a primary of a later
 * epoch. A short gap in the lease therefore fails no request. For another connection to the same node, see stall.h.
 *
 * TUNNELS. The given nodes may be proxies, which lead the connection to one shard's primary. The addresses that this
 * names are not used then, since they may be out of reach. If the connection is silent, a second one is made to the
 * same address: behind it there may be a balancer, and more proxies.
 *
 * Nothing is sent before the answer to `hello`, which brings the name and the password. Names of hosts are resolved
 * anew in every attempt, since a failover may move them.
 */
#ifndef KV_CLIENT_LINK_PRIMARY_CONN_H
#define KV_CLIENT_LINK_PRIMARY_CONN_H

#include "kvcore/client/link/identity_check.h"
#include "kvcore/client/link/nodes.h"
#include "kvcore/client/link/stall.h"
#include "kvcore/net/conn.h"

struct uplink;
struct line;

struct uplink_events {
    /* A node has accepted `hello`: requests may be appended to uplink_conn. */
    void (*on_up)(struct uplink *uplink);
    /* The peer has sent a message after its answer to `hello`. */
    void (*on_message)(struct uplink *uplink, const struct message *message);
    /* An attempt at every node has failed, or the connection is gone (`was_up`). uplink->why says why, for people.
     * `refused`: the peer refused us (a wrong password, a certificate, not our protocol), so further attempts will
     * probably fail too; the uplink makes them all the same. -ETIMEDOUT: nobody has answered yet. If we break the
     * connection, the peer notices only after this call has returned. So the callback must drop all leased data: once
     * the peer has noticed, it may end our leases. */
    void (*on_down)(struct uplink *uplink, int code, bool was_up, bool refused);
    /* Are requests without an answer? NULL: the owner monitors the connection itself, as a replica does. */
    bool (*awaits)(const struct uplink *uplink);
    /* Describes those requests. May be NULL. */
    struct in_flight (*in_flight)(const struct uplink *uplink);
    /* Why this willing node must not serve us; NULL: it may. Asked again when the node that serves us says who it is.
     * May be NULL. */
    const char *(*refusal)(const struct uplink *uplink, const struct identity *willing);
    /* The node that serves us has said again who it is: uplink->served. May be NULL. */
    void (*on_identity)(struct uplink *uplink);
    /* After uplink_close: the loop no longer uses the uplink. */
    void (*on_closed)(struct uplink *uplink);
};

enum uplink_serves {
    UPLINK_PRIMARY, /* the primary, or a node outside any shard */
    UPLINK_READER,  /* a replica if there is one, else the primary: for a client that only reads */
    UPLINK_ANYBODY, /* a node at the given address, whatever it is: for questions about the node itself */
};

struct uplink {
    uv_loop_t *loop;
    const struct uplink_events *events;
    void *owner;
    char why[ERROR_TEXT_BYTES]; /* why the last round of attempts failed: "connection refused" */
    unsigned failures;          /* rounds that failed since the uplink was last up */
    bool forbidden;             /* the last address that failed is a Unix socket that we may not use */
    enum uplink_serves serves;  /* set after uplink_start */
    bool while_loading;         /* set after uplink_start: accept a peer that is loading its data */
    bool while_waiting;         /* set after uplink_start: accept a primary that cannot answer now */
    bool wants_lease;           /* set after uplink_start: ask for leases */
    int64_t lease_ms;           /* term of the leases that the peer grants; 0: none */
    bool wants_session;         /* set after uplink_start: ask for a session that outlives the connection */
    bool wants_shard_session;   /* set after uplink_start: ask for one only if the node is in a shard or a cluster */
    bool is_choosy;             /* set after uplink_start: `refusal` may refuse the first node, too */
    bool checks_store;          /* set after uplink_start: the owner checks the store's id, so the nodes do not vote */
    uint32_t tunnel;            /* set after uplink_start: the number of the shard behind a proxy; 0: none */
    uint64_t session;           /* key of that session; 0: there is none yet; may be set after uplink_start */
    bool resumed;               /* the peer still knew the session at the last `hello` */
    bool restarted;             /* the peer knew the session, but has restarted since */
    bool takes_rounds;          /* the peer knows the option `round` */
    bool takes_traverse;        /* the peer knows the option `traverse` */
    bool has_fencing;           /* the peer knows KV_FENCING_OPTIONS */
    int64_t hello_sent_ms;      /* a time of clock_mono_ms */
    bool proved;                /* the peer has answered a request */
    struct identity served;     /* the node that has served us last; may be set after uplink_start, to name a shard */
    /* The fields below are private. */
    struct address address;
    char *name;
    struct conn_hub hub;
    struct nodes nodes;
    TAILQ_HEAD(, line) lines; /* connections that stand or are being made */
    TAILQ_HEAD(, line) kept;  /* those that wait for their node's next attempt */
    struct line *chosen;      /* a willing node that is asked for a session; NULL: there is none */
    struct line *up;          /* the connection for requests; NULL: the uplink is down */
    uv_timer_t timer;         /* fires when something of the following is due */
    int64_t settle_ms;        /* a willing node that is not the best kind is taken then; 0: there is none */
    int64_t hurry_until_ms;   /* until then nodes of a shard rest for HURRY_MS only */
    int64_t up_ms;            /* when the uplink was last up */
    int64_t watch_ms;         /* when to see whether the peer is silent; 0: no answer is expected */
    int64_t chosen_ms;        /* when to ask others, if the chosen node has not answered; 0: they are asked already */
    bool heard;               /* a message has come since it was last seen to */
    bool pinged, doubted;     /* the peer was silent then, and has got a ping; it was silent after that, too */
    unsigned pings;           /* without an answer */
    int64_t members_ms;       /* when to ask again who belongs to the shard */
    bool asks_members;        /* ... which has no answer yet */
    bool asks_again;          /* ... and is to be asked again when it has one */
    bool expects;             /* a request may still wait at members_ms, so the timer fires then */
    struct stall stall;
    bool in_shard;
    bool was_up;
    bool closing;
    unsigned open; /* number of connections, timers and resolvers that the loop still uses */
};

/* Begins to connect. on_up or on_down fires after this call. `address` (TCP or Unix) and `name` (may be NULL) are
 * copied. -ENOMEM, or libuv's error. */
int uplink_start(struct uplink *uplink, uv_loop_t *loop, const struct address *address, const char *name,
                 const struct uplink_events *events, void *owner);

/* After uplink_start: accepts only the store that has served `from`, and also tries the members that `from` knows.
 * Does nothing if `from` is NULL, or has not been served by a shard or a cluster. */
void uplink_inherit(struct uplink *uplink, const struct uplink *from);

/* The connection to append requests to. Only while the uplink is up. */
struct conn *uplink_conn(struct uplink *uplink);

/* Where that connection leads. False: the uplink is down, or connected by a Unix socket. */
bool uplink_node(const struct uplink *uplink, struct address_node *ret_node);

static inline bool uplink_is_up(const struct uplink *uplink) { return uplink->up; }

/* Do replicas answer, while their primary is out of reach or silent? */
static inline bool uplink_lacks_primary(const struct uplink *uplink)
{
    return (!uplink->up || uplink->doubted) && nodes_lack_primary(&uplink->nodes);
}

/* The peer has answered a request: the next wait between attempts is short again. */
static inline void uplink_proved(struct uplink *uplink)
{
    uplink->proved = true;
    uplink->stall.replacements = 0;
}

/* Returns whether a large message is moving on the connection, in either direction. */
bool uplink_is_transferring(const struct uplink *uplink);

/* Requests are without an answer: the peer must not be silent for long. Cheap to call often. */
void uplink_expect(struct uplink *uplink);

/* Asks who belongs to the shard, if that is due. Only while the uplink is up. Cheap to call often. */
void uplink_refresh(struct uplink *uplink);

/* The same, whether it is due or not. Does nothing while the uplink is down. */
void uplink_ask_identity(struct uplink *uplink);

/* Somebody else says that these belong to the shard: HOST:PORT of each, with spaces between them. */
void uplink_meet(struct uplink *uplink, struct bytes members);

/* Breaks the connection because of something invalid that the peer sent. Calls on_down before it returns. */
void uplink_break(struct uplink *uplink, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* The peer has answered a request with MOVED: another node, `primary`, serves us now; empty: none is known. Breaks the
 * connection and calls on_down before it returns. */
void uplink_moved(struct uplink *uplink, struct bytes primary);

/* Ends the uplink; on_closed follows. */
void uplink_close(struct uplink *uplink);

#endif
