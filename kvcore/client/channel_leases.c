/* Renews a channel's leases with pings, and reports to the caller until when they are valid (lease.h). */
#include "kvcore/client/channel_internal.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <sys/param.h>

/* The timer counts during suspend, because the server's clock keeps running. */

static void lease_timer_set(struct channel *channel)
{
    if (channel->lease.duration_ms && !channel->closing)
        boottime_timer_set(&channel->lease_timer, lease_next_ms(&channel->lease));
}

static void report_deadline(const struct channel *channel, bool is_shortened)
{
    const struct lease *lease = &channel->lease;
    channel->options.on_lease_deadline(channel->options.user, lease->held ? lease->until_ms : 0);
    channel->options.on_cache_lease(channel->options.user,
                                    lease->held ? lease_cache_end_ms(lease, channel->cache_lease_ms) : 0, is_shortened);
}

/* Returns whether the outstanding pings are so recent that another one can keep the cache lease continuous. */
static bool overlaps_pings(const struct channel *channel)
{
    return channel->link.pings && clock_now_ms() - channel->link.ping_sent_ms[0] < channel->cache_lease_ms;
}

/* In a shard, the link's own heartbeat usually comes first. */
static void schedule_ping(struct channel *channel)
{
    struct lease *lease = &channel->lease;
    int64_t interval_ms = lease->duration_ms / 3;
    if (channel->cache_lease_ms)
        interval_ms = MIN(interval_ms, channel->cache_lease_ms / (channel->link.machine.server.in_shard ? 3 : 4));
    lease->ping_ms = lease->renewed_ms + interval_ms;
    if (channel->cache_lease_ms && channel->link.pings)
        lease->ping_ms =
            channel->link.ping_sent_ms[channel->link.pings - 1] + MIN(interval_ms, channel->cache_lease_ms / 4);
    lease_timer_set(channel);
}

/* Returns whether the cache lease has become shorter. */
static bool choose_cache_lease(struct channel *channel, int64_t sent_ms)
{
    int64_t before_ms = channel->cache_lease_ms;
    if (channel->options.accepts_cache_lease)
        channel->cache_lease_ms =
            lease_choose_cache_ms(before_ms, channel->link.machine.session.cache_lease_ms, clock_now_ms() - sent_ms);
    channel->flow.cache_lease_ms = channel->cache_lease_ms;
    if (channel->cache_lease_ms != before_ms)
        channel_save_session(channel);
    return channel->cache_lease_ms != before_ms;
}

static void promise_cache_lease(struct channel *channel)
{
    char feature[48];
    snprintf(feature, sizeof feature, "cache-lease=%lld", (long long)channel->cache_lease_ms);
    if (channel->cache_lease_ms && channel->link.machine.session.cache_lease_ms)
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of(feature)});
}

void channel_on_pong(struct primary_conn *link, int64_t sent_ms)
{
    struct channel *channel = link->owner;
    struct lease *lease = &channel->lease;
    bool held = lease->held;
    if (channel->closing || !lease->duration_ms)
        return;
    link_machine_reset_backoff(&link->machine);
    primary_conn_refresh(link);
    bool is_shortened = choose_cache_lease(channel, sent_ms); /* the reply to hello may have been slow by chance */
    lease_renew(lease, sent_ms, clock_now_ms());
    /* On a slower link the shard would be suspended again before its next renewal. */
    lease->is_suspended &= 2 * (clock_now_ms() - sent_ms) > channel->cache_lease_ms;
    lease->held &= !lease->is_suspended;
    if (lease->held && !held)
        channel->options.on_lease(channel->options.user, true);
    report_deadline(channel, is_shortened);
    if (is_shortened)
        promise_cache_lease(channel);
    schedule_ping(channel);
}

void channel_suspend_if_late(struct channel *channel, const struct channel *other)
{
    struct lease *lease = &channel->lease;
    if (!lease->held || !channel->cache_lease_ms ||
        clock_now_ms() < lease_cache_end_ms(lease, channel->cache_lease_ms) || !channel->link.pings ||
        other->lease.renewed_ms - channel->link.ping_sent_ms[0] < channel->cache_lease_ms / 3)
        return;
    lease->held = false;
    lease->is_suspended = true;
    channel->options.on_lease(channel->options.user, false);
    report_deadline(channel, false);
}

bool channel_is_suspended(const struct channel *channel) { return channel->lease.is_suspended; }

int64_t channel_cache_lease_ms(const struct channel *channel)
{
    return channel->cache_lease_ms ? MIN(channel->cache_lease_ms, channel->lease.duration_ms)
                                   : channel->lease.duration_ms;
}

bool channel_lease_has_expired(const struct channel *channel)
{
    return channel->lease.duration_ms && clock_now_ms() >= channel->lease.until_ms;
}

void channel_check_lease(struct channel *channel)
{
    if (!lease_check_expiry(&channel->lease, clock_now_ms()))
        return;
    channel->options.on_lease(channel->options.user, false);
    report_deadline(channel, false);
}

void channel_on_lease_timer(struct boottime_timer *timer)
{
    struct channel *channel = timer->data;
    channel_check_lease(channel);
    /* A long reply delays the replies to pings, but the node must still receive pings to keep the session. */
    if (lease_check_ping(&channel->lease, clock_now_ms()) &&
        (!channel->link.pings || overlaps_pings(channel) || primary_conn_is_transferring(&channel->link))) {
        primary_conn_ping(&channel->link);
        if (overlaps_pings(channel))
            channel->lease.ping_ms = MIN(channel->lease.ping_ms, clock_now_ms() + channel->cache_lease_ms / 4);
    }
    lease_timer_set(channel);
}

void channel_lease_up(struct channel *channel)
{
    const struct primary_conn *link = &channel->link;
    if (!link->machine.session.lease_ms)
        return;
    choose_cache_lease(channel, link->hello_sent_ms);
    promise_cache_lease(channel);
    if (!primary_conn_is_up(link))
        return; /* memory ran out */
    if (lease_begin(&channel->lease, link->machine.session.lease_ms, link->hello_sent_ms, clock_now_ms()))
        channel->options.on_lease(channel->options.user, true);
    report_deadline(channel, false);
    /* a shard announces a new map only to a client that has sent a request since its hello */
    if (link->machine.server.cluster && !link->pings)
        primary_conn_ping(&channel->link);
    schedule_ping(channel);
}

void channel_lease_down(struct channel *channel)
{
    bool held = channel->lease.held || channel->lease.is_suspended;
    lease_end(&channel->lease);
    if (channel->link.machine.options.wants_lease)
        boottime_timer_stop(&channel->lease_timer);
    if (held) {
        channel->options.on_lease(channel->options.user, false);
        report_deadline(channel, false);
    }
}
