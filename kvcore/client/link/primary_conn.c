#include "kvcore/client/link/primary_conn.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/link/primary_conn_internal.h"
#include "kvcore/client/link/store_vote.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

enum {
    PREFERENCE_WAIT_MS = 100, /* how long to wait for a node with the preferred role */
    FALLBACK_MS = 250,        /* how long to wait for a shard member before accepting a standalone node */
    LEASE_POLL_MS = 500,      /* interval of `hello` to a primary, whose reply reports whether it holds its lease */
};

static bool needs_lease(const struct primary_conn *link)
{
    return link->events->is_waiting && link->mode != CONNECT_ANY_NODE;
}

/* A client with leases need not poll: the replies to its heartbeats already depend on the primary's lease. */
static int64_t members_interval_ms(const struct primary_conn *link)
{
    bool polls_lease = link->server.in_shard && !link->server.is_replica && !link->lease_ms;
    return polls_lease || link->server.lacks_lease ? LEASE_POLL_MS : CLIENT_MEMBERS_MS;
}

static void on_timer(uv_timer_t *timer);
static void timer_set(struct primary_conn *link);
static void check_lease(struct primary_conn *link);

void primary_conn_unref(struct primary_conn *link)
{
    CHECK(link->refs > 0);
    if (--link->refs > 0)
        return;
    conn_group_close(&link->group);
    free(link->name);
    link->events->on_closed(link);
}

/* --- the list of nodes --------------------------------------------------------------------------------------- */

static void remove_node(struct primary_conn *link, struct client_node *node)
{
    dial_cancel(link, node, -ECANCELED);
    nodes_remove(&link->nodes, node);
    free(node);
}

/* Removes the nodes that are neither given, nor in `members`, nor `serving`. */
static void prune_nodes(struct primary_conn *link, const struct client_node *serving, struct bytes members)
{
    for (struct client_node *node = TAILQ_FIRST(&link->nodes.list), *next; node; node = next) {
        next = TAILQ_NEXT(node, list);
        if (node != serving && node->origin != NODE_GIVEN && !nodes_is_listed(node, members))
            remove_node(link, node);
    }
}

/* Updates the node list from a reported member list. Only the primary's list is authoritative for removals. */
static void update_members(struct primary_conn *link, const struct node_socket *sock, const struct hello_reply *reply)
{
    if (link->mode == CONNECT_ANY_NODE || link->tunnel)
        return;
    nodes_add_members(&link->nodes, reply->members);
    if (!reply->identity.is_replica)
        prune_nodes(link, sock->node, reply->members);
    link->in_shard = reply->members.len || link->nodes.count > 1;
}

/* Tries the target of a redirect immediately. A target that has already failed in this round waits for its backoff,
 * because two nodes may redirect to each other. */
static void follow_redirect(struct primary_conn *link, struct bytes primary)
{
    struct client_node *node = link->tunnel ? NULL : nodes_add(&link->nodes, primary, NODE_REDIRECT);
    if (link->address.by_sentinels && link->up && node == link->up->node)
        return; /* the node may only be slow, and the sentinels will replace it if it is down */
    if (node && !node->is_dialing && !node->failed)
        node->due_ms = primary_conn_now_ms(link);
}

/* Tries a sentinel's primary immediately, even after a failure. No node redirects to a sentinel, so this cannot
 * loop. */
static void follow_sentinel(struct primary_conn *link, struct client_node *sentinel, struct bytes primary)
{
    struct client_node *node = nodes_add(&link->nodes, primary, NODE_REDIRECT);
    uint64_t hash = XXH3_64bits(primary.data, primary.len);
    bool has_changed = hash != sentinel->primary_hash;
    sentinel->primary_hash = hash;
    if (!node || node->is_sentinel || (link->up && node == link->up->node))
        return;
    if (has_changed)
        dial_cancel_stale(link, node);
    if (!node->is_dialing)
        node->due_ms = primary_conn_now_ms(link);
}

/* --- connecting and disconnecting --- */

