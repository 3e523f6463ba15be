/* A sentinel and its cluster: it reads the slot map from its registers, watches each shard in it, and keeps the map's
 * `home` equal to the list of sentinels.
 *
 * A shard gets a monitor under slot_map_shard_name, unless one of the settings has that name or one of its members. A
 * monitor whose shard has left the map is retired, not freed: answers and hints of the registers may still come.
 */
#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/member_address.h"
#include "sentinel/sentinel_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    READ_MS = 5000,      /* beside hints */
    READ_AGAIN_MS = 200, /* after a failure */
    RELIST_MS = 2000,    /* other sentinels may not have heard of a new list yet, and write the old one again */
};

static void on_timer(uv_timer_t *timer);

/* --- monitors ----------------------------------------------------------------------------------------------------- */

static void settings_of(const struct map_shard *shard, struct monitor_settings *ret_settings)
{
    *ret_settings = (struct monitor_settings){.down_after_ms = DOWN_AFTER_MS_DEFAULT, .is_of_map = true};
    slot_map_shard_name(shard->number, ret_settings->name);
    for (const char *at = shard->addresses; *at && ret_settings->node_count < SHARD_MEMBERS_MAX;
         at += strspn(at, " ")) {
        int len = (int)strcspn(at, " ");
        snprintf(ret_settings->nodes[ret_settings->node_count++], MEMBER_ADDRESS_BYTES, "%.*s", len, at);
        at += len;
    }
}

/* Does this monitor of the settings watch that shard? */
static bool covers(const struct watching *watching, const struct monitor_settings *shard)
{
    for (uint32_t i = 0; i < watching->monitor.node_count; i++)
        for (uint32_t j = 0; j < shard->node_count; j++)
            if (!watching->monitor.nodes[i].reported_ms &&
                member_address_equal(watching->monitor.nodes[i].address, shard->nodes[j]))
                return true;
    return strcmp(watching->settings.name, shard->name) == 0;
}

/* The monitor that is meant for the shard, also a retired one. NULL: there is none. */
static struct watching *find_watching(const struct sentinel *sentinel, const struct monitor_settings *shard)
{
    for (uint32_t i = 0; i < sentinel->watching_count; i++) {
        struct watching *watching = sentinel->watchings[i];
        if (watching->settings.is_of_map ? strcmp(watching->settings.name, shard->name) == 0 : covers(watching, shard))
            return watching;
    }
    return NULL;
}

static void watch_shard(struct sentinel *sentinel, const struct map_shard *shard)
{
    struct monitor_settings settings;
    settings_of(shard, &settings);
    struct watching *watching = find_watching(sentinel, &settings);
    if (!watching && watching_add(sentinel, &settings) < 0)
        log_warning("%s cannot be watched: %s", settings.name, error_text(-ENOMEM));
    watching = watching ? watching : find_watching(sentinel, &settings);
    if (!watching || !watching->settings.is_of_map)
        return;
    watching_renew(watching, &settings);
    watching->is_in_map = true;
}

static void watch_shards(struct sentinel *sentinel)
{
    const struct slot_map *map = sentinel->charting.map;
    for (uint32_t i = 0; i < sentinel->watching_count; i++)
        sentinel->watchings[i]->is_in_map = false;
    for (uint32_t i = 0; map && i < map->shard_count; i++)
        watch_shard(sentinel, &map->shards[i]);
    for (uint32_t i = 0; i < sentinel->watching_count; i++)
        if (sentinel->watchings[i]->settings.is_of_map && !sentinel->watchings[i]->is_in_map)
            watching_retire(sentinel->watchings[i]);
}

const char *charting_entrance(const struct sentinel *sentinel)
{
    const struct slot_map *map = sentinel->charting.map;
    struct monitor_settings settings;
    for (unsigned slot = 0; slot < SLOTS; slot++) { /* a shard without slots may not know of the cluster yet */
        if (slot && map->owners[slot] == map->owners[slot - 1])
            continue;
        settings_of(slot_map_shard(map, map->owners[slot]), &settings);
        const struct watching *watching = find_watching(sentinel, &settings);
        if (watching && monitor_entrance(&watching->monitor)[0])
            return monitor_entrance(&watching->monitor);
    }
    return "";
}

/* --- the register ------------------------------------------------------------------------------------------------- */

/* A value that is no map is that of a dissolved cluster, or the roster of a shard that has the register's name. */
static void take_value(struct sentinel *sentinel, const struct register_value *value)
{
    struct charting *charting = &sentinel->charting;
    struct slot_map *map = NULL;
    if (value->version > charting->version && slot_map_decode(value->bytes, &map) != -ENOMEM) {
        slot_map_free(charting->map);
        charting->map = map;
        charting->version = value->version;
    }
    watch_shards(sentinel);
}

static bool is_home_behind(const struct sentinel *sentinel)
{
    const struct slot_map *map = sentinel->charting.map;
    return map && !sentinel_list_equal(&map->group.sentinels, &sentinel->registers->sentinels);
}

static void on_value(void *user, int rc, const struct register_value *value, const char *why)
{
    struct sentinel *sentinel = user;
    struct charting *charting = &sentinel->charting;
    (void)why; /* the monitors and the roll call tell what the registers lack */
    if (sentinel->closing)
        return;
    charting->calls = false;
    charting->has_read = rc == 0;
    if (rc == 0)
        take_value(sentinel, value);
    bool is_soon = rc < 0 || is_home_behind(sentinel);
    uv_timer_start(&charting->timer, on_timer,
                   charting->is_stale && rc == 0 ? 0
                   : is_soon                     ? READ_AGAIN_MS
                                                 : READ_MS,
                   0);
}

static int relist(struct sentinel *sentinel)
{
    struct registers *registers = sentinel->registers;
    struct slot_map *next = slot_map_next(sentinel->charting.map);
    struct buf bytes = {0};
    if (!next)
        return -ENOMEM;
    next->group.sentinels = registers->sentinels;
    int rc = slot_map_encode(&bytes, next);
    const struct register_value value = {next->version, sentinel->id, buf_bytes(&bytes)};
    if (rc == 0)
        rc = registers->ops->swap(registers, CLUSTER_REGISTER, sentinel->charting.version, &value, on_value, sentinel);
    buf_close(&bytes);
    slot_map_free(next);
    return rc;
}

static void on_timer(uv_timer_t *timer)
{
    struct sentinel *sentinel = timer->data;
    struct charting *charting = &sentinel->charting;
    struct registers *registers = sentinel->registers;
    int64_t now_ms = clock_now_ms();
    bool relists = charting->has_read && is_home_behind(sentinel) && now_ms - charting->relisted_ms >= RELIST_MS;
    charting->relisted_ms = relists ? now_ms : charting->relisted_ms;
    charting->is_stale = false;
    charting->calls =
        (relists ? relist(sentinel) : registers->ops->get(registers, CLUSTER_REGISTER, on_value, sentinel)) == 0;
    if (!charting->calls)
        uv_timer_start(timer, on_timer, READ_AGAIN_MS, 0);
}

void charting_wake(struct sentinel *sentinel)
{
    sentinel->charting.is_stale = true;
    if (!sentinel->closing && !sentinel->charting.calls)
        uv_timer_start(&sentinel->charting.timer, on_timer, 0, 0);
}

static void on_change(void *user) { charting_wake(user); }

int charting_start(struct sentinel *sentinel)
{
    sentinel->charting.timer.data = sentinel;
    charting_wake(sentinel);
    return sentinel->registers->ops->watch(sentinel->registers, CLUSTER_REGISTER, on_change, sentinel);
}
