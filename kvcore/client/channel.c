#include "kvcore/client/channel_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/route/subtree_root.h"
#include "kvcore/os/clock.h"

#include <stdlib.h>

enum { RESETS_MAX = 3 }; /* a node that closes so many connections before it answers `hello` will not serve us */

/* So many requests leave at once, although the loop's turn may bring more. Otherwise all that a busy proxy has in
 * flight gathers into one batch, and its clients, the proxy and the node work in turns instead of side by side. */
enum { GATHERED_MAX = 256 };

static void on_tell(uv_timer_t *timer);
static void on_deadline(uv_timer_t *timer);

/* --- ending requests ------------------------------------------------------------------------------------------ */

static void tell_soon(struct channel *channel)
{
    if (!TAILQ_EMPTY(&channel->table.ending) && !uv_is_active((uv_handle_t *)&channel->teller))
        uv_timer_start(&channel->teller, on_tell, 0, 0);
}

static void timeout_explain(struct channel *channel, const struct pending *ended, struct errmsg *errmsg)
{
    const struct primary_conn *uplink = &channel->uplink;
    bool writes = kv_op_info(ended->op)->flags & KV_OP_W;
    errmsg_append(errmsg, "%s: no answer within %g s", channel->text, channel->options.timeout_ms / 1000.0);
    if (ended->was_sent && writes)
        errmsg_append(errmsg, "; the change may or may not have happened");
    else if (!primary_conn_is_up(uplink) && uplink->failures)
        errmsg_append(errmsg, "; connected %u time%s in vain, last: %s", uplink->failures,
                      uplink->failures == 1 ? "" : "s", uplink->last_error);
    else if (!primary_conn_is_up(uplink) && uplink->address.by_sentinels && uplink->last_error[0] && !uplink->was_up)
        errmsg_append(errmsg, "; a sentinel says: %s", uplink->last_error);
    else if (!ended->was_sent && primary_conn_is_up(uplink))
        errmsg_append(errmsg, "; %zu requests before it are without one", channel->table.sent_count);
}

/* A cancelled request ends with its code and no text: only the caller knows the reason. */
static void reply_for_ended(struct channel *channel, const struct pending *ended, struct kv_reply *ret_reply)
{
    struct errmsg errmsg;
    errmsg.text[0] = '\0';
    if (ended->code == -ETIMEDOUT)
        timeout_explain(channel, ended, &errmsg);
    else if (ended->code == KV_UNCERTAIN)
        errmsg_append(&errmsg,
                      "%s: the connection broke before the answer (%s): the change may or may not have happened",
                      channel->text, channel->uplink.last_error);
    else if (ended->code == channel->down_code)
        errmsg_append(&errmsg, "%s: %s", channel->text, channel->uplink.last_error);
    kv_reply_fail(ret_reply, ended->code, "%s", errmsg.text);
}

static void on_handle_closed(uv_handle_t *handle);

static void on_tell(uv_timer_t *timer)
{
    struct channel *channel = timer->data;
    struct pending ended;
    struct kv_call *call;
    while ((call = pending_take_ended(&channel->table, &ended))) {
        struct kv_reply reply = {0};
        reply_for_ended(channel, &ended, &reply);
        call->on_reply(call, &reply);
    }
    if (channel->closing && !uv_is_closing((uv_handle_t *)timer))
        uv_close((uv_handle_t *)timer, on_handle_closed);
}

/* The deadline of a request that begins to wait now; 0: none. */
static int64_t deadline_from_now(const struct channel *channel)
{
    uint32_t timeout_ms = channel->options.timeout_ms;
    return timeout_ms ? (int64_t)(uv_now(channel->loop) + timeout_ms) : 0;
}

static void deadline_set(struct channel *channel)
{
    const struct pending *first = TAILQ_FIRST(&channel->table.deadlines);
    if (!first || uv_is_active((uv_handle_t *)&channel->deadline))
        return;
    int64_t left_ms = first->deadline_ms - (int64_t)uv_now(channel->loop);
    uv_timer_start(&channel->deadline, on_deadline, left_ms > 0 ? (uint64_t)left_ms : 0, 0);
}