/* Reports the loss of the current connection, and closes it if it is still open. */
static void drop_connection(struct primary_conn *link, int code)
{
    struct node_socket *sock = link->up;
    struct client_node *node;
    TAILQ_FOREACH(node, &link->nodes.list, list)
        node->state = NODE_UNKNOWN;
    link->up = NULL;
    link->health.check_due_ms = 0;
    link->expects_reply = false;
    link->events->on_down(link, code, true, false);
    if (sock->node)
        dial_close_socket(sock, code);
}

/* Drops the current connection and starts a new round of attempts. */
static void reconnect(struct primary_conn *link, int code)
{
    int64_t now_ms = primary_conn_now_ms(link);
    if (link->has_reply || now_ms - link->up_ms >= FAST_RETRY_PERIOD_MS)
        link->fast_retry_until_ms = now_ms + FAST_RETRY_PERIOD_MS;
    dial_restart_all(link);
    link->has_reply = false;
    drop_connection(link, code);
    primary_conn_step(link);
}

/* Makes the selected socket the current connection. Its hello is complete, including any session. */
static void establish(struct primary_conn *link, struct node_socket *sock)
{
    const struct hello_reply *reply = &sock->reply;
    sock->state = SOCKET_UP;
    link->selected = NULL;
    link->up = sock;
    dial_stop_all(link, NULL);
    link->up_ms = primary_conn_now_ms(link);
    link->was_up = true;
    link->server = reply->identity;
    link->failures = link->pings = 0;
    link->is_polling = false;
    link->hello_sent_ms = sock->hello_sent_ms;
    link->lease_ms = sock->hello.wants_lease ? reply->lease_ms : 0;
    link->session = sock->hello.wants_session ? reply->session : 0;
    link->resumed = sock->hello.wants_session && reply->resumed;
    link->restarted = reply->restarted;
    link->supports_round = sock->hello.wants_session && reply->supports_round;
    link->supports_traverse = reply->supports_traverse;
    link->supports_value = reply->supports_value;
    link->supports_descendants = reply->supports_descendants;
    link->supports_min_size = reply->supports_min_size;
    link->supports_spread = reply->supports_spread;
    link->has_fencing = reply->has_fencing;
    link->poll_due_ms = link->up_ms + members_interval_ms(link);
    link->health.is_suspect = false;
    if (primary_conn_holds_leases(link))
        primary_conn_expect_reply(link);
    check_lease(link);
    link->events->on_up(link);
}

/* Cancels all other attempts, and requests the session if the first hello did not. */
static void select_candidate(struct primary_conn *link, struct node_socket *selected)
{
    link->select_due_ms = 0;
    link->selected = selected;
    dial_stop_all(link, selected);
    if (link->up) {
        link->health.stall.replacements++;
        snprintf(link->last_error, sizeof link->last_error, "unresponsive, and another node is the primary now");
        drop_connection(link, -ETIMEDOUT);
    }
    if (link->closing)
        return;
    if (!selected->reply.identity.in_shard)
        update_members(link, selected, &selected->reply);
    const struct identity *identity = &selected->reply.identity;
    bool wants_session = link->wants_session || (link->wants_shard_session && (link->in_shard || identity->cluster));
    if (!wants_session || identity->is_proxy || selected->hello.wants_session) {
        establish(link, selected);
        return;
    }
    selected->node->due_ms = primary_conn_now_ms(link) + CLIENT_CONNECT_MS;
    link->selected_due_ms = link->in_shard ? primary_conn_now_ms(link) + link->health.interval_ms : 0;
    int rc = dial_send_hello(selected, true, false);
    if (rc < 0)
        dial_fail(selected, -ECONNREFUSED, false, uv_strerror(rc));
}

/* Returns whether an attempt that is in flight or due may still find a candidate. */
static bool is_searching(const struct primary_conn *link)
{
    const struct client_node *node;
    const struct node_socket *sock;
    TAILQ_FOREACH(node, &link->nodes.list, list)
        if (node->is_dialing ? !node->sockets : node->due_ms <= primary_conn_now_ms(link))
            return true;
    TAILQ_FOREACH(sock, &link->sockets, list)
        if (sock->state == SOCKET_CONNECTING || sock->state == SOCKET_HELLO_SENT)
            return true;
    return false;
}

