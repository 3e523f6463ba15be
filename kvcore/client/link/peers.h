/* Calls from one daemon to others, each named by HOST:PORT. Unlike a client (client.h), a call goes to that very
 * address, is never sent again, and ends soon: the protocols between daemons do their own repeating.
 *
 * The first call to an address makes a connection, and later ones share it. The name is looked up for each new
 * connection; all its addresses are tried side by side, and the first that accepts is used. A connection on which a
 * call has timed out in silence takes no further calls, so a peer that has moved, or a link that was cut, costs one
 * timeout and not those of TCP. A connection without calls closes after PEERS_IDLE_MS.
 */
#ifndef KV_CLIENT_LINK_PEERS_H
#define KV_CLIENT_LINK_PEERS_H

#include "kvcore/net/conn.h"
#include "kvcore/topology/login.h"

#include <sys/queue.h>

enum { PEERS_IDLE_MS = 30000, PEERS_CALLS_MAX = 1024 /* without an answer, on one connection */ };

struct peers {
    uv_loop_t *loop;
    const char *name; /* of this program, for the peers' lists of clients; static */
    struct login login;
    /* May be set after peers_open. A call's timeout then restarts whenever the peer shows that the link makes progress:
     * by a reply to an earlier call, or by a notification that a long request is still arriving. */
    bool waits_for_slow_links;
    /* The fields below are private. */
    struct conn_hub hub;
    TAILQ_HEAD(, peer) list;
    unsigned open; /* connections that the loop still works on */
    void (*on_closed)(void *user);
    void *user;
};

/* The reply is borrowed for the call. Beside the peer's own errors it may be -ETIMEDOUT, -ECONNREFUSED, -ECONNRESET,
 * -EPROTO, KV_TLS, or -ECANCELED after peers_close; each has a text. */
typedef void peers_on_reply(void *user, const struct kv_reply *reply);

/* The login is copied; NULL: none. -ENOMEM. */
int peers_open(struct peers *peers, uv_loop_t *loop, const char *name, const struct login *login);
/* Ends all calls. on_closed fires when the loop no longer uses `peers`, perhaps before this returns. */
void peers_close(struct peers *peers, void (*on_closed)(void *user), void *user);

/* Sends the request. on_reply fires exactly once, after this returns and within `patience_ms`. After an error it never
 * does: -EINVAL for an address that is none, KV_BUSY, -ENOMEM, -ECANCELED after peers_close. */
int peers_call(struct peers *peers, const char *address, const struct kv_request *request, uint32_t patience_ms,
               peers_on_reply *on_reply, void *user);

#endif
