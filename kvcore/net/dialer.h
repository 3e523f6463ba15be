/* Establishes an outgoing connection: resolves the host name, connects to all of its addresses in parallel, assigns the
 * first connected socket to the caller's conn, and starts TLS and reading.
 *
 *   resolving ──> connecting ──> on_done(0): the conn is started, the TLS handshake is in progress
 *       └─────────────┴────────> on_done(error): no address, or every address has failed
 *
 * A numeric address or a Unix socket skips the first state. There is no timeout and no retry, because each caller has
 * its own policy. Cancelling never waits for a lookup (resolver.h).
 */
#ifndef KV_NET_DIALER_H
#define KV_NET_DIALER_H

#include "kvcore/net/conn.h"
#include "kvcore/net/resolver.h"

/* The address to connect to. Borrowed until dialer_start returns, except for `tls`, which must outlive the conn. */
struct dial_target {
    const char *path; /* a Unix socket; if set, the other fields are ignored */
    const char *host; /* also the name that the server's certificate must have */
    int port;
    const union socket_address *address; /* connect only to this address of the host; if NULL, resolve the host */
    struct tls *tls;                     /* NULL for plaintext */
    bool reuses_addresses;               /* see resolver_start_or_reuse */
};

/* The message for a resolver_result without addresses; its argument is result->error. */
#define DIALER_UNRESOLVED_FORMAT "the host name cannot be resolved: %s"

/* A handle for one connection attempt, allocated by the caller. A zeroed dialer is idle. */
struct dialer {
    struct dial *dial; /* private; NULL if idle */
};

/* Reports the outcome; the dialer is idle again. `errmsg` is borrowed, and NULL if `status` is 0. After an error the
 * caller must still close the conn. */
typedef void dialer_on_done(struct conn *conn, int status, const char *errmsg);

/* Starts connecting. `conn` must be initialized for the target's socket type and not started; any data in conn->out is
 * sent first. on_done fires once, after this call returns, unless the dial is cancelled. Returns -ENOMEM or the error
 * of socket(2) or connect(2) on failure, and on_done then does not fire. */
int dialer_start(struct dialer *dialer, struct conn *conn, const struct dial_target *target, dialer_on_done *on_done);

/* Cancels the attempt; call this before closing the conn. on_done does not fire, and the dialer may be freed
 * immediately. Does nothing if the dialer is idle. */
void dialer_cancel(struct dialer *dialer);

/* Returns whether the dialer is waiting for name resolution. */
bool dialer_is_resolving(const struct dialer *dialer);

#endif