static enum identity_result check_identity(const struct node_socket *sock)
{
    const struct primary_conn *link = sock->link;
    if (link->mode == CONNECT_ANY_NODE)
        return IDENTITY_MEMBER;
    /* Sentinels and the slot map may point to a single-node shard, whose former address may be another shard's now. */
    bool is_named = (link->address.by_sentinels || sock->node->is_whole_shard) && sock->reply.identity.cluster;
    return identity_check(&link->server, &sock->reply.identity,
                          !is_named && nodes_have_shard(&link->nodes, sock->node));
}

static const char *owner_rejection(const struct primary_conn *link, const struct identity *candidate)
{
    return link->events->check_node ? link->events->check_node(link, candidate) : NULL;
}

/* Returns whether the given nodes decide which store the client uses (store_vote.h). */
static bool uses_votes(const struct primary_conn *link)
{
    return !link->server.shard && !link->server.cluster && !link->checks_store && !link->tunnel &&
           link->mode != CONNECT_ANY_NODE;
}

static const char *rejection_reason(const struct node_socket *sock)
{
    const char *reason = identity_check_error(check_identity(sock));
    if (!reason && uses_votes(sock->link) && !store_vote_allows(&sock->link->nodes, &sock->reply.identity))
        reason = "belongs to another store than the other nodes; its address may have been reused";
    return reason ? reason : owner_rejection(sock->link, &sock->reply.identity);
}

/* Returns whether `other` has replaced `selected` as the primary. A deposed primary may still report itself as primary,
 * so epochs decide. If `other` reports no epoch, it wins because it is responsive. */
static bool is_successor(const struct identity *other, const struct identity *selected)
{
    return !other->is_replica && other->node != selected->node && (!other->epoch || other->epoch > selected->epoch);
}

/* Returns whether this candidate may replace the current connection. */
static bool can_replace(const struct node_socket *sock)
{
    const struct primary_conn *link = sock->link;
    const struct identity *candidate = &sock->reply.identity, *current = &link->server;
    if (is_successor(candidate, current))
        return true;
    if (candidate->lacks_lease || (!candidate->is_replica && candidate->epoch && candidate->epoch < current->epoch))
        return false;
    struct in_flight in_flight = link->events->in_flight ? link->events->in_flight(link) : (struct in_flight){0};
    return responsiveness_awaits_ping(&link->health) && !conn_is_transferring(&link->up->conn) &&
           stall_allows_reconnect(&link->health.stall, &in_flight, primary_conn_now_ms(link));
}

/* Fails the candidates of another store (which later replies may reveal), and those that can_replace rejects. */
static void reject_candidates(struct primary_conn *link)
{
    for (struct node_socket *sock = TAILQ_FIRST(&link->sockets), *next; sock; sock = next) {
        const char *reason = sock->state == SOCKET_CANDIDATE ? rejection_reason(sock) : NULL;
        next = TAILQ_NEXT(sock, list);
        if (reason)
            dial_fail(sock, -EXDEV, false, reason);
        else if (sock->state == SOCKET_CANDIDATE && link->up && !can_replace(sock))
            dial_fail(sock, KV_MOVED, false, "not a newer primary");
    }
}

/* Returns how long to wait for better candidates before selecting this one. */
static int64_t select_delay_ms(const struct node_socket *sock)
{
    if (check_identity(sock) == IDENTITY_FALLBACK && !sock->reply.identity.is_proxy && !sock->link->tunnel)
        return FALLBACK_MS;
    bool has_preferred_role = sock->reply.identity.is_replica == (sock->link->mode == CONNECT_REPLICA);
    if (uses_votes(sock->link) && store_vote_is_open(&sock->link->nodes, &sock->reply.identity))
        return PREFERENCE_WAIT_MS - has_preferred_role; /* select_best prefers the shortest delay */
    if (sock->reply.identity.lacks_lease && needs_lease(sock->link) &&
        !(sock->link->server.epoch && sock->reply.identity.epoch > sock->link->server.epoch))
        return PREFERENCE_WAIT_MS;
    return has_preferred_role ? 0 : PREFERENCE_WAIT_MS;
}

