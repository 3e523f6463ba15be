/* What primary_conn.c and dial.c share. primary_conn.c decides which node serves the client; dial.c makes the attempts
 * to reach the nodes, and knows when the next is due. */
#ifndef KV_CLIENT_LINK_PRIMARY_CONN_INTERNAL_H
#define KV_CLIENT_LINK_PRIMARY_CONN_INTERNAL_H

#include "kvcore/client/link/hello.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/net/dialer.h"

enum { HURRY_FOR_MS = 1000 }; /* how long the nodes of a shard are tried in short intervals after a break */

enum line_state {
    LINE_CONNECTING,
    LINE_GREETING, /* has been sent hello */
    LINE_WILLING,  /* would serve us */
    LINE_CHOSEN,   /* has been sent another hello, which asks for a session */
    LINE_UP,
    LINE_KEPT, /* was refused, and waits in uplink->kept for the node's next attempt */
};

/* One connection, or an attempt at one. It lives on after line->node is cleared, until libuv has closed it. */
struct line {
    struct conn conn;
    struct uplink *uplink;
    struct client_node *node;
    enum line_state state;
    struct hello hello;     /* the last one that was sent */
    struct welcome welcome; /* its answer; what it borrowed is gone */
    /* The node has replied MOVED, which is kept in `welcome`, and is being asked for its store. */
    bool is_identifying;
    char redirect[sizeof(struct address_node) + 32]; /* then: the primary that it has named */
    int64_t hello_sent_ms;
    int64_t kept_until_ms; /* no attempt begins on it after this time; 0: it was never kept */
    struct dialer dialer;
    TAILQ_ENTRY(line) list;
};

static inline int64_t uplink_now_ms(const struct uplink *uplink) { return (int64_t)uv_now(uplink->loop); }

/* Would writers at a new primary wait for this client? Then it has to get there soon, also while it is idle. */
static inline bool uplink_stands_by(const struct uplink *uplink) { return uplink->lease_ms && uplink->served.in_shard; }

/* --- primary_conn.c --- */

extern const struct conn_handler uplink_line_handler;

/* Something has changed: draws the conclusions. */
void uplink_settle(struct uplink *uplink);

/* The loop uses one more thing of the uplink, or one less; after the last the uplink is closed. */
static inline void uplink_opened(struct uplink *uplink) { uplink->open++; }
void uplink_closed(struct uplink *uplink);

/* --- dial.c --- */

void attempt_begin(struct uplink *uplink, struct client_node *node);

/* The attempt has taken CLIENT_CONNECT_MS. */
void attempt_too_slow(struct uplink *uplink, struct client_node *node);

/* Gives up an attempt that has waited a while for its connection: the node may be back since, or at another address. */
void attempt_renew(struct uplink *uplink, struct client_node *node);

/* Cancels the lookup and closes the connections to a node, without a word about why. */
void attempt_cancel(struct uplink *uplink, struct client_node *node, int code);

/* A connection fails, and with a node's last one the attempt. */
void attempt_fail(struct line *line, int code, bool refused, const char *why);

/* The same for a `hello` that was refused. The connection may be kept for the next attempt. */
void attempt_refused(struct line *line, const struct welcome *welcome);

/* Closes the connection. The uplink hears nothing more of it. */
void line_drop(struct line *line, int code);

/* Sends hello. -ENOMEM. */
int line_greet(struct line *line, bool with_session, bool from_replica);

/* Are nodes tried in short intervals now? */
bool attempts_hurry(const struct uplink *uplink);

/* No node is tried any more, except by `but`, which may be NULL. */
void attempts_stop(struct uplink *uplink, const struct line *but);

/* The chosen node has failed after all, or is silent: the others are tried again. */
void attempts_resume(struct uplink *uplink);

/* The connection that served us is lost: every node is tried, in a hurry at once. */
void attempts_restart(struct uplink *uplink);

#endif
