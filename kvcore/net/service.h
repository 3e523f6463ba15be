/* The interface between the server (kvcore/server) and replication (replica/), which handles the membership operations
 * (flag M in op_list.h). The two have no other dependency on each other.
 *
 * The server authenticates the client before it forwards a request.
 *
 * The service marks a connection between nodes as internal (conn->internal) when it handles the first message from it.
 * Its output is then never delayed until a write commits, and it survives server_close_clients. An operator's
 * connection may be marked too, so that the reply that reports a step-down is delivered. If the store later sends on
 * such a connection, it reverts to a client connection.
 */
#ifndef KV_NET_SERVICE_H
#define KV_NET_SERVICE_H

#include "kvcore/net/conn.h"

struct service {
    /* Handles a request or notification, which is borrowed for the call. The service appends its reply to conn->out
     * with encode_reply, either now or later followed by conn_flush_soon. */
    void (*on_message)(struct service *service, struct conn *conn, const struct message *message);
    /* Called when any connection of the server closes. The service must drop its references to the connection. */
    void (*on_close)(struct service *service, struct conn *conn);
};

/* Queues the reply to a request, and schedules a flush. Closes the connection if the reply cannot be encoded. */
void service_reply(struct conn *conn, uint32_t id, struct kv_reply *reply);

#endif
