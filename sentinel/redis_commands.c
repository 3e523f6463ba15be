/* Serves the clients that find a primary through Redis Sentinel: the queries of SENTINEL, and subscriptions to events.
 *
 * Every authenticated client may use these commands, because client libraries need them in order to connect. They only
 * read this sentinel's state; the group is administered with `kv sentinel`.
 */
#include "kvcore/base/container_of.h"
#include "kvcore/redis/topology.h"
#include "kvcore/resp/command.h"
#include "kvcore/resp/glob.h"
#include "kvcore/resp/spec.h"
#include "sentinel/sentinel_internal.h"

#include <stdio.h>

static struct sentinel_conn *client_of(struct redis_conn *redis)
{
    return container_of(redis, struct sentinel_conn, redis);
}

/* --- SENTINEL --- */

/* Like Redis, lists a shard whose primary is down, but not one that has yet to be enrolled. */
static bool is_listed(const struct monitor_io *io)
{
    return !io->is_retired && io->monitor.membership.config.version && !sentinel_redirect_error(io->sentinel);
}

static struct redis_endpoint primary_of(const struct monitor *monitor)
{
    return redis_endpoint_of(bytes_of(membership_address(&monitor->membership, monitor->membership.config.primary)));
}

static bool is_replica(const struct membership *membership, uint32_t i)
{
    return membership->config.members[i].node != membership->config.primary && membership->addresses[i][0];
}

static uint32_t count_replicas(const struct membership *membership)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < membership->config.count; i++)
        count += is_replica(membership, i);
    return count;
}

static bool is_other_sentinel(const struct sentinel_peers *peers, const struct sentinel_peer *peer)
{
    return !peer->is_self && !health_check_find_duplicate(peers, peer);
}

static uint32_t count_other_sentinels(const struct sentinel_peers *peers)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < peers->count; i++)
        count += is_other_sentinel(peers, &peers->entries[i]);
    return count;
}

static void write_text(struct resp_writer *writer, const char *name, const char *text)
{
    resp_write_text(writer, name);
    resp_write_text(writer, text);
}

static void write_number(struct resp_writer *writer, const char *name, uint64_t number)
{
    resp_write_text(writer, name);
    resp_write_bulk_int(writer, (int64_t)number);
}

/* Starts the description of a node or sentinel. The caller writes `more` further fields. */
static void write_instance(struct resp_writer *writer, const char *name, const struct redis_endpoint *endpoint,
                           const char *flags, size_t more)
{
    resp_write_map(writer, 5 + more);
    write_text(writer, "name", name);
    write_text(writer, "ip", endpoint->host);
    write_number(writer, "port", (uint64_t)endpoint->port);
    write_text(writer, "runid", endpoint->id);
    write_text(writer, "flags", flags);
}

static void write_primary(struct resp_writer *writer, const struct monitor_io *io)
{
    const struct monitor *monitor = &io->monitor;
    const struct redis_endpoint primary = primary_of(monitor);
    const char *flags = monitor_primary(monitor)[0]      ? "master"
                        : monitor->phase > MONITOR_SDOWN ? "s_down,o_down,master"
                                                         : "s_down,master";
    write_instance(writer, io->settings.name, &primary, flags, 5);
    write_number(writer, "down-after-milliseconds", io->settings.down_after_ms);
    write_number(writer, "config-epoch", monitor->membership.config.epoch);
    write_number(writer, "num-slaves", count_replicas(&monitor->membership));
    write_number(writer, "num-other-sentinels", count_other_sentinels(&io->sentinel->peer_table));
    write_number(writer, "quorum", monitor_quorum(monitor));
}

static void write_primaries(struct resp_writer *writer, const struct sentinel *sentinel)
{
    size_t count = 0;
    for (uint32_t i = 0; i < sentinel->monitor_count; i++)
        count += is_listed(sentinel->monitors[i]);
    resp_write_array(writer, count);
    for (uint32_t i = 0; i < sentinel->monitor_count; i++)
        if (is_listed(sentinel->monitors[i]))
            write_primary(writer, sentinel->monitors[i]);
}

