/* Renews a channel's leases by pings, and tells its user until when they may be trusted (lease.h). */
#include "kvcore/base/container_of.h"
#include "kvcore/client/channel_internal.h"
#include "kvcore/os/clock.h"

/* Leases use a clock that counts while this machine sleeps, since the server's clock goes on meanwhile. */

static void lease_alarm_set(struct channel *channel)
{
    if (channel->lease.term_ms && !channel->closing)
        boottime_timer_set(&channel->lease_alarm, lease_next_ms(&channel->lease));
}

static void tell_trust(const struct channel *channel)
{
    if (channel->options.on_trust)
        channel->options.on_trust(channel->options.user, channel->lease.held ? channel->lease.until_ms : 0);
}

static void on_pong(struct kv_call *call, const struct kv_reply *reply)
{
    struct channel *channel = container_of(call, struct channel, ping);
    int64_t sent_ms = channel->ping_sent_ms;
    bool held = channel->lease.held;
    channel->ping_sent_ms = 0;
    if (reply->error || channel->closing)
        return;
    if (lease_renew(&channel->lease, sent_ms, clock_now_ms()) && !held)
        channel->options.on_lease(channel->options.user, true);
    tell_trust(channel);
    lease_alarm_set(channel);
}

void channel_lease_ping(struct channel *channel)
{
    struct kv_request request = {.op = KV_OP_PING};
    if (channel->ping_sent_ms)
        return; /* the last ping has no answer yet, and another would not arrive sooner */
    channel->ping_sent_ms = clock_now_ms();
    channel->ping = (struct kv_call){.on_reply = on_pong};
    if (backend_submit(&channel->backend, &request, &channel->ping))
        channel->ping_sent_ms = 0;
}

bool channel_lease_is_over(const struct channel *channel)
{
    return channel->lease.term_ms && clock_now_ms() >= channel->lease.until_ms;
}

void channel_check_lease(struct channel *channel)
{
    if (!lease_lapses(&channel->lease, clock_now_ms()))
        return;
    channel->options.on_lease(channel->options.user, false);
    tell_trust(channel);
}

void channel_on_lease_alarm(struct boottime_timer *alarm)
{
    struct channel *channel = alarm->data;
    channel_check_lease(channel);
    if (lease_pings(&channel->lease, clock_now_ms()))
        channel_lease_ping(channel);
    lease_alarm_set(channel);
}

void channel_lease_up(struct channel *channel)
{
    const struct primary_conn *uplink = &channel->uplink;
    if (!uplink->lease_ms)
        return;
    if (lease_begin(&channel->lease, uplink->lease_ms, uplink->hello_sent_ms, clock_now_ms()))
        channel->options.on_lease(channel->options.user, true);
    tell_trust(channel);
    if (uplink->server.cluster) /* a shard announces a new map only to a client that has spoken since its hello */
        channel_lease_ping(channel);
    lease_alarm_set(channel);
}

void channel_lease_down(struct channel *channel)
{
    bool held = channel->lease.held;
    lease_end(&channel->lease);
    if (channel->uplink.wants_lease)
        boottime_timer_stop(&channel->lease_alarm);
    if (held) {
        channel->options.on_lease(channel->options.user, false);
        tell_trust(channel);
    }
}
