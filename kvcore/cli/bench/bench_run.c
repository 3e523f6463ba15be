#include "kvcore/cli/bench/bench.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/client/client.h"
#include "kvcore/net/dialer.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* Runs the load of `kv bench` (bench.h): opens the connections, sends batches and measures the replies.
 *
 * At most CONNECTING_MAX connection attempts are in progress at a time; more would overflow the listener's backlog and
 * then wait a second each. The first connection is made alone, to find out which address works.
 */
enum { CONNECTING_MAX = 128, PROGRESS_MS = 250 };

enum client_state { CLIENT_NEW, CLIENT_CONNECTING, CLIENT_HANDSHAKE, CLIENT_READY, CLIENT_CLOSED };

struct bench_call {
    struct kv_call call;
    struct bench_client *client;
};

struct bench_client {
    struct client *routed; /* if not NULL, sends the requests instead of `conn` */
    struct bench_call *calls;
    struct conn conn;
    struct dialer dialer;
    struct bench *bench;
    enum client_state state;
    unsigned outstanding;
    uint64_t sent_ns;
    uint64_t now_ns; /* arrival time of the current batch of replies; 0 if not yet read */
};

struct bench {
    struct bench_options options;
    uv_loop_t loop;
    struct conn_group group;
    uv_timer_t timer;             /* shows progress and detects timeouts */
    union socket_address address; /* the address that the first connection reached */
    struct bench_client *clients;
    unsigned started, ready;
    bool has_shards;
    /* A shard is measured on plain connections, which cost least. The tracker finds its primary and notices a failover,
     * after which the run continues on routed clients. NULL: the store has no replicas. */
    struct client *tracker;
    struct kv_call probe; /* the tracker's request while the run makes no progress */
    bool is_probing, primary_changed;
    struct address_node target; /* the node for the plain connections */
    bool needs_tracker;
    struct buf encoded;      /* routed mode: the batch being submitted */
    struct decoder *decoder; /* routed mode: decodes that batch into requests */
    uint64_t random_state;
    int error; /* the error that ends the run */
    char error_text[ERROR_TEXT_BYTES];
    /* The fields below describe the current run. */
    const char *name;
    const struct bench_batch *batch;
    struct bench_result *result;
    uint64_t requests, issued;
    uint64_t start_ns, end_ns;
    uint64_t last_activity, idle_since_ns;
    bool shown;
};

__attribute__((format(printf, 3, 4))) static void abort_run(struct bench *bench, int code, const char *format, ...)
{
    if (!bench->error) {
        va_list args;
        va_start(args, format);
        vsnprintf(bench->error_text, sizeof bench->error_text, format, args);
        va_end(args);
        bench->error = code;
    }
    uv_stop(&bench->loop);
}

/* --- a run --- */

static void on_routed_reply(struct kv_call *call, const struct kv_reply *reply);

static int batch_submit(struct bench_client *client, unsigned count)
{
    struct bench *bench = client->bench;
    const size_t *ends = bench->batch->ends;
    struct message message;
    for (unsigned i = 0; i < count; i++) {
        size_t start = i ? ends[i - 1] : 0;
        int rc = message_decode(bench->decoder, bytes_make(bench->encoded.data + start, ends[i] - start), &message);
        if (rc < 0 || message.error)
            return rc < 0 ? rc : message.error;
        client->calls[i] = (struct bench_call){.call.on_reply = on_routed_reply, .client = client};
        const struct kv_reply *rejection =
            backend_submit(client_backend(client->routed), &message.request, &client->calls[i].call);
        if (rejection)
            return rejection->error;
    }
    return 0;
}

static void batch_send(struct bench_client *client, uint64_t now_ns)
{
    struct bench *bench = client->bench;
    uint64_t left = bench->requests - bench->issued;
    unsigned count = left < bench->batch->count ? (unsigned)left : bench->batch->count;
    if (count == 0)
        return;
    bench->encoded.len = 0;
    int rc = bench_batch_append(bench->batch, count, bench->options.keyspace, &bench->random_state,
                                client->routed ? &bench->encoded : &client->conn.out);
    if (rc == 0 && client->routed)
        rc = batch_submit(client, count);
    if (rc < 0) {
        abort_run(bench, rc, "cannot send a batch: %s", error_text(rc));
        return;
    }
    bench->issued += count;
    client->outstanding = count;
    client->sent_ns = now_ns;
}

