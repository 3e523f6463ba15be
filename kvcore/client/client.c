#include "kvcore/client/client.h"

#include "kvcore/base/check.h"
#include "kvcore/base/clock.h"
#include "kvcore/base/error.h"
#include "kvcore/client/alarm.h"
#include "kvcore/client/lease.h"
#include "kvcore/client/pending.h"
#include "kvcore/client/root.h"
#include "kvcore/client/uplink.h"
#include "kvcore/rpc/reply_copy.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { RESETS_MAX = 3 }; /* a node that closes so many connections before it answers `hello` will not serve us */

/* Two invariants between turns of the loop. While the uplink is up, a request waits only if may_send forbids appending
 * it to the connection. A request that has ended, but whose caller has not been told, is in table.ending, and the
 * `teller` timer is set: so no callback fires inside submit or cancel. */
enum told { TOLD_NOTHING, TOLD_DOWN, TOLD_UP };

struct client {
    struct backend backend; /* first, so that a pointer to it is one to the client */
    uv_loop_t *loop;
    struct client_options options;
    char *text;    /* the address, for messages */
    uint64_t root; /* see root.h; 0: the store's */
    struct uplink uplink;
    struct pending_table table;
    uv_timer_t deadline; /* set while any request has a deadline; may fire too early, never too late */
    uv_timer_t teller;
    struct alarm lease_alarm; /* only used if the client asks for leases */
    struct lease lease;
    struct kv_call ping; /* in flight while ping_sent_ms is not 0 */
    int64_t ping_sent_ms;
    enum told told; /* the state that on_state was last told */
    bool ever_up;
    bool given_up; /* client_give_up was called */
    bool closing;
    int down_code; /* error of the last failed attempt or broken connection */
    int refused;   /* error that ends every request until a later attempt succeeds; 0: none */
    unsigned open;
    struct kv_reply refusal;  /* the reply of submit while requests are refused */
    struct reply_copy answer; /* the reply that client_call returned */
    void (*on_closed)(void *user);
    void *on_closed_user;
};

static void on_tell(uv_timer_t *timer);
static void on_deadline(uv_timer_t *timer);

/* --- ending requests ------------------------------------------------------------------------------------------ */

static void tell_soon(struct client *client)
{
    if (!TAILQ_EMPTY(&client->table.ending) && !uv_is_active((uv_handle_t *)&client->teller))
        uv_timer_start(&client->teller, on_tell, 0, 0);
}

/* A text for people, cut if it does not fit. */
struct text {
    char data[ERROR_TEXT_BYTES];
    size_t len;
};

__attribute__((format(printf, 2, 3))) static void text_add(struct text *text, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    int len = vsnprintf(text->data + text->len, sizeof text->data - text->len, format, args);
    va_end(args);
    CHECK(len >= 0);
    text->len += (size_t)len;
    if (text->len >= sizeof text->data)
        text->len = sizeof text->data - 1;
}

static void timeout_explain(struct client *client, const struct pending *ended, struct text *text)
{
    const struct uplink *uplink = &client->uplink;
    bool writes = kv_op_info(ended->op)->flags & KV_OP_W;
    text_add(text, "%s: no answer within %g s", client->text, client->options.timeout_ms / 1000.0);
    if (ended->was_sent && writes)
        text_add(text, "; the change may or may not have happened");
    else if (!uplink_is_up(uplink) && uplink->failures)
        text_add(text, "; connected %u time%s in vain, last: %s", uplink->failures, uplink->failures == 1 ? "" : "s",
                 uplink->why);
    else if (!uplink_is_up(uplink) && uplink->address.by_sentinels && uplink->why[0] && !uplink->was_up)
        text_add(text, "; a sentinel says: %s", uplink->why);
    else if (!ended->was_sent && uplink_is_up(uplink))
        text_add(text, "; %zu requests before it are without one", client->table.sent_count);
}

/* A cancelled request ends with its code and no text: only the caller knows the reason. */
static void reply_for_ended(struct client *client, const struct pending *ended, struct kv_reply *ret_reply)
{
    struct text text = {0};
    if (ended->code == -ETIMEDOUT)
        timeout_explain(client, ended, &text);
    else if (ended->code == KV_UNCERTAIN)
        text_add(&text, "%s: the connection broke before the answer (%s): the change may or may not have happened",
                 client->text, client->uplink.why);
    else if (ended->code == client->down_code)
        text_add(&text, "%s: %s", client->text, client->uplink.why);
    kv_reply_fail(ret_reply, ended->code, "%s", text.data);
}