static void write_replicas(struct resp_writer *writer, const struct monitor *monitor)
{
    const struct membership *membership = &monitor->membership;
    const struct redis_endpoint primary = primary_of(monitor);
    resp_write_array(writer, count_replicas(membership));
    for (uint32_t i = 0; i < membership->config.count; i++) {
        if (!is_replica(membership, i))
            continue;
        const struct redis_endpoint replica = redis_endpoint_of(bytes_of(membership->addresses[i]));
        bool is_up = monitor_is_responsive(monitor, i, clock_now_ms());
        write_instance(writer, membership->addresses[i], &replica, is_up ? "slave" : "s_down,slave,disconnected", 5);
        write_text(writer, "master-link-status", is_up && membership->config.members[i].in_sync ? "ok" : "err");
        write_text(writer, "master-host", primary.host);
        write_number(writer, "master-port", (uint64_t)primary.port);
        write_number(writer, "slave-priority", monitor->nodes[i].last.priority);
        write_number(writer, "slave-repl-offset", monitor->nodes[i].last.tail.index);
    }
}

static void write_sentinels(struct resp_writer *writer, const struct sentinel_peers *peers)
{
    resp_write_array(writer, count_other_sentinels(peers));
    for (const struct sentinel_peer *peer = peers->entries; peer < peers->entries + peers->count; peer++) {
        const struct redis_endpoint endpoint = redis_endpoint_of(bytes_of(peer->address));
        if (is_other_sentinel(peers, peer))
            write_instance(writer, endpoint.id, &endpoint,
                           peer->last_error[0] ? "s_down,sentinel,disconnected" : "sentinel", 0);
    }
}

/* Unlike Redis, never names a primary that does not serve. That node may return as a replica, and a client that only
 * reads would not notice. Clients respond to the null by asking the next sentinel, or by retrying. */
static void write_primary_address(struct resp_writer *writer, const struct monitor_io *io)
{
    const struct redis_endpoint primary =
        redis_endpoint_of(bytes_of(io && is_listed(io) ? monitor_primary(&io->monitor) : ""));
    if (!primary.port) {
        resp_write_null_array(writer);
        return;
    }
    resp_write_array(writer, 2);
    resp_write_text(writer, primary.host);
    resp_write_bulk_int(writer, primary.port);
}

static void query_shard(struct resp_writer *writer, struct sentinel *sentinel, enum resp_id id, struct bytes name)
{
    const struct monitor_io *io = sentinel_find(sentinel, name);
    if (id == RESP_CMD_SENTINEL_GET_MASTER_ADDR_BY_NAME)
        write_primary_address(writer, io);
    else if (!io || !is_listed(io))
        resp_write_error(writer, "ERR No such master with that name");
    else if (id == RESP_CMD_SENTINEL_MASTER)
        write_primary(writer, io);
    else if (id == RESP_CMD_SENTINEL_SENTINELS)
        write_sentinels(writer, &sentinel->peer_table);
    else
        write_replicas(writer, &io->monitor);
}

/* --- subscriptions --- */

/* client->subscriptions is an array of these. */
struct subscription {
    bool is_pattern;
    uint8_t len;
    char name[RESP_CHANNEL_BYTES_MAX];
};

static struct subscription *subscriptions_of(const struct sentinel_conn *client, size_t *ret_count)
{
    *ret_count = client->subscriptions.len / sizeof(struct subscription);
    return (struct subscription *)(void *)client->subscriptions.data;
}

static struct bytes name_of(const struct subscription *subscription)
{
    return bytes_make(subscription->name, subscription->len);
}

/* Without `name`, finds any subscription of that kind. */
static struct subscription *find_subscription(const struct sentinel_conn *client, bool is_pattern,
                                              const struct bytes *name)
{
    size_t count;
    struct subscription *all = subscriptions_of(client, &count);
    for (size_t i = 0; i < count; i++)
        if (all[i].is_pattern == is_pattern && (!name || bytes_equal(*name, name_of(&all[i]))))
            return &all[i];
    return NULL;
}

static void confirm(struct resp_writer *writer, const struct sentinel_conn *client, const struct resp_spec *spec,
                    const struct bytes *name)
{
    resp_write_push(writer, 3);
    resp_write_text(writer, spec->name);
    if (name)
        resp_write_bulk(writer, *name);
    else
        resp_write_null(writer);
    resp_write_int(writer, (int64_t)(client->subscriptions.len / sizeof(struct subscription)));
}