/* Selects the best candidate. If it is not of the preferred kind, the other nodes get a moment to reply. */
static void select_best(struct primary_conn *link)
{
    struct node_socket *sock, *best = NULL;
    reject_candidates(link);
    TAILQ_FOREACH(sock, &link->sockets, list)
        if (sock->state == SOCKET_CANDIDATE && (!best || select_delay_ms(sock) < select_delay_ms(best)))
            best = sock;
    bool is_due = link->select_due_ms && primary_conn_now_ms(link) >= link->select_due_ms;
    if (!best)
        link->select_due_ms = 0;
    else if (!select_delay_ms(best) || is_due || !is_searching(link))
        select_candidate(link, best);
    else if (!link->select_due_ms)
        link->select_due_ms = primary_conn_now_ms(link) + select_delay_ms(best);
}

/* Abandons the selected node if another node has become the primary before it replied. */
static void recheck_selected(struct primary_conn *link)
{
    const struct node_socket *sock;
    TAILQ_FOREACH(sock, &link->sockets, list)
        if (sock->state == SOCKET_CANDIDATE && check_identity(sock) == IDENTITY_MEMBER && !rejection_reason(sock) &&
            is_successor(&sock->reply.identity, &link->selected->reply.identity)) {
            dial_fail(link->selected, -ETIMEDOUT, false, "unresponsive, and another node is the primary now");
            return;
        }
}

/* Reports that every node has failed, and starts a new round. */
static void report_failure(struct primary_conn *link)
{
    struct connect_failure failure;
    struct client_node *node;
    nodes_summarize_failure(&link->nodes, link->was_up, &failure);
    memcpy(link->last_error, failure.reason, sizeof link->last_error);
    link->failures++;
    for (struct client_node *next = TAILQ_FIRST(&link->nodes.list); (node = next);) {
        next = TAILQ_NEXT(node, list);
        node->failed = false;
        if (node->origin == NODE_REDIRECT && !node->is_dialing)
            remove_node(link, node);
    }
    link->events->on_down(link, failure.code, false, failure.rejected);
}

/* --- polling the member list --- */

/* Sends `hello` again to get the current member list. */
static void poll_members(struct primary_conn *link)
{
    const struct hello hello = {.from_replica = link->up->hello.from_replica};
    link->poll_due_ms = primary_conn_now_ms(link) + members_interval_ms(link);
    if (link->is_polling || hello_encode(&link->up->conn.out, &hello) < 0)
        return;
    link->is_polling = true;
    conn_flush_soon(&link->up->conn);
}

void primary_conn_refresh(struct primary_conn *link)
{
    if (link->mode != CONNECT_ANY_NODE && primary_conn_now_ms(link) >= link->poll_due_ms)
        poll_members(link);
}

void primary_conn_query_identity(struct primary_conn *link)
{
    if (link->up && link->is_polling)
        link->repeats_poll = true; /* the outstanding reply may predate the reason for this query */
    else if (link->up)
        poll_members(link);
}

void primary_conn_expect_reply(struct primary_conn *link)
{
    bool starts_checks = link->in_shard && !link->health.check_due_ms;
    primary_conn_refresh(link);
    if (link->mode == CONNECT_ANY_NODE || (link->expects_reply && !starts_checks))
        return;
    link->expects_reply = true;
    if (starts_checks)
        responsiveness_start(&link->health, primary_conn_now_ms(link));
    timer_set(link);
}

/* --- acting on an unresponsive or deposed primary --- */

enum { PROBE_TIMEOUT_MS = 2000 };

static void ping(struct primary_conn *link)
{
    const struct kv_request request = {.op = KV_OP_PING};
    if (!link->pings)
        link->pinged_ms = primary_conn_now_ms(link);
    if (encode_request(&link->up->conn.out, PING_ID, &request) == 0)
        link->pings++;
    conn_flush_soon(&link->up->conn);
}

