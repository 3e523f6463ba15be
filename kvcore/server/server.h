/* The network front end of a store: accepts connections, passes each request to store_execute, and sends the reply.
 *
 * Each connection has a session. A protocol violation closes the connection and is logged; any other client error gets
 * an error reply. Above connections_max, only shard members and the operator are served.
 */
#ifndef KV_SERVER_SERVER_H
#define KV_SERVER_SERVER_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/engine/writer/aof_writer.h"
#include "kvcore/net/conn.h"
#include "kvcore/net/listeners.h"
#include "kvcore/net/service.h"
#include "kvcore/store/exec/store.h"

struct auth;
struct server;

struct server_options {
    uint32_t connections_max;
    uint64_t input_bytes_max;    /* limit for the incomplete requests of all connections together */
    bool uses_io_uring;          /* see conn_ring.h */
    struct busy_poll *busy_poll; /* borrowed; may be NULL */
};

/* Borrows the store, which must outlive the server. Returns -ENOMEM on failure. */
int server_new(uv_loop_t *loop, struct store *store, const struct server_options *options, struct server **ret_server);

/* Enables authentication. Until this is called, the server admits every client. Returns a negative error and sets
 * `errmsg` on failure. */
int server_configure_auth(struct server *server, const struct auth_config *settings, struct errmsg *errmsg);
/* See auth_tls_expiry. */
struct tls_expiry server_tls_expiry(const struct server *server);

/* Changes the connection limit. Connections that are already open stay open. */
void server_set_connections_max(struct server *server, uint32_t count);

/* Makes replies wait for the durability that the store requires. Borrows `writer` until the server is freed. */
void server_use_aof_writer(struct server *server, struct aof_writer *writer);

/* Forwards the operations that concern shard membership to `service`, which is borrowed until the server is freed.
 * Without a service, the store rejects them. */
void server_use_service(struct server *server, struct service *service);

/* Makes requests depend on the primary's lease. check_lease must return whether the lease is valid for all requests
 * received before the call; it is called once for all requests that arrive together. Without a valid lease, store
 * requests and their replies wait until server_lease_restored, and the store logs nothing (lease_queue.h). Pass NULL if
 * the node needs no lease, which also resumes everything that is waiting. */
void server_use_lease(struct server *server, bool (*check_lease)(void *user), void *user);
void server_lease_restored(struct server *server);

/* Closes all client connections immediately, without sending pending replies. Call this when the node stops being the
 * primary. Afterwards no resumable session has a connection.
 *
 * Connections that the service has marked as internal stay open, so that it can still reply. One that had a resumable
 * session is closed at its next message. */
void server_close_clients(struct server *server);

/* Returns the listeners, to which the caller adds addresses. server_free closes them. */
struct listeners *server_listeners(struct server *server);

/* Returns the authentication state, which is valid until server_free. */
struct auth *server_auth(struct server *server);

/* Stops or resumes reading client requests. Replies are still sent. */
void server_pause_requests(struct server *server, bool paused);

/* Stops or resumes sending replies. Requests are still executed. */
void server_pause_replies(struct server *server, bool paused);

/* Stops listening, closes every connection, and frees the server. Completed replies are sent as far as the sockets
 * accept them. on_closed fires when the loop no longer uses the server. */
void server_free(struct server *server, void (*on_closed)(void *user), void *user);

#endif