static void subscribe(struct resp_writer *writer, struct sentinel_conn *client, const struct resp_spec *spec,
                      const struct bytes *names, size_t count)
{
    bool is_pattern = spec->id == RESP_CMD_PSUBSCRIBE, fits = true;
    size_t total;
    subscriptions_of(client, &total);
    for (size_t i = 0; fits && i < count; i++) {
        total += !find_subscription(client, is_pattern, &names[i]);
        fits = total <= RESP_SUBSCRIPTIONS_MAX && names[i].len <= RESP_CHANNEL_BYTES_MAX;
    }
    if (!fits)
        resp_write_error(writer, "ERR a connection can subscribe to at most %d channels and patterns of %d bytes each",
                         RESP_SUBSCRIPTIONS_MAX, RESP_CHANNEL_BYTES_MAX);
    for (size_t i = 0; fits && i < count; i++) {
        struct subscription added = {.is_pattern = is_pattern, .len = (uint8_t)names[i].len};
        memcpy(added.name, names[i].data, names[i].len);
        if (!find_subscription(client, is_pattern, &names[i]))
            writer->failed |= buf_append(&client->subscriptions, &added, sizeof added) < 0;
        confirm(writer, client, spec, &names[i]);
    }
}

/* Without `name`, removes any subscription of the command's kind. */
static void unsubscribe_one(struct resp_writer *writer, struct sentinel_conn *client, const struct resp_spec *spec,
                            const struct bytes *name)
{
    struct subscription *found = find_subscription(client, spec->id == RESP_CMD_PUNSUBSCRIBE, name);
    if (!found) {
        confirm(writer, client, spec, name);
        return;
    }
    size_t count;
    const struct subscription removed = *found, *all = subscriptions_of(client, &count);
    const struct bytes removed_name = name_of(&removed);
    *found = all[count - 1];
    client->subscriptions.len -= sizeof removed;
    confirm(writer, client, spec, &removed_name);
}

static void unsubscribe(struct resp_writer *writer, struct sentinel_conn *client, const struct resp_spec *spec,
                        const struct bytes *names, size_t count)
{
    for (size_t i = 0; i < count; i++)
        unsubscribe_one(writer, client, spec, &names[i]);
    if (count)
        return;
    do
        unsubscribe_one(writer, client, spec, NULL);
    while (find_subscription(client, spec->id == RESP_CMD_PUNSUBSCRIBE, NULL));
}

/* --- events --- */

static bool matches(const struct subscription *subscription, struct bytes channel)
{
    struct resp_glob glob;
    if (!subscription->is_pattern)
        return bytes_equal(name_of(subscription), channel);
    return resp_glob_compile(&glob, name_of(subscription)) == 0 && resp_glob_match(&glob, channel);
}

static void deliver(struct sentinel_conn *client, const char *channel, const char *text)
{
    size_t count;
    const struct subscription *all = subscriptions_of(client, &count);
    struct buf messages = {0};
    struct resp_writer writer = {.out = &messages, .version = client->redis.is_resp3 ? 3 : 2};
    for (size_t i = 0; i < count; i++) {
        if (!matches(&all[i], bytes_of(channel)))
            continue;
        resp_write_push(&writer, 3 + all[i].is_pattern);
        resp_write_text(&writer, all[i].is_pattern ? "pmessage" : "message");
        if (all[i].is_pattern)
            resp_write_bulk(&writer, name_of(&all[i]));
        write_text(&writer, channel, text);
    }
    if (writer.failed)
        conn_close(&client->conn, -ENOMEM);
    else if (messages.len)
        redis_conn_push(&client->redis, buf_bytes(&messages));
    buf_close(&messages);
}

static void publish(struct sentinel *sentinel, const char *channel, const char *text)
{
    struct sentinel_conn *client;
    LIST_FOREACH(client, &sentinel->clients, list)
        deliver(client, channel, text);
}

