/* Finds the primaries and keeps a link to each. A poll is the query that notices a change:
 *
 *    single server   its role. A primary that has become a replica is dialed again, because a managed service then
 *                    points the host name at the new primary.
 *    Sentinel        the primary's role, and the primary's address from every sentinel
 *    cluster         CLUSTER SLOTS from the primaries in turn. If none of them replies, from the replicas and the
 *                    nodes of the URL. The map omits a node that is importing its first slot, although that node
 *                    has keys. So a primary also gets CLUSTER NODES, which shows where it is migrating slots to.
 *
 * A server that is merely slow keeps its link, because closing it would make the outcome of its writes unknown. The
 * link is closed once another server has replaced it. The kernel detects a dead host (conn_set_peer_timeout).
 */
#include "kvcore/redis_client/redis_client_internal.h"

#include "kvcore/base/log.h"
#include "kvcore/net/resolver.h"
#include "kvcore/resp/writer.h"

#include <stdarg.h>
#include <stdlib.h>

enum {
    FAST_POLL_MS = 200,  /* while a primary is missing or requests are waiting */
    STALLED_MS = 1000,   /* a node that has not replied for this long is unresponsive */
    REDIRECT_MS = 10000, /* how long the target of a redirect stays connected */
};

static bool is_responsive(const struct redis_node *node)
{
    return redis_node_is_ready(node) && redis_link_stalled_ms(node->link) < STALLED_MS;
}

/* --- the table of nodes --- */

static struct redis_node *add_node(struct redis_client *client, const struct address_node *address, const char *path)
{
    size_t name_bytes = strlen(path ? path : address->host) + sizeof "[]:65535";
    struct redis_node *node = client->node_count < REDIS_NODES_MAX ? calloc(1, sizeof *node + name_bytes) : NULL;
    if (!node)
        return NULL;
    node->client = client;
    node->id = ++client->last_id;
    node->address = *address;
    if (path)
        strcpy(node->name, path);
    else
        snprintf(node->name, name_bytes, strchr(address->host, ':') ? "[%s]:%d" : "%s:%d", address->host,
                 address->port);
    TAILQ_INSERT_TAIL(&client->nodes, node, list);
    client->node_count++;
    return node;
}

static void free_node(struct redis_node *node)
{
    TAILQ_REMOVE(&node->client->nodes, node, list);
    node->client->node_count--;
    free(node);
}

static struct redis_node *find_or_add_node(struct redis_client *client, const struct address_node *address)
{
    struct redis_node *node;
    TAILQ_FOREACH(node, &client->nodes, list)
        if (!node->is_sentinel && redis_routing_same_address(&node->address, address))
            return node;
    return add_node(client, address, NULL);
}

struct redis_node *redis_nodes_find(const struct redis_client *client, uint64_t id)
{
    struct redis_node *node;
    TAILQ_FOREACH(node, &client->nodes, list)
        if (node->id == id)
            return node;
    return NULL;
}

/* The node of a Unix socket has port 0. Its host is where a cluster's nodes are if they announce none. */
int redis_nodes_init(struct redis_client *client)
{
    const struct redis_url *url = &client->url;
    TAILQ_INIT(&client->nodes);
    client->created_ms = uv_now(client->loop);
    client->deployment = url->monitor[0] ? REDIS_SENTINELS : REDIS_UNDISCOVERED;
    for (unsigned i = 0; i < (url->path[0] ? 1 : url->node_count); i++) {
        struct redis_node *node = url->path[0] ? add_node(client, &(struct address_node){"localhost", 0}, url->path)
                                               : add_node(client, &url->nodes[i], NULL);
        if (!node)
            return -ENOMEM;
        node->is_seed = true;
        node->is_sentinel = url->monitor[0];
    }
    return 0;
}

void redis_nodes_close(struct redis_client *client)
{
    while (!TAILQ_EMPTY(&client->nodes))
        free_node(TAILQ_FIRST(&client->nodes));
}

/* Records why a node cannot be used. A repeated error is logged once. */
__attribute__((format(printf, 3, 4))) static void set_error(struct redis_node *node, int error, const char *format, ...)
{
    char message[sizeof node->message];
    va_list args;
    va_start(args, format);
    vsnprintf(message, sizeof message, format, args);
    va_end(args);
    if (node->client->has_started && (node->is_primary || node->is_seed) &&
        (!node->error || strcmp(message, node->message) != 0))
        log_warning("%s", message);
    node->error = error;
    strcpy(node->message, message);
    redis_client_wake(node->client);
}

