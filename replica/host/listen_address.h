/* Chooses the address that a node reports to its peers when `announce` is not set.
 *
 * The source address of the node's outgoing connections is preferred, because the receiver sees it after any address
 * translation. However, on a host with several addresses the node may not be listening on that address.
 */
#ifndef KV_REPLICA_HOST_LISTEN_ADDRESS_H
#define KV_REPLICA_HOST_LISTEN_ADDRESS_H

#include "kvcore/net/socket_address.h"
#include "kvcore/topology/member_address.h"

struct listen_addresses {
    const union socket_address *bound; /* borrowed */
    unsigned count;
};

/* Writes ":PORT" if the node listens on `source`, the local end of an outgoing connection, and otherwise the HOST:PORT
 * of a listener. `source` is NULL if unknown. */
void listen_address_choose(const struct listen_addresses *listens, const union socket_address *source,
                           char ret_address[MEMBER_ADDRESS_BYTES]);

#endif