/* node-redis learns of a failover only from these events and from +sdown. */
static void publish_replicas(struct monitor_io *io, const struct redis_endpoint *primary)
{
    const struct membership *membership = &io->monitor.membership;
    char text[4 * MEMBER_ADDRESS_BYTES];
    for (uint32_t i = 0; i < membership->config.count; i++) {
        const struct redis_endpoint replica = redis_endpoint_of(bytes_of(membership->addresses[i]));
        snprintf(text, sizeof text, "slave %s %s %d @ %s %s %d", membership->addresses[i], replica.host, replica.port,
                 io->settings.name, primary->host, primary->port);
        if (is_replica(membership, i))
            publish(io->sentinel, "+slave", text);
    }
}

void redis_commands_publish_changes(struct monitor_io *io)
{
    const char *address = is_listed(io) ? monitor_primary(&io->monitor) : "";
    bool is_down = !address[0], has_moved = !is_down && strcmp(address, io->published_primary) != 0;
    if (is_down == io->is_published_down && !has_moved)
        return;
    const struct redis_endpoint before = redis_endpoint_of(bytes_of(io->published_primary));
    const struct redis_endpoint after = redis_endpoint_of(bytes_of(address));
    char text[3 * MEMBER_ADDRESS_BYTES];
    io->is_published_down = is_down;
    if (has_moved)
        snprintf(io->published_primary, sizeof io->published_primary, "%s", address);
    if (!before.port)
        return; /* the first primary that this sentinel sees */
    if (has_moved) {
        snprintf(text, sizeof text, "%s %s %d %s %d", io->settings.name, before.host, before.port, after.host,
                 after.port);
        publish(io->sentinel, "+switch-master", text);
        publish_replicas(io, &after);
    } else {
        snprintf(text, sizeof text, "master %s %s %d", io->settings.name, before.host, before.port);
        publish(io->sentinel, is_down ? "+sdown" : "-sdown", text);
    }
}

/* --- dispatch --- */

/* In RESP2, a subscriber could not tell an ordinary reply from an event. Returns false if the command is allowed. */
static bool execute_for_subscriber(struct resp_writer *writer, const struct resp_spec *spec, const struct bytes *args,
                                   size_t count)
{
    if (spec->id == RESP_CMD_QUIT || (spec->id == RESP_CMD_PING && count > 2))
        return false;
    if (spec->id == RESP_CMD_PING)
        resp_write_command(writer, (const struct bytes[]){bytes_of("pong"), count > 1 ? args[1] : bytes_of("")}, 2);
    else
        resp_write_error(writer,
                         "ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
                         "allowed in this context",
                         spec->name);
    return true;
}

static bool execute(struct resp_writer *writer, struct sentinel_conn *client, const struct resp_spec *spec,
                    const struct bytes *args, size_t count)
{
    if (spec->id == RESP_CMD_SUBSCRIBE || spec->id == RESP_CMD_PSUBSCRIBE)
        subscribe(writer, client, spec, args + 1, count - 1);
    else if (spec->id == RESP_CMD_UNSUBSCRIBE || spec->id == RESP_CMD_PUNSUBSCRIBE)
        unsubscribe(writer, client, spec, args + 1, count - 1);
    else if (client->subscriptions.len && !client->redis.is_resp3)
        return execute_for_subscriber(writer, spec, args, count);
    else if (!(spec->flags & RESP_SENTINEL_ONLY) || spec->executor != RESP_BY_HOST)
        return false;
    else if (spec->id == RESP_CMD_SENTINEL_MASTERS)
        write_primaries(writer, client->sentinel);
    else
        query_shard(writer, client->sentinel, spec->id, args[2]);
    return true;
}

static int on_command(struct redis_conn *redis, const struct bytes *args, size_t count, struct buf *out)
{
    const struct resp_spec *spec = resp_spec_resolve(args, count, true, NULL);
    struct resp_writer writer = {.out = out, .version = redis->is_resp3 ? 3 : 2};
    if (!spec || !execute(&writer, client_of(redis), spec, args, count))
        return 0;
    return writer.failed ? -ENOMEM : 1;
}

static uint64_t client_id(struct redis_conn *redis) { return client_of(redis)->id; }

const struct redis_host sentinel_redis_host = {
    .kind = REDIS_HOST_SENTINEL, .client_id = client_id, .on_command = on_command};