bool primary_conn_probe(struct primary_conn *link)
{
    if (!primary_conn_is_up(link))
        return false;
    if (!link->pings)
        ping(link);
    return primary_conn_now_ms(link) - link->pinged_ms < PROBE_TIMEOUT_MS || conn_is_transferring(&link->up->conn);
}

static void poll_other_nodes(struct primary_conn *link)
{
    struct client_node *node;
    if (link->tunnel && link->nodes.count == 1)
        nodes_duplicate_first(&link->nodes);
    link->fast_retry_until_ms = primary_conn_now_ms(link) + FAST_RETRY_PERIOD_MS;
    TAILQ_FOREACH(node, &link->nodes.list, list)
        if (node != link->up->node || link->address.by_sentinels) /* node_recheck detects a changed address */
            node->due_ms = primary_conn_now_ms(link);
}

/* While the primary lacks its lease, the other members are polled too: one of them may have replaced it. */
static void check_lease(struct primary_conn *link)
{
    if (!link->server.lacks_lease || !needs_lease(link) || !link->in_shard)
        return;
    primary_conn_expect_reply(link);
    if (link->health.is_suspect)
        return;
    link->poll_due_ms = primary_conn_now_ms(link) + LEASE_POLL_MS;
    link->health.is_suspect = true;
    poll_other_nodes(link);
    timer_set(link);
}

static bool is_waiting(const struct primary_conn *link)
{
    return (link->up && link->server.lacks_lease) || link->events->is_waiting(link);
}

static void check_responsive(struct primary_conn *link)
{
    const struct responsiveness_input input = {
        .is_waiting = is_waiting(link),
        .is_transferring = !link->health.has_received && conn_is_transferring(&link->up->conn),
        .holds_leases = primary_conn_holds_leases(link),
        .lacks_lease = link->server.lacks_lease,
    };
    struct responsiveness_actions actions = responsiveness_check(&link->health, &input, primary_conn_now_ms(link));
    if (actions.start_polling)
        poll_other_nodes(link);
    if (actions.stop_polling)
        dial_stop_all(link, NULL);
    if (actions.ping)
        ping(link);
}

/* --- the state machine --- */

static void timer_set(struct primary_conn *link)
{
    int64_t due_ms = INT64_MAX;
    const struct client_node *node;
    TAILQ_FOREACH(node, &link->nodes.list, list)
        due_ms = node->due_ms < due_ms ? node->due_ms : due_ms;
    if (link->select_due_ms && link->select_due_ms < due_ms)
        due_ms = link->select_due_ms;
    if (link->health.check_due_ms && link->health.check_due_ms < due_ms)
        due_ms = link->health.check_due_ms;
    if (link->selected && link->selected_due_ms && link->selected_due_ms < due_ms)
        due_ms = link->selected_due_ms;
    if (link->expects_reply && link->poll_due_ms < due_ms)
        due_ms = link->poll_due_ms;
    int64_t left_ms = due_ms - primary_conn_now_ms(link);
    if (due_ms == INT64_MAX)
        uv_timer_stop(&link->timer);
    else
        uv_timer_start(&link->timer, on_timer, left_ms > 0 ? (uint64_t)left_ms : 0, 0);
}

void primary_conn_step(struct primary_conn *link)
{
    if (!link->closing && link->selected)
        recheck_selected(link);
    if (!link->closing && !link->selected)
        select_best(link);
    if (!link->closing && !link->selected && !link->up && nodes_all_failed(&link->nodes))
        report_failure(link);
    if (!link->closing)
        timer_set(link);
}

static void on_timer(uv_timer_t *timer)
{
    struct primary_conn *link = timer->data;
    struct client_node *node;
    TAILQ_FOREACH(node, &link->nodes.list, list) {
        if (node->due_ms > primary_conn_now_ms(link))
            continue;
        if (node->is_dialing)
            dial_time_out(link, node);
        else
            dial_start(link, node);
    }
    if (link->selected && link->selected_due_ms && link->selected_due_ms <= primary_conn_now_ms(link)) {
        link->selected_due_ms = 0;
        dial_resume_all(link);
    }
    if (link->health.check_due_ms && link->health.check_due_ms <= primary_conn_now_ms(link))
        check_responsive(link);
    link->expects_reply = link->expects_reply && is_waiting(link);
    if (link->expects_reply)
        primary_conn_refresh(link);
    primary_conn_step(link);
}

