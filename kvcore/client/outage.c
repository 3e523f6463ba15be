/* Describes why a client's requests get no replies (client_check_outage). */
#include "kvcore/client/channel_internal.h"
#include "kvcore/client/client_internal.h"

enum { SHARDS_SHOWN_MAX = 3 };

/* A channel that has not finished its first attempt is neither working nor failing. */
static bool is_in_use(const struct shard_channel *conn)
{
    const struct slot_map *map = conn->shard ? router_map(conn->client->router) : NULL;
    return !conn->closing && channel_has_tried(conn->channel) &&
           (!map || slot_map_shard(map, router_shard_number(conn->shard)));
}

static bool has_found_other_store(const struct link_machine *machine)
{
    const struct client_node *node;
    TAILQ_FOREACH(node, &machine->nodes.list, list)
        if (node->code == -EXDEV && node->origin != NODE_CACHED && machine->failures)
            return true;
    return false;
}

static enum outage_kind classify_disconnect(const struct channel *channel)
{
    if (channel->rejected)
        return channel->down_code == KV_NOAUTH ? OUTAGE_LOGIN
               : channel->down_code == KV_TLS  ? OUTAGE_TLS
                                               : OUTAGE_REJECTED;
    /* MOVED does not name its store. It may come from a member during a failover, or from a new store's replica. */
    bool has_other_store = has_found_other_store(&channel->link.machine);
    if (channel->down_code == KV_MOVED)
        return has_other_store ? OUTAGE_OTHER_PRIMARY : OUTAGE_NO_PRIMARY;
    return channel->down_code == KV_LOADING ? OUTAGE_LOADING
           : channel->down_code == KV_BUSY  ? OUTAGE_BUSY
           : has_other_store                ? OUTAGE_OTHER_STORE
                                            : OUTAGE_UNREACHABLE;
}

/* An idle channel is not pinged for this. One with leases has its own pings. */
static enum outage_kind classify(struct channel *channel)
{
    struct primary_conn *link = &channel->link;
    if (!primary_conn_is_up(link))
        return classify_disconnect(channel);
    bool needs_check = link->pings || (channel->table.sent_count && !channel->lease.duration_ms);
    if (!needs_check || primary_conn_probe(link))
        return OUTAGE_NONE;
    return link->machine.server.lacks_lease ? OUTAGE_NO_PRIMARY : OUTAGE_UNRESPONSIVE;
}

/* Omits the directory of a subdirectory mount, which is a key. */
static void append_name(const struct shard_channel *conn, struct errmsg *reason)
{
    const struct address *address = &conn->client->address;
    const char *text = conn->channel->text, *given = strstr(text, address->text);
    if (!given || address->kind != ADDRESS_TCP)
        errmsg_append(reason, "%s", text);
    else
        errmsg_append(reason, "%.*s%s", (int)((size_t)(given - text) + address_store_len(address)), text,
                      given + strlen(address->text));
}

static void append_reason(const struct shard_channel *conn, enum outage_kind kind, struct errmsg *reason)
{
    const struct channel *channel = conn->channel;
    const struct link_machine *machine = &channel->link.machine;
    if (!link_machine_is_up(machine)) {
        errmsg_append(reason, "%s ", channel->rejected ? "rejected by" : machine->failures ? "cannot reach" : "lost");
        append_name(conn, reason);
        errmsg_append(reason, ": %s", machine->last_error);
        return;
    }
    const char *wait_reason = machine->current->reply.reason;
    append_name(conn, reason);
    if (kind == OUTAGE_UNRESPONSIVE)
        errmsg_append(reason, " has stopped replying");
    else
        errmsg_append(reason, " cannot serve: %s", wait_reason[0] ? wait_reason : "the primary has no lease");
}

struct client_outage client_check_outage(const struct client *client, struct errmsg *ret_reason)
{
    const struct shard_channel *conn;
    struct client_outage outage = {0};
    unsigned failing = 0, working = 0;
    errmsg_set(ret_reason, 0, "%s", "");
    TAILQ_FOREACH(conn, &client->channels, list) {
        if (!is_in_use(conn))
            continue;
        enum outage_kind kind = classify(conn->channel);
        working += !kind;
        if (!kind || ++failing > SHARDS_SHOWN_MAX)
            continue;
        errmsg_append(ret_reason, "%s", outage.kind ? "; " : "");
        append_reason(conn, kind, ret_reason);
        outage.kind = kind > outage.kind ? kind : outage.kind;
    }
    if (failing > SHARDS_SHOWN_MAX)
        errmsg_append(ret_reason, "; %u of %u shards fail", failing, failing + working);
    outage.is_total = failing && !working;
    return outage;
}
