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
    SETTLE_MS = 100,   /* a client that prefers another kind of node waits so long for one */
    FALLBACK_MS = 250, /* and so long for a member of a shard before it takes a node outside */
    SILENT_MS = 250,   /* after this silence a node of a shard gets a ping, and after as much again others are asked */
    SILENT_WATCHED_MS = 100, /* the same where sentinels may replace it soon */
    LEASE_POLL_MS = 500,     /* interval of `hello` to a primary, whose reply says whether it holds its lease */
};

static int64_t silent_ms(const struct uplink *uplink)
{
    return uplink->address.by_sentinels ? SILENT_WATCHED_MS : SILENT_MS;
}

static bool needs_lease(const struct uplink *uplink)
{
    return uplink->events->awaits && uplink->serves != UPLINK_ANYBODY;
}

/* A client with leases needs no poll: it sends heartbeats all the time, and these wait for the primary's lease. */
static int64_t members_interval_ms(const struct uplink *uplink)
{
    bool polls_lease = uplink->served.in_shard && !uplink->served.is_replica && !uplink->lease_ms;
    return polls_lease || uplink->served.lacks_lease ? LEASE_POLL_MS : CLIENT_MEMBERS_MS;
}

static void on_timer(uv_timer_t *timer);
static void timer_set(struct uplink *uplink);
static void check_lease(struct uplink *uplink);

void uplink_closed(struct uplink *uplink)
{
    CHECK(uplink->open > 0);
    if (--uplink->open > 0)
        return;
    conn_hub_close(&uplink->hub);
    free(uplink->name);
    uplink->events->on_closed(uplink);
}

/* --- the list of nodes --------------------------------------------------------------------------------------- */

static void node_forget(struct uplink *uplink, struct client_node *node)
{
    attempt_cancel(uplink, node, -ECANCELED);
    nodes_remove(&uplink->nodes, node);
    free(node);
}

/* Forgets the nodes that the user did not give and that `members` leaves out, except the one that serves us. */
static void nodes_forget(struct uplink *uplink, const struct client_node *serving, struct bytes members)
{
    for (struct client_node *node = TAILQ_FIRST(&uplink->nodes.list), *next; node; node = next) {
        next = TAILQ_NEXT(node, list);
        if (node != serving && node->origin != NODE_GIVEN && !nodes_named_in(node, members))
            node_forget(uplink, node);
    }
}

/* A node has told who belongs to its shard. Only the primary knows who no longer does. */
static void learn(struct uplink *uplink, const struct line *line, const struct welcome *welcome)
{
    if (uplink->serves == UPLINK_ANYBODY || uplink->tunnel)
        return;
    nodes_meet_all(&uplink->nodes, welcome->members);
    if (!welcome->identity.is_replica)
        nodes_forget(uplink, line->node, welcome->members);
    uplink->in_shard = welcome->members.len || uplink->nodes.count > 1;
}

/* A node has named the primary. If that has failed in this round its turn comes again: two nodes may name each
 * other. */
static void follow(struct uplink *uplink, struct bytes primary)
{
    struct client_node *node = uplink->tunnel ? NULL : nodes_meet(&uplink->nodes, primary, NODE_NAMED);
    if (uplink->address.by_sentinels && uplink->up && node == uplink->up->node)
        return; /* it may only be slow, and the sentinels will replace it if it is gone */
    if (node && !node->trying && !node->failed)
        node->due_ms = uplink_now_ms(uplink);
}

/* A sentinel has answered. Its primary is tried at once, also if that has failed in this round: nobody names sentinels,
 * so this makes no circle. */
static void follow_sentinel(struct uplink *uplink, struct client_node *sentinel, struct bytes primary)
{
    struct client_node *node = nodes_meet(&uplink->nodes, primary, NODE_NAMED);
    uint64_t hash = XXH3_64bits(primary.data, primary.len);
    bool is_news = hash != sentinel->named_hash;
    sentinel->named_hash = hash;
    if (!node || node->is_sentinel || (uplink->up && node == uplink->up->node))
        return;
    if (is_news)
        attempt_renew(uplink, node);
    if (!node->trying)
        node->due_ms = uplink_now_ms(uplink);
}