static void on_handle_closed(uv_handle_t *handle);

static void on_tell(uv_timer_t *timer)
{
    struct client *client = timer->data;
    struct pending ended;
    struct kv_call *call;
    while ((call = pending_take_ended(&client->table, &ended))) {
        struct kv_reply reply = {0};
        reply_for_ended(client, &ended, &reply);
        call->on_reply(call, &reply);
    }
    if (client->closing && !uv_is_closing((uv_handle_t *)timer))
        uv_close((uv_handle_t *)timer, on_handle_closed);
}

/* The deadline of a request that begins to wait now; 0: none. */
static int64_t deadline_from_now(const struct client *client)
{
    uint32_t timeout_ms = client->options.timeout_ms;
    return timeout_ms ? (int64_t)(uv_now(client->loop) + timeout_ms) : 0;
}

static void deadline_set(struct client *client)
{
    const struct pending *first = TAILQ_FIRST(&client->table.deadlines);
    if (!first || uv_is_active((uv_handle_t *)&client->deadline))
        return;
    int64_t left_ms = first->deadline_ms - (int64_t)uv_now(client->loop);
    uv_timer_start(&client->deadline, on_deadline, left_ms > 0 ? (uint64_t)left_ms : 0, 0);
}

static void on_deadline(uv_timer_t *timer)
{
    struct client *client = timer->data;
    int64_t now_ms = (int64_t)uv_now(client->loop);
    struct pending *first;
    while ((first = TAILQ_FIRST(&client->table.deadlines)) && first->deadline_ms <= now_ms)
        pending_end(&client->table, first, -ETIMEDOUT);
    deadline_set(client);
    tell_soon(client);
}

/* --- the connection ------------------------------------------------------------------------------------------- */

/* May one more request be sent? Requests that must not be sent twice are held only in the connection's buffer. So its
 * bytes are bounded too. An answer makes room again, and one will come, since the bound is reached only with requests
 * in flight. */
static bool may_send(const struct client *client, const struct conn *conn)
{
    size_t unsent = conn->out.len + uv_stream_get_write_queue_size(&conn->stream);
    size_t in_flight = client->table.sent_count;
    return in_flight == 0 || (in_flight < CLIENT_INFLIGHT_MAX && unsent < CLIENT_OUTPUT_BYTES);
}

/* Asks the server to give up a request that is still waiting for its answer. */
static int send_cancel(struct conn *conn, const struct pending *pending)
{
    struct kv_request request = {.op = KV_OP_CANCEL, .ticket = pending->id};
    return encode_notification(&conn->out, &request);
}

/* Appends the waiting requests to the connection, within the bounds on requests in flight. */
static void send_waiting(struct client *client)
{
    struct pending_table *table = &client->table;
    struct pending *pending;
    if (!uplink_is_up(&client->uplink))
        return;
    struct conn *conn = uplink_conn(&client->uplink);
    bool sent = false;
    while ((pending = TAILQ_FIRST(&table->waiting)) && may_send(client, conn)) {
        if (buf_append(&conn->out, pending->frame.data, pending->frame.len) < 0) {
            pending_end(table, pending, -ENOMEM);
            tell_soon(client);
            continue;
        }
        pending_mark_sent(table, pending);
        if (pending->withdrawn && send_cancel(conn, pending) < 0)
            pending_end(table, pending, -EINTR);
        sent = true;
    }
    if (sent) {
        conn_flush_soon(conn);
        uplink_expect(&client->uplink);
    }
}

/* --- leases --------------------------------------------------------------------------------------------------- */

/* Leases use a clock that counts while this machine sleeps, since the server's clock goes on meanwhile. */
static int64_t lease_now_ms(void) { return clock_mono_ms(clock_system()); }

static void lease_alarm_set(struct client *client)
{
    if (client->lease.term_ms && !client->closing)
        alarm_set(&client->lease_alarm, lease_next_ms(&client->lease));
}

static void tell_trust(const struct client *client)
{
    if (client->options.on_trust)
        client->options.on_trust(client->options.user, client->lease.held ? client->lease.until_ms : 0);
}

