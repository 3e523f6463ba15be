/* A model of kvcore/client for one shard, below the real router. The model resumes its session on a new connection,
 * reclaims the user's state, resends requests that have no reply, and closes a connection that times out.
 */
#include "tests/sim/cluster/cluster_internal.h"

#include "kvcore/base/container_of.h"

enum { HELLO_ID = 1 << 16, PING_ID = HELLO_ID + 1, FIRST_SLOT = 2, POLL_MS = 100, PING_MS = 200, RETRY_MS = 30 };

struct pending_request {
    struct kv_call *call; /* NULL if cancelled */
    uint32_t id;
    bool may_repeat;
    struct buf message; /* encoded with id 1 */
    TAILQ_ENTRY(pending_request) list;
};

static void on_message(struct sim_conn *conn, struct bytes frame);

static struct kv_request request_of(const struct pending_request *pending)
{
    struct message message;
    CHECK(message_decode(cluster.decoder, buf_bytes(&pending->message), &message) == 0 && message.error == 0);
    return message.request;
}

static void send_pending(struct shard_backend *link, const struct pending_request *pending)
{
    const struct kv_request request = request_of(pending);
    sim_conn_request(link->conn, pending->id, &request);
}

static void remove_pending(struct shard_backend *link, struct pending_request *pending)
{
    TAILQ_REMOVE(&link->in_flight, pending, list);
    buf_close(&pending->message);
}

/* --- the connection --- */

static void on_connect(void *subject, uint64_t number, struct bytes bytes)
{
    struct shard_backend *link = subject;
    char name[16];
    (void)number, (void)bytes;
    if (link->is_closed)
        return;
    if (!link->shard->primary || !link->shard->has_joined) {
        sim_later(RETRY_MS, on_connect, link);
        router_shard_down(link->entry);
        return;
    }
    snprintf(name, sizeof name, "user%u", link->user->number);
    const struct kv_request hello = {.op = KV_OP_HELLO,
                                     .options =
                                         KV_OPT_SESSION | KV_OPT_CLIENT | (link->user->is_mount ? KV_OPT_LEASE : 0),
                                     .session = 1000 + link->user->number,
                                     .name = bytes_of(name)};
    link->conn = sim_conn_open(&link->user->host, link->shard->primary, on_message, link);
    link->last_recv_ms = cluster.now_ms;
    sim_conn_request(link->conn, HELLO_ID, &hello);
}

static void on_cancelled(void *subject, uint64_t code, struct bytes bytes)
{
    struct kv_call *call = subject;
    (void)bytes;
    call->on_reply(call, &(struct kv_reply){.error = -(int)code});
}

static void abort_pending(struct pending_request *pending, int code)
{
    if (pending->call)
        sim_post(0, on_cancelled, pending->call, (uint64_t)-code, (struct bytes){0});
    pending->call = NULL;
}

static void lose_conn(struct shard_backend *link)
{
    for (struct pending_request *pending = TAILQ_FIRST(&link->in_flight), *next; pending; pending = next) {
        next = TAILQ_NEXT(pending, list);
        if (link->is_up && !pending->may_repeat)
            abort_pending(pending, KV_UNCERTAIN);
        if (!pending->call)
            remove_pending(link, pending);
    }
    sim_conn_close(link->conn);
    link->conn = NULL;
    link->is_up = false;
    user_invalidate(link, NULL);
    router_shard_expired(link->entry);
    sim_later(1 + sim_below(RETRY_MS), on_connect, link);
    router_shard_down(link->entry);
}

static void on_poll(void *subject, uint64_t number, struct bytes bytes)
{
    struct shard_backend *link = subject;
    (void)number, (void)bytes;
    if (link->is_closed)
        return;
    sim_later(POLL_MS, on_poll, link);
    if (link->conn && cluster.now_ms - link->last_recv_ms > SIM_TIMEOUT_MS)
        lose_conn(link);
    else if (link->is_up && cluster.now_ms - link->last_recv_ms >= PING_MS)
        sim_conn_request(link->conn, PING_ID, &(struct kv_request){.op = KV_OP_PING});
}

static void reclaim(struct shard_backend *link)
{
    const struct actor *user = link->user;
    struct kv_ref held = kv_ref_id(user->held);
    if (user->locked && !user->saw_lock_loss && cluster.bug != CLUSTER_NO_LOCK_RECLAIM)
        sim_conn_request(
            link->conn, 0,
            &(struct kv_request){.op = KV_OP_LOCK, .options = KV_OPT_RECLAIM, .inode = kv_ref_id(user->locked)});
    if (user->held && router_filter_reclaim(link->entry, &held, 1))
        sim_conn_request(link->conn, 0, &(struct kv_request){.op = KV_OP_CLAIM, .inodes = &held, .inode_count = 1});
    sim_conn_request(link->conn, 0, &(struct kv_request){.op = KV_OP_CLAIM});
}

