/* What kvcore/server and the engine's timers do around a store. An answer waits for its recalls, then for its record. A
 * deposed primary has no lease, so none of its answers about the store leaves. */
#include "kvcore/base/container_of.h"
#include "kvcore/store/migrate/migrate_msg.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/ops/migrate_target.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/session/exec_scope.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/session_auth.h"
#include "tests/sim/cluster/cluster_internal.h"

enum { TICK_MS = 25, SLICE = 100 };

static void keep(struct kept_list *list, struct line *line, uint64_t index, struct bytes message)
{
    struct kept *kept = calloc(1, sizeof *kept);
    CHECK(kept && buf_append(&kept->message, message.data, message.len) == 0);
    kept->line = line;
    kept->index = index;
    STAILQ_INSERT_TAIL(list, kept, list);
}

/* Takes all messages out of a list, and hands on those whose lines are open. */
static void review(struct kept_list *list, void (*take)(struct line *line, uint64_t index, struct bytes message))
{
    struct kept_list all = STAILQ_HEAD_INITIALIZER(all);
    STAILQ_CONCAT(&all, list);
    for (struct kept *kept; (kept = STAILQ_FIRST(&all)); free(kept)) {
        STAILQ_REMOVE_HEAD(&all, list);
        if (kept->line->session)
            take(kept->line, kept->index, buf_bytes(&kept->message));
        buf_close(&kept->message);
    }
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

static void send_when_committed(struct line *line, uint64_t index, struct bytes message)
{
    if (index <= line->primary->store.committed)
        line_to_client(line, message);
    else
        keep(&line->primary->answers, line, index, message);
}

static void send_when_safe(struct line *line, struct durability_wait safe, struct bytes message)
{
    if (safe.level < DURABILITY_REPLICATED)
        line_to_client(line, message);
    else if (!line->primary->is_deposed)
        send_when_committed(line, safe.index, message);
}

static void answer(struct line *line, uint32_t id, struct kv_reply *reply, const struct store_outcome *outcome)
{
    struct buf message = {0};
    struct wait *wait = outcome->recalls;
    if (outcome->commit_wait.is_read && outcome->commit_wait.index > line->primary->store.committed)
        coherence_hide_leases(reply);
    if (outcome->replayed.len)
        CHECK(buf_append(&message, outcome->replayed.data, outcome->replayed.len) == 0);
    else
        CHECK(encode_reply(&message, id, reply) == 0);
    if (wait) {
        wait->reply = message;
        wait->safe = outcome->commit_wait;
        wait_set_owner(wait, line, &line->waits);
        return;
    }
    send_when_safe(line, outcome->commit_wait, buf_bytes(&message));
    buf_close(&message);
}

static void send_deferred(struct store *store)
{
    for (struct deferred *deferred; (deferred = deferred_queue_next(&store->deferred)); deferred_free(deferred)) {
        struct kv_reply reply = {0};
        deferred_build_reply(deferred, &reply);
        answer(deferred->owner, deferred->id, &reply,
               &(struct store_outcome){.commit_wait = store_wait_least(store, deferred->commit_wait)});
    }
}

/* The messages come as one run of bytes. */
static void send_each(struct line *line, struct bytes messages)
{
    for (size_t at = 0; at < messages.len;) {
        struct frame_scan scan = {0};
        CHECK(frame_scan(&scan, messages.data + at, messages.len - at) == 1);
        line_to_client(line, bytes_make(messages.data + at, scan.at));
        at += scan.at;
    }
}

static void send_coherence(struct primary *primary)
{
    struct buf messages;
    store_release_unused(&primary->store);
    for (struct lease_client *member; (member = coherence_next_output(&primary->coherence, &messages));) {
        struct line *line = container_of(member, struct session, lease_client)->connection;
        if (line)
            send_each(line, buf_bytes(&messages));
        buf_close(&messages);
    }
    for (struct wait *wait; (wait = waits_next_ready(&primary->coherence.waits)); wait_free(wait))
        if (wait->owner)
            send_when_safe(wait->owner, wait->safe, buf_bytes(&wait->reply));
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

void primary_hang_up(struct line *line)
{
    line->is_refused = true;
    if (!line->session)
        return;
    LIST_REMOVE(line, of_primary);
    store_session_disconnect(&line->primary->store, line->session);
    wait_disown_all(&line->waits);
    line->session = NULL;
    line_to_client(line, (struct bytes){0});
}

static void take_session(struct line *line, struct resumable_session *lasting)
{
    struct store *store = &line->primary->store;
    struct line *before = lasting->session.connection;
    store_session_end(store, &line->own);
    if (before) {
        store_session_begin(store, &before->own);
        before->session = &before->own;
        primary_hang_up(before);
    }
    line->session = &lasting->session;
    line->session->connection = line;
}

static void tell_request(const struct line *line, const struct kv_request *request, const struct kv_reply *reply,
                         const struct store_outcome *outcome)
{
    const struct primary *primary = line->primary;
    if (request->op == KV_OP_PING || !universe.tells)
        return;
    const struct kv_ref *node = request->inode_count ? request->inodes : &request->inode;
    const char *result = outcome->parks          ? "parked"
                         : outcome->deferred     ? "deferred"
                         : outcome->replayed.len ? "repeated"
                                                 : "ok";
    universe_say("  shard %u%s, index %" PRIu64 ": %s %s %" PRIx64 " %.*s %.*s -> %s %" PRIx64 "%s",
                 primary->shard->number, primary->is_deposed ? " (deposed)" : "", primary->store.state.index,
                 line->session->client, kv_op_info(request->op)->name, node->id, (int)node->name.len,
                 node->name.len ? node->name.data : "", (int)request->target.name.len,
                 request->target.name.len ? request->target.name.data : "",
                 reply->error && !outcome->parks ? reply->text : result,
                 reply->error ? reply->routing_version : reply->uint, outcome->recalls ? ", after recalls" : "");
}

/* A target takes the time that a message was under way for a difference of the clocks, so what it brings lives
 * longer. */
static void allow_for_delay(const struct store *store, const struct kv_request *request)
{
    struct migrate_request carry;
    if (request->op != KV_OP_CARRY || migrate_request_decode(request->value, &carry) < 0 || !carry.effects.len)
        return;
    int64_t now_ns = expiry_clock_now_ns(&store->expiry_clock, clock_mono_ms(store->options.clock));
    if (now_ns - carry.expiry_now_ns >= MIGRATE_CLOCK_TOLERANCE_NS)
        users_prolong((now_ns - carry.expiry_now_ns) / 1000000);
}

/* Lets the request point into `bytes`. */
static void strip_user(struct kv_request *request, struct buf *bytes)
{
    struct migrate_request carry;
    CHECK(migrate_request_decode(request->value, &carry) == 0);
    carry.user.len = 0;
    CHECK(migrate_request_encode(bytes, &carry) == 0);
    request->value = buf_bytes(bytes);
}

static void execute(struct line *line, uint64_t was_parked, struct bytes frame)
{
    struct primary *primary = line->primary;
    struct message message;
    struct kv_reply reply = {0};
    struct buf stripped = {0};
    CHECK(message_decode(universe.decoder, frame, &message) == 0 && message.error == 0);
    line->session->message = message.type == MESSAGE_REQUEST ? message.id : 0;
    allow_for_delay(&primary->store, &message.request);
    if (universe.flaw == CLUSTER_CARRIES_NO_USER && message.request.op == KV_OP_CARRY)
        strip_user(&message.request, &stripped);
    struct store_outcome outcome = store_execute(&primary->store, line->session, &message.request, &reply);
    if (outcome.session)
        take_session(line, outcome.session);
    tell_request(line, &message.request, &reply, &outcome);
    if (universe.flaw == (message.request.op == KV_OP_CARRY ? CLUSTER_CARRIES_EARLY : CLUSTER_ANSWERS_EARLY))
        outcome.commit_wait.index = 0;
    if (universe.flaw == CLUSTER_NO_STAMP && reply.error == -ESTALE)
        reply.routing_version = 0;
    if (outcome.parks) {
        universe.result.counts.parked += !was_parked;
        keep(&primary->parked, line, true, frame);
    } else if (outcome.deferred) {
        outcome.deferred->owner = line;
        outcome.deferred->id = message.id;
        if (message.type != MESSAGE_REQUEST)
            deferred_drop(outcome.deferred);
    } else if (message.type == MESSAGE_REQUEST) {
        answer(line, message.id, &reply, &outcome);
    }
    buf_close(&stripped);
}

static void unpark(struct primary *primary)
{
    while (primary->placed != primary->store.state.ownership.generation) {
        primary->placed = primary->store.state.ownership.generation;
        primary->is_mover_due = true;
        checks_copy(primary);
        if (universe.flaw != CLUSTER_NEVER_UNPARKS)
            review(&primary->parked, execute);
        store_finish_unparking(&primary->store);
    }
}

void primary_receive(struct line *line, struct bytes message)
{
    struct primary *primary = line->primary;
    if (line->is_refused)
        return;
    if (primary->is_dead) {
        line->is_refused = true;
        line_to_client(line, (struct bytes){0});
        return;
    }
    if (!line->session) {
        store_session_begin(&primary->store, line->session = &line->own);
        if (universe.flaw != CLUSTER_FORGETS_USER || primary->shard->epoch == 1)
            store_session_login(&primary->store, line->session, users_login_of(line->host));
        line->session->connection = line;
        LIST_INSERT_HEAD(&primary->lines, line, of_primary);
    }
    line->session->last_recv_ms = universe.now_ms;
    if (line->session->lease_client.joined)
        coherence_renew(&primary->coherence, &line->session->lease_client);
    if (message.len)
        execute(line, false, message);
    else
        primary_hang_up(line);
    primary_settle(primary);
}

/* --- timers ------------------------------------------------------------------------------------------------------- */

static void on_mover_timer(void *subject, uint64_t at_ms, struct bytes bytes)
{
    struct primary *primary = subject;
    (void)bytes;
    if (primary->is_dead || primary->mover_ms != (int64_t)at_ms)
        return;
    primary->mover_ms = 0;
    primary->is_mover_due = true;
    primary_settle(primary);
}

static void step_mover(struct primary *primary)
{
    primary->is_mover_due = false;
    int64_t next_ms = migrator_step(primary->mover, universe.now_ms);
    int64_t at_ms = next_ms == INT64_MAX ? 0 : universe.now_ms + (next_ms ? next_ms : sim_below(2));
    if (at_ms && at_ms != primary->mover_ms)
        sim_after(at_ms - universe.now_ms, on_mover_timer, primary, (uint64_t)at_ms, (struct bytes){0});
    primary->mover_ms = at_ms;
}

void primary_settle(struct primary *primary)
{
    if (!primary->is_dead) {
        primary->is_mover_due |= primary->store.runtime.map_is_stale; /* a real node steps its mover periodically */
        for (unpark(primary); primary->is_mover_due; unpark(primary))
            step_mover(primary);
        send_deferred(&primary->store);
        send_coherence(primary);
    }
    review(&primary->answers, send_when_committed);
    if (primary->is_dead)
        review(&primary->parked, execute); /* their lines are closed */
}

static void on_tick(void *subject, uint64_t number, struct bytes bytes)
{
    struct primary *primary = subject;
    struct store *store = &primary->store;
    (void)number, (void)bytes;
    if (primary->is_dead)
        return;
    for (struct session *session; (session = store_next_session_to_close(store));) {
        universe_say("  shard %u has lost the session of %s", primary->shard->number, session->client);
        if (session->connection)
            primary_hang_up(session->connection);
    }
    store_review_scopes(store);
    store_expire(store, SLICE);
    store_reap(store, SLICE);
    coherence_send_inuse_queries(&primary->coherence);
    primary_settle(primary);
    sim_later(TICK_MS, on_tick, primary);
}

static void on_claim_timer(void *subject, uint64_t epoch, struct bytes bytes)
{
    struct primary *primary = subject;
    size_t released = 0;
    if (primary->is_dead || primary->recorder.epoch != epoch)
        return;
    if (!store_end_grace_if_due(&primary->store) || store_release_orphans(&primary->store, SIZE_MAX, &released))
        sim_after(TICK_MS, on_claim_timer, primary, epoch, bytes);
    primary_settle(primary);
}

void primary_start_timers(struct primary *primary, bool is_first)
{
    if (is_first)
        sim_later(TICK_MS, on_tick, primary);
    sim_after(0, on_claim_timer, primary, primary->recorder.epoch, (struct bytes){0});
}
