/* Tunnels: each joins a client's connection to one of its own at a node, and passes bytes on without reading them.
 *
 * A side is not read from while the other has yet to take what was read last. So a tunnel holds at most one read in
 * each direction, and an idle one no buffer. When either side ends, both are closed.
 */
#ifndef KV_PROXY_TUNNEL_H
#define KV_PROXY_TUNNEL_H

#include "kvcore/base/buf.h"

#include <sys/queue.h>
#include <uv.h>

enum { TUNNEL_READ_BYTES = 256 << 10 };

/* Where a node listens. */
struct tunnel_end {
    struct sockaddr_storage socket;
    const char *path; /* of a Unix socket, borrowed; NULL: `socket` counts */
};

/* Zeroed, with `loop` set: there are none. */
struct tunnels {
    uv_loop_t *loop;
    uint32_t count;
    uint64_t opened, bytes; /* so far */
    LIST_HEAD(, tunnel) list;
    char read_buffer[TUNNEL_READ_BYTES];
};

/* Joins the client's socket `fd` to the primary of `shard` at `end`, which gets the bytes of `first` before all else.
 * Takes `fd` and `first`, also if it fails: the client then sees its connection end. */
void tunnel_open(struct tunnels *tunnels, int fd, bool unix_socket, uint32_t shard, const struct tunnel_end *end,
                 struct buf *first);

/* Closes the tunnels to a shard; 0: to all. Returns how many these were. */
unsigned tunnels_close(struct tunnels *tunnels, uint32_t shard);

#endif