static void clear_error(struct redis_node *node)
{
    if (node->error && node->client->has_started && (node->is_primary || node->is_seed))
        log_info("connected to %s", node->name);
    node->error = 0;
}

const struct redis_node *redis_nodes_failed_seed(const struct redis_client *client)
{
    struct redis_node *node;
    const struct redis_node *worst = NULL;
    TAILQ_FOREACH(node, &client->nodes, list) {
        if (node->is_seed && !node->error)
            return NULL;
        if (node->is_seed && (!worst || redis_error_is_permanent(node->error)))
            worst = node;
    }
    return worst;
}

/* --- the primaries --- */

static void set_owner(struct redis_client *client, unsigned slot, struct redis_node *node)
{
    client->has_changed |= client->owners[slot] != node;
    client->owners[slot] = node;
}

/* Derives the list of primaries from the owners of the slots and the targets of their migrations. */
static void update_primaries(struct redis_client *client)
{
    struct redis_node *node;
    TAILQ_FOREACH(node, &client->nodes, list) {
        node->was_primary = node->is_primary;
        node->is_primary = false;
    }
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (client->owners[slot])
            client->owners[slot]->is_primary = true;
    client->primary_count = 0;
    TAILQ_FOREACH(node, &client->nodes, list) {
        const struct redis_node *source = node->importing_from ? redis_nodes_find(client, node->importing_from) : NULL;
        node->is_primary |= source && source->is_primary;
        client->has_changed |= node->is_primary != node->was_primary;
        if (node->is_primary)
            client->primaries[client->primary_count++] = (struct redis_primary){node->id, node->name};
        if (node->is_primary != node->was_primary && client->has_started)
            log_info("%s is %s a primary", node->name, node->is_primary ? "now" : "no longer");
        if (node->is_primary && !node->was_primary && !redis_node_is_ready(node)) {
            node->error = 0;
            node->reconnect_ms = 0;
        } else if (node->was_primary && !node->is_primary) {
            redis_link_group_abort(client->links, node->id, KV_FENCED, "it is no longer a primary");
            node->id = ++client->last_id;
            node->wanted_ms = 0;
        }
    }
    redis_client_wake(client);
}

static void set_only_primary(struct redis_client *client, struct redis_node *node)
{
    if (!node || node->is_primary)
        return;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        set_owner(client, slot, node);
    update_primaries(client);
}

size_t redis_client_primaries(const struct redis_client *client, const struct redis_primary **ret_primaries)
{
    *ret_primaries = client->primaries;
    return client->primary_count;
}

bool redis_client_is_cluster(const struct redis_client *client) { return client->deployment == REDIS_CLUSTER; }

void redis_client_watch_primaries(struct redis_client *client, void (*on_change)(void *user), void *user)
{
    client->on_change = on_change;
    client->change_user = user;
}

/* Returns whether a primary of a cluster has yet to report its migrations, and is expected to. */
static bool awaits_migrations(const struct redis_node *node)
{
    return node->client->deployment == REDIS_CLUSTER && node->is_primary && !node->knows_migrations &&
           is_responsive(node);
}

static void notify_start(struct redis_client *client)
{
    struct redis_node *node;
    const struct redis_node *failed = client->primary_count ? NULL : redis_nodes_failed_seed(client);
    bool is_complete = client->primary_count > 0;
    TAILQ_FOREACH(node, &client->nodes, list) {
        is_complete &= !awaits_migrations(node);
        if (!node->is_primary || redis_node_is_ready(node))
            continue;
        is_complete = false;
        if (node->error)
            failed = node;
    }
    client->has_started = is_complete || failed;
    if (client->has_started && client->on_start)
        client->on_start(client->start_user, failed ? failed->error : 0, failed ? failed->message : "");
}

/* on_change waits for on_start, so that the first scan does not begin with an incomplete list of primaries. */
void redis_nodes_notify(struct redis_client *client)
{
    if (!client->has_started)
        notify_start(client);
    if (!client->has_started || !client->has_changed || client->is_freed)
        return;
    client->has_changed = false;
    if (client->on_change)
        client->on_change(client->change_user);
}

/* --- polls --- */

/* Returns false if the link has broken instead. */
static bool end_poll(struct redis_node *node, const struct redis_reply *reply)
{
    node->is_polling = false;
    if (reply->error && reply->item.type != RESP_TYPE_ERROR)
        return false;
    node->failures = 0;
    return true;
}

