/* The replica side of replication: joins and leaves a shard, applies the primary's records, and reconnects when the
 * primary is lost.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <stdlib.h>

#define NOT_ACCEPTED_TEXT "this node has not been accepted by"

static void on_link_closed(struct upstream *upstream)
{
    struct replication *replication = upstream->owner;
    free(upstream);
    replication_on_part_closed(replication);
}

void replication_close_link(struct replication *replication)
{
    struct upstream *upstream = replication->upstream;
    replication->upstream = NULL;
    replication->link_incarnation = 0;
    if (!upstream)
        return;
    replication->closing++;
    upstream_close(upstream, on_link_closed);
}

void replication_announced_address(const struct replication *replication, const struct conn *conn,
                                   char address[ROSTER_ADDRESS_BYTES])
{
    union socket_address source;
    bool has_source = conn && socket_address_of_local(&conn->handle, &source) == 0;
    if (replication->options.announce && replication->options.announce[0])
        snprintf(address, ROSTER_ADDRESS_BYTES, "%s", replication->options.announce);
    else
        listen_address_choose(&replication->options.listens, has_source ? &source : NULL, address);
}

static void fill_sync_request(struct upstream *upstream, struct joining *ret_joining)
{
    struct replication *replication = upstream->owner;
    *ret_joining =
        (struct joining){.shard = replication->member.in_shard ? replication->member.file.membership.shard : 0,
                         .node = replication_id(replication),
                         .incarnation = replication->member.file.incarnation,
                         .promised = replication->member.shard.promised,
                         .tail = replication_tail(replication),
                         .is_sub = replication->member.file.is_sub,
                         .priority = replication->options.priority,
                         .committed = replication->member.file.committed};
    replication->link_incarnation = ret_joining->incarnation;
    replication_announced_address(replication, primary_conn_socket(&upstream->uplink), ret_joining->address);
}

static const char *on_sync_reply(struct upstream *upstream, const struct welcome *welcome)
{
    struct replication *replication = upstream->owner;
    if (!replication->member.in_shard) {
        if (engine_log_end(replication->engine).index && !replication->member.file.is_foreign) {
            log_error("cannot join the shard: this node wrote data of its own while it was waiting to join. It stays "
                      "standalone; `kv replicaof --force` discards its data and joins");
            replication->is_joining = false;
            replication_close_link(replication);
            return "it has data of its own";
        }
        const struct member_log log = replication_log(replication);
        if (member_join(&replication->member, &welcome->membership, &log, clock_now_ms()) < 0)
            return SHARD_FILE_NAME " cannot be written";
        engine_follow(replication->engine, replication_primary_address(replication));
        replication->server.close_clients(replication->server.server);
        replication->is_joining = false;
        replication_end_suspension(replication);
    } else if (welcome->membership.shard != replication->member.file.membership.shard) {
        return "the primary belongs to another shard now";
    }
    const char *reason = member_accept_primary(&replication->member, welcome, clock_now_ms());
    replication_finish_step(replication);
    replication->link_primary = welcome->membership.config.primary;
    return reason;
}

static void append_records(struct replication *replication, const struct fed *fed)
{
    struct log_end end = engine_log_end(replication->engine);
    int rc = fed->records.len ? engine_append(replication->engine, fed->records) : 0;
    if (fed->part.len)
        rc = engine_append_part(replication->engine, fed->part_offset, fed->part);
    if (rc < 0) {
        upstream_give_up(replication->upstream, rc, "cannot write the primary's records to the log");
        return;
    }
    end = engine_log_end(replication->engine);
    shard_followed(&replication->member.shard, (struct log_position){end.epoch, end.index},
                   engine_log_synced(replication->engine));
    replication->primary_committed = fed->committed ? fed->committed : replication->primary_committed;
    replication->primary_end = fed->end;
    replication->last_recv_ms = clock_now_ms();
    if (fed->to_sync > engine_log_synced(replication->engine))
        engine_sync(replication->engine);
    if (end.index >= fed->end)
        replication->caught_up_ms = replication->last_recv_ms;
    rc = engine_apply(replication->engine, fed->committed < end.index ? fed->committed : end.index);
    if (replication->feeders.first)
        replication_push(replication, false);
    if (rc < 0) /* the replica reconnects and requests a full sync */
        upstream_give_up(replication->upstream, rc, "cannot apply a record to this replica's store");
}

static void on_append(struct upstream *upstream, const struct fed *fed, struct ack *ret_ack)
{
    struct replication *replication = upstream->owner;
    struct membership membership;
    struct decode decode = {fed->membership.data, fed->membership.data + fed->membership.len, false};
    if (!member_accept_feed(&replication->member, fed, clock_now_ms(), ret_ack))
        return;
    engine_heed_time(replication->engine, fed->time_ns);
    if (upstream->state == UPSTREAM_FOLLOWS)
        append_records(replication, fed);
    if (replication->upstream != upstream || !primary_conn_is_up(&upstream->uplink))
        return;
    ret_ack->matched = upstream->state == UPSTREAM_FOLLOWS ? replication->member.shard.tail.index : 0;
    ret_ack->synced = replication->member.shard.synced;
    ret_ack->beat_ms = fed->beat_ms;
    if (fed->membership.len)
        membership_decode(&decode, &membership);
    if (fed->membership.len && !decode.bad)
        member_adopt(&replication->member, &membership, clock_now_ms());
    if (upstream->state == UPSTREAM_FOLLOWS)
        member_followed(&replication->member, fed);
    replication_finish_step(replication);
}

