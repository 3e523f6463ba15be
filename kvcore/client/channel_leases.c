/* Renews a channel's leases with pings, and reports to the caller until when they are valid (lease.h). */
#include "kvcore/base/container_of.h"
#include "kvcore/client/channel_internal.h"
#include "kvcore/os/clock.h"

/* The timer counts during suspend, because the server's clock keeps running. */

static void lease_timer_set(struct channel *channel)
{
    if (channel->lease.duration_ms && !channel->closing)
        boottime_timer_set(&channel->lease_timer, lease_next_ms(&channel->lease));
}

static void report_deadline(const struct channel *channel)
{
    channel->options.on_lease_deadline(channel->options.user, channel->lease.held ? channel->lease.until_ms : 0);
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
    report_deadline(channel);
    lease_timer_set(channel);
}

void channel_lease_ping(struct channel *channel)
{
    struct kv_request request = {.op = KV_OP_PING};
    if (channel->ping_sent_ms)
        return; /* a ping is outstanding, and another would not arrive sooner */
    channel->ping_sent_ms = clock_now_ms();
    channel->ping = (struct kv_call){.on_reply = on_pong};
    if (backend_submit(&channel->backend, &request, &channel->ping))
        channel->ping_sent_ms = 0;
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
    report_deadline(channel);
}

void channel_on_lease_timer(struct boottime_timer *timer)
{
    struct channel *channel = timer->data;
    channel_check_lease(channel);
    if (lease_check_ping(&channel->lease, clock_now_ms()))
        channel_lease_ping(channel);
    lease_timer_set(channel);
}

void channel_lease_up(struct channel *channel)
{
    const struct primary_conn *link = &channel->link;
    if (!link->machine.session.lease_ms)
        return;
    if (lease_begin(&channel->lease, link->machine.session.lease_ms, link->hello_sent_ms, clock_now_ms()))
        channel->options.on_lease(channel->options.user, true);
    report_deadline(channel);
    /* a shard announces a new map only to a client that has sent a request since its hello */
    if (link->machine.server.cluster)
        channel_lease_ping(channel);
    lease_timer_set(channel);
}

void channel_lease_down(struct channel *channel)
{
    bool held = channel->lease.held;
    lease_end(&channel->lease);
    if (channel->link.machine.options.wants_lease)
        boottime_timer_stop(&channel->lease_timer);
    if (held) {
        channel->options.on_lease(channel->options.user, false);
        report_deadline(channel);
    }
}

/* --- flow control, which keeps renewals and recalls prompt (bulk_flow.h) --- */

static void on_probe_reply(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    container_of(call, struct channel, probe)->is_probing = false;
}

void channel_send_probe(struct channel *channel)
{
    if (channel->is_probing)
        return;
    channel->is_probing = true;
    channel->probe = (struct kv_call){.on_reply = on_probe_reply, .no_deadline = true};
    if (backend_submit(&channel->backend, &(struct kv_request){.op = KV_OP_PING}, &channel->probe))
        channel->is_probing = false;
}

uint64_t channel_read_bytes_max(const struct channel *channel) { return bulk_flow_read_bytes_max(&channel->flow); }
