/* This node as a replica: it follows the primary, and looks for it when it is lost. */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <stdlib.h>

#define NOT_ACCEPTED_TEXT "this node was not let in by"

static void on_upstream_closed(struct upstream *upstream)
{
    struct membership *membership = upstream->owner;
    free(upstream);
    membership_part_closed(membership);
}

void membership_stop_following(struct membership *membership)
{
    struct upstream *upstream = membership->upstream;
    membership->upstream = NULL;
    membership->introduced = 0;
    if (!upstream)
        return;
    membership->closing++;
    upstream_close(upstream, on_upstream_closed);
}

void membership_announce(const struct membership *membership, const struct conn *conn,
                         char address[ROSTER_ADDRESS_BYTES])
{
    union socket_address source;
    bool has_source = conn && socket_address_of_local(&conn->handle, &source) == 0;
    if (membership->options.announce && membership->options.announce[0])
        snprintf(address, ROSTER_ADDRESS_BYTES, "%s", membership->options.announce);
    else
        listen_address_choose(&membership->options.listens, has_source ? &source : NULL, address);
}

static void introduce(struct upstream *upstream, struct joining *ret_joining)
{
    struct membership *membership = upstream->owner;
    *ret_joining = (struct joining){.shard = membership->member.in_shard ? membership->member.file.roster.shard : 0,
                                    .node = membership_id(membership),
                                    .incarnation = membership->member.file.incarnation,
                                    .promised = membership->member.shard.promised,
                                    .tail = membership_tail(membership),
                                    .is_sub = membership->member.file.is_sub,
                                    .priority = membership->options.priority,
                                    .committed = membership->member.file.committed};
    membership->introduced = ret_joining->incarnation;
    membership_announce(membership, uplink_conn(&upstream->uplink), ret_joining->address);
}

static const char *on_welcome(struct upstream *upstream, const struct welcome *welcome)
{
    struct membership *membership = upstream->owner;
    if (!membership->member.in_shard) {
        if (engine_log_end(membership->engine).index && !membership->member.file.is_foreign) {
            log_error("this node has got data of its own before it was let in, and goes on by itself");
            membership->joins = false;
            membership_stop_following(membership);
            return "it has data of its own";
        }
        const struct member_log log = membership_log(membership);
        if (member_join(&membership->member, &welcome->roster, &log, clock_now_ms()) < 0)
            return SHARD_FILE_NAME " cannot be written";
        engine_follow(membership->engine, membership_primary(membership));
        membership->server.close_clients(membership->server.server);
        membership->joins = false;
        membership_end_suspension(membership);
    } else if (welcome->roster.shard != membership->member.file.roster.shard) {
        return "the primary belongs to another shard now";
    }
    const char *refusal = member_accept_primary(&membership->member, welcome, clock_now_ms());
    membership_settle(membership);
    membership->sought_primary = welcome->roster.config.primary;
    return refusal;
}

static void take_records(struct membership *membership, const struct fed *fed)
{
    struct log_end end = engine_log_end(membership->engine);
    int rc = fed->records.len ? engine_append(membership->engine, fed->records) : 0;
    if (fed->part.len)
        rc = engine_append_part(membership->engine, fed->part_offset, fed->part);
    if (rc < 0) {
        upstream_give_up(membership->upstream, rc, "the primary's changes cannot be written to the log");
        return;
    }
    end = engine_log_end(membership->engine);
    shard_followed(&membership->member.shard, (struct shard_place){end.epoch, end.index},
                   engine_log_synced(membership->engine));
    membership->seen_committed = fed->committed ? fed->committed : membership->seen_committed;
    membership->primary_end = fed->end;
    membership->fed_ms = clock_now_ms();
    if (fed->to_sync > engine_log_synced(membership->engine))
        engine_sync(membership->engine);
    if (end.index >= fed->end)
        membership->level_ms = membership->fed_ms;
    rc = engine_apply(membership->engine, fed->committed < end.index ? fed->committed : end.index);
    if (membership->feeders.first)
        membership_push(membership, false);
    if (rc < 0) /* it comes again for a copy */
        upstream_give_up(membership->upstream, rc, "a change does not fit this replica's store");
}

static void on_fed(struct upstream *upstream, const struct fed *fed, struct ack *ret_ack)
{
    struct membership *membership = upstream->owner;
    struct roster roster;
    struct decode decode = {fed->roster.data, fed->roster.data + fed->roster.len, false};
    if (!member_accept_feed(&membership->member, fed, clock_now_ms(), ret_ack))
        return;
    engine_heed_time(membership->engine, fed->time_ns);
    if (upstream->state == UPSTREAM_FOLLOWS)
        take_records(membership, fed);
    if (membership->upstream != upstream || !uplink_is_up(&upstream->uplink))
        return;
    ret_ack->matched = upstream->state == UPSTREAM_FOLLOWS ? membership->member.shard.tail.index : 0;
    ret_ack->synced = membership->member.shard.synced;
    ret_ack->beat_ms = fed->beat_ms;
    if (fed->roster.len)
        roster_decode(&decode, &roster);
    if (fed->roster.len && !decode.bad)
        member_adopt(&membership->member, &roster, clock_now_ms());
    if (upstream->state == UPSTREAM_FOLLOWS)
        member_followed(&membership->member, fed);
    membership_settle(membership);
}

