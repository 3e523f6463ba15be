#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/client_internal.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/client/route/subtree_root.h"
#include "kvcore/os/random.h"

#include <stdio.h>
#include <stdlib.h>

static bool wants_lease(const struct client *client)
{
    return client->options.on_lease && client->options.on_recall && client->options.on_gone;
}

void member_report_inuse(const struct member *member)
{
    const struct client *client = member->client;
    const struct kv_request report = {.op = KV_OP_INUSE,
                                      .nodes = (const struct kv_ref *)(const void *)client->inuse.data,
                                      .node_count = client->inuse.len / sizeof(struct kv_ref)};
    if (client->reports_inuse && !member->closing && channel_has_leases(member->channel))
        channel_tell(member->channel, &report);
}

/* --- from direct to routed -------------------------------------------------------------------------------------- */

/* Without memory the client stays direct, and its user sees the node's errors. */
static void begin_routing(struct client *client, uint32_t number)
{
    struct member *seed = client->seed;
    if (client->router || client->options.this_node || client->given_up || client->closing || client_route(client) < 0)
        return;
    seed->shard = router_attach(client->router, number, channel_backend(seed->channel));
    if (!seed->shard) {
        router_free(client->router);
        client->router = NULL;
        return;
    }
    client->by_proxy = number == ROUTER_NO_SHARD;
    /* A proxy that refuses tunnels is to say so at once. A lock that moves needs a session at its new shard. */
    if (client->by_proxy || client->has_locked)
        router_connect_all(client->router);
    if (client->open_ticket)
        router_recall(client->router, seed->shard, &(struct kv_recall){.ticket = client->open_ticket});
    if (client->open_question)
        router_inuse_query(seed->shard, &(struct kv_gone){.number = client->open_question});
    channel_hand_over(seed->channel, client->router);
}

static struct router_identity claim_of(const struct identity *identity)
{
    return (struct router_identity){identity->cluster, identity->map_version, identity->number};
}

static void on_identity(void *user, const struct identity *identity, bool is_new)
{
    struct member *member = user;
    struct client *client = member->client;
    const struct router_identity claim = claim_of(identity);
    client->in_cluster = identity->cluster && !identity->is_proxy;
    if (is_new) /* the node may have restarted, or taken over from another */
        member_report_inuse(member);
    if (identity->is_proxy && (client->options.lasting || wants_lease(client)))
        begin_routing(client, ROUTER_NO_SHARD);
    else if (identity->cluster && !identity->is_proxy)
        begin_routing(client, ROUTER_UNNAMED);
    if (!member->shard)
        return;
    if (is_new)
        router_shard_up(member->shard);
    if (!identity->is_proxy && !client->address.by_hash)
        router_shard_identify(member->shard, &claim);
}

static void on_stamp(void *user)
{
    struct member *member = user;
    if (member->shard)
        return;
    begin_routing(member->client, ROUTER_UNNAMED);
    if (member->shard)
        channel_ask_identity(member->channel);
}

static const char *refusal(void *user, const struct identity *willing, bool is_same_node)
{
    const struct member *member = user;
    const struct router_identity claim = claim_of(willing);
    if (!member->shard || router_shard_number(member->shard) == ROUTER_NO_SHARD)
        return NULL;
    if (member->client->address.by_hash)
        return willing->cluster ? "belongs to a cluster, whose address is kv://HOST:PORT of any of its nodes" : NULL;
    if (router_shard_accepts(member->shard, &claim, is_same_node))
        return NULL;
    return willing->cluster
               ? "is another shard than the slot map says, or of another cluster"
               : "does not belong to the cluster; if that was dissolved, `kv cluster status` names the store";
}

static void on_down(void *user)
{
    const struct member *member = user;
    if (!member->shard)
        return;
    router_shard_down(member->shard);
    map_search_step(member->client);
}

/* --- what the user is told -------------------------------------------------------------------------------------- */

static void on_state(void *user, bool connected, const char *why)
{
    struct member *member = user;
    const struct client_options *options = &member->client->options;
    const struct slot_map *map = member->shard ? router_map(member->client->router) : NULL;
    bool is_removed = map && !slot_map_shard(map, router_shard_number(member->shard));
    bool broke = member->connected && !connected;
    member->connected = connected;
    if (options->on_break && broke && !is_removed)
        options->on_break(options->user);
    if (options->on_state && !is_removed)
        options->on_state(options->user, connected, why);
}

/* When the first of the trusted leases ends; 0: none is trusted. */
static int64_t trusted_until_ms(const struct client *client)
{
    const struct member *member;
    int64_t until_ms = 0;
    TAILQ_FOREACH(member, &client->members, list)
        if (member->held && member->until_ms && (!until_ms || member->until_ms < until_ms))
            until_ms = member->until_ms;
    return until_ms;
}

