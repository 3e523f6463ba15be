/* What kvcore/client does for one shard, under a real router: it resumes the session over a new line, claims what the
 * user has, sends again what has no answer, and gives up a line that is silent. */
#include "tests/sim/cluster/cluster_internal.h"

#include "kvcore/base/container_of.h"

enum { HELLO_ID = 1 << 16, PING_ID = HELLO_ID + 1, FIRST_SLOT = 2, LOOK_MS = 100, PING_MS = 200, RETRY_MS = 30 };

struct flight {
    struct kv_call *call; /* NULL: it is cancelled */
    uint32_t id;
    bool may_repeat;
    struct buf message; /* with the id 1 */
    TAILQ_ENTRY(flight) list;
};

static void on_message(struct line *line, struct bytes frame);

static struct kv_request request_of(const struct flight *flight)
{
    struct message message;
    CHECK(message_decode(universe.decoder, buf_bytes(&flight->message), &message) == 0 && message.error == 0);
    return message.request;
}

static void send_flight(struct leg *leg, const struct flight *flight)
{
    const struct kv_request request = request_of(flight);
    line_request(leg->line, flight->id, &request);
}

static void end_flight(struct leg *leg, struct flight *flight)
{
    TAILQ_REMOVE(&leg->flights, flight, list);
    buf_close(&flight->message);
}

/* --- the line ----------------------------------------------------------------------------------------------------- */

static void on_connect(void *subject, uint64_t number, struct bytes bytes)
{
    struct leg *leg = subject;
    char name[16];
    (void)number, (void)bytes;
    if (leg->is_closed)
        return;
    if (!leg->shard->primary || !leg->shard->has_joined) {
        sim_later(RETRY_MS, on_connect, leg);
        router_shard_down(leg->entry);
        return;
    }
    snprintf(name, sizeof name, "user%u", leg->user->number);
    const struct kv_request hello = {.op = KV_OP_HELLO,
                                     .options =
                                         KV_OPT_SESSION | KV_OPT_CLIENT | (leg->user->is_mount ? KV_OPT_LEASE : 0),
                                     .session = 1000 + leg->user->number,
                                     .name = bytes_of(name)};
    leg->line = line_open(&leg->user->host, leg->shard->primary, on_message, leg);
    leg->heard_ms = universe.now_ms;
    line_request(leg->line, HELLO_ID, &hello);
}

static void on_cancelled(void *subject, uint64_t code, struct bytes bytes)
{
    struct kv_call *call = subject;
    (void)bytes;
    call->on_reply(call, &(struct kv_reply){.error = -(int)code});
}

static void give_up(struct flight *flight, int code)
{
    if (flight->call)
        sim_after(0, on_cancelled, flight->call, (uint64_t)-code, (struct bytes){0});
    flight->call = NULL;
}

static void lose_line(struct leg *leg)
{
    for (struct flight *flight = TAILQ_FIRST(&leg->flights), *next; flight; flight = next) {
        next = TAILQ_NEXT(flight, list);
        if (leg->is_up && !flight->may_repeat)
            give_up(flight, KV_UNCERTAIN);
        if (!flight->call)
            end_flight(leg, flight);
    }
    line_close(leg->line);
    leg->line = NULL;
    leg->is_up = false;
    user_forget(leg, NULL);
    router_shard_expired(leg->entry);
    sim_later(1 + sim_below(RETRY_MS), on_connect, leg);
    router_shard_down(leg->entry);
}

static void on_look(void *subject, uint64_t number, struct bytes bytes)
{
    struct leg *leg = subject;
    (void)number, (void)bytes;
    if (leg->is_closed)
        return;
    sim_later(LOOK_MS, on_look, leg);
    if (leg->line && universe.now_ms - leg->heard_ms > SIM_PATIENCE_MS)
        lose_line(leg);
    else if (leg->is_up && universe.now_ms - leg->heard_ms >= PING_MS)
        line_request(leg->line, PING_ID, &(struct kv_request){.op = KV_OP_PING});
}

static void claim(struct leg *leg)
{
    const struct actor *user = leg->user;
    struct kv_ref held = kv_ref_id(user->held);
    if (user->locked && !user->knows_loss && universe.flaw != CLUSTER_CLAIMS_NO_LOCK)
        line_request(
            leg->line, 0,
            &(struct kv_request){.op = KV_OP_LOCK, .options = KV_OPT_RECLAIM, .inode = kv_ref_id(user->locked)});
    if (user->held && router_filter_reclaim(leg->entry, &held, 1))
        line_request(leg->line, 0, &(struct kv_request){.op = KV_OP_CLAIM, .inodes = &held, .inode_count = 1});
    line_request(leg->line, 0, &(struct kv_request){.op = KV_OP_CLAIM});
}