/* --- up and down -------------------------------------------------------------------------------------------- */

/* Gives up the connection that serves us, if it is not gone already. */
static void let_down(struct uplink *uplink, int code)
{
    struct line *line = uplink->up;
    struct client_node *node;
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        node->standing = NODE_UNKNOWN;
    uplink->up = NULL;
    uplink->watch_ms = 0;
    uplink->expects = false;
    uplink->events->on_down(uplink, code, true, false);
    if (line->node)
        line_drop(line, code);
}

/* The connection that served us broke, or is to be broken: looks for a node anew. */
static void lost(struct uplink *uplink, int code)
{
    int64_t now_ms = uplink_now_ms(uplink);
    if (uplink->proved || now_ms - uplink->up_ms >= HURRY_FOR_MS)
        uplink->hurry_until_ms = now_ms + HURRY_FOR_MS;
    attempts_restart(uplink);
    uplink->proved = false;
    let_down(uplink, code);
    uplink_settle(uplink);
}

/* The node is willing and has all it is asked for: it serves us from now on. */
static void serve(struct uplink *uplink, struct line *line)
{
    const struct welcome *welcome = &line->welcome;
    line->state = LINE_UP;
    uplink->chosen = NULL;
    uplink->up = line;
    attempts_stop(uplink, NULL);
    uplink->up_ms = uplink_now_ms(uplink);
    uplink->was_up = true;
    uplink->served = welcome->identity;
    uplink->failures = uplink->pings = 0;
    uplink->asks_members = false;
    uplink->hello_sent_ms = line->hello_sent_ms;
    uplink->lease_ms = line->hello.wants_lease ? welcome->lease_ms : 0;
    uplink->session = line->hello.wants_session ? welcome->session : 0;
    uplink->resumed = line->hello.wants_session && welcome->resumed;
    uplink->restarted = welcome->restarted;
    uplink->takes_rounds = line->hello.wants_session && welcome->takes_rounds;
    uplink->takes_traverse = welcome->takes_traverse;
    uplink->has_fencing = welcome->has_fencing;
    uplink->members_ms = uplink->up_ms + members_interval_ms(uplink);
    uplink->doubted = false;
    if (uplink_stands_by(uplink))
        uplink_expect(uplink);
    check_lease(uplink);
    uplink->events->on_up(uplink);
}

/* Ends all other attempts, and begins the session if this node does not have it yet. */
static void choose(struct uplink *uplink, struct line *chosen)
{
    uplink->settle_ms = 0;
    uplink->chosen = chosen;
    attempts_stop(uplink, chosen);
    if (uplink->up) {
        uplink->stall.replacements++;
        snprintf(uplink->why, sizeof uplink->why, "it is silent, and another node is the primary now");
        let_down(uplink, -ETIMEDOUT);
    }
    if (uplink->closing)
        return;
    if (!chosen->welcome.identity.in_shard)
        learn(uplink, chosen, &chosen->welcome);
    const struct identity *identity = &chosen->welcome.identity;
    bool wants_session =
        uplink->wants_session || (uplink->wants_shard_session && (uplink->in_shard || identity->cluster));
    if (!wants_session || identity->is_proxy || chosen->hello.wants_session) {
        serve(uplink, chosen);
        return;
    }
    chosen->node->due_ms = uplink_now_ms(uplink) + CLIENT_CONNECT_MS;
    uplink->chosen_ms = uplink->in_shard ? uplink_now_ms(uplink) + silent_ms(uplink) : 0;
    int rc = line_greet(chosen, true, false);
    if (rc < 0)
        attempt_fail(chosen, -ECONNREFUSED, false, uv_strerror(rc));
}

/* May an attempt that is under way, or about to begin, still find a node? */
static bool is_searching(const struct uplink *uplink)
{
    const struct client_node *node;
    const struct line *line;
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        if (node->trying ? !node->lines : node->due_ms <= uplink_now_ms(uplink))
            return true;
    TAILQ_FOREACH(line, &uplink->lines, list)
        if (line->state == LINE_CONNECTING || line->state == LINE_GREETING)
            return true;
    return false;
}