static void on_lease(void *user, bool held)
{
    struct member *member = user;
    const struct client *client = member->client;
    member->held = held;
    if (!held && member->shard)
        router_shard_expired(member->shard);
    client->options.on_lease(client->options.user, held);
    if (!held && trusted_until_ms(client))
        client->options.on_lease(client->options.user, true);
}

static void on_trust(void *user, int64_t until_ms)
{
    struct member *member = user;
    struct client *client = member->client;
    member->until_ms = until_ms;
    client->until_ms = trusted_until_ms(client);
    if (client->options.on_trust)
        client->options.on_trust(client->options.user, client->until_ms);
}

static bool recalls_whole_root(const struct client *client, const struct kv_recall *recall)
{
    for (size_t i = 0; i < recall->count; i++)
        if (recall->changes[i].kind == KV_CHANGE_ALL &&
            subtree_root_swap(client->root, recall->changes[i].id) == ROOT_ID)
            return true;
    return false;
}

static void on_recall(void *user, const struct kv_recall *recall)
{
    struct member *member = user;
    struct client *client = member->client;
    struct kv_recall shown = *recall;
    if (member->shard) {
        shown.ticket = router_recall(client->router, member->shard, recall);
        subtree_root_recall(client->root, &shown);
    } else {
        client->open_ticket = recall->ticket;
    }
    if (!client_map(client) && recalls_whole_root(client, &shown))
        channel_ask_identity(member->channel); /* the node may have joined a cluster */
    client->options.on_recall(client->options.user, &shown);
}

static void on_gone(void *user, const struct kv_gone *gone)
{
    const struct member *member = user;
    struct client *client = member->client;
    struct kv_gone shown = *gone;
    if (member->shard)
        shown.number = router_inuse_query(member->shard, gone);
    else
        client->open_question = gone->number;
    client->options.on_gone(client->options.user, &shown);
}

static void on_inuse_query(void *user)
{
    const struct client_options *options = &((struct member *)user)->client->options;
    if (options->on_inuse_query)
        options->on_inuse_query(options->user);
}

/* What the user claims goes to this node, which passes over what it does not have; see also router_filter_reclaim. */
static void on_restart(void *user)
{
    struct member *member = user;
    struct client *client = member->client;
    client->restarted = member;
    if (client->options.on_restart)
        client->options.on_restart(client->options.user);
    client->restarted = NULL;
}

static void on_connect(void *user)
{
    const struct client_options *options = &((const struct member *)user)->client->options;
    if (options->on_connect)
        options->on_connect(options->user);
}

static void on_late(void *user, enum kv_op op, const struct kv_reply *reply)
{
    const struct member *member = user;
    const struct client *client = member->client;
    struct kv_reply shown = *reply;
    if (member->shard) {
        router_late_reply(member->shard, op, reply);
        subtree_root_reply(client->root, &shown);
    }
    if (client->options.on_late)
        client->options.on_late(client->options.user, op, &shown);
}

/* --- channels --------------------------------------------------------------------------------------------------- */

static int member_new(struct client *client, const struct address *address, struct channel_options options,
                      struct member **ret_member)
{
    struct member *member = calloc(1, sizeof *member);
    if (!member)
        return -ENOMEM;
    bool leases = wants_lease(client);
    options.client = client->options;
    options.client.on_state = on_state;
    options.client.on_lease = leases ? on_lease : NULL;
    options.client.on_trust = on_trust;
    options.client.on_recall = on_recall;
    options.client.on_restart = on_restart;
    options.client.on_connect = on_connect;
    options.client.on_gone = on_gone;
    options.client.on_inuse_query = on_inuse_query;
    options.client.on_late = on_late;
    options.client.user = member;
    options.refusal = refusal;
    options.on_identity = on_identity;
    options.on_stamp = on_stamp;
    options.on_down = on_down;
    member->client = client;
    int rc = channel_new(client->loop, address, &options, &member->channel);
    if (rc < 0) {
        free(member);
        return rc;
    }
    if (client->has_locked)
        channel_mind_locks(member->channel);
    TAILQ_INSERT_TAIL(&client->members, member, list);
    *ret_member = member;
    return 0;
}

bool client_is_transferring(const struct client *client)
{
    const struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (primary_conn_is_transferring(channel_uplink(member->channel)))
            return true;
    return false;
}

const struct primary_conn *client_uplink(const struct client *client, uint32_t shard)
{
    const struct member *member;
    const struct primary_conn *found = NULL;
    TAILQ_FOREACH(member, &client->members, list) {
        if (member->closing || (shard && member->shard && router_shard_number(member->shard) != shard))
            continue;
        if (!found || (!primary_conn_is_up(found) && member->connected))
            found = channel_uplink(member->channel);
    }
    return found;
}

int members_seed(struct client *client)
{
    const struct client *parent = client->options.parent;
    const struct channel_options options = {.inherits = parent ? client_uplink(parent, 0) : NULL};
    return member_new(client, &client->address, options, &client->seed);
}

