/* One pipelined connection to a Redis server, without routing, retries or timeouts for commands.
 *
 *   connecting ──> handshake ──> on_ready ──> replies and pushes
 *       └──────────────┴──────────────────────────┴──> each pending command fails, then on_close
 *
 * The handshake authenticates, asks for RESP3, selects the database, and sends CLIENT SETNAME, CLIENT NO-TOUCH and
 * PING. Only authentication and the database are required, so it works with old servers and narrow ACLs. It fails if
 * the server is loading or busy, or after REDIS_CONNECT_MS. If the server closes the connection instead, a probe
 * (protocol_probe.h) distinguishes a proxy or a TLS mismatch from a server that is down behind a port forwarder.
 *
 * Users of the client get a link from redis_client_connect, and need only the first part of this header.
 */
#ifndef KV_REDIS_CLIENT_REDIS_LINK_H
#define KV_REDIS_CLIENT_REDIS_LINK_H

#include "kvcore/redis_client/redis_reply.h"

#include <uv.h>

struct redis_link;

struct redis_link_handler {
    void (*on_ready)(void *user);
    /* Receives a RESP3 push, such as ["invalidate", keys], in order with the replies. May be NULL. */
    void (*on_push)(void *user, const struct redis_reply *push);
    /* The link has failed, and is freed when this returns. `error` is never 0, and `message` names the server. */
    void (*on_close)(void *user, int error, const char *message);
};

enum redis_server_mode { REDIS_SERVER_UNKNOWN, REDIS_SERVER_STANDALONE, REDIS_SERVER_CLUSTER, REDIS_SERVER_SENTINEL };

/* What the handshake has found. */
struct redis_server_info {
    bool has_resp3; /* without it there are no pushes */
    bool is_replica;
    enum redis_server_mode mode;
};

const struct redis_server_info *redis_link_info(const struct redis_link *link);

/* Sends a command; call this only after on_ready. on_reply may be NULL. If the link fails first, the reply has the
 * error KV_UNCERTAIN, or -EPROTO or -EMSGSIZE if that reply was invalid. The confirmation of a SUBSCRIBE to one channel
 * is delivered as its reply. Returns -ENOMEM on failure, and on_reply then does not fire. */
int redis_link_send(struct redis_link *link, struct redis_args command, redis_on_reply *on_reply, void *user);

/* Closes and frees the link. No callback fires afterwards, not even for pending commands. May be called from any
 * callback. Accepts NULL. */
void redis_link_close(struct redis_link *link);

/* --- for the client --- */

struct redis_credentials;
struct redis_link_group; /* the links of one client */
struct tls;

/* Borrowed until redis_link_open returns, except for `tls`, which must outlive the link. */
struct redis_link_target {
    const char *name; /* for messages */
    const char *path; /* a Unix socket, or NULL */
    const char *host;
    int port;
    struct tls *tls;
    const char *certificate_host; /* if not NULL, `host` is numeric and the certificate must have this name instead */
    const struct redis_credentials *login;
    int db;
    bool is_sentinel;
    bool needs_primary;   /* the handshake fails with KV_FENCED if the server is a replica */
    bool probes_protocol; /* if the server closes the connection or ignores TLS, look for a permanent cause */
    uint64_t tag;         /* see redis_link_group_abort */
};

/* `client_name` is a static string for CLIENT SETNAME. */
int redis_link_group_new(uv_loop_t *loop, const char *client_name, struct redis_link_group **ret_group);
/* Closes all links like redis_link_close. The loop frees the memory. */
void redis_link_group_free(struct redis_link_group *group);
/* Aborts the links that have this tag. */
void redis_link_group_abort(struct redis_link_group *group, uint64_t tag, int error, const char *reason);

/* Starts connecting. Returns -ENOMEM on failure; any other failure is reported through on_close. */
int redis_link_open(struct redis_link_group *group, const struct redis_link_target *target,
                    const struct redis_link_handler *handler, void *user, struct redis_link **ret_link);

/* Makes the link fail. Its callbacks fire after this call returns. */
void redis_link_abort(struct redis_link *link, int error, const char *reason);

/* The most replies that one callback can receive: each command of a request may follow an ASKING, and a transaction
 * adds MULTI and EXEC. */
enum { REDIS_LINK_REPLIES_MAX = 2 * REDIS_COMMANDS_MAX + 2 };

/* Sends the concatenation of `pieces`, which is `reply_count` encoded commands. on_reply receives all replies at
 * once. */
int redis_link_send_encoded(struct redis_link *link, const struct bytes *pieces, size_t piece_count, size_t reply_count,
                            redis_on_reply *on_reply, void *user);

/* Returns whether the handshake has completed and the link has not failed. */
bool redis_link_is_ready(const struct redis_link *link);
/* Returns whether more than CLIENT_OUTPUT_BYTES are waiting for the socket. */
bool redis_link_is_full(const struct redis_link *link);
/* Returns whether no reply is pending. */
bool redis_link_is_idle(const struct redis_link *link);
/* Returns for how long a reply has been pending without any input. */
uint64_t redis_link_stalled_ms(const struct redis_link *link);

#endif