static void on_deadline(uv_timer_t *timer)
{
    struct channel *channel = timer->data;
    int64_t now_ms = (int64_t)uv_now(channel->loop);
    struct pending *first;
    while ((first = TAILQ_FIRST(&channel->table.deadlines)) && first->deadline_ms <= now_ms)
        pending_end(&channel->table, first, -ETIMEDOUT);
    deadline_set(channel);
    tell_soon(channel);
}

/* --- the connection ------------------------------------------------------------------------------------------- */

/* May one more request be sent? The bytes in the connection's buffer are bounded, too. An answer makes room again, and
 * one will come, since the bound is reached only with requests in flight. */
static bool may_send(const struct channel *channel, const struct conn *conn)
{
    size_t unsent = conn->out.len + uv_stream_get_write_queue_size(&conn->stream);
    size_t in_flight = channel->table.sent_count;
    return in_flight == 0 || (in_flight < CLIENT_INFLIGHT_MAX && unsent < CLIENT_OUTPUT_BYTES);
}

/* Asks the server to give up a request that is still waiting for its answer. */
static int send_cancel(struct conn *conn, const struct pending *pending)
{
    struct kv_request request = {.op = KV_OP_CANCEL, .ticket = pending->id};
    return encode_notification(&conn->out, &request);
}

/* The request whose bytes `pending` holds. It borrows them and the decoder, which may be NULL. */
static int request_of(const struct pending *pending, struct decoder *decoder, struct kv_request *ret_request)
{
    struct message message;
    int rc = decoder ? message_decode(decoder, buf_bytes(&pending->frame), &message) : -ENOMEM;
    if (rc < 0)
        return rc;
    if (!message.error)
        *ret_request = message.request;
    return message.error;
}

/* Options that the peer would reject: `split` is for a proxy, and an older node lacks `traverse` and fencing. */
static uint64_t unsupported_options(const struct channel *channel)
{
    const struct primary_conn *uplink = &channel->uplink;
    bool lacks_fencing = uplink->session && !uplink->has_fencing;
    return (uplink->server.is_proxy ? 0 : KV_OPT_SPLIT) | (uplink->supports_traverse ? 0 : KV_OPT_TRAVERSE) |
           (lacks_fencing ? KV_FENCING_OPTIONS : 0);
}

static int append_request(const struct channel *channel, struct conn *conn, const struct pending *pending)
{
    if (!(pending->options & unsupported_options(channel)))
        return buf_append(&conn->out, pending->frame.data, pending->frame.len);
    struct decoder *decoder = decoder_new();
    struct kv_request request = {0};
    int rc = request_of(pending, decoder, &request);
    if (rc == 0) {
        request.options &= ~unsupported_options(channel);
        rc = encode_request(&conn->out, pending->id, &request);
    }
    decoder_free(decoder);
    return rc;
}

/* Appends the waiting requests to the connection, within the bounds on requests in flight. */
static void send_waiting(struct channel *channel)
{
    struct pending_table *table = &channel->table;
    struct pending *pending;
    if (!primary_conn_is_up(&channel->uplink) || channel->is_greeted)
        return;
    struct conn *conn = primary_conn_socket(&channel->uplink);
    bool sent = false;
    while ((pending = TAILQ_FIRST(&table->waiting)) && may_send(channel, conn)) {
        conn_reuse_buffer(conn);
        channel->gathered = conn->out.len ? channel->gathered + 1 : 1;
        int rc = append_request(channel, conn, pending);
        if (rc < 0) {
            pending_end(table, pending, rc);
            tell_soon(channel);
            continue;
        }
        pending_mark_sent(table, pending);
        if (pending->withdrawn && send_cancel(conn, pending) < 0)
            pending_end(table, pending, -EINTR);
        sent = true;
    }
    if (!sent)
        return;
    if (channel->gathered >= GATHERED_MAX && !conn->in_batch)
        conn_flush(conn);
    else
        conn_flush_soon(conn);
    primary_conn_expect_reply(&channel->uplink);
}

