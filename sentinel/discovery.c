/* Discovers the shards of a cluster. Reads the slot map from the registers, runs a monitor for each shard in it, and
 * keeps the map's sentinel list up to date.
 *
 * A shard gets a monitor named by slot_map_shard_name, unless a configured monitor has that name or one of its members.
 * The monitor of a shard that has left the map is retired, not freed, because replies and register hints may still
 * arrive for it.
 */
#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/member_address.h"
#include "sentinel/sentinel_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    READ_MS = 5000,        /* interval of register reads, in addition to change hints */
    READ_RETRY_MS = 200,   /* delay after a failed call */
    LIST_UPDATE_MS = 2000, /* rate limit: a sentinel that has not seen the new list yet may write the old one back */
};

static void on_timer(uv_timer_t *timer);

/* --- monitors ----------------------------------------------------------------------------------------------------- */

static void settings_of(const struct sentinel *sentinel, const struct map_shard *shard,
                        struct monitor_settings *ret_settings)
{
    *ret_settings =
        (struct monitor_settings){.down_after_ms = sentinel->settings->discovered_down_after_ms, .is_discovered = true};
    slot_map_shard_name(shard->number, ret_settings->name);
    for (const char *at = shard->addresses; *at && ret_settings->node_count < SHARD_MEMBERS_MAX;
         at += strspn(at, " ")) {
        int len = (int)strcspn(at, " ");
        snprintf(ret_settings->nodes[ret_settings->node_count++], MEMBER_ADDRESS_BYTES, "%.*s", len, at);
        at += len;
    }
}

/* Returns whether this configured monitor already covers the shard. */
static bool covers(const struct monitor_io *io, const struct monitor_settings *shard)
{
    for (uint32_t i = 0; i < io->monitor.node_count; i++)
        for (uint32_t j = 0; j < shard->node_count; j++)
            if (!io->monitor.nodes[i].reported_ms &&
                member_address_equal(io->monitor.nodes[i].address, shard->nodes[j]))
                return true;
    return strcmp(io->settings.name, shard->name) == 0;
}

/* Returns the shard's monitor, even if it is retired, or NULL if there is none. */
static struct monitor_io *find_monitor(const struct sentinel *sentinel, const struct monitor_settings *shard)
{
    for (uint32_t i = 0; i < sentinel->monitor_count; i++) {
        struct monitor_io *io = sentinel->monitors[i];
        if (io->settings.is_discovered ? strcmp(io->settings.name, shard->name) == 0 : covers(io, shard))
            return io;
    }
    return NULL;
}

/* Only the first shard of a new cluster gets slots before it has joined. */
static bool has_joined(const struct slot_map *map, const struct map_shard *shard)
{
    for (unsigned slot = 0; map->shard_count > 1 && slot < SLOTS; slot++)
        if (map->owners[slot] == shard->number)
            return true;
    return false;
}

static void monitor_shard(struct sentinel *sentinel, const struct map_shard *shard)
{
    struct monitor_settings settings;
    settings_of(sentinel, shard, &settings);
    struct monitor_io *io = find_monitor(sentinel, &settings);
    if (!io && monitor_io_add(sentinel, &settings) < 0)
        log_warning("cannot monitor %s: %s", settings.name, error_text(-ENOMEM));
    io = io ? io : find_monitor(sentinel, &settings);
    if (!io)
        return;
    if (io->settings.is_discovered)
        monitor_io_reconfigure(io, &settings);
    io->monitor.map_entry = (struct monitor_map_entry){sentinel->discovery.map->cluster, shard->number,
                                                       has_joined(sentinel->discovery.map, shard)};
}

static void sync_monitors(struct sentinel *sentinel)
{
    const struct slot_map *map = sentinel->discovery.map;
    for (uint32_t i = 0; i < sentinel->monitor_count; i++)
        sentinel->monitors[i]->monitor.map_entry = (struct monitor_map_entry){0};
    for (uint32_t i = 0; map && i < map->shard_count; i++)
        monitor_shard(sentinel, &map->shards[i]);
    for (uint32_t i = 0; i < sentinel->monitor_count; i++)
        if (sentinel->monitors[i]->settings.is_discovered && !sentinel->monitors[i]->monitor.map_entry.number)
            monitor_io_retire(sentinel->monitors[i]);
}

void sentinel_refresh_down_after(struct sentinel *sentinel) { sync_monitors(sentinel); }