static void on_pong(struct kv_call *call, const struct kv_reply *reply)
{
    struct client *client = (struct client *)((char *)call - offsetof(struct client, ping));
    int64_t sent_ms = client->ping_sent_ms;
    bool held = client->lease.held;
    client->ping_sent_ms = 0;
    if (reply->error || client->closing)
        return;
    if (lease_renew(&client->lease, sent_ms, lease_now_ms()) && !held)
        client->options.on_lease(client->options.user, true);
    tell_trust(client);
    lease_alarm_set(client);
}

static void lease_ping(struct client *client)
{
    struct kv_request request = {.op = KV_OP_PING};
    if (client->ping_sent_ms)
        return; /* the last ping has no answer yet, and another would not arrive sooner */
    client->ping_sent_ms = lease_now_ms();
    client->ping = (struct kv_call){.on_reply = on_pong};
    if (backend_submit(&client->backend, &request, &client->ping))
        client->ping_sent_ms = 0;
}

void client_check_lease(struct client *client)
{
    if (!lease_lapses(&client->lease, lease_now_ms()))
        return;
    client->options.on_lease(client->options.user, false);
    tell_trust(client);
}

static void on_lease_alarm(struct alarm *alarm)
{
    struct client *client = alarm->data;
    client_check_lease(client);
    if (lease_pings(&client->lease, lease_now_ms()))
        lease_ping(client);
    lease_alarm_set(client);
}

static void lease_up(struct client *client)
{
    const struct uplink *uplink = &client->uplink;
    if (!uplink->lease_ms)
        return;
    if (lease_begin(&client->lease, uplink->lease_ms, uplink->hello_sent_ms, lease_now_ms()))
        client->options.on_lease(client->options.user, true);
    tell_trust(client);
    lease_alarm_set(client);
}

static void lease_down(struct client *client)
{
    bool held = client->lease.held;
    lease_end(&client->lease);
    if (client->uplink.wants_lease)
        alarm_stop(&client->lease_alarm);
    if (held) {
        client->options.on_lease(client->options.user, false);
        tell_trust(client);
    }
}

void client_tell(struct client *client, const struct kv_request *request)
{
    if (!uplink_is_up(&client->uplink))
        return;
    struct conn *conn = uplink_conn(&client->uplink);
    struct kv_request rooted = root_request(client->root, request);
    if (encode_notification(&conn->out, &rooted) < 0)
        uplink_break(&client->uplink, -ENOMEM, "no memory for what the server has to know");
    else
        conn_flush_soon(conn);
}

void client_recalled(struct client *client, uint64_t ticket)
{
    const struct kv_request request = {.op = KV_OP_RECALLED, .ticket = ticket};
    if (client->lease.term_ms) /* without a term the connection that brought the recall is gone */
        client_tell(client, &request);
}

/* Sent after everything that on_restart claims: an empty claim says that the list is complete. */
static void claim_nothing(struct client *client)
{
    const struct kv_request claim = {.op = KV_OP_CLAIM};
    client_tell(client, &claim);
}

/* --- up and down ---------------------------------------------------------------------------------------------- */

static void tell_state(struct client *client, bool up, const char *why)
{
    enum told told = up ? TOLD_UP : TOLD_DOWN;
    if (client->told == told)
        return;
    client->told = told;
    if (client->options.on_state)
        client->options.on_state(client->options.user, up, why);
}

static void on_up(struct uplink *uplink)
{
    struct client *client = uplink->owner;
    struct address_node node;
    struct text why = {0};
    text_add(&why, "connected to %s", client->text);
    if (uplink->in_shard && uplink_node(uplink, &node))
        text_add(&why, ", at %s port %d", node.host, node.port);
    client->ever_up = true;
    client->refused = 0;
    client->table.rounds = uplink->takes_rounds;
    if (client->table.lasting && !uplink->resumed) {
        pending_session_lost(&client->table);
        tell_soon(client);
    }
    client->table.lasting = uplink->wants_session || uplink->session;
    if (uplink->restarted && client->options.on_restart)
        client->options.on_restart(client->options.user);
    if (uplink->restarted)
        claim_nothing(client);
    if (!uplink_is_up(uplink))
        return; /* there was no memory for the claims, which broke the connection */
    lease_up(client);
    send_waiting(client);
    tell_state(client, true, why.data);
}

