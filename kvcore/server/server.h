/* The network side of a store node: listens, and turns each message of each connection into store_execute and its
 * reply.
 *
 * Each connection has a session. A connection that violates the protocol is closed with a log line; any other mistake
 * of a client is answered with an error. Beyond connections_max, only members and the operator are served.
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

struct server;

struct server_options {
    uint32_t connections_max;
    uint64_t input_bytes_max; /* incomplete requests of all connections together */
};

/* -ENOMEM. The store is borrowed and must outlive the server. */
int server_new(uv_loop_t *loop, struct store *store, const struct server_options *options, struct server **ret_server);

/* Lets in only whom the settings do; until then it lets in everybody. Negative with a sentence in `errmsg`. */
int server_guard(struct server *server, const struct auth_config *settings, struct errmsg *errmsg);

/* Makes answers wait for the disk as the store requires. The journal is borrowed until the server is freed. */
void server_use_journal(struct server *server, struct aof_writer *journal);

/* Passes operations about the node as a member of a shard to the service, which is borrowed until the server is freed.
 * Without one the store refuses them. */
void server_use_service(struct server *server, struct service *service);

/* The node leads a shard: `holds` says whether its lease holds for all requests that have come before the call. It is
 * called once for all that have arrived together. If the lease does not hold, requests about the store and their
 * replies wait until server_lease_back, and the store logs nothing (lease_queue.h). NULL: the node needs no lease, and
 * whatever waits for one continues. */
void server_use_lease(struct server *server, bool (*holds)(void *user), void *user);
void server_lease_back(struct server *server);

/* Closes the connections of all clients at once, without sending any more answers: the node does not lead any more. The
 * store then has no session with a connection. Those that the service has set apart stay. */
void server_close_clients(struct server *server);

/* The caller adds the addresses to listen on; server_free closes the listeners. */
struct listeners *server_listeners(struct server *server);

/* While the server rests, it reads no more requests of clients. Answers go on leaving. */
void server_rest(struct server *server, bool rests);

/* While held, requests are executed but their answers do not leave (conn_group_cork). */
void server_hold_answers(struct server *server, bool held);

/* Stops listening, closes every connection (finished answers are sent as far as the sockets take them), and frees the
 * server. on_closed fires when the loop no longer uses it. */
void server_free(struct server *server, void (*on_closed)(void *user), void *user);

#endif
