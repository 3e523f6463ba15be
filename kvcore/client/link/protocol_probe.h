/* Finds out why a server accepts a connection, but then closes it or does not reply.
 *
 * The symptom alone proves nothing: a stopped server does not reply either, and a port forwarder closes each connection
 * while its server is down. So the probe opens further connections, one at a time, and reports a cause only if the
 * server has replied in another protocol. It sends no credentials except the caller's greeting, and that only over the
 * caller's transport.
 *
 * After PROBE_UNKNOWN, do not probe further closed connections to that server. Behind a round-robin balancer, the
 * probes could take every turn of the backend that is up.
 */
#ifndef KV_CLIENT_LINK_PROTOCOL_PROBE_H
#define KV_CLIENT_LINK_PROTOCOL_PROBE_H

#include "kvcore/net/dialer.h"

struct protocol_probe;

enum probe_symptom {
    PROBE_NO_REPLY, /* the probe first waits PROTOCOL_PROBE_DELAY_MS; cancel it when the reply arrives */
    PROBE_CLOSED,
};

enum probe_result {
    PROBE_UNKNOWN,
    PROBE_REDIS,           /* a Redis; only for a client of kvfs */
    PROBE_OTHER_PROTOCOL,  /* a text protocol such as HTTP; only for a kvfs client */
    PROBE_REDIS_PROXY,     /* replies to PING, but closes the connection at the greeting */
    PROBE_REDIS_LACKS_TLS, /* a Redis or its proxy, which does not use TLS although the client does */
    PROBE_NEEDS_TLS,
    PROBE_TLS_FAILED,     /* the server has sent a TLS alert, or its certificate is invalid */
    PROBE_TLS_WRONG_NAME, /* its certificate is for another host */
};

/* Borrowed until protocol_probe_start returns, except for target.tls, which must outlive the probe. */
struct probe_options {
    struct dial_target target;
    enum probe_symptom symptom;
    struct bytes redis_greeting; /* the commands that a Redis client sends first; empty for a client of kvfs */
    /* Returns whether the caller's connection has received anything, such as a part of a TLS handshake. */
    bool (*has_received)(void *user);
};

/* The probe is freed when this returns. `tls_error` is the message for PROBE_TLS_*, and otherwise NULL. */
typedef void probe_on_done(void *user, enum probe_result result, const char *tls_error);

/* on_done fires once, after this call returns, unless the probe is cancelled. Returns NULL if memory runs out. */
struct protocol_probe *protocol_probe_start(uv_loop_t *loop, const struct probe_options *options,
                                            probe_on_done *on_done, void *user);

/* Accepts NULL. The loop frees the memory. */
void protocol_probe_cancel(struct protocol_probe *probe);

#endif
