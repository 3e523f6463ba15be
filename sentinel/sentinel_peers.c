/* Pings the other sentinels periodically for `kv sentinel status` and `kv sentinel check`, and replies to them. After
 * each ping, reads that sentinel's new events (event_log.h). */
#include "kvcore/net/socket_address.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/host_id.h"
#include "sentinel/sentinel_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum { PING_MS = 1000, FAST_PING_MS = 250 /* while a sentinel is unreachable or unhealthy */ };
enum { CLONE_EXPIRY_MS = 3 * PING_MS };

struct peer_rpc {
    struct sentinel *sentinel;
    char address[MEMBER_ADDRESS_BYTES];
};

void sentinel_peers_build_reply(struct sentinel *sentinel, const struct vote_request *query,
                                struct vote_reply *ret_vote)
{
    const struct monitor_io *io = sentinel_find(sentinel, bytes_of(query->name));
    *ret_vote = (struct vote_reply){.sentinel = sentinel->id,
                                    .registers_id = sentinel->registers->id,
                                    .is_down = io && monitor_considers_down(&io->monitor, query->epoch)};
    if (query->name[0])
        return;
    ret_vote->host = host_id();
    ret_vote->time_ms = sentinel_wall_ms();
    ret_vote->tls_expiry = tls_expiry_earlier(auth_tls_expiry(sentinel->auth), tls_expiry_of(sentinel->login.tls));
    memcpy(ret_vote->last_error, sentinel->registers->last_error, sizeof ret_vote->last_error);
    for (uint32_t i = 0; i < sentinel->settings->monitor_count; i++)
        vote_reply_add_name(ret_vote, sentinel->settings->monitors[i].name);
}

static void log_peer_event(struct sentinel *sentinel, const char *event, const char *address, const char *detail)
{
    char text[2 * ERROR_TEXT_BYTES];
    snprintf(text, sizeof text, "%s: %s", address, detail);
    sentinel_log_event(sentinel, "", event, text);
}

/* Of several clones, the first is reported until it stops. */
void sentinel_peers_record_clone(struct sentinel *sentinel, const struct sentinel_clone *clone)
{
    struct sentinel_clone *known = &sentinel->peer_table.clone;
    char detail[ERROR_TEXT_BYTES];
    if (!known->original[0]) {
        *known = *clone;
        snprintf(detail, sizeof detail, "it is a clone of %.200s, and does not vote", clone->original);
        log_peer_event(sentinel, "clone", clone->address, detail);
    }
    if (strcmp(known->address, clone->address) == 0)
        sentinel->clone_seen_ms = clock_now_ms();
}

/* Updates the known clone. Returns this sentinel's own description if it is a clone, and an empty one otherwise. */
static struct sentinel_clone refresh_clone(struct sentinel *sentinel)
{
    const union socket_address *bound = &sentinel->listeners.bound[0];
    struct sentinel_clone self = {0};
    char host[INET6_ADDRSTRLEN] = "";
    if (clock_now_ms() - sentinel->clone_seen_ms >= CLONE_EXPIRY_MS)
        sentinel->peer_table.clone = self;
    if (!sentinel->registers->clone_of[0])
        return self;
    if (!socket_address_is_wildcard(bound))
        socket_address_host(bound, host);
    member_address_format(host, socket_address_port(bound), self.address);
    memcpy(self.original, sentinel->registers->clone_of, sizeof self.original);
    sentinel_peers_record_clone(sentinel, &self);
    return self;
}

/* Returns NULL if out of memory. */
static struct peer_rpc *begin_call(struct sentinel *sentinel, const struct sentinel_peer *peer)
{
    struct peer_rpc *call = malloc(sizeof *call);
    if (!call)
        return NULL;
    call->sentinel = sentinel;
    memcpy(call->address, peer->address, sizeof call->address);
    return call;
}

/* Frees the call. Returns its peer, or NULL if the reply is no longer needed. */
static struct sentinel_peer *end_call(struct peer_rpc *call)
{
    struct sentinel *sentinel = call->sentinel;
    struct sentinel_peer *peer = sentinel->closing ? NULL : sentinel_find_peer(&sentinel->peer_table, call->address);
    free(call);
    return peer;
}

static void on_events_reply(void *user, const struct kv_reply *reply)
{
    struct sentinel *sentinel = ((struct peer_rpc *)user)->sentinel;
    struct sentinel_peer *peer = end_call(user);
    if (!peer || reply->error)
        return; /* the next ping repeats the request */
    if (reply->kind == KV_REPLY_ROWS && reply->count)
        peer->event_number = event_log_copy_rows(&sentinel->events, clock_real_ns(clock_system()), reply);
}

static void request_events(struct sentinel *sentinel, const struct sentinel_peer *peer)
{
    const struct kv_request request = {.op = KV_OP_EVENTS, .options = KV_OPT_SINCE, .offset = peer->event_number};
    struct peer_rpc *call = begin_call(sentinel, peer);
    if (call && peers_call(&sentinel->peers, peer->address, &request, MONITOR_TIMEOUT_MS, on_events_reply, call) < 0)
        free(call);
}

