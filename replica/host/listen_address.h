/* Chooses the address under which a node without `announce` introduces itself.
 *
 * The host from which its connections come is best, because the receiver sees it after any address translation. But on
 * a host with several addresses, the node may not listen on that one.
 */
#ifndef KV_REPLICA_HOST_LISTEN_ADDRESS_H
#define KV_REPLICA_HOST_LISTEN_ADDRESS_H

#include "kvcore/net/socket_address.h"
#include "kvcore/topology/member_address.h"

struct listen_addresses {
    const union socket_address *bound; /* borrowed */
    unsigned count;
};

/* Writes ":PORT" if the node listens on `source`, the local end of an outgoing connection, and otherwise HOST:PORT of a
 * listener. `source` NULL: not known. */
void listen_address_choose(const struct listen_addresses *listens, const union socket_address *source,
                           char ret_address[MEMBER_ADDRESS_BYTES]);

#endif