/* --- messages --- */

/* Handles a `hello` that the node rejected. */
static void handle_rejection(struct node_socket *sock, const struct hello_reply *reply)
{
    struct primary_conn *link = sock->link;
    if (reply->error == KV_MOVED && link->mode != CONNECT_ANY_NODE)
        follow_redirect(link, reply->primary);
    if (reply->is_loading) /* the node is healthy and will be ready soon, so keep the backoff short */
        sock->node->backoff_ms = CLIENT_BACKOFF_FIRST_MS * 2;
    dial_rejected(sock, reply);
}

static enum node_state state_of(const struct hello_reply *reply)
{
    if (reply->error == KV_MOVED)
        return reply->is_unavailable ? NODE_UNAVAILABLE : NODE_NOT_PRIMARY;
    if (reply->is_waiting)
        return NODE_WAITING;
    if (reply->error == KV_LOADING)
        return NODE_LOADING;
    return reply->identity.in_shard ? NODE_IN_SHARD : NODE_UNKNOWN;
}

static void on_sentinel(struct node_socket *sock, const struct message *message)
{
    struct primary_conn *link = sock->link;
    struct hello_reply reply;
    hello_decode_sentinel(link->group.decoder, message, link->address.monitor, &reply);
    sock->node->state = state_of(&reply);
    if (reply.error == KV_MOVED && reply.primary.len)
        store_vote_record(&link->nodes, sock->node, &reply.identity, (struct bytes){0});
    if (reply.error == KV_MOVED)
        follow_sentinel(link, sock->node, reply.primary);
    if (!link->was_up && !link->failures) /* for a request that times out before the first round ends */
        memcpy(link->last_error, reply.reason, sizeof link->last_error);
    dial_rejected(sock, &reply);
    primary_conn_step(link);
}

/* A redirect contains only an address. Before a new client follows it, the client queries the node's store id with a
 * hello that a replica accepts. Returns whether that query was sent. */
static bool query_store(struct node_socket *sock, const struct hello_reply *redirect)
{
    if (!uses_votes(sock->link) || !sock->node->given_bit || sock->hello.from_replica || sock == sock->link->selected)
        return false;
    sock->reply = *redirect;
    snprintf(sock->redirect, sizeof sock->redirect, "%.*s", (int)redirect->primary.len,
             redirect->primary.len ? redirect->primary.data : "");
    sock->is_identifying = dial_send_hello(sock, false, true) == 0;
    return sock->is_identifying;
}

static void on_identified(struct node_socket *sock, const struct message *message)
{
    struct primary_conn *link = sock->link;
    struct hello_reply reply;
    hello_decode(link->group.decoder, message, true, &reply);
    store_vote_record(&link->nodes, sock->node, &reply.identity, reply.members);
    sock->is_identifying = false;
    sock->reply.primary = bytes_of(sock->redirect);
    handle_rejection(sock, &sock->reply);
    primary_conn_step(link);
}

static void on_hello_reply(struct node_socket *sock, const struct message *message)
{
    struct primary_conn *link = sock->link;
    struct hello_reply reply;
    hello_decode(link->group.decoder, message, link->while_loading, &reply);
    if (!reply.error)
        store_vote_record(&link->nodes, sock->node, &reply.identity, reply.members);
    else if (reply.error == KV_MOVED)
        sock->node->state = state_of(&reply);
    if (reply.error == KV_MOVED && query_store(sock, &reply)) {
        link->in_shard = true;
        return;
    }
    if (reply.is_waiting && link->mode == CONNECT_PRIMARY && !link->while_waiting && !sock->hello.wants_session)
        reply.error = KV_MOVED; /* so that a request that times out reports the reason */
    link->in_shard |= reply.error == KV_MOVED || reply.is_waiting;
    sock->node->state = state_of(&reply);
    bool repeats_hello = reply.error == KV_MOVED && link->mode == CONNECT_ANY_NODE && !sock->hello.from_replica;
    if (repeats_hello && dial_send_hello(sock, false, true) == 0)
        return;
    if (reply.error) {
        handle_rejection(sock, &reply);
    } else {
        sock->reply = reply;
        if (reply.identity.in_shard && !rejection_reason(sock))
            update_members(link, sock, &reply);
        sock->reply.members = sock->reply.primary = (struct bytes){0};
        sock->state = SOCKET_CANDIDATE;
        if (link->selected == sock)
            establish(link, sock);
    }
    primary_conn_step(link);
}