const char *discovery_client_address(const struct sentinel *sentinel)
{
    const struct slot_map *map = sentinel->discovery.map;
    struct monitor_settings settings;
    for (unsigned slot = 0; slot < SLOTS; slot++) { /* a shard without slots may not have joined the cluster yet */
        if (slot && map->owners[slot] == map->owners[slot - 1])
            continue;
        settings_of(sentinel, slot_map_shard(map, map->owners[slot]), &settings);
        const struct monitor_io *io = find_monitor(sentinel, &settings);
        if (io && monitor_client_address(&io->monitor)[0])
            return monitor_client_address(&io->monitor);
    }
    return "";
}

/* --- the register ------------------------------------------------------------------------------------------------- */

/* A value that is not a slot map belongs to a disbanded cluster, or is the membership of a shard with the register's
 * name. */
static void apply_value(struct sentinel *sentinel, const struct register_value *value)
{
    struct discovery *discovery = &sentinel->discovery;
    struct slot_map *map = NULL;
    if (value->version > discovery->version && slot_map_decode(value->bytes, &map) != -ENOMEM) {
        slot_map_free(discovery->map);
        discovery->map = map;
        discovery->version = value->version;
    }
    sync_monitors(sentinel);
}

static bool is_sentinel_list_stale(const struct sentinel *sentinel)
{
    const struct slot_map *map = sentinel->discovery.map;
    return map && !sentinel_list_equal(&map->group.sentinels, &sentinel->registers->sentinels);
}

static void on_value(void *user, int rc, const struct register_value *value, const char *reason)
{
    struct sentinel *sentinel = user;
    struct discovery *discovery = &sentinel->discovery;
    (void)reason; /* the monitors and the peer pings report register errors */
    if (sentinel->closing)
        return;
    discovery->call_pending = false;
    discovery->has_read = rc == 0;
    if (rc == 0)
        apply_value(sentinel, value);
    bool is_soon = rc < 0 || is_sentinel_list_stale(sentinel);
    uv_timer_start(&discovery->timer, on_timer,
                   discovery->is_stale && rc == 0 ? 0
                   : is_soon                      ? READ_RETRY_MS
                                                  : READ_MS,
                   0);
}

static int update_sentinel_list(struct sentinel *sentinel)
{
    struct registers *registers = sentinel->registers;
    struct slot_map *next = slot_map_next(sentinel->discovery.map);
    struct buf bytes = {0};
    if (!next)
        return -ENOMEM;
    next->group.sentinels = registers->sentinels;
    int rc = slot_map_encode(&bytes, next);
    const struct register_value value = {next->version, sentinel->id, buf_bytes(&bytes)};
    if (rc == 0)
        rc = registers->ops->swap(registers, CLUSTER_REGISTER, sentinel->discovery.version, &value, on_value, sentinel);
    buf_close(&bytes);
    slot_map_free(next);
    return rc;
}

static void on_timer(uv_timer_t *timer)
{
    struct sentinel *sentinel = timer->data;
    struct discovery *discovery = &sentinel->discovery;
    struct registers *registers = sentinel->registers;
    int64_t now_ms = clock_now_ms();
    bool updates_list = discovery->has_read && is_sentinel_list_stale(sentinel) &&
                        now_ms - discovery->list_updated_ms >= LIST_UPDATE_MS;
    discovery->list_updated_ms = updates_list ? now_ms : discovery->list_updated_ms;
    discovery->is_stale = false;
    discovery->call_pending =
        (updates_list ? update_sentinel_list(sentinel)
                      : registers->ops->get(registers, CLUSTER_REGISTER, on_value, sentinel)) == 0;
    if (!discovery->call_pending)
        uv_timer_start(timer, on_timer, READ_RETRY_MS, 0);
}

void discovery_wake(struct sentinel *sentinel)
{
    sentinel->discovery.is_stale = true;
    if (!sentinel->closing && !sentinel->discovery.call_pending)
        uv_timer_start(&sentinel->discovery.timer, on_timer, 0, 0);
}

static void on_change(void *user) { discovery_wake(user); }

int discovery_start(struct sentinel *sentinel)
{
    sentinel->discovery.timer.data = sentinel;
    discovery_wake(sentinel);
    return sentinel->registers->ops->watch(sentinel->registers, CLUSTER_REGISTER, on_change, sentinel);
}
