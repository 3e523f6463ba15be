/* Authenticates the connections of a node, a sentinel or a proxy, and limits the resources that unauthenticated clients
 * can use.
 *
 *        ┌───────────── neither a password nor TLS is required ─────────────┐
 *        │                                                                  v
 *    accepted ──> UNAUTHENTICATED ──hello──> password check ──correct──> AUTHENTICATED
 *                    │      ^───────wrong──────────┘                        │ user removed, or
 *                    └── over a limit ──> closed <──────────────────────────┘ password hash changed
 *
 * An unauthenticated connection is limited to UNAUTH_TIMEOUT_MS and to UNAUTH_MESSAGES_MAX messages of UNAUTH_BYTES_MAX
 * each. When the server is full, a new connection evicts an unauthenticated one from an address that has more of them,
 * or an older one from its own address.
 *
 * User passwords are verified with crypt(3) in libuv's thread pool, one at a time, because disk I/O needs the other
 * threads. A verified password is cached as a keyed digest, so that a script's many short connections do not each wait
 * for a hash. An unknown user gets the same error after the same delay as a wrong password, so a client cannot probe
 * for user names. Failed logins are throttled (throttle.h).
 *
 * The connection is paused while its `hello` is checked. On success the message is passed to the connection's handler
 * again, so a server handles every `hello` in the same way.
 */
#ifndef KV_AUTH_AUTH_H
#define KV_AUTH_AUTH_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/auth/observation.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/net/conn.h"
#include "kvcore/tls/link.h"

#include <sys/queue.h>

struct auth;

/* CONN_REGULAR is within the connection limit. The other classes describe connections beyond it (auth_limit.c). */
enum conn_class { CONN_REGULAR, CONN_PENDING, CONN_OPERATOR, CONN_MEMBER, CONN_REJECTED };

/* The authentication state of one connection. The server embeds it, zeroed, in its own per-connection struct. */
struct auth_conn {
    bool is_authenticated;
    const struct user *user; /* NULL means full access; the pointer changes with each on_users */
    char peer[56];           /* the peer's address as text (endpoint_of_peer) */
    /* The fields below are private. */
    bool is_listed, is_loopback, needs_tls, has_sent_hello;
    uint8_t messages;
    struct conn *conn;
    struct auth *auth;
    TAILQ_ENTRY(auth_conn) list; /* in auth->unauthenticated (oldest first) or auth->users */
    uint64_t address_hash;       /* keyed hash of the peer's address, without the port */
    uint64_t deadline_ms;
    struct password_check *check; /* the password check in progress, or NULL */
    enum conn_class class;
    bool exceeds_files;                  /* the exceeded limit is RLIMIT_NOFILE, not max-connections */
    TAILQ_ENTRY(auth_conn) reserve_list; /* used by CONN_PENDING and CONN_OPERATOR */
    uint64_t pending_deadline_ms;
};

struct auth_events {
    /* Called when a connection has been authenticated. `hello` is the request that the connection's handler receives
     * next, or NULL if no login was needed. The callback may be NULL. */
    void (*on_admit)(struct auth_conn *client, const struct kv_request *hello);
    /* Called when the users have changed. The previous table is freed after the call. May be NULL. */
    void (*on_users)(void *owner, const struct users *users);
    const char *server_kind; /* names the server in error replies, such as "node" */
};

/* Creates an instance that admits every client until auth_configure is called. Returns -ENOMEM on failure. */
int auth_new(uv_loop_t *loop, const struct auth_events *events, void *owner, struct auth **ret_auth);

/* Copies the settings and loads the certificate and the users file. Call this at most once. Returns a negative code and
 * fills `errmsg` on failure. */
int auth_configure(struct auth *auth, const struct auth_config *settings, struct errmsg *errmsg);

/* Frees the instance after the last auth_conn_close. The loop must keep running until its handles have closed. Accepts
 * NULL. */
void auth_free(struct auth *auth);

/* Returns the current table of users, which may be NULL. */
const struct users *auth_users(const struct auth *auth);

/* Applies a change of the saved users (saved_users.h), also to open connections. */
void auth_refresh_users(struct auth *auth);

/* Takes an accepted socket, starts its authentication, applies the connection limit, enables TCP keepalive and starts
 * reading. Every server calls this from its listeners' on_connection, after conn_init.
 *
 * `open_count` includes this connection. Beyond `clients_max`, only members, sentinels and the operator are served, and
 * clients get KV_BUSY. Returns false if the connection failed or was rejected; its on_close then follows.
 */
