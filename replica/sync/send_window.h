/* How many bytes a primary may have in flight to one replica. Pure.
 *
 * Heartbeats share a connection with records and wait in the same queues. If a large record filled the buffers of a
 * slow link, the primary would lose its lease. So the window is controlled by delay, as in LEDBAT (RFC 6817). The
 * target for the queuing delay is half of what the idle link's round trip leaves of the lease. The window grows while
 * the delay is well below the target. Jitter delays some heartbeats and a queue delays all, so the window shrinks only
 * when the minimum over a whole round trip is above the target, or when the lease is about to end.
 */
#ifndef KV_REPLICA_SYNC_SEND_WINDOW_H
#define KV_REPLICA_SYNC_SEND_WINDOW_H

#include <stddef.h>
#include <stdint.h>

enum {
    SEND_WINDOW_BYTES_MIN = 8 << 10,
    SEND_WINDOW_BYTES_MAX = 16 << 20,
    SEND_WINDOW_PIECE_BYTES_MAX = 128 << 10, /* clients wait while the loop encodes and sends one piece */
};

struct send_window {
    uint64_t bytes;
    uint64_t drained_bytes; /* acknowledged since the window has been at its minimum */
    int64_t base_ms;        /* the round trip of the idle link; INT64_MAX: not measured yet */
    int64_t on_target_ms;   /* when the delay was last within the target */
};

/* An acknowledgement has arrived for `acked_bytes` of the `flight_bytes` that were in flight. */
struct send_window_sample {
    uint64_t flight_bytes, acked_bytes;
    int64_t round_trip_ms;
};

void send_window_init(struct send_window *window);

/* `lease_ms`: the time within which a heartbeat must return. */
void send_window_update(struct send_window *window, const struct send_window_sample *sample, int64_t lease_ms,
                        int64_t now_ms);

/* The size of one message: several fit into the window, so acknowledgements arrive steadily. */
size_t send_window_piece_bytes(const struct send_window *window);

#endif
