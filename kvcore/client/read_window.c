#include "kvcore/client/read_window.h"

#include <sys/param.h>

enum {
    PROCESSING_US = 1000, /* the node and the mount need about this long for a large read */
    JITTER_US = 2000,     /* a busy host delays replies by this much on any link */
    RISE_DIVISOR = 8,
    FALL_DIVISOR = 4,
};

void read_window_init(struct read_window *window, int64_t round_trip_ms)
{
    *window = (struct read_window){.round_trip_us = (round_trip_ms + 1) * 1000};
}

/* Follows a longer route slowly, because a single reply may have waited at the node. */
void read_window_on_query(struct read_window *window, int64_t elapsed_us)
{
    if (elapsed_us > window->round_trip_us + JITTER_US)
        window->round_trip_us += window->round_trip_us / RISE_DIVISOR + 1;
    window->round_trip_us = MIN(window->round_trip_us, elapsed_us);
}

/* A prompt reply never shrinks the window, because the programs may just have read little. */
void read_window_on_read(struct read_window *window, uint64_t flight_bytes, int64_t elapsed_us)
{
    window->round_trip_us = MIN(window->round_trip_us, elapsed_us);
    int64_t trip_us = window->round_trip_us + PROCESSING_US;
    uint64_t bytes = flight_bytes * (uint64_t)trip_us / (uint64_t)MAX(elapsed_us, trip_us);
    if (bytes > window->trip_bytes)
        window->trip_bytes = bytes;
    else if (elapsed_us > 2 * trip_us)
        window->trip_bytes -= (window->trip_bytes - bytes) / FALL_DIVISOR;
}

void read_window_on_other(struct read_window *window, int64_t now_ms)
{
    window->shared_until_ms = now_ms + READ_WINDOW_SHARED_MS;
}

uint64_t read_window_bytes(const struct read_window *window, int64_t now_ms)
{
    return window->trip_bytes *
           (now_ms < window->shared_until_ms ? READ_WINDOW_SHARED_ROUND_TRIPS : READ_WINDOW_ROUND_TRIPS);
}