static enum affinity affinity_of(const struct line *line)
{
    const struct uplink *uplink = line->uplink;
    if (uplink->serves == UPLINK_ANYBODY)
        return AFFINITY_MEMBER;
    /* Sentinels and the slot map also name a shard that is one node. Another shard may have its former address. */
    bool is_named = (uplink->address.by_sentinels || line->node->is_whole_shard) && line->welcome.identity.cluster;
    return affinity_judge(&uplink->served, &line->welcome.identity,
                          !is_named && nodes_shard_nearby(&uplink->nodes, line->node));
}

static const char *owner_refusal(const struct uplink *uplink, const struct identity *willing)
{
    return uplink->events->refusal ? uplink->events->refusal(uplink, willing) : NULL;
}

/* Returns whether the given nodes decide which store the client uses (store_vote.h). */
static bool takes_votes(const struct uplink *uplink)
{
    return !uplink->served.shard && !uplink->served.cluster && !uplink->checks_store && !uplink->tunnel &&
           uplink->serves != UPLINK_ANYBODY;
}

static const char *refusal_of(const struct line *line)
{
    const char *why = affinity_refusal(affinity_of(line));
    if (!why && takes_votes(line->uplink) && !store_vote_allows(&line->uplink->nodes, &line->welcome.identity))
        why = "belongs to another store than the other nodes; its address may have been reused";
    return why ? why : owner_refusal(line->uplink, &line->welcome.identity);
}

/* A deposed primary may still call itself one. Without both epochs the node that answers is believed. */
static bool succeeds(const struct identity *other, const struct identity *chosen)
{
    return !other->is_replica && other->node != chosen->node && (!other->epoch || other->epoch > chosen->epoch);
}

/* May this willing node replace the connection that is up? */
static bool may_replace(const struct line *line)
{
    const struct uplink *uplink = line->uplink;
    const struct identity *willing = &line->welcome.identity, *served = &uplink->served;
    if (succeeds(willing, served))
        return true;
    if (willing->lacks_lease || (!willing->is_replica && willing->epoch && willing->epoch < served->epoch))
        return false;
    struct in_flight in_flight = uplink->events->in_flight ? uplink->events->in_flight(uplink) : (struct in_flight){0};
    return uplink->pinged && !uplink->heard && !conn_is_transferring(&uplink->up->conn) &&
           stall_allows_reconnect(&uplink->stall, &in_flight, uplink_now_ms(uplink));
}

/* Ends the attempts at willing nodes that have another store. That may turn out only by another node's answer. */
static void refuse_strangers(struct uplink *uplink)
{
    for (struct line *line = TAILQ_FIRST(&uplink->lines), *next; line; line = next) {
        const char *why = line->state == LINE_WILLING ? refusal_of(line) : NULL;
        next = TAILQ_NEXT(line, list);
        if (why)
            attempt_fail(line, -EXDEV, false, why);
        else if (line->state == LINE_WILLING && uplink->up && !may_replace(line))
            attempt_fail(line, KV_MOVED, false, "it is not a newer primary");
    }
}

/* How long other nodes may take to answer before this willing one is taken. */
static int64_t patience_ms(const struct line *line)
{
    if (affinity_of(line) == AFFINITY_FALLBACK && !line->welcome.identity.is_proxy && !line->uplink->tunnel)
        return FALLBACK_MS;
    bool has_preferred_role = line->welcome.identity.is_replica == (line->uplink->serves == UPLINK_READER);
    if (takes_votes(line->uplink) && store_vote_is_open(&line->uplink->nodes, &line->welcome.identity))
        return SETTLE_MS - has_preferred_role; /* pick takes the node with the shortest wait */
    if (line->welcome.identity.lacks_lease && needs_lease(line->uplink) &&
        !(line->uplink->served.epoch && line->welcome.identity.epoch > line->uplink->served.epoch))
        return SETTLE_MS;
    return has_preferred_role ? 0 : SETTLE_MS;
}