static void count_error(struct bench_result *result, enum kv_op op, const struct kv_reply *reply)
{
    if (op == KV_OP_GET && reply->error == -ENOENT) {
        result->misses++;
        return;
    }
    if (result->errors++ == 0) {
        result->first_error = reply->error;
        memcpy(result->first_text, reply->text, sizeof result->first_text);
    }
}

static void count_reply(struct bench_client *client, const struct kv_reply *reply, uint64_t now_ns)
{
    struct bench *bench = client->bench;
    struct bench_result *result = bench->result;
    histogram_add(&result->latency_ns, now_ns - client->sent_ns);
    if (reply->error)
        count_error(result, bench->batch->op, reply);
    result->replied++;
    if (--client->outstanding > 0)
        return;
    batch_send(client, now_ns);
    if (result->replied == bench->requests) {
        bench->end_ns = now_ns;
        uv_stop(&bench->loop);
    }
}

static void on_reply(struct bench_client *client, const struct message *message)
{
    struct bench *bench = client->bench;
    struct kv_reply reply;
    if (client->outstanding == 0 || message->type != MESSAGE_RESPONSE || message->id >= bench->batch->count ||
        decode_result(bench->group.decoder, bench->batch->op, 0, &reply) < 0) {
        abort_run(bench, -EPROTO, "%s: invalid reply", bench->options.address.text);
        return;
    }
    if (!client->now_ns)
        client->now_ns = uv_hrtime();
    count_reply(client, &reply, client->now_ns);
}

static void on_routed_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct bench_client *client = ((struct bench_call *)call)->client;
    if (reply->error == KV_UNCERTAIN && !client->bench->error) { /* failover: another request replaces this one */
        client->bench->issued--;
        if (--client->outstanding == 0)
            batch_send(client, uv_hrtime());
        return;
    }
    if (reply->error == -ECONNREFUSED)
        abort_run(client->bench, reply->error, "%s", reply->text);
    if (!client->bench->error)
        count_reply(client, reply, uv_hrtime());
}

/* --- connections --- */

static void connect_more(struct bench *bench);
static void follow_failover(struct bench *bench);

static void on_hello_reply(struct bench_client *client, const struct message *message)
{
    struct bench *bench = client->bench;
    struct kv_reply reply;
    if (message->type != MESSAGE_RESPONSE || decode_result(bench->group.decoder, KV_OP_HELLO, 0, &reply) < 0) {
        abort_run(bench, -EPROTO, "%s: the server is not a kvfs store", bench->options.address.text);
        return;
    }
    if (reply.error == KV_MOVED && bench->ready == 0) { /* routed clients follow the redirect */
        bench->has_shards = true;
        uv_stop(&bench->loop);
        return;
    }
    if (reply.error) {
        abort_run(bench, reply.error, "%s: %s", bench->options.address.text,
                  reply.text[0] ? reply.text : error_text(reply.error));
        return;
    }
    client->state = CLIENT_READY;
    bench->has_shards |= bench->ready == 0 && kv_reply_field(&reply, "cluster");
    bench->needs_tracker |= !bench->options.replica && kv_reply_field(&reply, "members");
    if (++bench->ready == bench->options.clients || bench->has_shards)
        uv_stop(&bench->loop);
    else
        connect_more(bench);
}

static void on_message(struct conn *conn, const struct message *message)
{
    struct bench_client *client = conn->owner;
    if (client->bench->error)
        return;
    if (client->state == CLIENT_READY)
        on_reply(client, message);
    else
        on_hello_reply(client, message);
}

static void on_batch_end(struct conn *conn)
{
    struct bench_client *client = conn->owner;
    client->now_ns = 0;
}