void channel_tell(struct channel *channel, const struct kv_request *request)
{
    /* A node cannot tell a forgotten session from a new one, so its successor would accept the reclaim. */
    if (!primary_conn_is_up(&channel->uplink) || (request->options & KV_OPT_RECLAIM && channel->was_forgotten))
        return;
    struct conn *conn = primary_conn_socket(&channel->uplink);
    struct kv_request rooted = subtree_root_request(channel->root, request);
    rooted.options &= ~unsupported_options(channel);
    if (encode_notification(&conn->out, &rooted) < 0)
        primary_conn_break(&channel->uplink, -ENOMEM, "no memory for what the server has to know");
    else
        conn_flush_soon(conn);
}

bool channel_has_leases(const struct channel *channel) { return channel->uplink.lease_ms; }

void channel_confirm_locks(struct channel *channel)
{
    const struct kv_request checked = {.op = KV_OP_CLAIM, .options = KV_OPT_CHECKED};
    channel->was_forgotten = false;
    if (channel->uplink.has_fencing)
        channel_tell(channel, &checked);
}

void channel_recalled(struct channel *channel, uint64_t ticket)
{
    const struct kv_request request = {.op = KV_OP_RECALLED, .ticket = ticket};
    if (channel->lease.term_ms) /* without a term the connection that brought the recall is gone */
        channel_tell(channel, &request);
}

/* Sent after everything that on_restart claims: an empty claim says that the list is complete. */
static void claim_nothing(struct channel *channel)
{
    const struct kv_request claim = {.op = KV_OP_CLAIM};
    channel_tell(channel, &claim);
}

/* --- up and down ---------------------------------------------------------------------------------------------- */

static void tell_state(struct channel *channel, bool up, const char *why)
{
    enum told told = up ? TOLD_UP : TOLD_DOWN;
    if (channel->told == told)
        return;
    channel->told = told;
    if (channel->options.on_state)
        channel->options.on_state(channel->options.user, up, why);
}

/* A channel with leases pings its node anyway, and hears of moves by a recall. */
static bool minds_locks(const struct channel *channel)
{
    return channel->has_locked && channel->table.lasting && !channel->uplink.wants_lease;
}

void channel_mind_locks(struct channel *channel)
{
    channel->has_locked = true;
    if (minds_locks(channel) && primary_conn_is_up(&channel->uplink))
        primary_conn_expect_reply(&channel->uplink);
}

static void on_up(struct primary_conn *uplink)
{
    struct channel *channel = uplink->owner;
    struct address_node node;
    struct errmsg errmsg = {0};
    channel->is_greeted = true;
    channel->on_identity(channel->options.user, &uplink->server, true);
    channel->is_greeted = false;
    if (channel->closing)
        return;
    errmsg_append(&errmsg, "connected to %s", channel->text);
    if (uplink->in_shard && primary_conn_node(uplink, &node))
        errmsg_append(&errmsg, ", at %s port %d", node.host, node.port);
    channel->refused = 0;
    channel->table.rounds = uplink->supports_round;
    if (channel->table.lasting && !uplink->resumed) {
        channel->was_forgotten |= channel->ever_up;
        pending_session_lost(&channel->table);
        tell_soon(channel);
    }
    channel->ever_up = true;
    channel->table.lasting = uplink->wants_session || uplink->session;
    if (uplink->restarted && channel->options.on_restart)
        channel->options.on_restart(channel->options.user);
    if (uplink->restarted)
        claim_nothing(channel);
    if (!primary_conn_is_up(uplink))
        return; /* there was no memory for the claims, which broke the connection */
    channel_lease_up(channel);
    send_waiting(channel);
    if (channel->options.on_connect)
        channel->options.on_connect(channel->options.user);
    if (minds_locks(channel))
        primary_conn_expect_reply(uplink);
    tell_state(channel, true, errmsg.text);
}

