/* Carries out what a shard's monitor says: with its nodes, the other sentinels and the register. */
#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"
#include "sentinel/sentinel_internal.h"

#include <stdlib.h>

/* A question to a node that has no answer yet. */
struct probe {
    struct watching *watching;
    uint64_t epoch;
    char address[MEMBER_ADDRESS_BYTES];
};

static void on_timer(uv_timer_t *timer);

/* By the timer, so that reports which come together make one step. */
void watching_wake(struct watching *watching)
{
    if (!watching->sentinel->closing && !watching->is_retired)
        uv_timer_start(&watching->timer, on_timer, 0, 0);
}

/* --- nodes -------------------------------------------------------------------------------------------------------- */

/* After addresses were swapped, a member of one shard replies to the monitor of another. */
static void report_to_own_monitor(const struct probe *probe, const struct member_status *standing)
{
    const struct sentinel_group *home = &standing->membership.group;
    if (!home->registers_id || strcmp(home->name, probe->watching->settings.name) == 0)
        return;
    struct watching *own = sentinel_find(probe->watching->sentinel, bytes_of(home->name));
    if (own)
        monitor_located(&own->monitor, standing->node, probe->address, clock_now_ms());
}

static void on_standing(void *user, const struct kv_reply *reply)
{
    struct probe *probe = user;
    struct monitor *monitor = &probe->watching->monitor;
    struct monitor_node *node;
    struct member_status standing;
    if (reply->error)
        monitor_missed(monitor, probe->address, reply->text[0] ? reply->text : error_text(reply->error));
    else if (member_status_decode(kv_reply_bytes(reply), &standing) < 0)
        monitor_missed(monitor, probe->address, "its answer is of another version of kvfs");
    else if ((node = monitor_heard(monitor, probe->address, probe->epoch, &standing, clock_now_ms()))) {
        node->clock_ahead_ms = standing.time_ms ? standing.time_ms - sentinel_wall_ms() : 0;
        report_to_own_monitor(probe, &standing);
    }
    watching_wake(probe->watching);
    free(probe);
}

static void ask_node(struct watching *watching, uint32_t at)
{
    const char *address = watching->monitor.nodes[at].address;
    struct probe *probe = malloc(sizeof *probe);
    struct status_request question;
    struct buf bytes = {0};
    monitor_question(&watching->monitor, at, &question);
    int rc = probe ? status_request_encode(&bytes, &question) : -ENOMEM;
    if (rc == 0) {
        const struct kv_request request = {.op = KV_OP_MEMBER, .value = buf_bytes(&bytes)};
        *probe = (struct probe){.watching = watching, .epoch = question.epoch};
        memcpy(probe->address, address, sizeof probe->address);
        rc = peers_call(&watching->sentinel->peers, address, &request, MONITOR_PATIENCE_MS, on_standing, probe);
    }
    buf_close(&bytes);
    if (rc == 0)
        return;
    free(probe);
    monitor_missed(&watching->monitor, address, error_text(rc));
}

/* --- the register ------------------------------------------------------------------------------------------------- */

static void on_value(void *user, int rc, const struct register_value *value, const char *why)
{
    struct watching *watching = user;
    struct membership roster;
    if (watching->sentinel->closing)
        return;
    if (rc < 0)
        monitor_refused(&watching->monitor, why, clock_now_ms());
    else if (membership_from_value(value, &roster) < 0)
        monitor_refused(&watching->monitor, "the register of this name holds no roster that this kvfs can read",
                        clock_now_ms());
    else
        monitor_answered(&watching->monitor, &roster, clock_now_ms());
    watching_wake(watching);
}

static void call_register(struct watching *watching, const struct monitor_todo *todo)
{
    struct registers *registers = watching->sentinel->registers;
    const char *name = watching->monitor.settings->name;
    struct register_value value;
    struct buf bytes = {0};
    int rc = todo->swap ? membership_to_value(todo->swap, watching->sentinel->id, &bytes, &value)
                        : registers->ops->get(registers, name, on_value, watching);
    if (rc == 0 && todo->swap)
        rc = registers->ops->swap(registers, name, todo->expected, &value, on_value, watching);
    buf_close(&bytes);
    if (rc < 0)
        monitor_refused(&watching->monitor, error_text(rc), clock_now_ms());
}

static void on_change(void *user)
{
    struct watching *watching = user;
    monitor_may_have_changed(&watching->monitor);
    watching_wake(watching);
}

/* --- steps -------------------------------------------------------------------------------------------------------- */

static void on_timer(uv_timer_t *timer)
{
    struct watching *watching = timer->data;
    const struct registers *registers = watching->sentinel->registers;
    struct monitor_todo todo;
    int64_t now_ms = clock_now_ms();
    monitor_step(&watching->monitor, registers->id, &registers->sentinels, now_ms, &todo);
    uv_update_time(timer->loop);
    uv_timer_start(timer, on_timer, (uint64_t)(todo.wake_ms - now_ms), 0);
    for (uint32_t i = 0; i < watching->monitor.node_count; i++)
        if (todo.asks & 1u << i)
            ask_node(watching, i);
    if (todo.polls)
        fellows_poll(watching);
    if (todo.gets || todo.swap)
        call_register(watching, &todo);
}

static void on_event(void *user, const char *event, const char *text)
{
    struct watching *watching = user;
    if (!watching->is_retired)
        sentinel_note(watching->sentinel, watching->monitor.settings->name, event, text);
}

int watching_add(struct sentinel *sentinel, const struct monitor_settings *settings)
{
    struct watching **all = realloc(sentinel->watchings, (sentinel->watching_count + 1) * sizeof *all);
    if (!all)
        return -ENOMEM;
    sentinel->watchings = all;
    struct watching *watching = calloc(1, sizeof *watching);
    if (!watching || sentinel->registers->ops->watch(sentinel->registers, settings->name, on_change, watching) < 0) {
        free(watching);
        return -ENOMEM;
    }
    all[sentinel->watching_count++] = watching;
    watching->sentinel = sentinel;
    watching->is_retired = true;
    uv_timer_init(sentinel->loop, &watching->timer);
    watching->timer.data = watching;
    watching_renew(watching, settings);
    return 0;
}

void watching_renew(struct watching *watching, const struct monitor_settings *settings)
{
    bool has_same_nodes = memcmp(watching->settings.nodes, settings->nodes, sizeof settings->nodes) == 0;
    if (!watching->is_retired && has_same_nodes)
        return;
    watching->settings = *settings;
    if (watching->is_retired)
        monitor_init(&watching->monitor, &watching->settings, on_event, watching, clock_now_ms());
    else if (!watching->monitor.roster.config.version)
        monitor_list_nodes(&watching->monitor);
    watching->is_retired = false;
    watching_wake(watching);
}

void watching_retire(struct watching *watching)
{
    if (!monitor_is_dormant(&watching->monitor))
        on_event(watching, "left", "the shard is not in the slot map any more");
    watching->is_retired = true;
    uv_timer_stop(&watching->timer);
}
