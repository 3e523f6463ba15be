/* Decides whether a client replaces an unresponsive connection with a new one to the same primary, or to another proxy.
 * No I/O. A newer primary is always followed, which is decided in link_select.c.
 *
 * A heartbeat is queued after the requests on its connection, so a large value on a slow link delays it just as a dead
 * peer does. A new connection would restart the transfer and never finish it. The old connection is therefore kept:
 *
 *   - while bytes of a transfer are moving;
 *   - after that for as long as the outstanding requests take at STALL_BYTES_PER_MS, because they may be in the buffers
 *     of a proxy, where the client cannot see them move;
 *   - for CLIENT_DEAD_PEER_MS if a write is in flight that cannot be sent again. A proxy is unresponsive during a
 *     failover, and completes the write afterwards; closing the connection would fail it with KV_UNCERTAIN.
 *
 * The second period doubles with each replacement that brought no reply, so a transfer completes on any link.
 *
 * Those periods do not apply to a broken path, on which TCP itself gets no ACK. The path breaks if this host gets a new
 * address or route, or if a NAT forgets the connection. It also appears broken while the network is down or congested,
 * so the client closes the connection only when a new one has had a reply.
 */
#ifndef KV_CLIENT_LINK_STALL_H
#define KV_CLIENT_LINK_STALL_H

#include <stdint.h>

enum { STALL_MIN_MS = 100, STALL_BYTES_PER_MS = 256, STALL_DOUBLINGS_MAX = 6 };
enum { STALL_BROKEN_MS = 750 }; /* on a fast link, TCP has sent a segment three times by then */

/* The requests on a connection that have no reply yet. */
struct in_flight {
    uint64_t bytes;
    bool has_unrepeatable;     /* at least one request would fail with KV_UNCERTAIN if the connection were closed */
    int64_t unacknowledged_ms; /* see conn_unacknowledged_ms */
};

struct stall {
    int64_t progress_ms;   /* time of the last message received, or of the last progress of a transfer */
    unsigned replacements; /* connections replaced since the last reply to a request */
};

/* Returns whether the connection has made no progress for long enough to be replaced. */
bool stall_allows_reconnect(const struct stall *stall, const struct in_flight *in_flight, int64_t now_ms);

/* Returns whether the connection's path appears broken. */
bool stall_is_path_broken(const struct stall *stall, const struct in_flight *in_flight);

#endif