static void on_down(struct uplink *uplink, int code, bool was_up, bool refused)
{
    struct client *client = uplink->owner;
    struct text why = {0};
    if (client->closing)
        return;
    client->down_code = code;
    lease_down(client);
    if (was_up)
        pending_connection_lost(&client->table, code == -EPROTO ? code : 0, deadline_from_now(client));
    deadline_set(client);
    if (refused)
        client->refused = code;
    bool may_come = code == -ETIMEDOUT || code == KV_LOADING || code == KV_MOVED ||
                    (code == -ECONNRESET && uplink->failures < RESETS_MAX);
    if (refused || (client->options.fail_fast && !client->ever_up && !may_come))
        pending_end_waiting(&client->table, code);
    tell_soon(client);
    text_add(&why, was_up ? "lost %s: %s" : "cannot reach %s: %s", client->text, uplink->why);
    tell_state(client, false, why.data);
}

static void answer_deliver(struct client *client, struct pending *pending)
{
    struct kv_reply reply;
    enum kv_op op = pending->op;
    int rc = decode_result(client->uplink.hub.decoder, op, pending->options, &reply);
    if (rc == -ENOMEM) {
        reply = (struct kv_reply){0};
        kv_reply_fail(&reply, rc, "no memory for the answer");
    } else if (rc < 0) {
        pending_end(&client->table, pending, -EPROTO);
        uplink_break(&client->uplink, -EPROTO, "its answer to %s has another shape than that of %s",
                     kv_op_info(op)->name, kv_op_info(op)->name);
        return;
    }
    if (reply.error == KV_MOVED && client->uplink.serves == UPLINK_PRIMARY &&
        pending_may_resend(&client->table, pending)) {
        uplink_moved(&client->uplink, reply.primary);
        return;
    }
    uplink_proved(&client->uplink);
    root_reply(client->root, &reply);
    struct kv_call *call = pending_take_answered(&client->table, pending);
    if (call)
        call->on_reply(call, &reply);
    else if (client->options.on_late && kv_op_info(op)->flags & KV_OP_W)
        client->options.on_late(client->options.user, op, &reply);
    if (!client->closing)
        send_waiting(client);
}

static void on_message(struct uplink *uplink, const struct message *message)
{
    struct client *client = uplink->owner;
    uplink_refresh(uplink);
    if (message->type == MESSAGE_NOTIFICATION && message->is_recall && client->lease.term_ms) {
        root_recall(client->root, &message->recall);
        client->options.on_recall(client->options.user, &message->recall);
        return;
    }
    if (message->type == MESSAGE_NOTIFICATION && message->is_gone && client->lease.term_ms) {
        client->options.on_gone(client->options.user, &message->gone);
        return;
    }
    if (message->type != MESSAGE_RESPONSE) {
        uplink_break(uplink, -EPROTO, "it sent a request, where only answers are expected");
        return;
    }
    struct pending *pending = pending_find(&client->table, message->id);
    if (pending)
        answer_deliver(client, pending);
    else
        uplink_break(uplink, -EPROTO, "it answered a request that was never sent (message id %u)", message->id);
}

static bool awaits(const struct uplink *uplink)
{
    const struct client *client = uplink->owner;
    return client->table.sent_count > 0;
}

/* --- the backend ---------------------------------------------------------------------------------------------- */

static const struct kv_reply *refuse(struct client *client, int code, const char *why)
{
    client->refusal = (struct kv_reply){0};
    kv_reply_fail(&client->refusal, code, "%s: %s", client->text, why);
    return &client->refusal;
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct client *client = (struct client *)backend;
    struct pending *pending;
    CHECK(!client->closing);
    if (client->given_up)
        return refuse(client, -ENOTCONN, "the connection is being closed");
    if (client->refused)
        return refuse(client, client->refused, client->uplink.why);
    if (client->options.from_replica && (kv_op_info(request->op)->flags & KV_OP_W || request->op == KV_OP_LOCK))
        return refuse(client, KV_READONLY, "it is only read here, from a replica");
    struct kv_request rooted = root_request(client->root, request);
    int rc = pending_add(&client->table, &rooted, call, call->patient ? 0 : deadline_from_now(client), &pending);
    if (rc == KV_BUSY)
        return refuse(client, rc, "too many requests wait for an answer already");
    if (rc == -E2BIG)
        return refuse(client, rc, "the request is longer than a message may be");
    if (rc < 0)
        return refuse(client, rc, error_text(rc));
    call->backend_state = pending;
    deadline_set(client);
    send_waiting(client);
    return NULL;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct client *client = (struct client *)backend;
    struct pending *pending = call->backend_state;
    CHECK(pending->call == call);
    pending_end(&client->table, pending, code);
    tell_soon(client);
}

