/* Tunnels: each joins a client's connection to one of its own at a node, and passes bytes on without reading them. Each
 * side has its own TLS, or none.
 *
 * A side is not read from while the other has yet to take what was read last. So a tunnel holds at most one read in
 * each direction, and an idle one no buffer. When either side ends, both are closed.
 */
#ifndef KV_PROXY_TUNNEL_H
#define KV_PROXY_TUNNEL_H

#include "kvcore/auth/users.h"
#include "kvcore/net/dialer.h"
#include "kvcore/topology/address.h"

#include <sys/queue.h>

/* Where a node listens. */
struct tunnel_end {
    union socket_address socket;
    const char *path;         /* of a Unix socket, borrowed; NULL: `socket` counts */
    struct address_node node; /* the name of `socket`, for which the node's certificate must be */
};

struct tunnels {
    struct tls *tls; /* towards the nodes; borrowed; NULL: plaintext */
    uint32_t count;
    uint64_t opened, bytes; /* so far */
    /* The fields below are private. */
    struct conn_hub hub;
    LIST_HEAD(, tunnel) list;
    uint32_t unfreed; /* tunnels, also those that are closing */
    bool ending;
};

/* -ENOMEM, or libuv's error. */
int tunnels_init(struct tunnels *tunnels, uv_loop_t *loop, struct tls *tls);

/* Closes all. The struct must stay until the loop has ended. */
void tunnels_end(struct tunnels *tunnels);

/* Takes over a client's held connection (conn_hand_over), and joins it to the primary of `shard` at `end`. That gets
 * the bytes of `first` before all else. Takes `first`, and closes `client`, also if it fails. `user`: whom the client
 * has logged in as, or NULL. */
void tunnel_open(struct tunnels *tunnels, struct conn *client, const struct user *user, uint32_t shard,
                 const struct tunnel_end *end, struct buf *first);

/* Closes the tunnels of users who are not in this table, or have another hash there. */
void tunnels_review(struct tunnels *tunnels, const struct users *users);

/* Closes the tunnels to a shard; 0: to all. Returns how many these were. */
unsigned tunnels_close(struct tunnels *tunnels, uint32_t shard);

#endif
