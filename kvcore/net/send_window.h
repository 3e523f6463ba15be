/* Flow control: limits the bytes in flight from a primary to a replica, or between a mount and a node. No I/O.
 *
 * Heartbeats share a connection with the data and wait in the same queues. If the data filled the buffers of a
 * slow link, their sender would lose its lease. So the window is controlled by delay, as in LEDBAT (RFC 6817). The
 * target queuing delay is half of the lease time that remains after the idle link's round trip. The window grows while
 * the delay is well below the target. Jitter delays some heartbeats and a queue delays all, so the window shrinks only
 * when the minimum over a whole round trip is above the target, or when the lease is about to expire.
 */
#ifndef KV_NET_SEND_WINDOW_H
#define KV_NET_SEND_WINDOW_H

#include <stddef.h>
#include <stdint.h>

enum {
    SEND_WINDOW_BYTES_MIN = 8 << 10,
    SEND_WINDOW_BYTES_MAX = 16 << 20,        /* the default of bytes_max */
    SEND_WINDOW_PIECE_BYTES_MAX = 128 << 10, /* clients wait while the loop encodes and sends one piece */
};

struct send_window {
    uint64_t bytes, bytes_max; /* the owner may raise both after send_window_init */
    int64_t heartbeat_ms;      /* the interval between heartbeats */
    uint64_t drained_bytes;    /* bytes acknowledged since the window reached its minimum */
    int64_t base_ms;           /* round-trip time of the idle link; INT64_MAX until measured */
    int64_t on_target_ms;      /* when the delay was last within the target */
};

/* One acknowledgement, which covers `acked_bytes` of the `flight_bytes` that were in flight. */
struct send_window_sample {
    uint64_t flight_bytes, acked_bytes;
    int64_t round_trip_ms;
};

void send_window_init(struct send_window *window, int64_t heartbeat_ms);

/* Adjusts the window after an acknowledgement. `lease_ms` is the time within which a heartbeat must return. */
void send_window_update(struct send_window *window, const struct send_window_sample *sample, int64_t lease_ms,
                        int64_t now_ms);

/* Skips the slow start if one large message, which had the link to itself, has shown that the link is fast. */
void send_window_raise(struct send_window *window, uint64_t message_bytes, int64_t round_trip_ms, int64_t lease_ms);

/* Returns the size of one message. Several messages fit into the window, so acknowledgements arrive steadily. */
size_t send_window_piece_bytes(const struct send_window *window);

#endif