static void on_role(void *user, const struct redis_reply *reply)
{
    struct redis_node *node = user;
    struct redis_server_info info = {.is_replica = node->is_replica};
    if (!end_poll(node, reply))
        return;
    redis_routing_read_role(reply, &info);
    if (info.is_replica && !node->is_replica) {
        redis_link_group_abort(node->client->links, node->id, KV_FENCED, "it has become a replica");
        redis_link_abort(node->link, KV_FENCED, "it has become a replica");
    }
    node->is_replica = info.is_replica;
}

/* The first choice waits briefly for all sentinels, because the fastest one may not know of the last failover. */
static void choose_primary(struct redis_client *client)
{
    struct redis_node *node;
    struct redis_sentinel_report reports[ADDRESS_NODES_MAX];
    struct redis_node *current = client->owners[0];
    size_t count = 0;
    TAILQ_FOREACH(node, &client->nodes, list) {
        if (!node->is_sentinel)
            continue;
        if (!current && !node->error && !node->report.primary.port &&
            uv_now(client->loop) < client->created_ms + STALLED_MS)
            return;
        reports[count] = node->report;
        reports[count++].is_recent = is_responsive(node);
    }
    const struct address_node *chosen = redis_routing_choose_primary(reports, count, current ? &current->address : NULL,
                                                                     current && is_responsive(current));
    if (chosen)
        set_only_primary(client, find_or_add_node(client, chosen));
}

static void on_sentinel_report(void *user, const struct redis_reply *replies)
{
    struct redis_node *node = user;
    if (!end_poll(node, replies))
        return;
    int rc = redis_routing_read_sentinel(replies, &node->report);
    if (rc == 0)
        clear_error(node);
    else if (rc == -ENXIO)
        set_error(node, rc, "the sentinel %s monitors no primary named '%s'; SENTINEL MASTERS shows the names",
                  node->name, node->client->url.monitor);
    else if (rc == -EOPNOTSUPP)
        set_error(node, -EPROTONOSUPPORT, "%s is not a sentinel: use redis://, or the sentinel's port", node->name);
    else
        set_error(node, rc, "the sentinel %s does not name the primary: %s", node->name,
                  replies[1].error ? replies[1].message : "its reply is malformed");
    if (rc < 0)
        node->report.primary.port = 0;
    choose_primary(node->client);
}

static int poll_sentinel(struct redis_node *node)
{
    struct buf encoded = {0};
    struct resp_writer writer = {.out = &encoded};
    struct bytes args[] = {bytes_of("SENTINEL"), bytes_of("MASTER"), bytes_of(node->client->url.monitor)};
    resp_write_command(&writer, args, 3);
    args[1] = bytes_of("GET-MASTER-ADDR-BY-NAME");
    resp_write_command(&writer, args, 3);
    struct bytes commands = buf_bytes(&encoded);
    int rc = writer.failed ? -ENOMEM : redis_link_send_encoded(node->link, &commands, 1, 2, on_sentinel_report, node);
    buf_close(&encoded);
    return rc;
}

static int adopt_map(struct redis_client *client, const struct redis_cluster_map *map)
{
    struct redis_node *node;
    struct redis_node *nodes[REDIS_NODES_MAX];
    for (size_t i = 0; i < map->node_count; i++)
        if (!(nodes[i] = find_or_add_node(client, &map->nodes[i])))
            return -ENOMEM;
    TAILQ_FOREACH(node, &client->nodes, list)
        node->is_listed = false;
    for (size_t i = 0; i < map->node_count; i++)
        nodes[i]->is_listed = true;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        set_owner(client, slot, map->owners[slot] == REDIS_NO_OWNER ? NULL : nodes[map->owners[slot]]);
    client->deployment = REDIS_CLUSTER;
    if (client->has_changed)
        update_primaries(client);
    return 0;
}

static void adopt_single_server(struct redis_node *node)
{
    if (node->client->url.node_count > 1) {
        set_error(node, -EINVAL,
                  "%s is not a node of a cluster: name only one server, or write redis+sentinel:// for sentinels",
                  node->name);
        return;
    }
    node->client->deployment = REDIS_SINGLE;
    set_only_primary(node->client, node);
    clear_error(node);
}

static void on_slots(void *user, const struct redis_reply *reply)
{
    struct redis_node *node = user;
    struct redis_client *client = node->client;
    struct redis_cluster_map map;
    if (!end_poll(node, reply))
        return;
    bool is_temporary = reply->error == KV_LOADING || reply->error == KV_BUSY;
    if (reply->error && !is_temporary && client->deployment == REDIS_UNDISCOVERED &&
        redis_link_info(node->link)->mode == REDIS_SERVER_UNKNOWN) {
        adopt_single_server(node);
        return;
    }
    if (reply->error) {
        set_error(node, reply->error, "cannot read the slot map from %s%s: %s", node->name,
                  reply->error == -EACCES ? ", because the user lacks +cluster|slots" : "", reply->message);
        return;
    }
    int rc = redis_routing_read_slots(reply, node->address.host, &map);
    if (rc == 0 && map.node_count)
        rc = adopt_map(client, &map);
    if (rc < 0)
        set_error(node, rc, "cannot read the slot map from %s: %s", node->name, error_text(rc));
    else if (map.node_count == 0)
        set_error(node, KV_BUSY, "%s belongs to no cluster with slots; see redis-cli --cluster create", node->name);
    else
        clear_error(node);
    free(map.nodes);
}