static uint64_t field_of(const struct kv_reply *reply, const char *name)
{
    for (size_t i = 0; i < reply->count; i++)
        if (strcmp(reply->fields[i].name, name) == 0)
            return reply->fields[i].number;
    return 0;
}

static void on_hello(struct leg *leg)
{
    struct kv_reply reply;
    struct flight *flight;
    CHECK(decode_result(universe.decoder, KV_OP_HELLO, 0, &reply) == 0 && reply.error == 0);
    const struct router_identity says = {field_of(&reply, "cluster"), field_of(&reply, "map"),
                                         (uint32_t)field_of(&reply, "number")};
    if (field_of(&reply, "restarted"))
        claim(leg);
    router_shard_identify(leg->entry, &says);
    router_shard_up(leg->entry);
    if (leg->is_closed)
        return;
    leg->is_up = true;
    TAILQ_FOREACH(flight, &leg->flights, list) {
        if (universe.flaw == CLUSTER_REPEATS_AS_NEW)
            flight->id += 1u << 30;
        send_flight(leg, flight);
    }
    if (leg->user->is_mount)
        user_check_lock(leg->user);
}

void user_confirm_lock(struct actor *user)
{
    struct leg *leg;
    LIST_FOREACH(leg, &user->legs, of_user)
        if (leg->is_up && !leg->is_closed)
            line_request(leg->line, 0, &(struct kv_request){.op = KV_OP_CLAIM, .options = KV_OPT_CHECKED});
}

/* --- messages ----------------------------------------------------------------------------------------------------- */

static void on_recall(struct leg *leg, const struct kv_recall *recall)
{
    for (size_t i = 0; i < recall->count && universe.flaw != CLUSTER_DROPS_RECALLS; i++)
        user_forget(leg, &recall->invalidations[i]);
    router_recalled(leg->user->router, router_recall(leg->user->router, leg->entry, recall));
}

static void on_kept(struct kv_call *call, const struct kv_reply *reply) { (void)call, (void)reply; }

static void on_gone(struct leg *leg, const struct kv_inuse_query *gone)
{
    const struct kv_request keep = {.op = KV_OP_KEEP, .ticket = router_inuse_query(leg->entry, gone)};
    struct kv_call *call = sim_alloc(sizeof *call);
    call->on_reply = on_kept;
    backend_submit(router_backend(leg->user->router), &keep, call);
}

static void on_response(struct leg *leg, uint32_t id, struct bytes frame)
{
    struct flight *flight = TAILQ_FIRST(&leg->flights);
    struct message message;
    struct kv_reply reply;
    while (flight && flight->id != id)
        flight = TAILQ_NEXT(flight, list);
    if (!flight) {
        universe_fail("user %u has an answer of shard %u to no request", leg->user->number, leg->shard->number);
        return;
    }
    const struct kv_request request = request_of(flight);
    CHECK(message_decode(universe.decoder, frame, &message) == 0 &&
          decode_result(universe.decoder, request.op, request.options, &reply) == 0);
    if (request.op == KV_OP_STAT && (reply.error ? reply.leased : reply.attr.leased))
        user_note_lease(leg, &request, &reply);
    end_flight(leg, flight);
    if (flight->call)
        flight->call->on_reply(flight->call, &reply);
}

static void on_message(struct line *line, struct bytes frame)
{
    struct leg *leg = line->owner;
    struct message message;
    if (!frame.len) {
        lose_line(leg);
        return;
    }
    leg->heard_ms = universe.now_ms;
    CHECK(message_decode(universe.decoder, frame, &message) == 0);
    if (!leg->is_up && message.type != MESSAGE_RESPONSE) /* the real client takes the node for a stranger */
        universe_fail("shard %u tells user %u something before it has answered hello", leg->shard->number,
                      leg->user->number);
    else if (message.is_recall)
        on_recall(leg, &message.recall);
    else if (message.is_inuse_query)
        on_gone(leg, &message.inuse_query);
    else if (message.id == HELLO_ID)
        on_hello(leg);
    else if (message.id != PING_ID)
        on_response(leg, message.id, frame);
}

