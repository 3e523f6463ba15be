/* Internal interface of primary_conn. primary_conn.c decides which node the client uses; dial.c makes the connection
 * attempts and schedules the retries.
 */
#ifndef KV_CLIENT_LINK_PRIMARY_CONN_INTERNAL_H
#define KV_CLIENT_LINK_PRIMARY_CONN_INTERNAL_H

#include "kvcore/client/link/hello.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/net/dialer.h"

enum { FAST_RETRY_PERIOD_MS = 1000 }; /* duration of fast retry after a connection to a shard breaks */

enum node_socket_state {
    SOCKET_CONNECTING,
    SOCKET_HELLO_SENT, /* waiting for the reply to hello */
    SOCKET_CANDIDATE,  /* the node has accepted hello */
    SOCKET_SELECTED,   /* waiting for the reply to a second hello, which requests a session */
    SOCKET_UP,
    SOCKET_IDLE, /* rejected; kept in link->idle for the node's next attempt */
};

/* One socket to one address of a node. After `node` is cleared, the struct lives on until libuv has closed the
 * socket. */
struct node_socket {
    struct conn conn;
    struct primary_conn *link;
    struct client_node *node;
    enum node_socket_state state;
    struct hello hello;       /* the last hello sent */
    struct hello_reply reply; /* its reply, without the borrowed fields */
    /* The node has replied MOVED, which is saved in `reply`, and a query for its store id is outstanding. */
    bool is_identifying;
    char redirect[sizeof(struct address_node) + 32]; /* with is_identifying: the primary from the MOVED reply */
    int64_t hello_sent_ms;
    int64_t reuse_until_ms; /* no attempt reuses the socket after this time; 0 if it was never idle */
    struct dialer dialer;
    TAILQ_ENTRY(node_socket) list;
};

static inline int64_t primary_conn_now_ms(const struct primary_conn *link) { return (int64_t)uv_now(link->loop); }

/* Returns whether the client holds leases in a shard. Writes at a new primary wait for such a client, so it must follow
 * a failover promptly even when idle. */
static inline bool primary_conn_holds_leases(const struct primary_conn *link)
{
    return link->lease_ms && link->server.in_shard;
}

/* --- primary_conn.c --- */

extern const struct conn_handler primary_conn_handler;

/* Advances the state machine after any change: selects a candidate, reports a failed round, and sets the timer. */
void primary_conn_step(struct primary_conn *link);

/* Count the libuv handles in use. The last unref calls on_closed. */
static inline void primary_conn_ref(struct primary_conn *link) { link->refs++; }
void primary_conn_unref(struct primary_conn *link);

/* --- dial.c --- */

void dial_start(struct primary_conn *link, struct client_node *node);

/* Fails an attempt that has taken CLIENT_CONNECT_MS. */
void dial_time_out(struct primary_conn *link, struct client_node *node);

/* Cancels an attempt that has been connecting for a while, because the node may since have restarted or changed its
 * address. */
void dial_cancel_stale(struct primary_conn *link, struct client_node *node);

/* Cancels the node's name lookup and closes its sockets, without recording an error. */
void dial_cancel(struct primary_conn *link, struct client_node *node, int code);

/* Records the error and closes the socket. The attempt fails with the node's last socket. */
void dial_fail(struct node_socket *sock, int code, bool rejected, const char *reason);

/* Like dial_fail, for a connection that the server has closed. The attempt may first probe the server's protocol. */
void dial_closed(struct node_socket *sock, const char *reason);

/* Like dial_fail, for a rejected `hello`. A TLS socket may be kept for the next attempt. */
void dial_rejected(struct node_socket *sock, const struct hello_reply *reply);

/* Closes the socket. It delivers no further events to the state machine. */
void dial_close_socket(struct node_socket *sock, int code);

/* Sends `hello`. Returns -ENOMEM on failure. */
int dial_send_hello(struct node_socket *sock, bool with_session, bool from_replica);

/* Returns whether the fast retry period is in effect. */
bool dial_in_fast_retry(const struct primary_conn *link);

/* Stops all attempts other than the socket `except`, which may be NULL. */
void dial_stop_all(struct primary_conn *link, const struct node_socket *except);

/* Resumes the stopped attempts, because the selected node has failed or is unresponsive. */
void dial_resume_all(struct primary_conn *link);

/* Schedules an attempt to every node after the connection was lost: immediately during fast retry, otherwise after the
 * backoff. */
void dial_restart_all(struct primary_conn *link);

#endif
