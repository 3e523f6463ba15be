/* RPC between daemons, addressed by HOST:PORT. Unlike the client library (client.h), a call goes to exactly that
 * address, is never retried, and has a short timeout: the protocols between daemons do their own retries.
 *
 * The first call to an address opens a connection, which later calls share. Each new connection resolves the name
 * again, tries all addresses in parallel, and uses the first that accepts. If a call times out and nothing has arrived
 * since it was sent, the connection takes no further calls. A peer that has moved, or a network partition, therefore
 * costs one call timeout rather than a TCP timeout. A connection without calls is closed after PEERS_IDLE_MS.
 *
 * A new connection does not help if the peer is only slow, and its TLS handshake adds to the load. So if the peer's
 * kernel still sends ACKs, each further replacement needs a longer period without a message. ACKs alone cannot keep a
 * connection, because they may come from a proxy that has lost the peer.
 *
 * An outdated DNS record may lead to another daemon, which keeps replying. A connection in use therefore resolves its
 * name periodically, and takes no further calls once the name has only other addresses. A failed lookup has no effect.
 */
#ifndef KV_CLIENT_LINK_PEERS_H
#define KV_CLIENT_LINK_PEERS_H

#include "kvcore/net/conn.h"
#include "kvcore/topology/login.h"

#include <sys/queue.h>

enum { PEERS_IDLE_MS = 30000, PEERS_CALLS_MAX = 1024 /* outstanding calls per connection */ };

struct peers {
    uv_loop_t *loop;
    const char *name; /* this program's name in the peers' client lists; a static string */
    struct login login;
    /* May be set after peers_open. A call's timeout then restarts whenever the peer shows that the link makes progress:
     * by a reply to an earlier call, or by a notification that a long request is still arriving. */
    bool waits_for_slow_links;
    /* May be set after peers_open: the Unix socket that the address "" refers to. Borrowed. */
    const char *socket_path;
    /* May be set after peers_open: an address that is called without TLS. Borrowed. */
    const char *plaintext_address;
    /* The fields below are private. */
    struct conn_group group;
    TAILQ_HEAD(, peer_conn) list;
    unsigned open; /* number of connections that libuv has not yet closed */
    void (*on_closed)(void *user);
    void *user;
};

/* Receives a reply, which is borrowed for the callback. Besides the peer's own errors, the result may be -ETIMEDOUT,
 * -ECONNREFUSED, -ECONNRESET, -EPROTO, KV_TLS, or -ECANCELED after peers_close. Each error comes with a message. */
typedef void peers_on_reply(void *user, const struct kv_reply *reply);

/* Initializes `peers`. Copies `login`, which may be NULL. Returns -ENOMEM on failure. */
int peers_open(struct peers *peers, uv_loop_t *loop, const char *name, const struct login *login);
/* Cancels all calls. on_closed fires when the loop no longer uses `peers`, possibly before this function returns. */
void peers_close(struct peers *peers, void (*on_closed)(void *user), void *user);

/* Sends a request. on_reply fires exactly once, after this function returns and within `timeout_ms`. On failure
 * on_reply never fires, and the result is -EINVAL for an invalid address, KV_BUSY, -ENOMEM, or -ECANCELED after
 * peers_close. */
int peers_call(struct peers *peers, const char *address, const struct kv_request *request, uint32_t timeout_ms,
               peers_on_reply *on_reply, void *user);

#endif