/* --- the backend -------------------------------------------------------------------------------------------------- */

static uint32_t free_slot(const struct leg *leg)
{
    uint32_t slot = FIRST_SLOT;
    for (const struct flight *flight = TAILQ_FIRST(&leg->flights); flight;)
        if ((flight->id & 0xffff) == slot)
            slot++, flight = TAILQ_FIRST(&leg->flights);
        else
            flight = TAILQ_NEXT(flight, list);
    return slot;
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct leg *leg = container_of(backend, struct leg, backend);
    struct flight *flight = call->backend_state = sim_alloc(sizeof *flight);
    *flight = (struct flight){.call = call,
                              .id = ++leg->generation << 16 | free_slot(leg),
                              .may_repeat = kv_op_info(request->op)->flags & (KV_OP_I | KV_OP_W)};
    CHECK(leg->generation < 1 << 16 && encode_request(&flight->message, 1, request) == 0);
    TAILQ_INSERT_TAIL(&leg->flights, flight, list);
    if (leg->is_up)
        line_request(leg->line, flight->id, request);
    return NULL;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct leg *leg = container_of(backend, struct leg, backend);
    struct flight *flight = call->backend_state;
    if (!flight->call)
        return;
    give_up(flight, code);
    if (!leg->is_up)
        end_flight(leg, flight);
}

static bool is_connected(struct backend *backend) { return container_of(backend, struct leg, backend)->is_up; }

static int open_leg(void *user, struct router_shard *entry, const struct map_shard *shard, struct backend **ret_backend)
{
    static const struct backend_ops ops = {.submit = submit, .cancel = cancel, .connected = is_connected};
    struct leg *leg = sim_alloc(sizeof *leg);
    *leg = (struct leg){.backend = {&ops, true}, .user = user, .shard = universe.shards[shard->number], .entry = entry};
    TAILQ_INIT(&leg->flights);
    LIST_INSERT_HEAD(&leg->user->legs, leg, of_user);
    sim_later(0, on_connect, leg);
    if (!universe.is_measuring)
        sim_later(LOOK_MS, on_look, leg);
    *ret_backend = &leg->backend;
    return 0;
}

static void close_leg(void *user, struct backend *backend)
{
    struct leg *leg = container_of(backend, struct leg, backend);
    (void)user;
    if (leg->is_closed)
        return;
    leg->is_closed = true;
    user_forget(leg, NULL);
    if (leg->is_up)
        line_request(leg->line, 0, &(struct kv_request){.op = KV_OP_BYE});
    if (leg->line)
        line_close(leg->line);
    while (!TAILQ_EMPTY(&leg->flights))
        end_flight(leg, TAILQ_FIRST(&leg->flights));
}

static void tell(void *user, struct backend *backend, const struct kv_request *request)
{
    struct leg *leg = container_of(backend, struct leg, backend);
    (void)user;
    if (leg->is_up)
        line_request(leg->line, 0, request);
}

static int64_t now_ms(void *user)
{
    (void)user;
    return universe.now_ms;
}

static void on_wake(void *subject, uint64_t at_ms, struct bytes bytes)
{
    struct actor *user = subject;
    (void)bytes;
    if (user->wake_ms != (int64_t)at_ms)
        return;
    user->wake_ms = INT64_MAX;
    router_tick(user->router);
}

static void wake(void *user, int64_t at_ms)
{
    ((struct actor *)user)->wake_ms = at_ms;
    if (at_ms != INT64_MAX)
        sim_after(at_ms - universe.now_ms, on_wake, user, (uint64_t)at_ms, (struct bytes){0});
}

void user_open(struct actor *user, unsigned number, bool is_mount)
{
    static const struct router_ops ops = {
        .open = open_leg, .close = close_leg, .now_ms = now_ms, .wake = wake, .notify = tell};
    struct slot_map *map;
    *user = (struct actor){.number = number, .is_mount = is_mount};
    CHECK(router_new(&ops, user, &(struct router_options){.for_mount = is_mount}, &user->router) == 0);
    CHECK(slot_map_decode(buf_bytes(&universe.map_bytes), &map) == 0);
    router_set_map(user->router, map);
}

void user_close(struct actor *user)
{
    struct leg *leg;
    router_free(user->router);
    LIST_FOREACH(leg, &user->legs, of_user)
        close_leg(user, &leg->backend);
}