/* Handles the reply to poll_members: the member list, or MOVED if the node is no longer the primary. */
static void on_members(struct primary_conn *link, const struct message *message)
{
    struct hello_reply reply;
    link->is_polling = false;
    hello_decode(link->group.decoder, message, true, &reply);
    if (reply.error == KV_MOVED)
        primary_conn_redirect(link, reply.primary);
    if (reply.error)
        return;
    const char *reason = owner_rejection(link, &reply.identity);
    if (reason) {
        primary_conn_break(link, -EXDEV, "%s", reason);
        return;
    }
    link->server = reply.identity;
    update_members(link, link->up, &reply);
    if (link->repeats_poll)
        poll_members(link);
    link->repeats_poll = false;
    if (!link->health.is_suspect)
        dial_stop_all(link, NULL);
    if (link->expects_reply && link->events->is_waiting(link))
        primary_conn_expect_reply(link); /* the node may have joined a shard, where responsiveness is checked */
    check_lease(link);
    if (link->events->on_identity)
        link->events->on_identity(link);
}

static void on_socket_message(struct conn *conn, const struct message *message)
{
    struct node_socket *sock = conn->owner;
    struct primary_conn *link = sock->link;
    CHECK(sock->node); /* a closed connection delivers no more messages */
    if (sock->state == SOCKET_IDLE) {
        dial_close_socket(sock, -EPROTO);
        return;
    }
    if (sock->node->is_sentinel) {
        on_sentinel(sock, message);
        return;
    }
    if (sock->is_identifying) {
        on_identified(sock, message);
        return;
    }
    if (sock != link->up) {
        on_hello_reply(sock, message);
        return;
    }
    link->health.has_received = true;
    if (link->tunnel && link->health.is_suspect &&
        responsiveness_clear_suspect(&link->health, link->server.lacks_lease))
        dial_stop_all(link, NULL); /* the second connection may lead to the same node, which was only slow */
    if (link->pings && message->type == MESSAGE_RESPONSE && message->id == PING_ID) {
        link->pings--;
        link->pinged_ms = primary_conn_now_ms(link);
    } else if (link->is_polling && message->type == MESSAGE_RESPONSE && message->id == HELLO_ID) {
        on_members(link, message);
    } else {
        link->events->on_message(link, message);
    }
}

static void on_socket_close(struct conn *conn, int error)
{
    struct node_socket *sock = conn->owner;
    struct primary_conn *link = sock->link;
    bool is_garbage = error == -EPROTO || error == -E2BIG;
    int code = is_garbage ? -EPROTO : -ECONNRESET;
    const char *reason = "the server closed the connection";
    if (error == KV_TLS || (!error && conn_error_text(conn, 0)))
        reason = conn_error_text(conn, error);
    else if (sock->node && error && !is_garbage)
        reason = uv_strerror(error);
    if (sock == link->up) {
        snprintf(link->last_error, sizeof link->last_error, "%s",
                 is_garbage ? "the server sent invalid MessagePack-RPC" : reason);
        reconnect(link, code);
    } else if (sock->node && sock->state == SOCKET_IDLE) {
        dial_close_socket(sock, code);
    } else if (sock->node) {
        if (is_garbage || error == KV_TLS)
            dial_fail(sock, is_garbage ? code : error, true, is_garbage ? "the peer is not a kvfs store" : reason);
        else
            dial_closed(sock, reason);
        primary_conn_step(link);
    }
    free(sock);
    primary_conn_unref(link);
}