static void on_close(struct conn *conn, int error)
{
    struct bench_client *client = conn->owner;
    struct bench *bench = client->bench;
    client->state = CLIENT_CLOSED;
    if (bench->has_shards) /* routed clients have replaced this connection */
        return;
    bool is_protocol_error = error == -EPROTO || error == -E2BIG;
    if (bench->tracker && bench->result && !bench->error && !is_protocol_error) {
        follow_failover(bench);
        return;
    }
    abort_run(bench, is_protocol_error ? -EPROTO : -ECONNRESET, "%s: %s", bench->options.address.text,
              is_protocol_error ? "the server is not a kvfs store"
              : error == KV_TLS ? conn_error_text(conn, error)
              : error           ? uv_strerror(error)
                                : "the server closed a connection");
}

static const struct conn_handler handler = {
    .on_message = on_message, .on_batch_end = on_batch_end, .on_close = on_close};

static int send_hello(struct bench_client *client)
{
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_CLIENT, .name = bytes_of("kv bench")};
    const struct address *address = &client->bench->options.address;
    char password[PASSWORD_BYTES];
    login_fill_hello(&address->login, &hello, password);
    if (client->bench->options.replica)
        hello.options |= KV_OPT_REPLICA;
    client->state = CLIENT_HANDSHAKE;
    int rc = encode_request(&client->conn.out, 0, &hello);
    conn_flush(&client->conn);
    return rc;
}

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    struct bench_client *client = conn->owner;
    struct bench *bench = client->bench;
    if (status == 0 && bench->ready == 0 && conn->handle.type == UV_TCP)
        status = socket_address_of_peer(&conn->handle, &bench->address);
    if (status == 0)
        status = send_hello(client);
    if (status < 0)
        abort_run(bench, -ECONNREFUSED, "%s: %s", bench->options.address.text, errmsg ? errmsg : uv_strerror(status));
}

static int client_start(struct bench *bench, struct bench_client *client)
{
    const struct address *address = &bench->options.address;
    const struct dial_target target = {.path = address->kind == ADDRESS_UNIX ? address->path : NULL,
                                       .host = bench->target.host,
                                       .port = bench->target.port,
                                       .address = bench->ready ? &bench->address : NULL,
                                       .tls = address->login.tls};
    client->bench = bench;
    client->conn.never_pauses = true;
    int rc = conn_init(&client->conn, &bench->group, target.path, &handler, client);
    if (rc < 0)
        return rc;
    client->state = CLIENT_CONNECTING;
    return dialer_start(&client->dialer, &client->conn, &target, on_dialed);
}

static void connect_more(struct bench *bench)
{
    while (bench->started < bench->options.clients &&
           bench->started - bench->ready < (bench->ready ? CONNECTING_MAX : 1)) {
        int rc = client_start(bench, &bench->clients[bench->started++]);
        if (rc < 0) {
            abort_run(bench, -ECONNREFUSED, "%s: %s", bench->options.address.text, uv_strerror(rc));
            return;
        }
    }
}

static struct client_options routed_options(const struct bench *bench)
{
    return (struct client_options){.name = "kv bench",
                                   .timeout_ms = bench->options.timeout_ms,
                                   .fail_fast = !bench->result,
                                   .probes_protocol = !bench->result,
                                   .from_replica = bench->options.replica,
                                   .parent = bench->tracker};
}

static void routed_start(struct bench *bench, const struct client_options *options, struct client **ret_client)
{
    int rc = client_new(&bench->loop, &bench->options.address, options, ret_client);
    if (rc < 0)
        abort_run(bench, rc, "%s: %s", bench->options.address.text, error_text(rc));
}

/* `statfs` makes the client connect to all shards before the measurement starts. */
static void routed_await(struct bench *bench, struct client *routed)
{
    const struct kv_reply *reply = bench->error ? NULL : client_call(routed, &(struct kv_request){.op = KV_OP_STATFS});
    if (reply && reply->error)
        abort_run(bench, reply->error, "%s", reply->text[0] ? reply->text : error_text(reply->error));
}

