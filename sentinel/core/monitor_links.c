/* Rates this sentinel's link to each member. The probes carry the ratings to the primary, which acts on those of a
 * majority (replica/member/member_links.c).
 *
 * A sample is a probe that is padded in both directions, so that it needs full-size packets. TCP turns a lost packet
 * into a delay, so a sample is late if it takes much longer than the recent ones. Neither distance nor a standing queue
 * has that effect, and time in which either process did not run is subtracted, so load does not count as loss. Only one
 * sample is in flight, so an outage of any length counts once.
 */
#include "sentinel/core/monitor_internal.h"

enum {
    IDLE_SAMPLE_MS = 450, /* outside a link check, only the primary is sampled */
    CHECK_FOR_MS = 1500,
    LATE_MS = 70, /* the next probe triggers a retransmission after MONITOR_SAMPLE_MS */
    TIMEOUT_PENALTY = LINK_PENALTY_LOSSY / 2,
    CLEAN_SAMPLES = 25, /* this many timely samples in a row clear the penalty; twice as many for a lossy link */
    LATE_SCORE = 10, /* a timely sample subtracts 1, so the score grows only if about a tenth of the samples is late */
    LOSSY_SCORE = 28,
    SCORE_MAX = 42,
    CUT_OFF_READS = 24, /* these take longer than a member needs to notice that the register is back */
    CUT_OFF_READ_MS = 90,
    STALL_CHECK_MS = 20,
    OVERLOAD_STALL_MS = 100,
    OVERLOAD_FOR_MS = 1000,
};

int64_t monitor_stalled_ms(const struct monitor *monitor, int64_t now_ms)
{
    return monitor->stalled_ms + (now_ms > monitor->wake_ms ? now_ms - monitor->wake_ms : 0);
}

/* Updates the link's rating and its round-trip time from one sample. `stalled_ms` is the time in which either process
 * did not run. */
static void rate_sample(struct link_meter *link, int64_t elapsed_ms, int64_t stalled_ms, bool is_lost)
{
    int64_t round_trip_ms = elapsed_ms;
    if (stalled_ms >= 0)
        round_trip_ms = elapsed_ms > stalled_ms ? elapsed_ms - stalled_ms : 0;

    /* A stall may hide a retransmission, so a sample that only a stall excuses counts neither as late nor as timely. */
    int64_t limit_ms = is_lost ? MONITOR_TIMEOUT_MS / 2 : 2 * link->round_trip_ms + LATE_MS;
    bool is_late = round_trip_ms >= limit_ms;
    bool is_timely = elapsed_ms < limit_ms;
    if (is_late) {
        uint32_t penalty = is_lost ? TIMEOUT_PENALTY : 1, score = link->loss_score + penalty * LATE_SCORE;
        link->penalty += penalty;
        link->loss_score = score < SCORE_MAX ? score : SCORE_MAX;
        link->timely_samples = 0;
    } else if (is_timely) {
        uint32_t clean_samples = link->penalty >= LINK_PENALTY_LOSSY ? 2 * CLEAN_SAMPLES : CLEAN_SAMPLES;
        link->loss_score -= link->loss_score > 0;
        if (++link->timely_samples >= clean_samples)
            link->penalty = link->loss_score = 0;
    }
    if (is_lost)
        return;

    /* The estimate rises slowly, so that one retransmission does not make the next one look timely. */
    if (elapsed_ms < link->round_trip_ms)
        link->round_trip_ms = elapsed_ms;
    else if (round_trip_ms > link->round_trip_ms)
        link->round_trip_ms += (round_trip_ms - link->round_trip_ms) / 4;
}

static void end_sample(const struct monitor *monitor, struct monitor_node *node, const struct link_reply *reply,
                       int64_t now_ms)
{
    struct link_meter *link = &node->link;
    bool is_lost = reply->sample_ms != link->sample_ms;
    if (is_lost && now_ms - link->sample_ms < MONITOR_TIMEOUT_MS)
        return;
    int64_t stalled_ms = reply->stalled_ms + monitor_stalled_ms(monitor, now_ms) - link->stalled_before_ms;
    rate_sample(link, now_ms - link->sample_ms, stalled_ms, is_lost);
    link->is_in_flight = false;
    link->skips_probe = is_lost; /* the rating must reach a member that receives only small packets */
    if (is_lost) {
        node->last_send_ms = 0;
        return;
    }
    link->reached_ms = now_ms;
    link->member_clock_ms = reply->clock_ms;
}

/* A member whose event loop is blocked most of the time still returns samples, but misses other deadlines. That must
 * not count as evidence against the primary's network. */