/* Takes the best willing node. If it is not of the kind that is preferred, others get a moment to answer. */
static void pick(struct uplink *uplink)
{
    struct line *line, *best = NULL;
    refuse_strangers(uplink);
    TAILQ_FOREACH(line, &uplink->lines, list)
        if (line->state == LINE_WILLING && (!best || patience_ms(line) < patience_ms(best)))
            best = line;
    bool settled = uplink->settle_ms && uplink_now_ms(uplink) >= uplink->settle_ms;
    if (!best)
        uplink->settle_ms = 0;
    else if (!patience_ms(best) || settled || !is_searching(uplink))
        choose(uplink, best);
    else if (!uplink->settle_ms)
        uplink->settle_ms = uplink_now_ms(uplink) + patience_ms(best);
}

/* Gives the chosen node up if another one has become the primary while it is silent. */
static void reconsider(struct uplink *uplink)
{
    const struct line *line;
    TAILQ_FOREACH(line, &uplink->lines, list)
        if (line->state == LINE_WILLING && affinity_of(line) == AFFINITY_MEMBER && !refusal_of(line) &&
            succeeds(&line->welcome.identity, &uplink->chosen->welcome.identity)) {
            attempt_fail(uplink->chosen, -ETIMEDOUT, false, "it is silent, and another node is the primary now");
            return;
        }
}

/* Every node has failed since the last report. */
static void report(struct uplink *uplink)
{
    struct verdict verdict;
    struct client_node *node;
    nodes_judge(&uplink->nodes, uplink->was_up, &verdict);
    memcpy(uplink->why, verdict.why, sizeof uplink->why);
    uplink->failures++;
    for (struct client_node *next = TAILQ_FIRST(&uplink->nodes.list); (node = next);) {
        next = TAILQ_NEXT(node, list);
        node->failed = false;
        if (node->origin == NODE_NAMED && !node->trying)
            node_forget(uplink, node);
    }
    uplink->events->on_down(uplink, verdict.code, false, verdict.refused);
}

/* --- silence ------------------------------------------------------------------------------------------------ */

/* Asks the node who belongs to its shard by now. */
static void ask_members(struct uplink *uplink)
{
    const struct hello hello = {.from_replica = uplink->up->hello.from_replica};
    uplink->members_ms = uplink_now_ms(uplink) + members_interval_ms(uplink);
    if (uplink->asks_members || hello_encode(&uplink->up->conn.out, &hello) < 0)
        return;
    uplink->asks_members = true;
    conn_flush_soon(&uplink->up->conn);
}

void uplink_refresh(struct uplink *uplink)
{
    if (uplink->serves != UPLINK_ANYBODY && uplink_now_ms(uplink) >= uplink->members_ms)
        ask_members(uplink);
}

void uplink_ask_identity(struct uplink *uplink)
{
    if (uplink->up && uplink->asks_members)
        uplink->asks_again = true; /* that answer may be older than the reason to ask */
    else if (uplink->up)
        ask_members(uplink);
}

void uplink_expect(struct uplink *uplink)
{
    bool begins_watch = uplink->in_shard && !uplink->watch_ms;
    uplink_refresh(uplink);
    if (uplink->serves == UPLINK_ANYBODY || (uplink->expects && !begins_watch))
        return;
    uplink->expects = true;
    if (begins_watch) {
        uplink->heard = uplink->pinged = uplink->doubted = false;
        uplink->stall.progress_ms = uplink_now_ms(uplink);
        uplink->watch_ms = uplink_now_ms(uplink) + silent_ms(uplink);
    }
    timer_set(uplink);
}

static void ping(struct uplink *uplink)
{
    const struct kv_request request = {.op = KV_OP_PING};
    if (encode_request(&uplink->up->conn.out, PING_ID, &request) == 0)
        uplink->pings++;
    conn_flush_soon(&uplink->up->conn);
    uplink->pinged = true;
}

/* The peer answers again: the other nodes are left alone. */
static void trust(struct uplink *uplink)
{
    uplink->pinged = false;
    if (uplink->served.lacks_lease)
        return;
    attempts_stop(uplink, NULL);
    uplink->doubted = false;
}

