/* A tunnel joins a client's connection to its own connection to a node, and relays bytes without parsing them. TLS, if
 * used, is terminated separately on each side.
 *
 * The proxy does not read from one side until the other side has taken the previous data. A tunnel therefore buffers at
 * most one read in each direction, and an idle tunnel has no buffer. When either side closes, both are closed.
 */
#ifndef KV_PROXY_TUNNEL_H
#define KV_PROXY_TUNNEL_H

#include "kvcore/auth/users.h"
#include "kvcore/net/dialer.h"
#include "kvcore/topology/address.h"

#include <sys/queue.h>

/* The address of a node. */
struct tunnel_target {
    union socket_address socket;
    const char *path;         /* Unix socket path, borrowed; NULL to use `socket` */
    struct address_node node; /* host name that the node's certificate must match */
};

struct tunnels {
    struct tls *tls; /* for connections to the nodes; borrowed; NULL for plaintext */
    uint32_t count;
    uint64_t opened, bytes; /* totals since startup */
    /* The fields below are private. */
    struct conn_group group;
    LIST_HEAD(, tunnel) list;
    uint32_t allocated; /* number of tunnels, including those that are closing */
    bool ending;
};

/* Returns -ENOMEM or a libuv error on failure. */
int tunnels_init(struct tunnels *tunnels, uv_loop_t *loop, struct tls *tls);

/* Closes all tunnels. The struct must stay valid until the loop has ended. */
void tunnels_shutdown(struct tunnels *tunnels);

/* Takes over a client's paused connection (conn_transfer), and joins it to the primary of `shard`, which receives the
 * bytes of `first` before anything else. Takes ownership of `first` and closes `client`, even on failure. `user` is the
 * authenticated user, or NULL. */
void tunnel_open(struct tunnels *tunnels, struct conn *client, const struct user *user, uint32_t shard,
                 const struct tunnel_target *primary, struct buf *first);

/* Closes the tunnels of users who were removed from `users` or whose password hash has changed. */
void tunnels_check_users(struct tunnels *tunnels, const struct users *users);

/* Closes the tunnels to a shard, or all tunnels if `shard` is 0. Returns the number closed. */
unsigned tunnels_close(struct tunnels *tunnels, uint32_t shard);

#endif