static void on_reload(struct upstream *upstream, bool loaded, bool copied)
{
    struct membership *membership = upstream->owner;
    membership->introduced = 0;
    feeders_part(&membership->feeders, true); /* they may have read what is given up */
    if (loaded) {
        membership->member.file.is_foreign &= !copied;
        const struct member_log log = membership_log(membership);
        member_log_reloaded(&membership->member, &log, clock_now_ms());
        membership_settle(membership);
    } else if (copied) {
        member_log_replaced(&membership->member, clock_now_ms());
    }
}

static const struct upstream_events upstream_events = {
    .introduce = introduce, .on_welcome = on_welcome, .on_fed = on_fed, .on_reload = on_reload};

static int follow(struct membership *membership, const char *addresses, struct errmsg *errmsg)
{
    struct upstream *upstream = calloc(1, sizeof *upstream);
    int rc = upstream ? upstream_open(upstream, membership->loop, membership->engine, addresses,
                                      membership->member.file.is_sub, &membership->options.login, &upstream_events,
                                      membership, errmsg)
                      : -ENOMEM;
    if (rc < 0) {
        free(upstream);
        return rc;
    }
    upstream->uplink.served =
        (struct identity){.in_shard = membership->member.in_shard, .shard = membership->member.file.roster.shard};
    membership_stop_following(membership);
    membership->upstream = upstream;
    snprintf(membership->sought, sizeof membership->sought, "%s", addresses);
    return 0;
}

/* Looks for the primary among the other members, unless that is being done. The members may have changed since. When
 * another one is named, the former is left at once, also if it is merely silent. */
void membership_seek(struct membership *membership)
{
    const struct roster *roster = &membership->member.file.roster;
    char addresses[sizeof "kv://" + sizeof membership->members] = "kv://";
    struct errmsg errmsg = {0};
    size_t len = strlen(addresses);
    bool is_another = !membership->member.file.is_sub && roster->config.primary != membership->sought_primary;
    enum upstream_state state = membership->upstream ? membership->upstream->state : UPSTREAM_SEEKS;
    if (membership->on_closed || membership->member.shard.role != SHARD_FOLLOWS ||
        roster->config.primary == membership->member.file.node || state == UPSTREAM_LOADS ||
        (state != UPSTREAM_SEEKS && !is_another))
        return;
    if (membership->member.file.is_sub)
        len += (size_t)snprintf(addresses + len, sizeof addresses - len, "%s", membership->member.file.source);
    for (uint32_t i = 0; !membership->member.file.is_sub && i < roster->config.count; i++)
        if (roster->config.members[i].node != membership->member.file.node && roster->addresses[i][0])
            len += (size_t)snprintf(addresses + len, sizeof addresses - len, "%s%s",
                                    addresses[len - 1] == '/' ? "" : ",", roster->addresses[i]);
    if (membership->upstream && !is_another && strcmp(addresses, membership->sought) == 0)
        return;
    membership->sought_primary = roster->config.primary;
    if (follow(membership, addresses, &errmsg) < 0)
        log_error("the primary cannot be looked for at %s: %s", addresses, errmsg.text);
}

int membership_join(struct membership *membership, const char *address, bool gives_up, bool is_sub,
                    struct errmsg *errmsg)
{
    char text[ROSTER_ADDRESS_BYTES + sizeof "kv://"];
    const struct shard_file before = membership->member.file;
    const char *host_port = strstr(address, "://") ? strstr(address, "://") + 3 : address;
    snprintf(text, sizeof text, "kv://%s", host_port);
    membership->member.file = (struct shard_file){
        .node = membership_id(membership),
        .incarnation = member_next_incarnation(&membership->member, before.incarnation, clock_now_ms()),
        .is_foreign = gives_up,
        .is_sub = is_sub};
    snprintf(membership->member.file.source, sizeof membership->member.file.source, "%s", host_port);
    int rc = follow(membership, text, errmsg);
    if (rc < 0)
        membership->member.file = before;
    membership->joins = rc == 0;
    membership->joins_by_seeds = false;
    return rc;
}

void membership_tell_joining(struct membership *membership)
{
    struct store *store = &membership->engine->store;
    if (!membership->joins || !store->follows || !membership->upstream)
        return;
    const char *why = membership->upstream->why;
    if (strstr(why, NOT_ACCEPTED_TEXT)) /* it was redirected to itself, or to another empty node */
        why = "the shard's primary has lost its disk. Without sentinels, run `kv promote --force` at another member";
    snprintf(membership->not_let_in, sizeof membership->not_let_in, NOT_ACCEPTED_TEXT " %.80s yet: %.200s",
             membership->member.file.source, why[0] ? why : "no answer so far");
    store->hindrance = membership->not_let_in;
}

int membership_leave(struct membership *membership)
{
    struct engine *engine = membership->engine;
    uint64_t index;
    int rc = shard_file_remove(engine->disk);
    if (rc == 0 && (membership->member.in_shard || engine->store.follows))
        rc = engine_lead(engine, engine_log_end(engine).epoch + 1, true, &index);
    if (rc < 0) {
        if (membership->member.in_shard)
            (void)member_save(&membership->member); /* it is a member still */
        return rc;
    }
    engine_stand_alone(engine);
    membership_stop_following(membership);
    member_leave(&membership->member);
    membership->joins = false;
    engine->store.members = engine->store.refusal = engine->store.hindrance = NULL;
    journal_share(membership_journal(membership), false);
    membership->server.use_lease(membership->server.server, NULL, NULL);
    return 0;
}
