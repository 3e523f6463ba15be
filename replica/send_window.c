#include "replica/send_window.h"

void send_window_init(struct send_window *window)
{
    *window = (struct send_window){.bytes = 2 * SEND_WINDOW_BYTES_MIN, .base_ms = INT64_MAX};
}

void send_window_update(struct send_window *window, uint64_t flight_bytes, uint64_t acked_bytes, int64_t round_trip_ms)
{
    /* After two full windows of the smallest size, a longer round trip is not caused by this sender: the route has
     * changed. */
    window->drained_bytes = window->bytes == SEND_WINDOW_BYTES_MIN && flight_bytes < 2 * SEND_WINDOW_BYTES_MIN
                                ? window->drained_bytes + acked_bytes
                                : 0;
    if (round_trip_ms < window->base_ms || !flight_bytes || window->drained_bytes > 2 * SEND_WINDOW_BYTES_MIN)
        window->base_ms = round_trip_ms;
    int64_t queue_ms = round_trip_ms - window->base_ms;
    if (queue_ms > SEND_WINDOW_QUEUE_MS)
        window->bytes -= acked_bytes / 2 < window->bytes ? acked_bytes / 2 : window->bytes;
    else if (queue_ms <= SEND_WINDOW_QUEUE_MS / 2 && flight_bytes >= window->bytes / 2)
        window->bytes += acked_bytes;
    if (window->bytes < SEND_WINDOW_BYTES_MIN)
        window->bytes = SEND_WINDOW_BYTES_MIN;
    if (window->bytes > SEND_WINDOW_BYTES_MAX)
        window->bytes = SEND_WINDOW_BYTES_MAX;
}

size_t send_window_piece_bytes(const struct send_window *window)
{
    return window->bytes / 4 < SEND_WINDOW_PIECE_BYTES_MAX ? (size_t)window->bytes / 4 : SEND_WINDOW_PIECE_BYTES_MAX;
}