static uint64_t field_of(const struct kv_reply *reply, const char *name)
{
    for (size_t i = 0; i < reply->count; i++)
        if (strcmp(reply->fields[i].name, name) == 0)
            return reply->fields[i].number;
    return 0;
}

static void on_hello(struct shard_backend *link)
{
    struct kv_reply reply;
    struct pending_request *pending;
    CHECK(decode_result(cluster.decoder, KV_OP_HELLO, 0, &reply) == 0 && reply.error == 0);
    const struct router_identity identity = {field_of(&reply, "cluster"), field_of(&reply, "map"),
                                             (uint32_t)field_of(&reply, "number")};
    if (field_of(&reply, "restarted"))
        reclaim(link);
    router_shard_identify(link->entry, &identity);
    router_shard_up(link->entry);
    if (link->is_closed)
        return;
    link->is_up = true;
    TAILQ_FOREACH(pending, &link->in_flight, list) {
        if (cluster.bug == CLUSTER_REPEATS_AS_NEW)
            pending->id += 1u << 30;
        send_pending(link, pending);
    }
    if (link->user->is_mount)
        user_check_lock(link->user);
}

void user_confirm_lock(struct actor *user)
{
    struct shard_backend *link;
    LIST_FOREACH(link, &user->links, of_user)
        if (link->is_up && !link->is_closed)
            sim_conn_request(link->conn, 0, &(struct kv_request){.op = KV_OP_CLAIM, .options = KV_OPT_CHECKED});
}

/* --- messages ----------------------------------------------------------------------------------------------------- */

static void on_recall(struct shard_backend *link, const struct kv_recall *recall)
{
    for (size_t i = 0; i < recall->count && cluster.bug != CLUSTER_DROPS_RECALLS; i++)
        user_invalidate(link, &recall->invalidations[i]);
    router_recalled(link->user->router, router_recall(link->user->router, link->entry, recall));
}

static void on_kept(struct kv_call *call, const struct kv_reply *reply) { (void)call, (void)reply; }

static void on_inuse_query(struct shard_backend *link, const struct kv_inuse_query *query)
{
    const struct kv_request keep = {.op = KV_OP_KEEP, .ticket = router_inuse_query(link->entry, query)};
    struct kv_call *call = sim_alloc(sizeof *call);
    call->on_reply = on_kept;
    backend_submit(router_backend(link->user->router), &keep, call);
}

static void on_response(struct shard_backend *link, uint32_t id, struct bytes frame)
{
    struct pending_request *pending = TAILQ_FIRST(&link->in_flight);
    struct message message;
    struct kv_reply reply;
    while (pending && pending->id != id)
        pending = TAILQ_NEXT(pending, list);
    if (!pending) {
        cluster_violation("user %u has received an unsolicited reply from shard %u", link->user->number,
                          link->shard->number);
        return;
    }
    const struct kv_request request = request_of(pending);
    CHECK(message_decode(cluster.decoder, frame, &message) == 0 &&
          decode_result(cluster.decoder, request.op, request.options, &reply) == 0);
    if (request.op == KV_OP_STAT && (reply.error ? reply.leased : reply.attr.leased))
        user_cache_reply(link, &request, &reply);
    remove_pending(link, pending);
    if (pending->call)
        pending->call->on_reply(pending->call, &reply);
}

static void on_message(struct sim_conn *conn, struct bytes frame)
{
    struct shard_backend *link = conn->owner;
    struct message message;
    if (!frame.len) {
        lose_conn(link);
        return;
    }
    link->last_recv_ms = cluster.now_ms;
    CHECK(message_decode(cluster.decoder, frame, &message) == 0);
    if (!link->is_up && message.type != MESSAGE_RESPONSE) /* the real client would reject the server */
        cluster_violation("shard %u sends user %u a notification before the reply to hello", link->shard->number,
                          link->user->number);
    else if (message.is_recall)
        on_recall(link, &message.recall);
    else if (message.is_inuse_query)
        on_inuse_query(link, &message.inuse_query);
    else if (message.id == HELLO_ID)
        on_hello(link);
    else if (message.id != PING_ID)
        on_response(link, message.id, frame);
}