static void doubt(struct uplink *uplink)
{
    struct client_node *node;
    uplink->doubted = true;
    if (uplink->tunnel && uplink->nodes.count == 1)
        nodes_add_twin(&uplink->nodes);
    uplink->hurry_until_ms = uplink_now_ms(uplink) + HURRY_FOR_MS;
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        if (node != uplink->up->node || uplink->address.by_sentinels) /* its own name may have moved: node_recheck */
            node->due_ms = uplink_now_ms(uplink);
}

/* While the primary lacks its lease, the other members are polled too: one of them may have replaced it. */
static void check_lease(struct uplink *uplink)
{
    if (!uplink->served.lacks_lease || !needs_lease(uplink) || !uplink->in_shard)
        return;
    uplink_expect(uplink);
    if (uplink->doubted)
        return;
    uplink->members_ms = uplink_now_ms(uplink) + LEASE_POLL_MS;
    doubt(uplink);
    timer_set(uplink);
}

static bool awaits(const struct uplink *uplink)
{
    return (uplink->up && uplink->served.lacks_lease) || uplink->events->awaits(uplink);
}

static void watch(struct uplink *uplink)
{
    bool heard = uplink->heard;
    uplink->heard = false;
    if (heard || conn_is_transferring(&uplink->up->conn))
        uplink->stall.progress_ms = uplink_now_ms(uplink);
    int64_t wait_ms = heard && uplink->pinged ? SILENT_MS : silent_ms(uplink); /* a long wait costs few pings */
    uplink->watch_ms = uplink_stands_by(uplink) || awaits(uplink) ? uplink_now_ms(uplink) + wait_ms : 0;
    if (!heard && uplink->watch_ms && !uplink->pinged)
        ping(uplink);
    else if (!heard && uplink->watch_ms && !uplink->doubted)
        doubt(uplink);
    else if ((heard || !uplink->watch_ms) && uplink->doubted)
        trust(uplink);
    else if (heard)
        uplink->pinged = false;
    if (uplink_stands_by(uplink) && !uplink->pinged)
        ping(uplink);
}

/* --- what is next --------------------------------------------------------------------------------------------- */

static void timer_set(struct uplink *uplink)
{
    int64_t due_ms = INT64_MAX;
    const struct client_node *node;
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        due_ms = node->due_ms < due_ms ? node->due_ms : due_ms;
    if (uplink->settle_ms && uplink->settle_ms < due_ms)
        due_ms = uplink->settle_ms;
    if (uplink->watch_ms && uplink->watch_ms < due_ms)
        due_ms = uplink->watch_ms;
    if (uplink->chosen && uplink->chosen_ms && uplink->chosen_ms < due_ms)
        due_ms = uplink->chosen_ms;
    if (uplink->expects && uplink->members_ms < due_ms)
        due_ms = uplink->members_ms;
    int64_t left_ms = due_ms - uplink_now_ms(uplink);
    if (due_ms == INT64_MAX)
        uv_timer_stop(&uplink->timer);
    else
        uv_timer_start(&uplink->timer, on_timer, left_ms > 0 ? (uint64_t)left_ms : 0, 0);
}

/* Something has changed: draws the conclusions. */
void uplink_settle(struct uplink *uplink)
{
    if (!uplink->closing && uplink->chosen)
        reconsider(uplink);
    if (!uplink->closing && !uplink->chosen)
        pick(uplink);
    if (!uplink->closing && !uplink->chosen && !uplink->up && nodes_all_failed(&uplink->nodes))
        report(uplink);
    if (!uplink->closing)
        timer_set(uplink);
}