static void on_member_closed(void *user)
{
    struct member *member = user;
    struct client *client = member->client;
    TAILQ_REMOVE(&client->members, member, list);
    if (client->seed == member)
        client->seed = NULL;
    free(member);
    client_settle(client);
}

void member_close(struct member *member)
{
    if (member->closing)
        return;
    member->closing = true;
    channel_free(member->channel, on_member_closed, member);
}

/* --- what the router asks for ----------------------------------------------------------------------------------- */

/* "shard 2 (a:7400, b:7400)" in a cluster, "kv://a:7400" for an independent node. */
static void describe(const struct client *client, const struct map_shard *entry, char *ret_text, size_t text_bytes)
{
    const struct slot_map *map = router_map(client->router);
    struct bytes primary = map_shard_primary(entry);
    if (!map->cluster && map->shard_count == 1 && (client->by_proxy || !client->address.by_hash))
        snprintf(ret_text, text_bytes, "%.200s", client->address.text);
    else if (client->by_proxy)
        snprintf(ret_text, text_bytes, "shard %u (through %.200s)", entry->number, client->address.text);
    else if (map->cluster)
        snprintf(ret_text, text_bytes, "shard %u (%.*s)", entry->number, (int)primary.len, primary.data);
    else
        snprintf(ret_text, text_bytes, "%s://%.*s", client->address.is_secure ? "kvs" : "kv", (int)primary.len,
                 primary.data);
}

/* Locks move between shards to the session of the same key. That is the seed's, if the seed has one. */
static uint64_t session_key(struct client *client)
{
    const struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (!client->session && router_shard_number(member->shard) != ROUTER_NO_SHARD)
            client->session = channel_session(member->channel);
    if (!client->session)
        client->session = random_nonzero();
    return client->session;
}

static int open_shard(void *user, struct router_shard *shard, const struct map_shard *entry,
                      struct backend **ret_backend)
{
    struct client *client = user;
    struct address address = client->address;
    struct member *member;
    char text[ERROR_TEXT_BYTES];
    describe(client, entry, text, sizeof text);
    const struct client *parent = client->address.by_hash ? client->options.parent : NULL;
    const struct channel_options options = {.text = text,
                                            .checks_store = router_map(client->router)->cluster != 0,
                                            .inherits = parent ? client_uplink(parent, entry->number) : NULL,
                                            .session = router_map(client->router)->cluster ? session_key(client) : 0,
                                            .tunnel = client->by_proxy ? entry->number : 0,
                                            .is_choosy = true};
    int rc = client->by_proxy ? 0 : address_of_members(entry->addresses, &client->address.login, &address);
    if (rc == 0)
        rc = member_new(client, &address, options, &member);
    if (rc < 0)
        return rc;
    member->shard = shard;
    *ret_backend = channel_backend(member->channel);
    return 0;
}

static struct member *member_of(const struct client *client, const struct backend *backend)
{
    struct member *member;
    TAILQ_FOREACH(member, &client->members, list)
        if (channel_backend(member->channel) == backend)
            break;
    CHECK(member);
    return member;
}

static void close_shard(void *user, struct backend *backend) { member_close(member_of(user, backend)); }

static void tell(void *user, struct backend *backend, const struct kv_request *request)
{
    channel_tell(member_of(user, backend)->channel, request);
}

static int64_t now_ms(void *user) { return (int64_t)uv_now(((struct client *)user)->loop); }

static void on_timer(uv_timer_t *timer) { router_tick(((struct client *)timer->data)->router); }

static void wake(void *user, int64_t at_ms)
{
    struct client *client = user;
    if (!client->closing)
        uv_timer_start(&client->timer, on_timer, (uint64_t)(at_ms - now_ms(client)), 0);
}

/* What the user has cached of the root was put together from other shards than it is now. */
static void recall_root(struct client *client)
{
    struct kv_change change = {.id = ROOT_ID, .kind = KV_CHANGE_ALL};
    struct kv_recall recall = {.changes = &change, .count = 1};
    recall.ticket = router_recall(client->router, NULL, &recall);
    subtree_root_recall(client->root, &recall);
    client->options.on_recall(client->options.user, &recall);
}

static void on_map(void *user, bool moved)
{
    struct client *client = user;
    const struct member *member;
    char text[ERROR_TEXT_BYTES];
    TAILQ_FOREACH(member, &client->members, list) {
        const struct map_shard *entry = slot_map_shard(router_map(client->router), router_shard_number(member->shard));
        if (!entry || member->closing)
            continue;
        describe(client, entry, text, sizeof text);
        channel_describe(member->channel, text, entry->number, bytes_of(entry->addresses));
    }
    watch_mux_on_map(client->watchers);
    if (moved && client->until_ms)
        recall_root(client);
    if (client->options.on_map)
        client->options.on_map(client->options.user);
}

const struct router_ops members_router_ops = {
    .open = open_shard, .close = close_shard, .now_ms = now_ms, .wake = wake, .on_map = on_map, .notify = tell};