static void check_load(struct link_meter *link, const struct link_reply *reply, int64_t now_ms)
{
    int64_t stalled_ms = reply->stalled_ms - link->member_stalled_ms;
    if (link->reply_clock_ms && stalled_ms >= OVERLOAD_STALL_MS &&
        2 * stalled_ms > reply->clock_ms - link->reply_clock_ms)
        link->overloaded_until_ms = now_ms + OVERLOAD_FOR_MS;
    link->member_stalled_ms = reply->stalled_ms;
    link->reply_clock_ms = reply->clock_ms;
}

/* A cluster's primary that cannot open connections still serves, but blocks cross-shard renames and migrations. The
 * symptom is that it does not reach the register, although this sentinel does. */
static void check_outbound(struct monitor *monitor, struct monitor_node *node, bool has_successor, int64_t now_ms)
{
    if (!monitor->map_entry.cluster || node->last.node != monitor->membership.config.primary ||
        !node->last.register_unreachable || monitor->register_error[0] || monitor->is_behind || !has_successor) {
        node->link.cut_off_reads = 0;
    } else if (!monitor->call_pending && now_ms - monitor->called_ms >= CUT_OFF_READ_MS &&
               now_ms >= node->link.overloaded_until_ms) {
        node->link.cut_off_reads++;
        monitor_on_register_hint(monitor);
    }
}

void monitor_rate_link(struct monitor *monitor, struct monitor_node *node, const struct member_status *status,
                       bool has_successor, int64_t now_ms)
{
    struct link_meter *link = &node->link;
    uint64_t process = status->link.clock_ms ? status->process : 0;
    if (link->process != process)
        *link = (struct link_meter){
            .process = process,
        };
    if (link->is_in_flight)
        end_sample(monitor, node, &status->link, now_ms);
    check_load(link, &status->link, now_ms);
    check_outbound(monitor, node, has_successor, now_ms);
    if (status->link.wants_check && now_ms >= monitor->link_check_until_ms)
        node->last_send_ms = 0; /* writes may be waiting for the result */
    if (status->link.wants_check || link->penalty)
        monitor->link_check_until_ms = now_ms + CHECK_FOR_MS;
}

void monitor_sample_link(struct monitor *monitor, uint32_t i, int64_t now_ms, struct monitor_actions *actions)
{
    struct link_meter *link = &monitor->nodes[i].link;
    if (i >= monitor->membership.config.count || !link->process)
        return;

    /* After a lost sample, one probe stays small (end_sample). */
    if (actions->probes & 1u << i) {
        bool is_due = now_ms < monitor->link_check_until_ms ||
                      (i == monitor_primary_index(monitor) && now_ms - link->sample_ms >= IDLE_SAMPLE_MS);
        if (is_due && !link->is_in_flight && !link->skips_probe) {
            link->is_in_flight = true;
            link->sample_ms = now_ms;
            link->stalled_before_ms = link->member_stalled_ms + monitor->stalled_ms;
        }
        link->skips_probe = false;
    }

    /* Only a late step reveals a stall of this sentinel. */
    if (link->is_in_flight && now_ms - link->sample_ms < MONITOR_TIMEOUT_MS &&
        actions->wake_ms > now_ms + STALL_CHECK_MS)
        actions->wake_ms = now_ms + STALL_CHECK_MS;
}

/* A high penalty alone does not make a link lossy. Mild loss accumulates one too, and after loss on all links, the
 * penalties are cleared one by one. */
static uint32_t reported_penalty(const struct link_meter *link)
{
    if (link->cut_off_reads >= CUT_OFF_READS)
        return LINK_PENALTY_CUT_OFF;
    bool is_mild = link->penalty >= LINK_PENALTY_LOSSY && link->loss_score < LOSSY_SCORE;
    return is_mild ? LINK_PENALTY_LOSSY - 1 : link->penalty;
}

bool monitor_is_lossy(const struct link_meter *link) { return reported_penalty(link) >= LINK_PENALTY_LOSSY; }

void monitor_report_links(const struct monitor *monitor, uint32_t receiver, struct link_ratings *ret_report)
{
    const struct link_meter *own = &monitor->nodes[receiver].link;
    int64_t now_ms = monitor->nodes[receiver].last_send_ms;
    *ret_report = (struct link_ratings){.sentinel = monitor->sentinel,
                                        .sample_ms = own->is_in_flight && own->sample_ms == now_ms ? now_ms : 0,
                                        .reached_ms = own->member_clock_ms,
                                        .down_after_ms = monitor->settings->down_after_ms,
                                        .count = monitor->membership.config.count};
    for (uint32_t i = 0; i < ret_report->count; i++) {
        const struct link_meter *link = &monitor->nodes[i].link;
        ret_report->ratings[i] =
            (struct link_rating){.node = monitor->membership.config.members[i].node,
                                 .penalty = reported_penalty(link),
                                 .is_reached = link->reached_ms && now_ms >= link->overloaded_until_ms &&
                                               now_ms - link->reached_ms < 2 * MONITOR_SAMPLE_MS + link->round_trip_ms};
    }
}