static void on_timer(uv_timer_t *timer)
{
    struct uplink *uplink = timer->data;
    struct client_node *node;
    TAILQ_FOREACH(node, &uplink->nodes.list, list) {
        if (node->due_ms > uplink_now_ms(uplink))
            continue;
        if (node->trying)
            attempt_too_slow(uplink, node);
        else
            attempt_begin(uplink, node);
    }
    if (uplink->chosen && uplink->chosen_ms && uplink->chosen_ms <= uplink_now_ms(uplink)) {
        uplink->chosen_ms = 0;
        attempts_resume(uplink);
    }
    if (uplink->watch_ms && uplink->watch_ms <= uplink_now_ms(uplink))
        watch(uplink);
    uplink->expects = uplink->expects && awaits(uplink);
    if (uplink->expects)
        uplink_refresh(uplink);
    uplink_settle(uplink);
}

/* --- talk -------------------------------------------------------------------------------------------------- */

/* The node does not serve us. */
static void line_refused(struct line *line, const struct welcome *welcome)
{
    struct uplink *uplink = line->uplink;
    if (welcome->error == KV_MOVED && uplink->serves != UPLINK_ANYBODY)
        follow(uplink, welcome->primary);
    if (welcome->loads) /* it is healthy, only not ready yet: ask again soon */
        line->node->backoff_ms = CLIENT_BACKOFF_FIRST_MS * 2;
    attempt_refused(line, welcome);
}

static enum node_standing standing_of(const struct welcome *welcome)
{
    if (welcome->error == KV_MOVED)
        return welcome->hindered ? NODE_HINDERED : NODE_FOLLOWS;
    if (welcome->waits)
        return NODE_WAITS;
    if (welcome->error == KV_LOADING)
        return NODE_LOADS;
    return welcome->identity.in_shard ? NODE_IN_SHARD : NODE_UNKNOWN;
}

static void on_sentinel(struct line *line, const struct message *message)
{
    struct uplink *uplink = line->uplink;
    struct welcome welcome;
    hello_decode_sentinel(uplink->hub.decoder, message, uplink->address.monitor, &welcome);
    line->node->standing = standing_of(&welcome);
    if (welcome.error == KV_MOVED && welcome.primary.len)
        store_vote_record(&uplink->nodes, line->node, &welcome.identity, (struct bytes){0});
    if (welcome.error == KV_MOVED)
        follow_sentinel(uplink, line->node, welcome.primary);
    if (!uplink->was_up && !uplink->failures) /* for a request that ends before the first round does */
        memcpy(uplink->why, welcome.why, sizeof uplink->why);
    attempt_refused(line, &welcome);
    uplink_settle(uplink);
}

/* A redirect has only an address. Before a new client follows it, it asks the node for its store, by a hello that a
 * replica accepts. Returns whether that reply is now awaited. */
static bool identify(struct line *line, const struct welcome *redirect)
{
    if (!takes_votes(line->uplink) || !line->node->given_bit || line->hello.from_replica ||
        line == line->uplink->chosen)
        return false;
    line->welcome = *redirect;
    snprintf(line->redirect, sizeof line->redirect, "%.*s", (int)redirect->primary.len,
             redirect->primary.len ? redirect->primary.data : "");
    line->is_identifying = line_greet(line, false, true) == 0;
    return line->is_identifying;
}

static void on_identified(struct line *line, const struct message *message)
{
    struct uplink *uplink = line->uplink;
    struct welcome welcome;
    hello_decode(uplink->hub.decoder, message, true, &welcome);
    store_vote_record(&uplink->nodes, line->node, &welcome.identity, welcome.members);
    line->is_identifying = false;
    line->welcome.primary = bytes_of(line->redirect);
    line_refused(line, &line->welcome);
    uplink_settle(uplink);
}

