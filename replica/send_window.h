/* How many bytes a primary may have in flight to one replica. Pure.
 *
 * Heartbeats share a connection with records and wait in the same queues. If a large record filled the buffers of a
 * slow link, the primary would lose its lease. So the window is controlled by delay, as in LEDBAT (RFC 6817): it grows
 * while heartbeats return almost as fast as on an idle link, and shrinks when they are delayed by more than
 * SEND_WINDOW_QUEUE_MS.
 */
#ifndef KV_REPLICA_SEND_WINDOW_H
#define KV_REPLICA_SEND_WINDOW_H

#include <stddef.h>
#include <stdint.h>

enum {
    SEND_WINDOW_BYTES_MIN = 8 << 10,
    SEND_WINDOW_BYTES_MAX = 16 << 20,
    SEND_WINDOW_PIECE_BYTES_MAX = 128 << 10, /* clients wait while the loop encodes and sends one piece */
    SEND_WINDOW_QUEUE_MS = 50,
};

struct send_window {
    uint64_t bytes;
    uint64_t drained_bytes; /* acknowledged since the window has been at its minimum */
    int64_t base_ms;        /* the round trip of the idle link; INT64_MAX: not measured yet */
};

void send_window_init(struct send_window *window);

/* An acknowledgement has arrived for `acked_bytes` of the `flight_bytes` that were in flight. */
void send_window_update(struct send_window *window, uint64_t flight_bytes, uint64_t acked_bytes, int64_t round_trip_ms);

/* The size of one message: several fit into the window, so acknowledgements arrive steadily. */
size_t send_window_piece_bytes(const struct send_window *window);

#endif