static void on_down(struct primary_conn *uplink, int code, bool was_up, bool refused)
{
    struct channel *channel = uplink->owner;
    struct errmsg errmsg = {0};
    if (channel->closing)
        return;
    channel->down_code = code;
    channel_lease_down(channel);
    if (was_up)
        pending_connection_lost(&channel->table, code == -EPROTO ? code : 0, deadline_from_now(channel));
    deadline_set(channel);
    bool was_refused = channel->refused;
    if (refused)
        channel->refused = code;
    bool may_come = code == -ETIMEDOUT || code == KV_LOADING || code == KV_MOVED ||
                    (code == -ECONNRESET && uplink->failures < RESETS_MAX);
    if (refused || (channel->options.fail_fast && !channel->ever_up && !may_come))
        pending_end_waiting(&channel->table, code);
    tell_soon(channel);
    channel->on_down(channel->options.user);
    bool is_shut_out = refused && channel->ever_up;
    if (is_shut_out && !was_refused)
        channel->told = TOLD_UP; /* the loss has been told, and this is news */
    errmsg_append(&errmsg, "%s %s: %s",
                  is_shut_out ? CLIENT_SHUT_OUT_TEXT
                  : was_up    ? "lost"
                              : "cannot reach",
                  channel->text, uplink->last_error);
    tell_state(channel, false, errmsg.text);
}

/* The node still says that answers are leased when the channel has stopped to trust it. */
static void strip_leases(struct kv_reply *reply)
{
    struct kv_attr *touched = (struct kv_attr *)(uintptr_t)reply->touched;
    struct kv_entry *entries = (struct kv_entry *)(uintptr_t)reply->entries;
    reply->leased = false;
    if (reply->error)
        return;
    if (reply->kind == KV_REPLY_ATTR)
        reply->attr.leased = reply->attr.plain = false;
    for (size_t i = 0; reply->kind == KV_REPLY_ENTRIES && i < reply->count; i++)
        entries[i].attr.leased = entries[i].attr.plain = false;
    for (size_t i = 0; touched && i < reply->touched_count; i++)
        touched[i].leased = touched[i].plain = false;
}

static void answer_deliver(struct channel *channel, struct pending *pending)
{
    struct kv_reply reply;
    enum kv_op op = pending->op;
    int rc = decode_result(channel->uplink.group.decoder, op, pending->options, &reply);
    if (rc == -ENOMEM) {
        reply = (struct kv_reply){0};
        kv_reply_fail(&reply, rc, "no memory for the answer");
    } else if (rc < 0) {
        pending_end(&channel->table, pending, -EPROTO);
        primary_conn_break(&channel->uplink, -EPROTO, "its answer to %s has another shape than that of %s",
                           kv_op_info(op)->name, kv_op_info(op)->name);
        return;
    }
    if (reply.error == KV_MOVED && !reply.stamp && channel->uplink.mode == CONNECT_PRIMARY &&
        pending_may_resend(&channel->table, pending)) {
        primary_conn_redirect(&channel->uplink, reply.primary);
        return;
    }
    primary_conn_reset_backoff(&channel->uplink);
    if (op == KV_OP_LOCK && !reply.error && pending->call && !pending->ending && channel_lease_is_over(channel)) {
        /* The node may have expired the session since it granted the lock, and granted it to another client. */
        pending_resend(&channel->table, pending, deadline_from_now(channel));
        deadline_set(channel);
        channel_lease_ping(channel);
        send_waiting(channel);
        return;
    }
    if (reply.error && reply.stamp)
        channel->on_stamp(channel->options.user);
    if (channel->is_routed && channel->lease.term_ms && !channel->lease.held)
        strip_leases(&reply);
    subtree_root_reply(channel->root, &reply);
    struct kv_call *call = pending_take_answered(&channel->table, pending);
    if (call)
        call->on_reply(call, &reply);
    else if (channel->options.on_late && kv_op_info(op)->flags & KV_OP_W)
        channel->options.on_late(channel->options.user, op, &reply);
    if (!channel->closing)
        send_waiting(channel);
}

static void on_message(struct primary_conn *uplink, const struct message *message)
{
    struct channel *channel = uplink->owner;
    primary_conn_refresh(uplink);
    if (message->type == MESSAGE_NOTIFICATION && message->is_recall && channel->lease.term_ms) {
        subtree_root_recall(channel->root, &message->recall);
        channel->options.on_recall(channel->options.user, &message->recall);
        return;
    }
    if (message->type == MESSAGE_NOTIFICATION && message->is_gone && channel->lease.term_ms) {
        channel->options.on_gone(channel->options.user, &message->gone);
        return;
    }
    if (message->type == MESSAGE_NOTIFICATION && message->is_inuse_query && channel->options.on_inuse_query) {
        channel->options.on_inuse_query(channel->options.user);
        return;
    }
    if (message->type != MESSAGE_RESPONSE) {
        primary_conn_break(uplink, -EPROTO, "it sent a request, where only answers are expected");
        return;
    }
    struct pending *pending = pending_find(&channel->table, message->id);
    if (pending)
        answer_deliver(channel, pending);
    else
        primary_conn_break(uplink, -EPROTO, "it answered a request that was never sent (message id %u)", message->id);
}

