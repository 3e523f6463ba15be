/* Performs the actions of a shard's monitor: probes its nodes, requests votes from the other sentinels, and calls the
 * register.
 */
#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"
#include "sentinel/sentinel_internal.h"

#include <stdio.h>
#include <stdlib.h>

/* A status request in flight to a node. */
struct status_rpc {
    struct monitor_io *io;
    uint64_t epoch;
    char address[MEMBER_ADDRESS_BYTES];
};

/* A vote request in flight. */
struct vote_rpc {
    struct monitor_io *io;
    uint64_t epoch;
};

static void on_timer(uv_timer_t *timer);

/* Schedules monitor_step after an input. Uses the timer, so that inputs that arrive together cause a single step. */
static void monitor_io_wake(struct monitor_io *io)
{
    if (!io->sentinel->closing && !io->is_retired)
        uv_timer_start(&io->timer, on_timer, 0, 0);
}

/* --- nodes -------------------------------------------------------------------------------------------------------- */

/* If nodes have swapped addresses, a member of one shard replies to the monitor of another. */
static void report_to_own_monitor(const struct status_rpc *probe, const struct member_status *status)
{
    const struct sentinel_group *group = &status->membership.group;
    if (!group->registers_id || strcmp(group->name, probe->io->settings.name) == 0)
        return;
    struct monitor_io *own = sentinel_find(probe->io->sentinel, bytes_of(group->name));
    if (own)
        monitor_on_address(&own->monitor, status->node, probe->address, clock_now_ms());
}

static void on_status(void *user, const struct kv_reply *reply)
{
    struct status_rpc *probe = user;
    struct monitor *monitor = &probe->io->monitor;
    struct monitor_node *node;
    struct member_status status;
    if (reply->error)
        monitor_on_node_error(monitor, probe->address, reply->cause,
                              reply->text[0] ? reply->text : error_text(reply->error));
    else if (member_status_decode(kv_reply_bytes(reply), &status) < 0)
        monitor_on_node_error(monitor, probe->address, ERROR_CAUSE_NONE, "its reply is from another version of kvfs");
    else if ((node = monitor_on_status(monitor, probe->address, probe->epoch, &status, clock_now_ms()))) {
        node->clock_ahead_ms = status.time_ms ? status.time_ms - sentinel_wall_ms() : 0;
        report_to_own_monitor(probe, &status);
    }
    monitor_io_wake(probe->io);
    free(probe);
}

static void probe_node(struct monitor_io *io, uint32_t at)
{
    const char *address = io->monitor.nodes[at].address;
    struct status_rpc *probe = malloc(sizeof *probe);
    struct status_request query;
    struct buf bytes = {0};
    monitor_build_request(&io->monitor, at, &query);
    int rc = probe ? status_request_encode(&bytes, &query) : -ENOMEM;
    if (rc == 0) {
        const struct kv_request request = {.op = KV_OP_MEMBER, .value = buf_bytes(&bytes)};
        *probe = (struct status_rpc){.io = io, .epoch = query.epoch};
        memcpy(probe->address, address, sizeof probe->address);
        rc = peers_call(&io->sentinel->peers, address, &request, MONITOR_TIMEOUT_MS, on_status, probe);
    }
    buf_close(&bytes);
    if (rc == 0)
        return;
    free(probe);
    monitor_on_node_error(&io->monitor, address, ERROR_CAUSE_NONE, error_text(rc));
}

static void ignore_reply(void *user, const struct kv_reply *reply) { (void)user, (void)reply; }

/* A node without replicas has no membership to correct. The request shows it where the sentinels reach it, and the node
 * updates the slot map itself. */
static void confirm_address(struct monitor_io *io, const char *address)
{
    struct status_request query = {.invitation = io->monitor.group};
    struct buf bytes = {0};
    snprintf(query.target_address, sizeof query.target_address, "%s", address);
    if (status_request_encode(&bytes, &query) == 0)
        (void)peers_call(&io->sentinel->peers, address,
                         &(struct kv_request){.op = KV_OP_MEMBER, .value = buf_bytes(&bytes)}, MONITOR_TIMEOUT_MS,
                         ignore_reply, NULL);
    buf_close(&bytes);
}

void monitor_io_report_address(struct sentinel *sentinel, const char *name, uint64_t node, const char *address)
{
    struct monitor_io *io = sentinel_find(sentinel, bytes_of(name));
    if (io && io->monitor.membership.config.version) {
        monitor_on_address(&io->monitor, node, address, clock_now_ms());
        return;
    }
    for (uint32_t i = 0; i < sentinel->monitor_count; i++) { /* a configured monitor may have another name */
        const struct monitor *monitor = &sentinel->monitors[i]->monitor;
        char name_in_map[REGISTER_NAME_BYTES];
        slot_map_shard_name(monitor->map_entry.number, name_in_map);
        if (strcmp(name, name_in_map) == 0 && monitor_is_missing(monitor))
            confirm_address(sentinel->monitors[i], address);
    }
}

/* --- votes -------------------------------------------------------------------------------------------------------- */

static void on_vote(void *user, const struct kv_reply *reply)
{
    struct vote_rpc *rpc = user;
    const struct sentinel *sentinel = rpc->io->sentinel;
    struct vote_reply vote;
    if (!sentinel->closing && !sentinel_decode_vote(sentinel, reply, &vote) && vote.is_down &&
        vote.sentinel != sentinel->id) {
        monitor_on_vote(&rpc->io->monitor, vote.sentinel, rpc->epoch, clock_now_ms());
        monitor_io_wake(rpc->io);
    }
    free(rpc);
}

