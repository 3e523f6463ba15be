/* What a sentinel knows, as rows. docs/reference/protocol.md names their fields. */
#include "sentinel/sentinel_internal.h"

#include "kvcore/os/clock.h"

#include <stdio.h>

static uint32_t count_in_sync(const struct shard_config *config)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < config->count; i++)
        count += config->members[i].in_sync;
    return count;
}

static const char *state_of_shard(const struct monitor *monitor)
{
    const struct shard_config *config = &monitor->roster.config;
    if (!config->version)
        return "waiting";
    if (monitor_primary(monitor)[0])
        return count_in_sync(config) == config->count ? "ok" : "degraded";
    return monitor->phase > MONITOR_SUSPECTS && !monitor->note[0] ? "failing-over" : "down";
}

static void add_shard(const struct monitor *monitor, struct kv_fields *fields)
{
    const struct shard_config *config = &monitor->roster.config;
    fields_row(fields);
    fields_text(fields, "name", "%s", monitor->settings->name);
    fields_text(fields, "state", "%s", state_of_shard(monitor));
    fields_text(fields, "primary", "%s", membership_address(&monitor->roster, config->primary));
    fields_number(fields, "epoch", config->epoch);
    fields_number(fields, "members", config->count);
    fields_number(fields, "in_sync", count_in_sync(config));
    fields_number(fields, "quorum", monitor_quorum(monitor));
    fields_number(fields, "down_after_ms", monitor->settings->down_after_ms);
    fields_text(fields, "note", "%s", monitor->note);
}

static const char *state_of_node(const struct monitor *monitor, uint32_t i, bool is_primary, int64_t now_ms)
{
    if (!monitor_hears(monitor, i, now_ms))
        return "silent";
    if (is_primary)
        return monitor_primary(monitor)[0] ? "serving" : "waiting";
    return monitor_primary(monitor)[0] ? "following" : "waiting";
}

static void add_nodes(const struct monitor *monitor, struct kv_fields *fields)
{
    const struct shard_config *config = &monitor->roster.config;
    int64_t now_ms = clock_now_ms();
    for (uint32_t i = 0; i < config->count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        bool is_primary = config->members[i].node == config->primary;
        fields_row(fields);
        fields_text(fields, "name", "%s", monitor->settings->name);
        fields_text(fields, "address", "%s", node->address);
        fields_text(fields, "role", "%s", is_primary ? "primary" : "replica");
        fields_text(fields, "state", "%s", state_of_node(monitor, i, is_primary, now_ms));
        fields_number(fields, "in_sync", config->members[i].in_sync);
        fields_text(fields, "note", "%s", monitor_hears(monitor, i, now_ms) ? "" : node->failure);
        if (node->last.node != config->members[i].node)
            continue;
        fields_number(fields, "index", node->last.tail.index);
        fields_number(fields, "priority", node->last.priority);
        fields_number(fields, "heard_ms", (uint64_t)(now_ms - node->heard_ms));
    }
}

static void add_sentinel(struct kv_fields *fields, const char *address, const char *state, const char *note)
{
    fields_row(fields);
    fields_text(fields, "address", "%s", address);
    fields_text(fields, "state", "%s", state);
    fields_text(fields, "note", "%s", note);
}

static void add_sentinels(const struct sentinel *sentinel, struct kv_fields *fields)
{
    const struct fellowship *all = &sentinel->fellowship;
    bool is_listed = false;
    for (const struct fellow *fellow = all->fellows; fellow < all->fellows + all->count; fellow++) {
        const struct fellow *twin = fellowship_twin(all, fellow);
        char note[ERROR_TEXT_BYTES];
        is_listed |= fellow->is_self;
        if (twin) {
            snprintf(note, sizeof note, "the same sentinel as %s; see `kv sentinel check`", twin->address);
            add_sentinel(fields, fellow->address, "duplicate", note);
        } else if (fellow->failure[0]) {
            add_sentinel(fields, fellow->address, "silent", fellow->failure);
        } else {
            add_sentinel(fields, fellow->address, fellow->is_self ? "this" : "up", fellow->opinion.trouble);
        }
    }
    if (!is_listed && sentinel->registers->id && sentinel->registers->trouble[0])
        add_sentinel(fields, "", "this", sentinel->registers->trouble);
}

void sight_add_rows(struct sentinel *sentinel, const struct kv_request *request, const struct watching *only,
                    struct kv_fields *fields)
{
    if (request->op == KV_OP_SENTINELS)
        add_sentinels(sentinel, fields);
    if (request->op == KV_OP_EVENTS)
        chronicle_tell(&sentinel->chronicle, only ? request->name : bytes_of(""),
                       request->options & KV_OPT_SINCE ? request->offset : 0, fields);
    bool are_safe = request->op == KV_OP_ADVICE && advise_on_sentinels(&sentinel->fellowship, fields);
    for (uint32_t i = 0; i < sentinel->watching_count; i++) {
        const struct monitor *monitor = &sentinel->watchings[i]->monitor;
        if (only ? monitor != &only->monitor : sentinel->watchings[i]->is_retired || monitor_is_dormant(monitor))
            continue;
        if (request->op == KV_OP_SHARDS)
            add_shard(monitor, fields);
        else if (request->op == KV_OP_NODES)
            add_nodes(monitor, fields);
        else if (request->op == KV_OP_ADVICE)
            advise_on_shard(monitor, &sentinel->fellowship, are_safe, clock_now_ms(), fields);
    }
}