static bool awaits(const struct primary_conn *uplink)
{
    const struct channel *channel = uplink->owner;
    return channel->table.sent_count > 0 || minds_locks(channel);
}

static struct in_flight in_flight(const struct primary_conn *uplink)
{
    const struct channel *channel = uplink->owner;
    return pending_in_flight(&channel->table);
}

static const char *refusal_of(const struct primary_conn *uplink, const struct identity *willing)
{
    const struct channel *channel = uplink->owner;
    return channel->refusal_of(channel->options.user, willing, willing->node == uplink->server.node);
}

static void on_identity(struct primary_conn *uplink)
{
    const struct channel *channel = uplink->owner;
    channel->on_identity(channel->options.user, &uplink->server, false);
}

/* --- the backend ---------------------------------------------------------------------------------------------- */

static const struct kv_reply *refuse(struct channel *channel, int code, const char *why)
{
    channel->refusal = (struct kv_reply){0};
    kv_reply_fail(&channel->refusal, code, "%s: %s", channel->text, why);
    return &channel->refusal;
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct channel *channel = (struct channel *)backend;
    struct pending *pending;
    CHECK(!channel->closing);
    if (channel->given_up)
        return refuse(channel, -ENOTCONN, "the connection is being closed");
    if (channel->refused)
        return refuse(channel, channel->refused, channel->uplink.last_error);
    if (channel->options.from_replica && (kv_op_info(request->op)->flags & KV_OP_W || request->op == KV_OP_LOCK))
        return refuse(channel, KV_READONLY, "it is only read here, from a replica");
    struct kv_request rooted;
    if (channel->root) {
        rooted = subtree_root_request(channel->root, request);
        request = &rooted;
    }
    int rc = pending_add(&channel->table, request, call, call->patient ? 0 : deadline_from_now(channel), &pending);
    if (rc == KV_BUSY)
        return refuse(channel, rc, "too many requests wait for an answer already");
    if (rc == -E2BIG)
        return refuse(channel, rc, "the request is longer than a message may be");
    if (rc < 0)
        return refuse(channel, rc, error_text(rc));
    call->backend_state = pending;
    deadline_set(channel);
    send_waiting(channel);
    return NULL;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct channel *channel = (struct channel *)backend;
    struct pending *pending = call->backend_state;
    CHECK(pending->call == call);
    pending_end(&channel->table, pending, code);
    tell_soon(channel);
}

static void withdraw(struct backend *backend, struct kv_call *call)
{
    struct channel *channel = (struct channel *)backend;
    struct pending *pending = call->backend_state;
    CHECK(pending->call == call);
    pending->withdrawn = true;
    if (pending->place != PENDING_SENT) {
        cancel(backend, call, -EINTR);
        return;
    }
    struct conn *conn = primary_conn_socket(&channel->uplink);
    if (send_cancel(conn, pending) < 0)
        cancel(backend, call, -EINTR);
    else
        conn_flush_soon(conn);
}

void channel_give_up(struct channel *channel)
{
    channel->given_up = true;
    pending_end_all(&channel->table, -ENOTCONN);
    tell_soon(channel);
}

void channel_break(struct channel *channel, const char *why)
{
    if (primary_conn_is_up(&channel->uplink))
        primary_conn_break(&channel->uplink, -ETIMEDOUT, "%s", why);
}

static bool connected(struct backend *backend) { return primary_conn_is_up(&((struct channel *)backend)->uplink); }

static const struct backend_ops backend_ops = {
    .submit = submit, .cancel = cancel, .withdraw = withdraw, .connected = connected};

void channel_set_root(struct channel *channel, uint64_t id) { channel->root = id; }

struct backend *channel_backend(struct channel *channel) { return &channel->backend; }

const struct primary_conn *channel_uplink(const struct channel *channel) { return &channel->uplink; }