/* Records a peer's state, and logs an event if the peer has stopped or resumed replying. */
static void on_ping_reply(void *user, const struct kv_reply *reply)
{
    struct sentinel *sentinel = ((struct peer_rpc *)user)->sentinel;
    struct sentinel_peer *peer = end_call(user);
    if (!peer)
        return;

    const char *failure = sentinel_decode_vote(sentinel, reply, &peer->reply);
    bool is_first = !peer->was_pinged;
    peer->was_pinged = true;

    /* A new peer starts with the error "not contacted yet", so its first reply is not a recovery. */
    if (failure && (is_first || !peer->last_error[0]))
        log_peer_event(sentinel, "silent", peer->address, failure);
    else if (!failure && !is_first && peer->last_error[0])
        log_peer_event(sentinel, "back", peer->address, "it replies again");

    snprintf(peer->last_error, sizeof peer->last_error, "%.191s", failure ? failure : "");
    peer->last_cause = reply->error ? reply->cause : ERROR_CAUSE_NONE;
    peer->is_self = !failure && peer->reply.sentinel == sentinel->id;
    peer->clock_ahead_ms = peer->reply.time_ms - sentinel_wall_ms();

    /* The list includes this sentinel, which already has its own events. */
    if (!failure && !peer->is_self)
        request_events(sentinel, peer);
}

/* Rebuilds the peers from the registers' sentinel list. Peers that remain keep their state. */
static void rebuild_peers(struct sentinel *sentinel)
{
    const struct sentinel_list *list = &sentinel->registers->sentinels;
    struct sentinel_peers *all = &sentinel->peer_table, before = *all;
    all->count = list->count;
    for (uint32_t i = 0; i < list->count; i++) {
        struct sentinel_peer *peer = &all->entries[i], *known = sentinel_find_peer(&before, list->addresses[i]);
        *peer = known ? *known : (struct sentinel_peer){0};
        if (known)
            continue;
        memcpy(peer->address, list->addresses[i], sizeof peer->address);
        strcpy(peer->last_error, "not contacted yet");
        if (before.count)
            log_peer_event(sentinel, "added", peer->address, "it is now one of the sentinels");
    }
    for (uint32_t i = 0; i < before.count; i++)
        if (!sentinel_find_peer(all, before.entries[i].address))
            log_peer_event(sentinel, "removed", before.entries[i].address, "it is no longer one of the sentinels");
}

static void log_register_state(struct sentinel *sentinel)
{
    const char *clone_error = sentinel_clone_error(sentinel);
    const char *error = clone_error ? clone_error : sentinel->registers->last_error;
    if (!clone_error && sentinel->registers->is_outside && sentinel->settings->has_members)
        error = "this sentinel is not a member and cannot vote"; /* its node adds or stops it, not the operator */
    if (strcmp(error, sentinel->logged_error) == 0)
        return;
    snprintf(sentinel->logged_error, sizeof sentinel->logged_error, "%s", error);
    sentinel_log_event(sentinel, "", error[0] ? "trouble" : "well", error[0] ? error : "this sentinel is available");
}

static bool are_healthy(const struct sentinel_peers *all)
{
    for (uint32_t i = 0; i < all->count; i++)
        if (all->entries[i].last_error[0] || all->entries[i].reply.last_error[0])
            return false;
    return true;
}

static void on_ping_timer(uv_timer_t *timer)
{
    struct sentinel *sentinel = timer->data;
    const struct vote_request query = {.clone = refresh_clone(sentinel)};
    if (sentinel->peer_table.count) /* skipped at startup, when the registers cannot be ready yet */
        log_register_state(sentinel);
    rebuild_peers(sentinel);
    uv_timer_start(timer, on_ping_timer, are_healthy(&sentinel->peer_table) ? PING_MS : FAST_PING_MS, 0);
    unsigned own_count = 0; /* if several names have led to this sentinel, a DNS record may have been outdated */
    for (uint32_t i = 0; i < sentinel->peer_table.count; i++)
        own_count += sentinel->peer_table.entries[i].is_self;
    for (uint32_t i = 0; i < sentinel->peer_table.count; i++) {
        struct sentinel_peer *peer = &sentinel->peer_table.entries[i];
        bool is_local = peer->is_self && own_count == 1;
        struct peer_rpc *call = is_local ? NULL : begin_call(sentinel, peer);
        if (is_local)
            sentinel_peers_build_reply(sentinel, &query, &peer->reply);
        if (call)
            sentinel_send_vote_request(sentinel, peer->address, &query, on_ping_reply, call);
    }
}

void sentinel_peers_sync_list(struct sentinel *sentinel)
{
    const struct sentinel_list *list = &sentinel->registers->sentinels;
    bool is_same = list->count == sentinel->peer_table.count;
    for (uint32_t i = 0; is_same && i < list->count; i++)
        is_same = sentinel_find_peer(&sentinel->peer_table, list->addresses[i]);
    if (is_same || sentinel->closing)
        return;
    on_ping_timer(&sentinel->ping_timer);
    discovery_wake(sentinel);
}

void sentinel_peers_start(struct sentinel *sentinel)
{
    sentinel->peer_table.are_acceptors = sentinel->registers->ops->serve;
    sentinel->peer_table.has_members = sentinel->settings->has_members;
    sentinel->ping_timer.data = sentinel;
    uv_timer_start(&sentinel->ping_timer, on_ping_timer, 0, 0);
}
