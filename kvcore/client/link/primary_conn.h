/* A client's connection to the primary of a shard, with automatic reconnection. link_machine.h makes the decisions.
 * This module runs that machine on an event loop, and notifies the owner.
 *
 * Nothing is sent before the reply to `hello`, which carries the client's name and password. Host names are resolved
 * again for every attempt, because a failover may change their addresses.
 */
#ifndef KV_CLIENT_LINK_PRIMARY_CONN_H
#define KV_CLIENT_LINK_PRIMARY_CONN_H

#include "kvcore/client/link/link_machine.h"
#include "kvcore/net/conn.h"

struct primary_conn;

enum { PRIMARY_CONN_PINGS_MAX = 64 };

struct primary_conn_events {
    /* A node has accepted `hello`. Requests may now be appended to primary_conn_socket. */
    void (*on_up)(struct primary_conn *link);
    /* The peer has sent a message other than a reply to primary_conn's own `hello` or ping. */
    void (*on_message)(struct primary_conn *link, const struct message *message);
    /* Every node has failed, or the connection was lost (`was_up`). machine.last_error has the reason. `rejected` means
     * that the error is probably permanent (wrong password, bad certificate, foreign protocol); attempts continue
     * regardless. -ETIMEDOUT means that no node has replied yet.
     *
     * If the client breaks the connection, the peer notices only after this callback returns. The callback must drop
     * all leased data, because the peer may then end the leases.
     */
    void (*on_down)(struct primary_conn *link, int code, bool was_up, bool rejected);
    /* Returns whether any request is outstanding. NULL with the option is_unmonitored. */
    bool (*is_waiting)(const struct primary_conn *link);
    /* Describes the outstanding requests. May be NULL. */
    struct in_flight (*in_flight)(const struct primary_conn *link);
    /* Returns the reason to reject this candidate, or NULL to accept it. Called again whenever the current node reports
     * its identity. May be NULL. */
    const char *(*check_node)(const struct primary_conn *link, const struct identity *candidate);
    /* The current node has reported its identity again, in machine.server. May be NULL. */
    void (*on_identity)(struct primary_conn *link);
    /* The peer has accepted a ping that was sent at `sent_ms`, on clock_now_ms, or later. May be NULL. */
    void (*on_pong)(struct primary_conn *link, int64_t sent_ms);
    /* After primary_conn_close: the loop no longer uses the struct. */
    void (*on_closed)(struct primary_conn *link);
};

struct primary_conn {
    struct link_machine machine; /* must be first: its pointer is cast to the primary_conn */
    void *owner;
    int64_t hello_sent_ms; /* when the current connection's `hello` was sent, on clock_now_ms */
    bool forbidden;        /* the last failure was a Unix socket without access permission */
    /* The fields below are private. */
    const struct primary_conn_events *events;
    struct address address;
    char *name;
    struct conn_group group;
    uv_timer_t timer;
    unsigned pings;                               /* number of outstanding pings */
    int64_t ping_sent_ms[PRIMARY_CONN_PINGS_MAX]; /* of those pings, oldest first, on clock_now_ms */
    int64_t pinged_ms;                            /* since when a ping has been outstanding without a reply to any */
    int64_t last_recv_ms;                         /* of a message, or of data or an ACK during a transfer */
    int64_t down_ms;                              /* while disconnected: when the outage began */
    unsigned refs;                                /* number of sockets and timers that the loop still uses */
};

/* Starts connecting. on_up or on_down fires after this call returns. Copies `address` (TCP or Unix), `options`, and
 * `name`, which may be NULL. Returns -ENOMEM or a libuv error on failure. */
int primary_conn_start(struct primary_conn *link, uv_loop_t *loop, const struct address *address, const char *name,
                       const struct link_options *options, const struct primary_conn_events *events, void *owner);

/* Calls link_machine_inherit, unless `from` is NULL. Call this after primary_conn_start. */
void primary_conn_inherit(struct primary_conn *link, const struct primary_conn *from);

/* Returns the connection to append requests to. Requires primary_conn_is_up. */
struct conn *primary_conn_socket(struct primary_conn *link);

/* Gets the address of the current node. Returns false if disconnected, or connected over a Unix socket. */
bool primary_conn_node(const struct primary_conn *link, struct address_node *ret_node);

/* Returns whether a node has been sent a password and has not replied yet. */
bool primary_conn_awaits_login(const struct primary_conn *link);

static inline bool primary_conn_is_up(const struct primary_conn *link) { return link_machine_is_up(&link->machine); }

/* Returns whether replicas reply while their primary is unreachable or unresponsive. */
static inline bool primary_conn_lacks_primary(const struct primary_conn *link)
{
    return link->machine.state != LINK_UP && nodes_lack_primary(&link->machine.nodes) &&
           !link_machine_describe_tie(&link->machine, &(struct errmsg){0});
}

/* Returns whether the node is connected and has not stopped replying. It has stopped if a ping has waited for 2 s and
 * nothing else has arrived in that time. Sends a ping if none is outstanding, so that a later call notices a node that
 * has stopped while the connection is idle. */
bool primary_conn_probe(struct primary_conn *link);

/* Returns for how long the shard has been unavailable, or 0. That is the case without a connection, and while a ping is
 * outstanding and nothing else makes progress. A slow request is no outage, because the node still replies to pings. */
int64_t primary_conn_outage_ms(const struct primary_conn *link);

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

/* Sends a heartbeat, unless there is no connection. */
void primary_conn_ping(struct primary_conn *link);

#endif