bool channel_lacks_primary(const struct channel *channel) { return primary_conn_lacks_primary(&channel->uplink); }

bool channel_node(const struct channel *channel, struct address_node *ret_node)
{
    return primary_conn_node(&channel->uplink, ret_node);
}

/* --- as one of many ------------------------------------------------------------------------------------------- */

uint64_t channel_session(const struct channel *channel) { return channel->uplink.session; }

void channel_ask_identity(struct channel *channel) { primary_conn_query_identity(&channel->uplink); }

void channel_describe(struct channel *channel, const char *text, uint32_t number, struct bytes members)
{
    char *copy = strdup(text);
    if (copy) {
        free(channel->text);
        channel->text = copy;
    }
    if (channel->uplink.tunnel)
        channel->uplink.tunnel = number;
    else
        primary_conn_add_members(&channel->uplink, members);
}

/* `keep` and `release` are about this node's session, so they stay even if they have not been sent. */
static void hand_over(struct channel *channel, struct pending *pending, struct decoder *decoder, struct router *router)
{
    struct kv_request request = {0};
    struct kv_call *leg = NULL;
    const struct router_adoption adoption = {
        .is_sent = pending->place == PENDING_SENT || pending->was_tried || pending->op == KV_OP_KEEP ||
                   pending->op == KV_OP_RELEASE,
        .withdrawn = pending->withdrawn,
        .deadline_ms = pending->deadline_ms,
    };
    if (!pending->call || pending->ending || pending->call == &channel->ping)
        return;
    int rc = request_of(pending, decoder, &request);
    if (rc == 0) {
        request.options &= ~KV_OPT_ROUND;
        rc = router_adopt(router, &request, pending->call, &adoption, &leg);
    }
    if (rc < 0) {
        pending_end(&channel->table, pending, rc);
    } else if (leg) {
        pending->call = leg;
        leg->backend_state = pending;
    } else {
        pending_drop(&channel->table, pending);
    }
}

void channel_hand_over(struct channel *channel, struct router *router)
{
    struct decoder *decoder = decoder_new();
    struct pending *pending;
    channel->root = 0;
    channel->is_routed = true;
    TAILQ_FOREACH(pending, &channel->table.sent, queue)
        hand_over(channel, pending, decoder, router);
    for (struct pending *next = TAILQ_FIRST(&channel->table.waiting); (pending = next);) {
        next = TAILQ_NEXT(pending, queue);
        hand_over(channel, pending, decoder, router);
    }
    decoder_free(decoder);
    tell_soon(channel);
}

bool channel_is_ending(const struct channel *channel, const struct kv_call *call)
{
    const struct pending *pending;
    TAILQ_FOREACH(pending, &channel->table.ending, by_ending)
        if (pending->call == call)
            return true;
    return false;
}

/* --- life ----------------------------------------------------------------------------------------------------- */

static void channel_discard(struct channel *channel)
{
    free(channel->text);
    free(channel);
}

static void closed(struct channel *channel)
{
    CHECK(channel->open > 0);
    if (--channel->open > 0)
        return;
    pending_close(&channel->table);
    void (*on_closed)(void *user) = channel->on_closed;
    void *user = channel->on_closed_user;
    channel_discard(channel);
    if (on_closed)
        on_closed(user);
}

static void on_handle_closed(uv_handle_t *handle) { closed(handle->data); }

static void on_alarm_closed(struct boottime_timer *alarm) { closed(alarm->data); }

static void on_uplink_closed(struct primary_conn *uplink) { closed(uplink->owner); }

static const struct primary_conn_events uplink_events = {.on_up = on_up,
                                                         .on_down = on_down,
                                                         .on_message = on_message,
                                                         .is_waiting = awaits,
                                                         .in_flight = in_flight,
                                                         .check_node = refusal_of,
                                                         .on_identity = on_identity,
                                                         .on_closed = on_uplink_closed};

static void on_unused_alarm_closed(struct boottime_timer *alarm) { channel_discard(alarm->data); }