static void withdraw(struct backend *backend, struct kv_call *call)
{
    struct client *client = (struct client *)backend;
    struct pending *pending = call->backend_state;
    CHECK(pending->call == call);
    pending->withdrawn = true;
    if (pending->place != PENDING_SENT) {
        cancel(backend, call, -EINTR);
        return;
    }
    struct conn *conn = uplink_conn(&client->uplink);
    if (send_cancel(conn, pending) < 0)
        cancel(backend, call, -EINTR);
    else
        conn_flush_soon(conn);
}

void client_give_up(struct client *client)
{
    client->given_up = true;
    pending_end_all(&client->table, -ENOTCONN);
    tell_soon(client);
}

static bool connected(struct backend *backend) { return uplink_is_up(&((struct client *)backend)->uplink); }

static const struct backend_ops backend_ops = {
    .submit = submit, .cancel = cancel, .withdraw = withdraw, .connected = connected};

void client_set_root(struct client *client, uint64_t id) { client->root = id; }

struct backend *client_backend(struct client *client) { return &client->backend; }

bool client_lacks_primary(const struct client *client) { return uplink_lacks_primary(&client->uplink); }

bool client_node(const struct client *client, struct address_node *ret_node)
{
    return uplink_node(&client->uplink, ret_node);
}

/* --- life ----------------------------------------------------------------------------------------------------- */

static void client_discard(struct client *client)
{
    free(client->text);
    free(client);
}

static void closed(struct client *client)
{
    CHECK(client->open > 0);
    if (--client->open > 0)
        return;
    pending_close(&client->table);
    reply_copy_close(&client->answer);
    void (*on_closed)(void *user) = client->on_closed;
    void *user = client->on_closed_user;
    client_discard(client);
    if (on_closed)
        on_closed(user);
}

static void on_handle_closed(uv_handle_t *handle) { closed(handle->data); }

static void on_alarm_closed(struct alarm *alarm) { closed(alarm->data); }

static void on_uplink_closed(struct uplink *uplink) { closed(uplink->owner); }

static const struct uplink_events uplink_events = {
    .on_up = on_up, .on_down = on_down, .on_message = on_message, .awaits = awaits, .on_closed = on_uplink_closed};

static void on_unused_alarm_closed(struct alarm *alarm) { client_discard(alarm->data); }

int client_new(uv_loop_t *loop, const struct address *address, const struct client_options *options,
               struct client **ret_client)
{
    struct client *client = calloc(1, sizeof *client);
    if (!client)
        return -ENOMEM;
    bool wants_lease = options->on_lease && options->on_recall && options->on_gone;
    client->lease_alarm.data = client;
    client->text = strdup(address->text);
    int rc = client->text ? 0 : -ENOMEM;
    if (rc == 0 && wants_lease)
        rc = alarm_init(&client->lease_alarm, loop, on_lease_alarm);
    if (rc < 0) {
        client_discard(client);
        return rc;
    }
    uv_update_time(loop);
    rc = uplink_start(&client->uplink, loop, address, options->name, &uplink_events, client);
    if (rc < 0) {
        if (wants_lease)
            alarm_close(&client->lease_alarm, on_unused_alarm_closed);
        else
            client_discard(client);
        return rc;
    }
    client->uplink.while_loading = options->while_loading;
    client->backend = (struct backend){.ops = &backend_ops, .shared = true};
    client->loop = loop;
    client->options = *options;
    client->options.name = NULL; /* the uplink has a copy */
    pending_init(&client->table);
    uv_timer_init(loop, &client->deadline);
    uv_timer_init(loop, &client->teller);
    client->deadline.data = client->teller.data = client;
    client->uplink.wants_lease = wants_lease;
    client->uplink.wants_session = client->table.lasting = options->lasting || client->uplink.wants_lease;
    client->uplink.wants_shard_session = options->lasting_in_shard;
    bool this_node = options->this_node && !address->by_sentinels;
    client->uplink.serves = options->from_replica ? UPLINK_READER : this_node ? UPLINK_ANYBODY : UPLINK_PRIMARY;
    client->open = 3 + wants_lease;
    *ret_client = client;
    return 0;
}

