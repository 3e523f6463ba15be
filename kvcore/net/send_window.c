#include "kvcore/net/send_window.h"

/* Change of the window per round trip. Growth falls linearly with the queuing delay. It reaches zero before the target,
 * because each sample reflects the window of one round trip earlier. */
enum { GROWTH_PERCENT = 100, SHRINK_PERCENT = 50 };

static int64_t clamp(int64_t value, int64_t min, int64_t max) { return value < min ? min : value > max ? max : value; }

void send_window_init(struct send_window *window, int64_t heartbeat_ms)
{
    *window = (struct send_window){.bytes = 2 * SEND_WINDOW_BYTES_MIN,
                                   .bytes_max = SEND_WINDOW_BYTES_MAX,
                                   .heartbeat_ms = heartbeat_ms,
                                   .base_ms = INT64_MAX};
}

static void update_base(struct send_window *window, const struct send_window_sample *sample)
{
    /* After two full windows of the smallest size, a longer round trip is not caused by this sender: the route has
     * changed. */
    bool is_drained = window->bytes == SEND_WINDOW_BYTES_MIN && sample->flight_bytes < 2 * SEND_WINDOW_BYTES_MIN;
    window->drained_bytes = is_drained ? window->drained_bytes + sample->acked_bytes : 0;
    if (sample->round_trip_ms < window->base_ms || !sample->flight_bytes ||
        window->drained_bytes > 2 * SEND_WINDOW_BYTES_MIN)
        window->base_ms = sample->round_trip_ms;
}

void send_window_update(struct send_window *window, const struct send_window_sample *sample, int64_t lease_ms,
                        int64_t now_ms)
{
    update_base(window, sample);
    int64_t limit_ms = lease_ms - window->heartbeat_ms;
    bool has_lease = window->base_ms < limit_ms; /* otherwise the replica is too far for the in-sync set anyway */
    int64_t target_ms = has_lease ? (lease_ms - window->base_ms) / 2 : window->base_ms;
    int64_t queue_ms = sample->round_trip_ms - window->base_ms, percent = 0;
    if (queue_ms <= target_ms) {
        window->on_target_ms = now_ms;
        int64_t growth_ms = target_ms * 3 / 4;
        if (queue_ms < growth_ms && sample->flight_bytes >= window->bytes / 2)
            percent = GROWTH_PERCENT * (growth_ms - queue_ms) / growth_ms;
    } else if (now_ms - window->on_target_ms >= sample->round_trip_ms ||
               (has_lease && sample->round_trip_ms > limit_ms)) {
        percent = -SHRINK_PERCENT;
    }
    int64_t change =
        (int64_t)(sample->acked_bytes < window->bytes ? sample->acked_bytes : window->bytes) * percent / 100;
    window->bytes = (uint64_t)clamp((int64_t)window->bytes + change, SEND_WINDOW_BYTES_MIN, (int64_t)window->bytes_max);
}

/* A traffic shaper passes a short burst at full speed, so small messages prove nothing, and the factor is limited. */
void send_window_raise(struct send_window *window, uint64_t message_bytes, int64_t round_trip_ms, int64_t lease_ms)
{
    enum { MESSAGE_BYTES_MIN = 128 << 10, FACTOR_MAX = 16 };
    if (message_bytes < MESSAGE_BYTES_MIN || round_trip_ms < window->base_ms)
        return;
    int64_t factor = clamp((lease_ms - window->base_ms) / 3 / (round_trip_ms - window->base_ms + 1), 0, FACTOR_MAX);
    window->bytes =
        (uint64_t)clamp((int64_t)message_bytes * factor, (int64_t)window->bytes, (int64_t)window->bytes_max);
}

size_t send_window_piece_bytes(const struct send_window *window)
{
    return window->bytes / 4 < SEND_WINDOW_PIECE_BYTES_MAX ? (size_t)window->bytes / 4 : SEND_WINDOW_PIECE_BYTES_MAX;
}
