/* Estimates how much read-ahead keeps one link busy without a long queue. No I/O.
 *
 * The flow control (bulk_flow.h) accepts a queuing delay of 200 ms for data that programs are waiting for. Read-ahead
 * would use all of that, and each small request and each recall would wait behind it. So it gets only what the link
 * delivers in a few round trips, and less while such messages share the link with it.
 *
 * Each large read measures the link's rate, as the bytes in flight divided by the time until its reply (Little's law).
 */
#ifndef KV_CLIENT_READ_WINDOW_H
#define KV_CLIENT_READ_WINDOW_H

#include <stdint.h>

/* The window, in round trips. These are also the factors by which it can grow in one round trip. */
enum { READ_WINDOW_ROUND_TRIPS = 10, READ_WINDOW_SHARED_ROUND_TRIPS = 3 };

enum { READ_WINDOW_SHARED_MS = 3000 }; /* how long the link counts as shared after another message */

struct read_window {
    uint64_t trip_bytes; /* what the link delivers in one round trip */
    int64_t shared_until_ms;
    int64_t round_trip_us; /* of the idle link */
};

/* What a mount needs to know of the link to one shard. */
struct read_link {
    const void *key;           /* equal for the inodes that share the link */
    int64_t round_trip_us;     /* of the idle link */
    uint64_t window_bytes;     /* how far all streams together may be ahead of their programs */
    uint64_t flight_bytes_max; /* the part of that which the flow control admits at a time */
    uint64_t read_bytes_max;   /* the length up to which one read may be extended */
    uint64_t trip_bytes;       /* what the link delivers in one round trip; 0 until it has been measured */
};

/* Call this for each new connection, with the round-trip time of its `hello`. The window is 0 until a large read has
 * measured the link, because a guess could fill a narrow one for seconds. */
void read_window_init(struct read_window *window, int64_t round_trip_ms);
/* Call this for the reply to a small query that had the link to itself. */
void read_window_on_query(struct read_window *window, int64_t elapsed_us);
/* Call this for the reply to a large read. `flight_bytes` were in flight when it was sent, including its own. */
void read_window_on_read(struct read_window *window, uint64_t flight_bytes, int64_t elapsed_us);
/* Call this for a recall, or for a request other than a large read, while large reads are in flight. */
void read_window_on_other(struct read_window *window, int64_t now_ms);

uint64_t read_window_bytes(const struct read_window *window, int64_t now_ms);

#endif