static void on_welcome(struct line *line, const struct message *message)
{
    struct uplink *uplink = line->uplink;
    struct welcome welcome;
    hello_decode(uplink->hub.decoder, message, uplink->while_loading, &welcome);
    if (!welcome.error)
        store_vote_record(&uplink->nodes, line->node, &welcome.identity, welcome.members);
    else if (welcome.error == KV_MOVED)
        line->node->standing = standing_of(&welcome);
    if (welcome.error == KV_MOVED && identify(line, &welcome)) {
        uplink->in_shard = true;
        return;
    }
    if (welcome.waits && uplink->serves == UPLINK_PRIMARY && !uplink->while_waiting && !line->hello.wants_session)
        welcome.error = KV_MOVED; /* so a request that times out tells the reason */
    uplink->in_shard |= welcome.error == KV_MOVED || welcome.waits;
    line->node->standing = standing_of(&welcome);
    bool asks_again = welcome.error == KV_MOVED && uplink->serves == UPLINK_ANYBODY && !line->hello.from_replica;
    if (asks_again && line_greet(line, false, true) == 0)
        return;
    if (welcome.error) {
        line_refused(line, &welcome);
    } else {
        line->welcome = welcome;
        if (welcome.identity.in_shard && !refusal_of(line))
            learn(uplink, line, &welcome);
        line->welcome.members = line->welcome.primary = (struct bytes){0};
        line->state = LINE_WILLING;
        if (uplink->chosen == line)
            serve(uplink, line);
    }
    uplink_settle(uplink);
}

/* The node that serves us has told who belongs to its shard, or that it is no longer the primary. */
static void on_members(struct uplink *uplink, const struct message *message)
{
    struct welcome welcome;
    uplink->asks_members = false;
    hello_decode(uplink->hub.decoder, message, true, &welcome);
    if (welcome.error == KV_MOVED)
        uplink_moved(uplink, welcome.primary);
    if (welcome.error)
        return;
    const char *why = owner_refusal(uplink, &welcome.identity);
    if (why) {
        uplink_break(uplink, -EXDEV, "%s", why);
        return;
    }
    uplink->served = welcome.identity;
    learn(uplink, uplink->up, &welcome);
    if (uplink->asks_again)
        ask_members(uplink);
    uplink->asks_again = false;
    if (!uplink->doubted)
        attempts_stop(uplink, NULL);
    if (uplink->expects && uplink->events->awaits(uplink))
        uplink_expect(uplink); /* in a shard the node must not be silent for long */
    check_lease(uplink);
    if (uplink->events->on_identity)
        uplink->events->on_identity(uplink);
}

static void on_line_message(struct conn *conn, const struct message *message)
{
    struct line *line = conn->owner;
    struct uplink *uplink = line->uplink;
    CHECK(line->node); /* a closed connection delivers no more messages */
    if (line->state == LINE_KEPT) {
        line_drop(line, -EPROTO);
        return;
    }
    if (line->node->is_sentinel) {
        on_sentinel(line, message);
        return;
    }
    if (line->is_identifying) {
        on_identified(line, message);
        return;
    }
    if (line != uplink->up) {
        on_welcome(line, message);
        return;
    }
    uplink->heard = true;
    if (uplink->tunnel && uplink->doubted)
        trust(uplink); /* the second connection may lead to the same node, which was only slow */
    if (uplink->pings && message->type == MESSAGE_RESPONSE && message->id == PING_ID)
        uplink->pings--;
    else if (uplink->asks_members && message->type == MESSAGE_RESPONSE && message->id == HELLO_ID)
        on_members(uplink, message);
    else
        uplink->events->on_message(uplink, message);
}

static void on_line_close(struct conn *conn, int error)
{
    struct line *line = conn->owner;
    struct uplink *uplink = line->uplink;
    bool nonsense = error == -EPROTO || error == -E2BIG;
    int code = nonsense ? -EPROTO : -ECONNRESET;
    const char *why = "the server closed the connection";
    if (error == KV_TLS || (!error && conn_why(conn, 0)))
        why = conn_why(conn, error);
    else if (line->node && error && !nonsense)
        why = uv_strerror(error);
    if (line == uplink->up) {
        snprintf(uplink->why, sizeof uplink->why, "%s", nonsense ? "it sent what is no MessagePack-RPC" : why);
        lost(uplink, code);
    } else if (line->node && line->state == LINE_KEPT) {
        line_drop(line, code);
    } else if (line->node) {
        attempt_fail(line, error == KV_TLS ? error : code, nonsense || error == KV_TLS,
                     nonsense ? "what answers there is no kvfs store" : why);
        uplink_settle(uplink);
    }
    free(line);
    uplink_closed(uplink);
}