/* Replaces the plain connections by routed clients. */
static void connect_routed(struct bench *bench)
{
    const struct client_options options = routed_options(bench);
    bench->has_shards = true;
    bench->decoder = decoder_new();
    CHECK(bench->decoder);
    for (unsigned i = 0; i < bench->started; i++)
        conn_close(&bench->clients[i].conn, -ECANCELED);
    for (unsigned i = 0; i < bench->options.clients && !bench->error; i++) {
        struct bench_client *client = &bench->clients[i];
        client->bench = bench;
        client->calls = calloc(bench->options.pipeline, sizeof *client->calls);
        CHECK(client->calls);
        routed_start(bench, &options, &client->routed);
        if (!bench->result)
            routed_await(bench, client->routed);
    }
}

/* --- failovers --- */

/* Switches to routed clients. Requests that the old primary has not replied to are replaced by new ones. */
static void follow_failover(struct bench *bench)
{
    connect_routed(bench);
    for (unsigned i = 0; i < bench->options.clients && !bench->error; i++) {
        bench->issued -= bench->clients[i].outstanding;
        bench->clients[i].outstanding = 0;
        batch_send(&bench->clients[i], uv_hrtime());
    }
}

static void on_tracker_break(void *user) { ((struct bench *)user)->primary_changed = true; }

static void tracker_start(struct bench *bench)
{
    struct client_options options = routed_options(bench);
    options.on_disconnect = on_tracker_break;
    options.user = bench;
    routed_start(bench, &options, &bench->tracker);
    routed_await(bench, bench->tracker);
}

static void on_probe_reply(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    container_of(call, struct bench, probe)->is_probing = false;
}

/* Keeps a request in flight on the tracker, because a client searches for a new primary only while it waits for a
 * reply. */
static void tracker_probe(struct bench *bench)
{
    if (bench->is_probing)
        return;
    bench->probe = (struct kv_call){.on_reply = on_probe_reply};
    bench->is_probing =
        !backend_submit(client_backend(bench->tracker), &(struct kv_request){.op = KV_OP_STATFS}, &bench->probe);
}

/* --- progress and timeouts --- */

static void progress_show(struct bench *bench, uint64_t now_ns)
{
    double seconds = (double)(now_ns - bench->start_ns) / 1e9;
    fprintf(stderr, "\r%s: %.0f requests per second, %d%%\033[K", bench->name, (double)bench->result->replied / seconds,
            (int)(bench->result->replied * 100 / bench->requests));
    bench->shown = true;
}

/* Aborts the run after timeout_ms without activity. While connecting, each new connection counts as activity;
 * afterwards each reply does. */
static void on_tick(uv_timer_t *timer)
{
    struct bench *bench = timer->data;
    uint64_t now_ns = uv_hrtime(),
             activity = bench->has_shards && bench->result ? bench->result->replied : bench->group.bytes_in;
    if (bench->options.progress && bench->result)
        progress_show(bench, now_ns);
    if (bench->tracker && bench->result && !bench->has_shards && bench->primary_changed)
        follow_failover(bench);
    else if (bench->tracker && !bench->has_shards && activity == bench->last_activity)
        tracker_probe(bench);
    if (activity != bench->last_activity) {
        bench->last_activity = activity;
        bench->idle_since_ns = now_ns;
    } else if (bench->options.timeout_ms && (now_ns - bench->idle_since_ns) / 1000000 >= bench->options.timeout_ms) {
        abort_run(bench, -ETIMEDOUT, "%s: no reply%s within %g s", bench->options.address.text,
                  dialer_is_resolving(&bench->clients[0].dialer) ? " from the name service" : "",
                  bench->options.timeout_ms / 1000.0);
    }
}

/* Runs the loop until an error, or until the work is done. */
static int run_loop(struct bench *bench)
{
    bench->idle_since_ns = uv_hrtime();
    uv_timer_start(&bench->timer, on_tick, PROGRESS_MS, PROGRESS_MS);
    uv_run(&bench->loop, UV_RUN_DEFAULT);
    uv_timer_stop(&bench->timer);
    if (bench->shown)
        fprintf(stderr, "\r\033[K");
    bench->shown = false;
    return bench->error;
}