static void on_migrations(void *user, const struct redis_reply *reply)
{
    struct redis_node *source = user, *node;
    struct redis_client *client = source->client;
    struct address_node address;
    source->reads_migrations = false;
    source->knows_migrations = true;
    redis_client_wake(client);
    if (reply->error == -EACCES && !client->has_logged_migrations) {
        client->has_logged_migrations = true;
        log_warning("the user lacks +cluster|nodes, so the keys of a node that is importing its first slot are "
                    "missed until that slot has moved");
    }
    if (reply->item.type != RESP_TYPE_BULK)
        return;
    TAILQ_FOREACH(node, &client->nodes, list)
        if (node->importing_from == source->id)
            node->importing_from = 0;
    struct bytes rest = reply->item.text;
    while (redis_routing_next_importer(reply->item.text, &rest, source->address.host, &address))
        if ((node = find_or_add_node(client, &address)))
            node->importing_from = source->id;
    update_primaries(client);
}

/* Once the command has been forbidden, it is sent only on new links, because the server logs each attempt. */
static void poll_migrations(struct redis_node *node)
{
    if (node->reads_migrations || (node->knows_migrations && node->client->has_logged_migrations))
        return;
    node->reads_migrations =
        redis_link_send(node->link, REDIS_ARGS(bytes_of("CLUSTER"), bytes_of("NODES")), on_migrations, node) == 0;
}

static bool polls_slots(const struct redis_client *client)
{
    return client->deployment == REDIS_CLUSTER || client->deployment == REDIS_UNDISCOVERED;
}

static void poll_node(struct redis_node *node)
{
    int rc;
    if (node->is_polling || !redis_node_is_ready(node))
        return;
    if (node->is_sentinel)
        rc = poll_sentinel(node);
    else if (polls_slots(node->client))
        rc = redis_link_send(node->link, REDIS_ARGS(bytes_of("CLUSTER"), bytes_of("SLOTS")), on_slots, node);
    else if (redis_link_info(node->link)->has_resp3)
        rc = redis_link_send(node->link, REDIS_ARGS(bytes_of("HELLO"), bytes_of("3")), on_role, node);
    else
        rc = redis_link_send(node->link, REDIS_ARGS(bytes_of("ROLE")), on_role, node);
    node->is_polling = rc == 0;
    node->last_poll_ms = uv_now(node->client->loop);
    if (node->client->deployment == REDIS_CLUSTER && node->is_primary)
        poll_migrations(node);
}

/* --- links --- */

/* Managed services announce IP addresses, but their certificates have only the name that is in the URL. */
static bool may_use_url_host(const struct redis_node *node)
{
    struct resolver_result ignored;
    return node->client->tls && resolver_parse_numeric(node->address.host, node->address.port, &ignored) &&
           !resolver_parse_numeric(node->client->url.nodes[0].host, node->address.port, &ignored);
}

static struct redis_link_target target_of(const struct redis_node *node)
{
    const struct redis_client *client = node->client;
    return (struct redis_link_target){
        .name = node->name,
        .path = node->address.port ? NULL : client->url.path,
        .host = node->address.host,
        .port = node->address.port,
        .tls = client->tls,
        .certificate_host = node->uses_url_host ? client->url.nodes[0].host : NULL,
        .login = node->is_sentinel ? &client->url.sentinel_login : &client->url.login,
        .db = node->is_sentinel ? 0 : client->url.db,
        .is_sentinel = node->is_sentinel,
        .needs_primary = client->deployment == REDIS_SENTINELS && !node->is_sentinel,
        .probes_protocol = !node->connection && !node->has_reset,
    };
}

static void on_link_ready(void *user)
{
    struct redis_node *node = user;
    struct redis_client *client = node->client;
    const struct redis_server_info *info = redis_link_info(node->link);
    node->is_replica = info->is_replica;
    node->connection = ++client->last_id;
    node->knows_migrations = false;
    if (client->deployment == REDIS_UNDISCOVERED && info->mode == REDIS_SERVER_STANDALONE) {
        adopt_single_server(node);
        return;
    }
    clear_error(node);
    /* A primary that has just restarted may have an outdated slot map, so it waits for its turn. */
    if (!node->is_primary)
        poll_node(node);
    redis_client_wake(client);
}