static void on_reload(struct upstream *upstream, bool loaded, bool is_full_sync)
{
    struct replication *replication = upstream->owner;
    replication->link_incarnation = 0;
    feeders_part(&replication->feeders, true); /* sub-replicas may have received records that are now discarded */
    if (loaded) {
        replication->member.file.is_foreign &= !is_full_sync;
        const struct member_log log = replication_log(replication);
        member_log_reloaded(&replication->member, &log, clock_now_ms());
        replication_finish_step(replication);
    } else if (is_full_sync) {
        member_log_replaced(&replication->member, clock_now_ms());
    }
}

static const struct upstream_events link_events = {
    .introduce = fill_sync_request, .on_welcome = on_sync_reply, .on_fed = on_append, .on_reload = on_reload};

static int connect_to_primary(struct replication *replication, const char *addresses, struct errmsg *errmsg)
{
    struct upstream *upstream = calloc(1, sizeof *upstream);
    int rc = upstream ? upstream_open(upstream, replication->loop, replication->engine, addresses,
                                      replication->member.file.is_sub, &replication->options.login, &link_events,
                                      replication, errmsg)
                      : -ENOMEM;
    if (rc < 0) {
        free(upstream);
        return rc;
    }
    upstream->uplink.server =
        (struct identity){.in_shard = replication->member.in_shard, .shard = replication->member.file.membership.shard};
    replication_close_link(replication);
    replication->upstream = upstream;
    snprintf(replication->link_addresses, sizeof replication->link_addresses, "%s", addresses);
    return 0;
}

/* Reconnects if the list of addresses has changed. When a new primary is elected, the link to the old primary is closed
 * immediately, even if that node is only unresponsive. */
void replication_find_primary(struct replication *replication)
{
    const struct membership *membership = &replication->member.file.membership;
    char addresses[sizeof "kv://" + sizeof replication->members] = "kv://";
    struct errmsg errmsg = {0};
    size_t len = strlen(addresses);
    bool has_new_primary = !replication->member.file.is_sub && membership->config.primary != replication->link_primary;
    enum upstream_state state = replication->upstream ? replication->upstream->state : UPSTREAM_SEEKS;
    if (replication->on_closed || replication->member.shard.role != ROLE_REPLICA ||
        membership->config.primary == replication->member.file.node || state == UPSTREAM_LOADS ||
        (state != UPSTREAM_SEEKS && !has_new_primary))
        return;
    if (replication->member.file.is_sub)
        len += (size_t)snprintf(addresses + len, sizeof addresses - len, "%s", replication->member.file.source);
    for (uint32_t i = 0; !replication->member.file.is_sub && i < membership->config.count; i++)
        if (membership->config.members[i].node != replication->member.file.node && membership->addresses[i][0])
            len += (size_t)snprintf(addresses + len, sizeof addresses - len, "%s%s",
                                    addresses[len - 1] == '/' ? "" : ",", membership->addresses[i]);
    if (replication->upstream && !has_new_primary && strcmp(addresses, replication->link_addresses) == 0)
        return;
    replication->link_primary = membership->config.primary;
    if (connect_to_primary(replication, addresses, &errmsg) < 0)
        log_error("cannot look for the primary at %s: %s", addresses, errmsg.text);
}

int replication_join(struct replication *replication, const char *address, bool discards_data, bool is_sub,
                     struct errmsg *errmsg)
{
    char text[ROSTER_ADDRESS_BYTES + sizeof "kv://"];
    const struct shard_file before = replication->member.file;
    const char *host_port = strstr(address, "://") ? strstr(address, "://") + 3 : address;
    snprintf(text, sizeof text, "kv://%s", host_port);
    replication->member.file = (struct shard_file){
        .node = replication_id(replication),
        .incarnation = member_next_incarnation(&replication->member, before.incarnation, clock_now_ms()),
        .is_foreign = discards_data,
        .is_sub = is_sub};
    snprintf(replication->member.file.source, sizeof replication->member.file.source, "%s", host_port);
    int rc = connect_to_primary(replication, text, errmsg);
    if (rc < 0)
        replication->member.file = before;
    replication->is_joining = rc == 0;
    replication->joins_by_seeds = false;
    return rc;
}

void replication_update_join_status(struct replication *replication)
{
    struct store *store = &replication->engine->store;
    if (!replication->is_joining || !store->follows || !replication->upstream)
        return;
    const char *reason = replication->upstream->why;
    if (strstr(reason, NOT_ACCEPTED_TEXT)) /* this node was redirected to itself, or to another empty node */
        reason = "the shard's primary has lost its disk. Without sentinels, run `kv promote --force` at another member";
    snprintf(replication->join_status, sizeof replication->join_status, NOT_ACCEPTED_TEXT " %.80s yet: %.200s",
             replication->member.file.source, reason[0] ? reason : "no reply so far");
    store->hindrance = replication->join_status;
}

int replication_leave(struct replication *replication)
{
    struct engine *engine = replication->engine;
    uint64_t index;
    int rc = shard_file_remove(engine->disk);
    if (rc == 0 && (replication->member.in_shard || engine->store.follows))
        rc = engine_lead(engine, engine_log_end(engine).epoch + 1, true, &index);
    if (rc < 0) {
        if (replication->member.in_shard)
            (void)member_save(&replication->member); /* the node is still a member */
        return rc;
    }
    engine_stand_alone(engine);
    replication_close_link(replication);
    member_leave(&replication->member);
    replication->is_joining = false;
    engine->store.members = engine->store.refusal = engine->store.hindrance = NULL;
    journal_share(replication_journal(replication), false);
    replication->server.set_lease_check(replication->server.server, NULL, NULL);
    return 0;
}