/* --- the backend -------------------------------------------------------------------------------------------------- */

static uint32_t free_slot(const struct shard_backend *link)
{
    uint32_t slot = FIRST_SLOT;
    for (const struct pending_request *pending = TAILQ_FIRST(&link->in_flight); pending;)
        if ((pending->id & 0xffff) == slot)
            slot++, pending = TAILQ_FIRST(&link->in_flight);
        else
            pending = TAILQ_NEXT(pending, list);
    return slot;
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct shard_backend *link = container_of(backend, struct shard_backend, backend);
    struct pending_request *pending = call->backend_state = sim_alloc(sizeof *pending);
    *pending = (struct pending_request){.call = call,
                                        .id = ++link->generation << 16 | free_slot(link),
                                        .may_repeat = kv_op_info(request->op)->flags & (KV_OP_I | KV_OP_W)};
    CHECK(link->generation < 1 << 16 && encode_request(&pending->message, 1, request) == 0);
    TAILQ_INSERT_TAIL(&link->in_flight, pending, list);
    if (link->is_up)
        sim_conn_request(link->conn, pending->id, request);
    return NULL;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct shard_backend *link = container_of(backend, struct shard_backend, backend);
    struct pending_request *pending = call->backend_state;
    if (!pending->call)
        return;
    abort_pending(pending, code);
    if (!link->is_up)
        remove_pending(link, pending);
}

static bool is_connected(struct backend *backend)
{
    return container_of(backend, struct shard_backend, backend)->is_up;
}

static int open_backend(void *user, struct router_shard *entry, const struct map_shard *shard,
                        struct backend **ret_backend)
{
    static const struct backend_ops ops = {.submit = submit, .cancel = cancel, .connected = is_connected};
    struct shard_backend *link = sim_alloc(sizeof *link);
    *link = (struct shard_backend){
        .backend = {&ops, true}, .user = user, .shard = cluster.shards[shard->number], .entry = entry};
    TAILQ_INIT(&link->in_flight);
    LIST_INSERT_HEAD(&link->user->links, link, of_user);
    sim_later(0, on_connect, link);
    if (!cluster.is_measuring)
        sim_later(POLL_MS, on_poll, link);
    *ret_backend = &link->backend;
    return 0;
}

static void close_backend(void *user, struct backend *backend)
{
    struct shard_backend *link = container_of(backend, struct shard_backend, backend);
    (void)user;
    if (link->is_closed)
        return;
    link->is_closed = true;
    user_invalidate(link, NULL);
    if (link->is_up)
        sim_conn_request(link->conn, 0, &(struct kv_request){.op = KV_OP_BYE});
    if (link->conn)
        sim_conn_close(link->conn);
    while (!TAILQ_EMPTY(&link->in_flight))
        remove_pending(link, TAILQ_FIRST(&link->in_flight));
}

static void notify(void *user, struct backend *backend, const struct kv_request *request)
{
    struct shard_backend *link = container_of(backend, struct shard_backend, backend);
    (void)user;
    if (link->is_up)
        sim_conn_request(link->conn, 0, request);
}

static int64_t now_ms(void *user)
{
    (void)user;
    return cluster.now_ms;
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
        sim_post(at_ms - cluster.now_ms, on_wake, user, (uint64_t)at_ms, (struct bytes){0});
}

/* Like shard_channel.c, recalls the spread directories. */
static void on_map(void *subject, bool moved)
{
    struct actor *user = subject;
    const struct spread_table *table = &router_map(user->router)->spreads;
    for (uint32_t i = 0; moved && i < table->count; i++)
        dirs_invalidate(user, table->dirs[i].id);
}

void user_open(struct actor *user, unsigned number, bool is_mount)
{
    static const struct router_ops ops = {.open = open_backend,
                                          .close = close_backend,
                                          .now_ms = now_ms,
                                          .wake = wake,
                                          .on_map = on_map,
                                          .notify = notify};
    struct slot_map *map;
    *user = (struct actor){.number = number, .is_mount = is_mount};
    CHECK(router_new(&ops, user, &(struct router_options){.for_mount = is_mount}, &user->router) == 0);
    CHECK(slot_map_decode(buf_bytes(&cluster.map_bytes), &map) == 0);
    router_set_map(user->router, map);
}

void user_close(struct actor *user)
{
    struct shard_backend *link;
    router_free(user->router);
    LIST_FOREACH(link, &user->links, of_user)
        close_backend(user, &link->backend);
}
