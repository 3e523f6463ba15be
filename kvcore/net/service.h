/* A part of a server that answers operations with the flag M by itself: what makes the node a member of a shard. The
 * server (kvcore/server) and replica/ know each other by this interface alone.
 *
 * The server has checked the client's password before it passes a request on.
 *
 * The service sets a connection between nodes apart (conn->apart) when it handles the first message from there: then
 * the output waits for nothing, and the connection outlives server_close_clients. An operator's connection may be set
 * apart too, so that the answer which tells of a step-down arrives. If the store has something to tell on such a
 * connection, it is a client's again.
 */
#ifndef KV_NET_SERVICE_H
#define KV_NET_SERVICE_H

#include "kvcore/net/conn.h"

struct service {
    /* A request or notification has come. The service appends its answer to conn->out, by encode_reply with the
     * message's id: now, or later with conn_flush_soon. The message is borrowed for the call. */
    void (*on_message)(struct service *service, struct conn *conn, const struct message *message);
    /* The connection is gone: the service must not use it any more. Called for every connection of the server. */
    void (*on_close)(struct service *service, struct conn *conn);
};

#endif
