/* The parts of link_machine.h. Calls go one way: link_machine.c, then link_select.c and responsiveness.c, then
 * link_attempts.c. The functions run within a step, and add to its actions.
 */
#ifndef KV_CLIENT_LINK_LINK_MACHINE_INTERNAL_H
#define KV_CLIENT_LINK_LINK_MACHINE_INTERNAL_H

#include "kvcore/client/link/link_machine.h"

enum { FAST_RETRY_PERIOD_MS = 1000 }; /* duration of fast retry after a connection to a shard breaks */
enum { REDIAL_MS = 750 };             /* interval of further sockets to a node whose path may have changed */
enum { REPLICA_REDIAL_MS = 200 };     /* the same for a replica's link to its primary */

/* Writes at a new primary wait for a client that holds leases, so it must follow a failover promptly even when idle. */
static inline bool link_holds_leases(const struct link_machine *machine)
{
    return machine->session.lease_ms && machine->server.in_shard;
}

/* Returns whether the client avoids a primary that lacks its lease. */
static inline bool link_needs_lease(const struct link_machine *machine)
{
    return !machine->options.is_unmonitored && machine->options.mode != CONNECT_ANY_NODE;
}

/* The shard's writes may be waiting for a replica, and TCP repeats a lost SYN only after a second. */
static inline int64_t link_redial_interval_ms(const struct link_machine *machine)
{
    return machine->options.is_unmonitored ? REPLICA_REDIAL_MS : REDIAL_MS;
}

/* Returns when a socket that is still connecting gets another one beside it, or INT64_MAX. */
static inline int64_t link_redial_due_ms(const struct link_socket *sock)
{
    return sock->state == SOCKET_CONNECTING && sock->redial_ms ? sock->redial_ms : INT64_MAX;
}

/* --- cached_nodes.c --- */

/* Call this when a socket has connected. */
void cached_nodes_await_login(struct link_machine *machine, const struct client_node *node);
/* Call this with a node's last reply to `hello` in an attempt. */
void cached_nodes_handle_reply(struct link_machine *machine, struct client_node *node, const struct hello_reply *reply);
/* Call this when a node has failed in a way that shows a wrong configuration. */
void cached_nodes_handle_rejection(struct link_machine *machine, const struct client_node *node);
/* Stops waiting for the store id of each node that has reported no id and is now unreachable. */
void cached_nodes_check_unreachable(struct link_machine *machine);
/* Returns whether the identity has the kind of id that is cached: that of a cluster, or that of a shard. */
bool cached_nodes_can_compare(const struct link_machine *machine, const struct identity *identity);
/* Ends the wait of the cached nodes, because all other nodes have failed. */
void cached_nodes_start(struct link_machine *machine);
/* Returns why a NODE_CACHED with this identity must not be used now, or NULL. */
const char *cached_nodes_rejection(const struct link_machine *machine, const struct client_node *node,
                                   const struct identity *identity);

/* --- link_select.c --- */

/* Returns whether the given nodes decide which store the client uses (store_vote.h). */
bool link_select_uses_votes(const struct link_machine *machine);
/* Returns why the socket's node does not belong to the client's store, or NULL. */
const char *link_select_rejection(const struct link_machine *machine, const struct link_socket *sock);
/* Fails the unacceptable candidates. Returns the candidate to select now, or NULL. */
struct link_socket *link_select_best(struct link_machine *machine);
/* Returns whether another node has become the primary before the selected one has replied. */
bool link_select_is_outdated(const struct link_machine *machine);
/* Returns whether the first hello on this socket may request a resumable session. */
bool link_select_allows_session(const struct link_machine *machine, const struct link_socket *sock);

/* --- responsiveness.c --- */

int64_t responsiveness_interval_ms(const struct link_machine *machine);
/* Call this for a new connection. */
void responsiveness_start(struct link_machine *machine);
/* Polls the member list, unless a poll is outstanding. */
void responsiveness_poll(struct link_machine *machine);
void responsiveness_expect_reply(struct link_machine *machine);
/* Makes a primary suspect that has reported that it lacks its lease. */
void responsiveness_check_lease(struct link_machine *machine);
/* Records that a suspect primary has replied. */
void responsiveness_clear_suspect(struct link_machine *machine);
void responsiveness_handle_timer(struct link_machine *machine);

/* --- link_attempts.c --- */

void attempts_add_socket(struct link_machine *machine, struct link_socket *sock, struct client_node *node);
/* Closes the socket, without recording an error. */
void attempts_close_socket(struct link_machine *machine, struct link_socket *sock, int code);
/* Closes the idle sockets to `node`, or to all nodes if it is NULL. */
void attempts_close_idle(struct link_machine *machine, const struct client_node *node);
/* Closes all sockets to the node, without recording an error. */
void attempts_cancel(struct link_machine *machine, struct client_node *node, int code);
/* Cancels an attempt that has been connecting for a while, because the node may since have restarted or changed its
 * address. */
void attempts_cancel_stale(struct link_machine *machine, struct client_node *node);
void attempts_remove_node(struct link_machine *machine, struct client_node *node);
/* Marks the attempt as failed and schedules the next one. */
void attempts_schedule_retry(struct link_machine *machine, struct client_node *node);
/* Records the error and closes the socket. The attempt fails with the node's last socket. */
void attempts_fail(struct link_machine *machine, struct link_socket *sock, int code, bool rejected, const char *reason);
/* Like attempts_fail, for a rejected `hello`. A TLS socket may be kept for the next attempt. */
void attempts_reject(struct link_machine *machine, struct link_socket *sock, const struct hello_reply *reply);
/* Stops all attempts, except that of `selected`, which may be NULL. Keeps the current connection. */
void attempts_stop_all(struct link_machine *machine, const struct link_socket *selected);
/* Resumes the stopped attempts, because the selected node has failed or is unresponsive. */
void attempts_resume_all(struct link_machine *machine);
/* Schedules an attempt to every node after the connection was lost: immediately during fast retry, otherwise after the
 * backoff. */
void attempts_restart_all(struct link_machine *machine);
/* Marks the nodes whose attempt must start or has timed out. */
void attempts_handle_timer(struct link_machine *machine);

#endif
