/* Internal interface of primary_conn. primary_conn.c runs the machine; dial.c makes the connection attempts. */
#ifndef KV_CLIENT_LINK_PRIMARY_CONN_INTERNAL_H
#define KV_CLIENT_LINK_PRIMARY_CONN_INTERNAL_H

#include "kvcore/base/container_of.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/net/dialer.h"

/* The struct lives on after the machine has closed the socket, until libuv has closed it too. */
struct node_socket {
    struct link_socket base;
    struct conn conn;
    struct dialer dialer;
    struct primary_conn *link;
    int64_t hello_sent_ms;
    struct resolver_result resolved; /* the node's addresses when the socket was opened; none for a Unix socket */
};

static inline struct node_socket *node_socket_of(struct link_socket *base)
{
    return container_of(base, struct node_socket, base);
}

/* --- primary_conn.c --- */

extern const struct conn_handler primary_conn_handler;

/* Passes an event to the machine, and carries out the actions. The owner's callbacks may step the machine again, and
 * any step may free a node, unless the event is LINK_CONNECTING or LINK_CONNECTED. */
void primary_conn_step(struct primary_conn *link, struct link_event event);

/* --- dial.c --- */

/* Starts the attempts that are due, and fails those that have taken CLIENT_CONNECT_MS. */
void dial_due_nodes(struct primary_conn *link);

/* Opens another socket to each address of this socket's node, because another address family may work now. */
void dial_again(const struct node_socket *sock);

/* Cancels the node's name lookup and protocol probe. */
void dial_cancel_queries(struct client_node *node);

/* Call this when the server has closed a socket during an attempt. Returns whether a probe continues the attempt. */
bool dial_probe_closed(struct node_socket *sock);

/* Resolves the names of the other nodes now, because DNS may be down when the client needs them. */
void dial_prefetch_names(const struct primary_conn *link);

#endif