const struct conn_handler primary_conn_handler = {.on_message = on_socket_message, .on_close = on_socket_close};

/* --- public ------------------------------------------------------------------------------------------------ */

int primary_conn_start(struct primary_conn *link, uv_loop_t *loop, const struct address *address, const char *name,
                       const struct primary_conn_events *events, void *owner)
{
    CHECK(address->kind == ADDRESS_TCP || address->kind == ADDRESS_UNIX);
    CHECK(address->is_secure == (address->login.tls != NULL));
    *link = (struct primary_conn){.loop = loop, .events = events, .owner = owner, .address = *address};
    TAILQ_INIT(&link->sockets);
    TAILQ_INIT(&link->idle);
    link->name = name ? strdup(name) : NULL;
    int rc = name && !link->name ? -ENOMEM : nodes_init(&link->nodes, address);
    if (rc == 0)
        rc = conn_group_init(&link->group, loop);
    if (rc < 0) {
        nodes_close(&link->nodes);
        free(link->name);
        return rc;
    }
    link->in_shard = link->nodes.count > 1 || address->by_sentinels;
    link->health.interval_ms = address->by_sentinels ? PING_AFTER_SENTINEL_MS : PING_AFTER_MS;
    link->fast_retry_until_ms = primary_conn_now_ms(link) + FAST_RETRY_PERIOD_MS;
    uv_timer_init(loop, &link->timer);
    link->timer.data = link;
    primary_conn_ref(link);
    timer_set(link);
    return 0;
}

void primary_conn_inherit(struct primary_conn *link, const struct primary_conn *from)
{
    const struct identity *server = from ? &from->server : NULL;
    if (!server || from->tunnel || link->tunnel || (!server->shard && !server->cluster))
        return;
    link->server = (struct identity){.node = server->node, .cluster = server->cluster};
    if (!server->cluster) { /* in a cluster any shard leads to the others */
        link->server.in_shard = true;
        link->server.shard = server->shard;
    }
    nodes_copy_members(&link->nodes, &from->nodes);
    link->in_shard |= link->nodes.count > 1;
}

struct conn *primary_conn_socket(struct primary_conn *link)
{
    CHECK(link->up);
    return &link->up->conn;
}

bool primary_conn_node(const struct primary_conn *link, struct address_node *ret_node)
{
    if (!link->up || !link->up->node->at.host[0])
        return false;
    *ret_node = link->up->node->at;
    return true;
}

bool primary_conn_is_transferring(const struct primary_conn *link)
{
    return link->up && conn_is_transferring(&link->up->conn);
}

void primary_conn_break(struct primary_conn *link, int code, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(link->last_error, sizeof link->last_error, format, args);
    va_end(args);
    reconnect(link, code);
}

void primary_conn_redirect(struct primary_conn *link, struct bytes primary)
{
    link->in_shard = true;
    if (!link->tunnel)
        nodes_add(&link->nodes, primary, NODE_REDIRECT);
    primary_conn_break(link, KV_MOVED, "no longer the primary");
}

void primary_conn_add_members(struct primary_conn *link, struct bytes members)
{
    unsigned count = link->nodes.count;
    struct client_node *node;
    if (link->closing)
        return;
    if (!link->up || link->health.is_suspect) /* otherwise the current node's list is authoritative */
        nodes_add_members(&link->nodes, members);
    TAILQ_FOREACH(node, &link->nodes.list, list)
        node->is_whole_shard = nodes_is_listed(node, members) && !memchr(members.data, ' ', members.len);
    if (link->nodes.count > count)
        timer_set(link);
}

static void on_timer_closed(uv_handle_t *handle) { primary_conn_unref(handle->data); }

void primary_conn_close(struct primary_conn *link)
{
    struct node_socket *sock;
    struct client_node *node;
    CHECK(!link->closing);
    link->closing = true;
    link->up = NULL;
    while ((sock = TAILQ_FIRST(&link->sockets)))
        dial_close_socket(sock, 0);
    while ((node = TAILQ_FIRST(&link->nodes.list)))
        remove_node(link, node);
    uv_close((uv_handle_t *)&link->timer, on_timer_closed);
}