/* Asks the other sentinels whether they consider this shard's primary down. */
static void request_votes(struct monitor_io *io)
{
    struct sentinel *sentinel = io->sentinel;
    const struct sentinel_list *list = &sentinel->registers->sentinels;
    struct vote_request query = {.epoch = io->monitor.membership.config.epoch};
    memcpy(query.name, io->monitor.settings->name, sizeof query.name);
    for (uint32_t i = 0; i < list->count; i++) {
        const struct sentinel_peer *peer = sentinel_find_peer(&sentinel->peer_table, list->addresses[i]);
        struct vote_rpc *rpc = peer && peer->is_self ? NULL : malloc(sizeof *rpc);
        if (!rpc)
            continue;
        *rpc = (struct vote_rpc){io, query.epoch};
        sentinel_send_vote_request(sentinel, list->addresses[i], &query, on_vote, rpc);
    }
}

/* --- the register ------------------------------------------------------------------------------------------------- */

static void on_value(void *user, int rc, const struct register_value *value, const char *reason)
{
    struct monitor_io *io = user;
    struct membership membership;
    if (io->sentinel->closing)
        return;
    if (rc < 0)
        monitor_on_register_error(&io->monitor, reason, clock_now_ms());
    else if (membership_from_value(value, &membership) < 0)
        monitor_on_register_error(&io->monitor, "the register of this name holds no membership that this kvfs can read",
                                  clock_now_ms());
    else
        monitor_on_register_value(&io->monitor, &membership, clock_now_ms());
    monitor_io_wake(io);
}

static void call_register(struct monitor_io *io, const struct monitor_actions *actions)
{
    struct registers *registers = io->sentinel->registers;
    const char *name = io->monitor.settings->name;
    struct register_value value;
    struct buf bytes = {0};
    int rc = actions->swap ? membership_to_value(actions->swap, io->sentinel->id, &bytes, &value)
                           : registers->ops->get(registers, name, on_value, io);
    if (rc == 0 && actions->swap)
        rc = registers->ops->swap(registers, name, actions->expected, &value, on_value, io);
    buf_close(&bytes);
    if (rc < 0)
        monitor_on_register_error(&io->monitor, error_text(rc), clock_now_ms());
}

static void on_change(void *user)
{
    struct monitor_io *io = user;
    monitor_on_register_hint(&io->monitor);
    monitor_io_wake(io);
}

/* --- steps -------------------------------------------------------------------------------------------------------- */

static void on_timer(uv_timer_t *timer)
{
    struct monitor_io *io = timer->data;
    const struct registers *registers = io->sentinel->registers;
    struct monitor_actions actions;
    int64_t now_ms = clock_now_ms();
    if (sentinel_clone_error(io->sentinel)) { /* it must not fail over the original's shards */
        uv_timer_start(timer, on_timer, MONITOR_TIMEOUT_MS, 0);
        return;
    }
    monitor_step(&io->monitor, registers->id, &registers->sentinels, now_ms, &actions);
    redis_commands_publish_changes(io);
    uv_update_time(timer->loop);
    uv_timer_start(timer, on_timer, (uint64_t)(actions.wake_ms - now_ms), 0);
    for (uint32_t i = 0; i < io->monitor.node_count; i++)
        if (actions.probes & 1u << i)
            probe_node(io, i);
    if (actions.request_votes)
        request_votes(io);
    if (actions.get || actions.swap)
        call_register(io, &actions);
}

static void on_event(void *user, const char *event, const char *text)
{
    struct monitor_io *io = user;
    io->counts.failovers += strcmp(event, "failover") == 0 || strcmp(event, "loss") == 0;
    io->counts.unclean_failovers += strcmp(event, "loss") == 0;
    io->counts.switchovers += strcmp(event, "hand-over") == 0;
    if (!io->is_retired)
        sentinel_log_event(io->sentinel, io->monitor.settings->name, event, text);
}

int monitor_io_add(struct sentinel *sentinel, const struct monitor_settings *settings)
{
    struct monitor_io **all = realloc(sentinel->monitors, (sentinel->monitor_count + 1) * sizeof *all);
    if (!all)
        return -ENOMEM;
    sentinel->monitors = all;
    struct monitor_io *io = calloc(1, sizeof *io);
    if (!io || sentinel->registers->ops->watch(sentinel->registers, settings->name, on_change, io) < 0) {
        free(io);
        return -ENOMEM;
    }
    all[sentinel->monitor_count++] = io;
    io->sentinel = sentinel;
    io->is_retired = true;
    uv_timer_init(sentinel->loop, &io->timer);
    io->timer.data = io;
    monitor_init(&io->monitor, &io->settings, on_event, io, clock_now_ms());
    monitor_io_reconfigure(io, settings);
    return 0;
}

void monitor_io_reconfigure(struct monitor_io *io, const struct monitor_settings *settings)
{
    bool has_same_nodes = memcmp(io->settings.nodes, settings->nodes, sizeof settings->nodes) == 0;
    bool has_same_timeout = io->settings.down_after_ms == settings->down_after_ms;
    if (!io->is_retired && has_same_nodes && has_same_timeout)
        return;
    if (settings->down_after_ms < io->settings.down_after_ms)
        monitor_restart_timeout(&io->monitor, clock_now_ms());
    io->settings = *settings;
    if (io->is_retired)
        monitor_reset(&io->monitor, clock_now_ms());
    else if (!io->monitor.membership.config.version)
        monitor_list_nodes(&io->monitor);
    io->monitor.sentinel = io->sentinel->id;
    io->monitor.keeps_min_in_sync = io->sentinel->settings->has_members;
    io->is_retired = false;
    monitor_io_wake(io);
}

void monitor_io_retire(struct monitor_io *io)
{
    if (!monitor_is_inactive(&io->monitor))
        on_event(io, "left", "the shard is no longer in the slot map");
    io->is_retired = true;
    uv_timer_stop(&io->timer);
}