static void on_link_closed(void *user, int error, const char *message)
{
    struct redis_node *node = user;
    node->link = NULL;
    node->has_reset |= error == -ECONNRESET;
    node->reconnect_ms = uv_now(node->client->loop) + redis_routing_backoff_ms(++node->failures);
    if (error == KV_TLS && may_use_url_host(node))
        node->uses_url_host = !node->uses_url_host;
    if (error == KV_TLS && node->uses_url_host)
        redis_client_wake(node->client);
    else
        set_error(node, error, "%s", message);
}

static void open_link(struct redis_node *node)
{
    static const struct redis_link_handler handler = {.on_ready = on_link_ready, .on_close = on_link_closed};
    struct redis_link_target target = target_of(node);
    if (!node->link && node->reconnect_ms <= uv_now(node->client->loop) &&
        redis_link_open(node->client->links, &target, &handler, node, &node->link) < 0)
        on_link_closed(node, -ENOMEM, "cannot connect: out of memory");
}

/* A responsive server first replies to the requests in flight, so that their outcome is known. */
static void retire_link(struct redis_node *node)
{
    if (redis_link_is_idle(node->link)) {
        redis_link_close(node->link);
        node->link = NULL;
    } else if (redis_link_stalled_ms(node->link) >= STALLED_MS) {
        redis_link_abort(node->link, KV_FENCED, "it does not reply, and is not a primary");
    }
}

int redis_client_connect(struct redis_client *client, uint64_t primary, const struct redis_link_handler *handler,
                         void *user, struct redis_link **ret_link)
{
    const struct redis_node *node = redis_nodes_find(client, primary);
    if (!node || !node->is_primary || client->is_freed)
        return KV_FENCED;
    struct redis_link_target target = target_of(node);
    target.tag = node->id;
    target.needs_primary = client->deployment != REDIS_SINGLE;
    return redis_link_open(client->links, &target, handler, user, ret_link);
}

struct redis_node *redis_nodes_follow(struct redis_client *client, const struct address_node *target, bool has_moved)
{
    struct redis_node *node = find_or_add_node(client, target);
    if (!node)
        return NULL;
    node->wanted_ms = uv_now(client->loop) + REDIRECT_MS;
    open_link(node);
    if (has_moved)
        poll_node(node);
    return node;
}

/* --- the timer --- */

/* Polls all nodes that are needed; of a cluster, only the one whose last poll is the oldest. */
static void poll_nodes(struct redis_client *client, bool has_responsive_primary)
{
    struct redis_node *node;
    struct redis_node *oldest = NULL;
    TAILQ_FOREACH(node, &client->nodes, list) {
        if (client->deployment != REDIS_CLUSTER)
            poll_node(node);
        else if (redis_node_is_ready(node) && !node->is_polling && (node->is_primary || !has_responsive_primary) &&
                 (!oldest || node->last_poll_ms < oldest->last_poll_ms))
            oldest = node;
    }
    if (oldest)
        poll_node(oldest);
    client->last_poll_ms = uv_now(client->loop);
}

bool redis_nodes_tick(struct redis_client *client)
{
    struct redis_node *node;
    uint64_t now_ms = uv_now(client->loop);
    if (client->deployment == REDIS_SENTINELS && !client->primary_count)
        choose_primary(client);
    size_t responsive = 0;
    TAILQ_FOREACH(node, &client->nodes, list)
        responsive += node->is_primary && is_responsive(node);
    for (struct redis_node *next = TAILQ_FIRST(&client->nodes); (node = next);) {
        next = TAILQ_NEXT(node, list);
        if (awaits_migrations(node))
            poll_migrations(node);
        bool is_fallback = node->is_seed || node->is_listed;
        if (node->is_primary || node->is_sentinel || node->wanted_ms > now_ms || (is_fallback && !responsive))
            open_link(node);
        else if (node->link)
            retire_link(node);
        else if (!is_fallback)
            free_node(node);
    }
    bool lacks_primary = responsive == 0 || responsive < client->primary_count;
    bool is_urgent = client->deployment != REDIS_SINGLE && (lacks_primary || !TAILQ_EMPTY(&client->waiting));
    if (now_ms >= client->last_poll_ms + (is_urgent ? FAST_POLL_MS : REDIS_POLL_MS))
        poll_nodes(client, responsive > 0);
    return lacks_primary;
}