void client_free(struct client *client, void (*on_closed)(void *user), void *user)
{
    CHECK(!client->closing);
    client->closing = true;
    client->on_closed = on_closed;
    client->on_closed_user = user;
    pending_end_all(&client->table, -ECANCELED);
    pending_connection_lost(&client->table, -ECANCELED, 0);
    const struct kv_request bye = {.op = KV_OP_BYE};
    if (client->table.lasting)
        client_tell(client, &bye);
    uplink_close(&client->uplink);
    uv_close((uv_handle_t *)&client->deadline, on_handle_closed);
    if (client->uplink.wants_lease)
        alarm_close(&client->lease_alarm, on_alarm_closed);
    uv_timer_start(&client->teller, on_tell, 0, 0);
}

/* --- the first attempt ------------------------------------------------------------------------------------------ */

struct patience {
    uv_timer_t timer;
    bool over, closed;
};

static void on_patience_over(uv_timer_t *timer) { ((struct patience *)timer)->over = true; }

static void on_patience_closed(uv_handle_t *handle) { ((struct patience *)handle)->closed = true; }

/* How the first attempt has ended. */
static int first_outcome(const struct client *client, uint32_t timeout_ms, char *ret_why, size_t why_bytes)
{
    const struct uplink *uplink = &client->uplink;
    if (uplink_is_up(uplink))
        return 0;
    if (!uplink->failures) {
        snprintf(ret_why, why_bytes, "cannot reach %s: no answer within %g s", client->text, timeout_ms / 1000.0);
        return -ETIMEDOUT;
    }
    if (uplink->forbidden) {
        snprintf(ret_why, why_bytes, "%s: you may not use this store: permission denied", client->text);
        return -EACCES;
    }
    snprintf(ret_why, why_bytes, client->refused ? "%s: %s" : "cannot reach %s: %s", client->text, uplink->why);
    return client->refused ? client->refused : -ECONNREFUSED;
}

int client_await(struct client *client, uint32_t timeout_ms, char *ret_why, size_t why_bytes)
{
    struct patience patience = {0};
    const struct uplink *uplink = &client->uplink;
    uv_timer_init(client->loop, &patience.timer);
    uv_update_time(client->loop);
    uv_timer_start(&patience.timer, on_patience_over, timeout_ms, 0);
    while (!uplink_is_up(uplink) && !uplink->failures && !patience.over)
        uv_run(client->loop, UV_RUN_ONCE);
    int rc = first_outcome(client, timeout_ms, ret_why, why_bytes);
    uv_close((uv_handle_t *)&patience.timer, on_patience_closed);
    while (!patience.closed) /* the next attempt may have another outcome */
        uv_run(client->loop, UV_RUN_NOWAIT);
    return rc;
}

/* --- one request at a time -------------------------------------------------------------------------------------- */

struct waiting_call {
    struct kv_call call;
    struct reply_copy *answer;
    bool done;
};

static void on_waited_for(struct kv_call *call, const struct kv_reply *reply)
{
    struct waiting_call *waiting = (struct waiting_call *)call;
    reply_copy_set(waiting->answer, reply);
    waiting->done = true;
}

const struct kv_reply *client_call(struct client *client, const struct kv_request *request)
{
    struct waiting_call waiting = {.call.on_reply = on_waited_for, .answer = &client->answer};
    uv_update_time(client->loop);
    const struct kv_reply *reply = submit(&client->backend, request, &waiting.call);
    if (reply)
        return reply;
    while (!waiting.done)
        uv_run(client->loop, UV_RUN_ONCE);
    return &client->answer.reply;
}

const struct slot_map *client_map(const struct client *client)
{
    (void)client;
    return NULL;
}

void client_refresh_map(struct client *client, uint64_t version)
{
    (void)client;
    (void)version;
}

const struct kv_reply *client_submit_to(struct client *client, uint32_t shard, const struct kv_request *request,
                                        struct kv_call *call)
{
    (void)shard;
    return submit(&client->backend, request, call);
}

const struct kv_reply *client_call_at(struct client *client, uint32_t shard, const struct kv_request *request)
{
    (void)shard;
    return client_call(client, request);
}