const struct conn_handler uplink_line_handler = {.on_message = on_line_message, .on_close = on_line_close};

/* --- public ------------------------------------------------------------------------------------------------ */

int uplink_start(struct uplink *uplink, uv_loop_t *loop, const struct address *address, const char *name,
                 const struct uplink_events *events, void *owner)
{
    CHECK(address->kind == ADDRESS_TCP || address->kind == ADDRESS_UNIX);
    CHECK(address->is_secure == (address->login.tls != NULL));
    *uplink = (struct uplink){.loop = loop, .events = events, .owner = owner, .address = *address};
    TAILQ_INIT(&uplink->lines);
    TAILQ_INIT(&uplink->kept);
    uplink->name = name ? strdup(name) : NULL;
    int rc = name && !uplink->name ? -ENOMEM : nodes_init(&uplink->nodes, address);
    if (rc == 0)
        rc = conn_hub_init(&uplink->hub, loop);
    if (rc < 0) {
        nodes_close(&uplink->nodes);
        free(uplink->name);
        return rc;
    }
    uplink->in_shard = uplink->nodes.count > 1 || address->by_sentinels;
    uplink->hurry_until_ms = uplink_now_ms(uplink) + HURRY_FOR_MS;
    uv_timer_init(loop, &uplink->timer);
    uplink->timer.data = uplink;
    uplink_opened(uplink);
    timer_set(uplink);
    return 0;
}

void uplink_inherit(struct uplink *uplink, const struct uplink *from)
{
    const struct identity *served = from ? &from->served : NULL;
    if (!served || from->tunnel || uplink->tunnel || (!served->shard && !served->cluster))
        return;
    uplink->served = (struct identity){.node = served->node, .cluster = served->cluster};
    if (!served->cluster) { /* in a cluster any shard leads to the others */
        uplink->served.in_shard = true;
        uplink->served.shard = served->shard;
    }
    nodes_copy_members(&uplink->nodes, &from->nodes);
    uplink->in_shard |= uplink->nodes.count > 1;
}

struct conn *uplink_conn(struct uplink *uplink)
{
    CHECK(uplink->up);
    return &uplink->up->conn;
}

bool uplink_node(const struct uplink *uplink, struct address_node *ret_node)
{
    if (!uplink->up || !uplink->up->node->at.host[0])
        return false;
    *ret_node = uplink->up->node->at;
    return true;
}

bool uplink_is_transferring(const struct uplink *uplink)
{
    return uplink->up && conn_is_transferring(&uplink->up->conn);
}

void uplink_break(struct uplink *uplink, int code, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(uplink->why, sizeof uplink->why, format, args);
    va_end(args);
    lost(uplink, code);
}

void uplink_moved(struct uplink *uplink, struct bytes primary)
{
    uplink->in_shard = true;
    if (!uplink->tunnel)
        nodes_meet(&uplink->nodes, primary, NODE_NAMED);
    uplink_break(uplink, KV_MOVED, "it is not the primary any more");
}

void uplink_meet(struct uplink *uplink, struct bytes members)
{
    unsigned count = uplink->nodes.count;
    struct client_node *node;
    if (uplink->closing)
        return;
    if (!uplink->up || uplink->doubted) /* else the node that serves us knows better */
        nodes_meet_all(&uplink->nodes, members);
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        node->is_whole_shard = nodes_named_in(node, members) && !memchr(members.data, ' ', members.len);
    if (uplink->nodes.count > count)
        timer_set(uplink);
}

static void on_timer_closed(uv_handle_t *handle) { uplink_closed(handle->data); }

void uplink_close(struct uplink *uplink)
{
    struct line *line;
    struct client_node *node;
    CHECK(!uplink->closing);
    uplink->closing = true;
    uplink->up = NULL;
    while ((line = TAILQ_FIRST(&uplink->lines)))
        line_drop(line, 0);
    while ((node = TAILQ_FIRST(&uplink->nodes.list)))
        node_forget(uplink, node);
    uv_close((uv_handle_t *)&uplink->timer, on_timer_closed);
}
