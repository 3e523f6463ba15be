/* The door of a node, a sentinel or a proxy: it decides who comes in, and keeps those outside from doing harm.
 *
 *       ┌──────────── neither a password nor TLS is needed ────────────┐
 *       │                                                              v
 *   accepted ──> STRANGER ──hello──> on trial ──right──────────────> ADMITTED ──the user is removed, ──> closed
 *                  │   ^────wrong──────┘                                        or has a new hash
 *                  └── over a limit ──> closed
 *
 * A STRANGER has UNAUTH_TIMEOUT_MS, UNAUTH_MESSAGES_MAX messages and UNAUTH_BYTES_MAX for each. When the server is
 * full, an address with many strangers gives way to one with fewer, and an old stranger to a new one of its address.
 *
 * A USER'S PASSWORD is checked by crypt(3) in libuv's pool, one at a time, since the disk needs the other threads. One
 * that was right is known by a keyed digest from then on, so a script's many short connections do not wait. A name that
 * is nobody's takes as long, and gets the same answer. Wrong passwords are slowed down (throttle.h).
 *
 * The connection is held while its `hello` waits. Afterwards the door gives that message to the connection's handler
 * again, so a server treats every `hello` alike.
 */
#ifndef KV_AUTH_AUTH_H
#define KV_AUTH_AUTH_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/auth/users.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/net/conn.h"

#include <sys/queue.h>

struct door;

/* Whether a connection is within the server's limit, and if not, why it may stay (auth_limit.c). */
enum conn_class { CONN_REGULAR, CONN_PENDING, CONN_OPERATOR, CONN_MEMBER, CONN_REJECTED };

/* One connection. It is part of the server's own struct, zeroed. */
struct visitor {
    bool is_admitted;
    const struct user *user; /* NULL: it may do everything. Another after each on_users */
    char peer[56];           /* where it is, for people (endpoint_of_peer) */
    /* The fields below are private. */
    bool is_listed, needs_tls;
    uint8_t messages;
    struct conn *conn;
    struct door *door;
    TAILQ_ENTRY(visitor) list; /* of the strangers, oldest first; or of the admitted users */
    uint64_t address;          /* a keyed hash, without the port */
    uint64_t until_ms;
    struct trial *trial; /* its `hello` that waits; NULL: none does */
    enum conn_class class;
    bool exceeds_files;                /* the limit that it is beyond is that of open files */
    TAILQ_ENTRY(visitor) reserve_list; /* while pending or an operator's */
    uint64_t pending_until_ms;
};

struct door_events {
    /* The visitor has come in, with this `hello`, which the connection's handler gets next; NULL: it needed none. May
     * be NULL. */
    void (*on_admit)(struct visitor *visitor, const struct kv_request *hello);
    /* There is a new table of users. The one before is freed after the call. May be NULL. */
    void (*on_users)(void *owner, const struct users *users);
    const char *what; /* the server is, in answers: "node" */
};

/* A door that lets everybody in. -ENOMEM. */
int door_new(uv_loop_t *loop, const struct door_events *events, void *owner, struct door **ret_door);

/* From now on the door goes by these settings, which are copied; once for a door. Loads the certificate and the users.
 * Negative with a sentence in `errmsg`. */
int door_guard(struct door *door, const struct auth_config *settings, struct errmsg *errmsg);

/* After the last door_leave. The loop must turn until the door's handles have closed. Accepts NULL. */
void door_free(struct door *door);

/* NULL: there are none. */
const struct users *door_users(const struct door *door);

/* The accept path of every server; call it from the listeners' on_connection, after conn_init. Accepts the connection,
 * begins its authentication, applies the connection limit, enables TCP keepalive and starts reading.
 *
 * `open_count` includes this connection. Beyond `clients_max`, only members, sentinels and the operator are served, and
 * clients get KV_BUSY. Returns false if the connection failed or was rejected; its on_close then follows. */
bool door_accept(struct door *door, struct visitor *visitor, struct conn *conn, uv_stream_t *listener,
                 uint64_t open_count, uint32_t clients_max);

/* Only the authentication step of door_accept, for a connection that is open but not yet started. */
void door_enter(struct door *door, struct visitor *visitor, struct conn *conn);

/* The number of connections that were closed at the limit so far. */
uint64_t door_rejected(const struct door *door);
/* Logs a warning if the limit of open files allows fewer clients. */
void door_check_file_limit(uint32_t clients_max);

/* The connection is closed, with this error. Also for one that has not entered. Call it in on_close. */
void door_leave(struct visitor *visitor, int error);

bool door_examine(struct visitor *visitor, const struct message *message);

static inline bool door_is_limited(const struct visitor *visitor)
{
    return visitor->class != CONN_REGULAR && visitor->class != CONN_MEMBER;
}

/* Is the message for the server? If not, the door has answered it or will. Not for responses. */
static inline bool door_passes(struct visitor *visitor, const struct message *message)
{
    bool is_hello = !message->error && message->request.op == KV_OP_HELLO;
    return (visitor->is_admitted && !is_hello && !door_is_limited(visitor)) || door_examine(visitor, message);
}

/* May an admitted visitor do all that the password allows? */
static inline bool door_trusts(const struct visitor *visitor)
{
    return !visitor->user || rights_is_admin(&visitor->user->rights);
}

/* Adds its counters to the section `clients` of `info`. */
void door_add_info(const struct door *door, struct kv_fields *fields);

#endif