int channel_new(uv_loop_t *loop, const struct address *address, const struct channel_options *all_options,
                struct channel **ret_channel)
{
    const struct client_options *options = &all_options->client;
    struct channel *channel = calloc(1, sizeof *channel);
    if (!channel)
        return -ENOMEM;
    bool wants_lease = options->on_lease && options->on_recall && options->on_gone;
    channel->lease_alarm.data = channel;
    channel->text = strdup(all_options->text ? all_options->text : address->text);
    int rc = channel->text ? 0 : -ENOMEM;
    if (rc == 0 && wants_lease)
        rc = boottime_timer_init(&channel->lease_alarm, loop, channel_on_lease_alarm);
    if (rc < 0) {
        channel_discard(channel);
        return rc;
    }
    uv_update_time(loop);
    rc = primary_conn_start(&channel->uplink, loop, address, options->name, &uplink_events, channel);
    if (rc < 0) {
        if (wants_lease)
            boottime_timer_close(&channel->lease_alarm, on_unused_alarm_closed);
        else
            channel_discard(channel);
        return rc;
    }
    channel->uplink.while_loading = options->while_loading;
    channel->backend = (struct backend){.ops = &backend_ops, .shared = true};
    channel->loop = loop;
    channel->options = *options;
    channel->options.name = NULL; /* the uplink has a copy */
    channel->refusal_of = all_options->refusal;
    channel->on_identity = all_options->on_identity;
    channel->on_stamp = all_options->on_stamp;
    channel->on_down = all_options->on_down;
    channel->is_routed = channel->uplink.verifies_first_node = all_options->is_choosy;
    channel->uplink.session = all_options->session;
    channel->uplink.tunnel = all_options->tunnel;
    channel->uplink.in_shard |= all_options->tunnel != 0;
    channel->uplink.checks_store = all_options->checks_store;
    primary_conn_inherit(&channel->uplink, all_options->inherits);
    pending_init(&channel->table);
    uv_timer_init(loop, &channel->deadline);
    uv_timer_init(loop, &channel->teller);
    channel->deadline.data = channel->teller.data = channel;
    channel->uplink.wants_lease = wants_lease;
    channel->uplink.wants_session = channel->table.lasting = options->lasting || channel->uplink.wants_lease;
    channel->uplink.wants_shard_session = options->lasting_in_shard;
    bool this_node = options->this_node && !address->by_sentinels;
    channel->uplink.mode = options->from_replica ? CONNECT_REPLICA : this_node ? CONNECT_ANY_NODE : CONNECT_PRIMARY;
    channel->open = 3 + wants_lease;
    *ret_channel = channel;
    return 0;
}

void channel_free(struct channel *channel, void (*on_closed)(void *user), void *user)
{
    CHECK(!channel->closing);
    channel->closing = true;
    channel->on_closed = on_closed;
    channel->on_closed_user = user;
    pending_end_all(&channel->table, -ECANCELED);
    pending_connection_lost(&channel->table, -ECANCELED, 0);
    const struct kv_request bye = {.op = KV_OP_BYE};
    if (channel->table.lasting)
        channel_tell(channel, &bye);
    primary_conn_close(&channel->uplink);
    uv_close((uv_handle_t *)&channel->deadline, on_handle_closed);
    if (channel->uplink.wants_lease)
        boottime_timer_close(&channel->lease_alarm, on_alarm_closed);
    uv_timer_start(&channel->teller, on_tell, 0, 0);
}

/* --- the first attempt ------------------------------------------------------------------------------------------ */

bool channel_has_tried(const struct channel *channel) { return channel->told != TOLD_NOTHING; }

int channel_outcome(const struct channel *channel, uint32_t timeout_ms, struct errmsg *errmsg)
{
    const struct primary_conn *uplink = &channel->uplink;
    if (primary_conn_is_up(uplink))
        return 0;
    if (!uplink->failures)
        return errmsg_set(errmsg, -ETIMEDOUT, "cannot reach %s: no answer within %g s", channel->text,
                          timeout_ms / 1000.0);
    if (uplink->forbidden)
        return errmsg_set(errmsg, -EACCES, "%s: you may not use this store: permission denied", channel->text);
    return errmsg_set(errmsg, channel->refused ? channel->refused : -ECONNREFUSED,
                      channel->refused ? "%s: %s" : "cannot reach %s: %s", channel->text, uplink->last_error);
}