bool auth_accept(struct auth *auth, struct auth_conn *client, struct conn *conn, int fd, uint64_t open_count,
                 uint32_t clients_max);

/* Performs only the authentication step of auth_accept, for a connection that is open but not yet started. */
void auth_conn_init(struct auth *auth, struct auth_conn *client, struct conn *conn);

/* Logs a warning if RLIMIT_NOFILE allows fewer than `clients_max` clients. */
void auth_warn_file_limit(uint32_t clients_max);

/* Releases a connection's state; call this from on_close with its error. Safe even if auth_conn_init was never
 * called. */
void auth_conn_close(struct auth_conn *client, int error);

/* The out-of-line part of auth_filter. */
bool auth_filter_slow(struct auth_conn *client, const struct message *message);

/* Returns whether the connection is beyond the connection limit and may not send arbitrary requests. */
static inline bool auth_is_limited(const struct auth_conn *client)
{
    return client->class != CONN_REGULAR && client->class != CONN_MEMBER;
}

/* Returns whether the server should handle this request or notification. If not, this module replies to it, now or
 * later. Do not pass responses. */
static inline bool auth_filter(struct auth_conn *client, const struct message *message)
{
    bool is_hello = !message->error && message->request.op == KV_OP_HELLO;
    return (client->is_authenticated && !is_hello && !auth_is_limited(client)) || auth_filter_slow(client, message);
}

/* Returns whether an authenticated connection has full access, as with the server's own password. */
static inline bool auth_is_admin(const struct auth_conn *client)
{
    return !client->user || permissions_is_admin(&client->user->permissions);
}

/* Returns whether an authenticated connection may send this request, which is about the server and not about keys. */
static inline bool auth_allows(const struct auth_conn *client, const struct kv_request *request)
{
    return auth_is_admin(client) || (observation_is_allowed(client->user) && observation_matches(request));
}

/* --- connections with another protocol, which share the certificate, the passwords and the throttle --- */

/* What the server's settings demand of one connection. */
struct auth_requirements {
    bool is_loopback; /* the peer's address */
    bool tls;
    bool certificate; /* if the connection uses TLS */
    bool password;
};

/* Identifies the peer of an accepted connection and offers it TLS, with or without a client certificate. The caller
 * enforces auth_requirements_of and its own limits, and calls auth_conn_close. */
void auth_conn_init_external(struct auth *auth, struct auth_conn *client, struct conn *conn);
struct auth_requirements auth_requirements_of(const struct auth_conn *client);

/* `rc` is 0, KV_NOAUTH, KV_BUSY if the login is throttled, -EAGAIN until the saved users are fetched, or -ENOMEM.
 * `user` is borrowed for the call, and is NULL for the main password. */
typedef void auth_on_checked(struct auth_conn *client, int rc, const struct user *user);

/* Checks the password of a user, or the main password if `name` is empty. on_checked fires once, possibly inside this
 * call, unless the connection closes first. */
void auth_check_password(struct auth_conn *client, struct bytes name, struct bytes password,
                         auth_on_checked *on_checked);

/* --- Redis clients, which are accepted with auth_accept --- */

/* The out-of-line part of auth_filter_command. */
int auth_filter_command_slow(struct auth_conn *client);

/* Call this for each command. Returns 0 if the client is authenticated, and otherwise KV_NOAUTH. After any other result
 * the caller must send an error and close the connection: KV_TLS if TLS is required, KV_BUSY at the connection limit,
 * or -E2BIG after too many commands without authentication. */
static inline int auth_filter_command(struct auth_conn *client)
{
    return client->is_authenticated && !auth_is_limited(client) ? 0 : auth_filter_command_slow(client);
}

/* Like auth_check_password, but a correct password authenticates the connection before on_checked fires, even if it was
 * authenticated as another user. */
void auth_login(struct auth_conn *client, struct bytes name, struct bytes password, auth_on_checked *on_checked);

/* Makes the connection unauthenticated again, if the server has a password. */
void auth_logout(struct auth_conn *client);

/* --- status --- */

bool auth_has_tls(const struct auth *auth);

/* Returns whether the connection's descriptor is among those that are reserved below RLIMIT_NOFILE. */
bool auth_is_near_file_limit(const struct conn *conn);

/* Returns when the certificate for incoming connections, or one that it depends on, expires. */
struct tls_expiry auth_tls_expiry(const struct auth *auth);

/* Adds the authentication counters to the section `clients` of `info`. */
void auth_add_info(const struct auth *auth, uint64_t connections, uint64_t connections_max, struct kv_fields *fields);

#endif