/* --- public --- */

int bench_open(const struct bench_options *options, struct bench **ret_bench, struct errmsg *errmsg)
{
    struct bench *bench = calloc(1, sizeof *bench);
    CHECK(bench);
    bench->options = *options;
    bench->random_state = options->seed ? options->seed : 1;
    bench->clients = calloc(options->clients, sizeof *bench->clients);
    CHECK(bench->clients);
    CHECK(uv_loop_init(&bench->loop) == 0);
    CHECK(conn_group_init(&bench->group, &bench->loop) == 0);
    uv_timer_init(&bench->loop, &bench->timer);
    bench->timer.data = bench;
    bench->has_shards = options->address.by_hash;
    bench->target.port = options->address.port;
    memcpy(bench->target.host, options->address.host, sizeof bench->target.host);
    if (!bench->has_shards && (options->address.other_count || options->address.by_sentinels)) {
        tracker_start(bench);
        if (!bench->error)
            (void)client_node(bench->tracker, &bench->target);
    }
    if (!bench->has_shards && !bench->error)
        connect_more(bench);
    if (!bench->has_shards && !bench->error)
        run_loop(bench);
    if (bench->has_shards)
        connect_routed(bench);
    else if (bench->needs_tracker && !bench->tracker && !bench->error)
        tracker_start(bench);
    if (bench->error) {
        int code = bench->error;
        errmsg_set(errmsg, code, "%s", bench->error_text);
        bench_close(bench);
        return code;
    }
    *ret_bench = bench;
    return 0;
}

int bench_run(struct bench *bench, const char *name, const struct bench_batch *batch, uint64_t requests,
              struct bench_result *ret_result, struct errmsg *errmsg)
{
    *ret_result = (struct bench_result){0};
    bench->name = name;
    bench->batch = batch;
    bench->result = ret_result;
    bench->requests = requests;
    bench->issued = 0;
    bench->start_ns = uv_hrtime();
    uv_update_time(&bench->loop);
    for (unsigned i = 0; i < bench->options.clients; i++) {
        batch_send(&bench->clients[i], uv_hrtime());
        if (!bench->has_shards)
            conn_flush(&bench->clients[i].conn);
    }
    int rc = run_loop(bench);
    ret_result->elapsed_ns = bench->end_ns - bench->start_ns;
    bench->result = NULL;
    return rc < 0 ? errmsg_set(errmsg, rc, "%s", bench->error_text) : rc;
}

void bench_close(struct bench *bench)
{
    bench->error = bench->error ? bench->error : -ECANCELED;
    for (unsigned i = 0; i < bench->options.clients; i++)
        if (bench->clients[i].routed)
            client_free(bench->clients[i].routed, NULL, NULL);
    if (bench->tracker)
        client_free(bench->tracker, NULL, NULL);
    for (unsigned i = 0; i < bench->started && !bench->has_shards; i++)
        if (bench->clients[i].state != CLIENT_NEW && bench->clients[i].state != CLIENT_CLOSED) {
            dialer_cancel(&bench->clients[i].dialer);
            conn_close(&bench->clients[i].conn, -ECANCELED);
        }
    uv_close((uv_handle_t *)&bench->timer, NULL);
    /* Each closing connection stops the loop, so run it again until nothing is left in it. */
    while (uv_run(&bench->loop, UV_RUN_DEFAULT))
        ;
    conn_group_close(&bench->group);
    while (uv_run(&bench->loop, UV_RUN_DEFAULT))
        ;
    CHECK(uv_loop_close(&bench->loop) == 0);
    for (unsigned i = 0; i < bench->options.clients; i++)
        free(bench->clients[i].calls);
    buf_close(&bench->encoded);
    decoder_free(bench->decoder);
    free(bench->clients);
    free(bench);
}
