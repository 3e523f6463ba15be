/* The probe tries the rules in order, each on a connection of its own.
 *
 * A rule draws its conclusion from that one connection, because the next one may reach another backend of a balancer,
 * or a server that has just started. kvcored replies to PING, and may accept both TLS and plaintext on one port.
 *
 * A kvs:// client sends no request in plaintext, even to a node that is stalled and therefore looks like a Redis.
 */
#include "kvcore/client/link/protocol_probe.h"

#include "kvcore/base/error.h"
#include "kvcore/resp/reply.h"

#include <ctype.h>
#include <stdlib.h>

enum { INPUT_BYTES_MAX = 64 << 10 };

enum request { SEND_NOTHING, SEND_RPC, SEND_PING, SEND_TLS_HEADER, SEND_TLS_DATA, SEND_GREETING };

enum reply {
    REPLY_NONE,
    REPLY_PONG,  /* or a demand for a password */
    REPLY_REDIS, /* any other status or error of Redis */
    REPLY_TLS,
    REPLY_OTHER, /* from kvfs, or from a Redis that has too many clients; ends the probe */
};

enum condition { IF_PLAINTEXT, IF_TLS, IF_KVFS_CLIENT, IF_REDIS_CLIENT, IF_REDIS_TLS_CLIENT };

static const struct rule {
    enum probe_symptom symptom;
    enum condition condition;
    bool omits_tls;
    enum request request;
    enum reply reply;
    enum request confirmation; /* if any, follows the reply; the server must close the connection at it */
    enum probe_result result;
} rules[] = {
    {PROBE_NO_REPLY, IF_TLS, true, SEND_TLS_HEADER, REPLY_REDIS, SEND_NOTHING, PROBE_REDIS_LACKS_TLS},
    {PROBE_NO_REPLY, IF_KVFS_CLIENT, false, SEND_RPC, REPLY_REDIS, SEND_NOTHING, PROBE_REDIS},
    {PROBE_CLOSED, IF_REDIS_CLIENT, false, SEND_PING, REPLY_PONG, SEND_GREETING, PROBE_REDIS_PROXY},
    {PROBE_CLOSED, IF_PLAINTEXT, false, SEND_TLS_DATA, REPLY_TLS, SEND_NOTHING, PROBE_NEEDS_TLS},
    /* A TLS 1.3 server rejects a client's certificate after the handshake, and resets the connection. A client that
     * writes then fails before it has read the alert. This rule only waits for the alert. */
    {PROBE_CLOSED, IF_REDIS_TLS_CLIENT, false, SEND_NOTHING, REPLY_OTHER, SEND_NOTHING, PROBE_UNKNOWN},
    {PROBE_CLOSED, IF_REDIS_TLS_CLIENT, true, SEND_PING, REPLY_PONG, SEND_TLS_DATA, PROBE_REDIS_LACKS_TLS},
};

/* A `ping` notification and a `ping` request. Redis replies to an inline command only if a newline comes before the
 * first NUL byte, and every request begins with a NUL. So the notification has a newline as its argument. */
static const char rpc_pings[] = "\x93\x02\xa4ping\x91\xa1\n\x94\x00\x01\xa4ping\x90";
static const char redis_ping[] = "*1\r\n$4\r\nPING\r\n";
/* The start of a ClientHello whose length ends in a newline. A TLS server waits for the rest, and a Redis without TLS
 * replies as to an inline command. */
static const char tls_header[] = "\x16\x03\x01\x01\n\x01";
/* A TLS record before any handshake. A server that speaks only TLS replies with an alert. kvcored expects TLS only
 * after a handshake record, and takes this for an inline command. */
static const char tls_data[] = "\x17\x03\x01\x00\x02\r\n";

struct protocol_probe {
    uv_timer_t timer; /* the delay, then the timeout; closed after the conn */
    struct conn_group group;
    struct conn conn;
    struct dialer dialer;
    struct dial_target target;
    union socket_address address;
    enum probe_symptom symptom;
    struct buf greeting;
    struct buf input;       /* PONG, and the replies to the confirmation */
    probe_on_done *on_done; /* NULL once the probe has ended */
    bool (*has_received)(void *user);
    void *user;
    const struct rule *rule;
    bool has_conn;
    enum reply reply; /* on the current connection */
    char name[];      /* the target's host or path */
};

static void on_timer_closed(uv_handle_t *timer)
{
    struct protocol_probe *probe = timer->data;
    conn_group_close(&probe->group);
    buf_close(&probe->greeting);
    buf_close(&probe->input);
    free(probe);
}

void protocol_probe_cancel(struct protocol_probe *probe)
{
    if (!probe)
        return;
    probe->on_done = NULL;
    uv_timer_stop(&probe->timer);
    dialer_cancel(&probe->dialer);
    if (probe->has_conn)
        conn_close(&probe->conn, -ECANCELED);
    else
        uv_close((uv_handle_t *)&probe->timer, on_timer_closed);
}

static void finish(struct protocol_probe *probe, enum probe_result result, const char *tls_error)
{
    probe_on_done *on_done = probe->on_done;
    protocol_probe_cancel(probe);
    on_done(probe->user, result, tls_error);
}

static bool starts_with(struct bytes bytes, const char *prefix)
{
    return bytes.len >= strlen(prefix) && memcmp(bytes.data, prefix, strlen(prefix)) == 0;
}

static enum reply classify_reply(struct bytes first)
{
    if (starts_with(first, "+P") || starts_with(first, "-NOAUTH"))
        return REPLY_PONG;
    if (starts_with(first, "-ERR max"))
        return REPLY_OTHER;
    if (first.data[0] && strchr("+-%*", first.data[0]))
        return REPLY_REDIS;
    return starts_with(first, "\x15\x03") || starts_with(first, "\x16\x03") ? REPLY_TLS : REPLY_OTHER;
}

static bool has_expected_reply(const struct protocol_probe *probe)
{
    return probe->reply == probe->rule->reply || (probe->reply == REPLY_PONG && probe->rule->reply == REPLY_REDIS);
}

static bool rule_applies(const struct protocol_probe *probe, const struct rule *rule)
{
    const bool holds[] = {[IF_PLAINTEXT] = !probe->target.tls,
                          [IF_TLS] = probe->target.tls != NULL,
                          [IF_KVFS_CLIENT] = !probe->greeting.len,
                          [IF_REDIS_CLIENT] = probe->greeting.len > 0,
                          [IF_REDIS_TLS_CLIENT] = probe->greeting.len && probe->target.tls};
    if (rule->symptom != probe->symptom || !holds[rule->condition])
        return false;
    /* A server that has begun the handshake uses TLS, and would keep the probe from reaching the next rule. */
    return !rule->omits_tls || probe->symptom != PROBE_NO_REPLY || !probe->has_received(probe->user);
}

static int append_request(struct protocol_probe *probe, enum request request)
{
    const struct bytes requests[] = {[SEND_NOTHING] = bytes_of(""),
                                     [SEND_RPC] = {rpc_pings, sizeof rpc_pings - 1},
                                     [SEND_PING] = bytes_of(redis_ping),
                                     [SEND_TLS_HEADER] = bytes_of(tls_header),
                                     [SEND_TLS_DATA] = {tls_data, sizeof tls_data - 1},
                                     [SEND_GREETING] = buf_bytes(&probe->greeting)};
    return buf_append(&probe->conn.out, requests[request].data, requests[request].len);
}

/* Counts complete commands or replies. */
static size_t count_messages(struct bytes stream)
{
    size_t count = 0;
    for (struct bytes message; resp_reply_take(&stream, &message);)
        count++;
    return count;
}

/* Once the server has replied to the whole confirmation, closing the connection proves nothing. */
static void confirm(struct protocol_probe *probe, struct bytes received)
{
    enum request request = probe->rule->confirmation;
    size_t commands = request == SEND_GREETING ? count_messages(buf_bytes(&probe->greeting)) : 1;
    bool is_first = probe->input.len == 0;
    if (buf_append(&probe->input, received.data, received.len) < 0 || probe->input.len > INPUT_BYTES_MAX ||
        count_messages(buf_bytes(&probe->input)) > commands || (is_first && append_request(probe, request) < 0))
        finish(probe, PROBE_UNKNOWN, NULL);
    else if (is_first)
        conn_flush_soon(&probe->conn);
}

static void on_bytes(struct conn *conn, struct bytes bytes)
{
    struct protocol_probe *probe = conn->owner;
    if (probe->reply == REPLY_NONE)
        probe->reply = classify_reply(bytes);
    if (probe->reply == REPLY_OTHER && probe->rule->request == SEND_RPC && isalpha((unsigned char)bytes.data[0]))
        finish(probe, PROBE_OTHER_PROTOCOL, NULL);
    else if (probe->reply == REPLY_OTHER)
        finish(probe, PROBE_UNKNOWN, NULL);
    else if (has_expected_reply(probe) && probe->rule->confirmation != SEND_NOTHING)
        confirm(probe, bytes);
    else
        conn_close(conn, 0);
}

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    (void)errmsg;
    if (status < 0)
        finish(conn->owner, PROBE_UNKNOWN, NULL);
}

static void on_conn_closed(struct conn *conn, int error);

static void send_request(struct protocol_probe *probe)
{
    static const struct conn_handler handler = {.on_bytes = on_bytes, .on_close = on_conn_closed};
    struct dial_target target = probe->target;
    target.tls = probe->rule->omits_tls ? NULL : target.tls;
    probe->reply = REPLY_NONE;
    probe->conn = (struct conn){0};
    probe->has_conn = conn_init(&probe->conn, &probe->group, target.path, &handler, probe) == 0;
    if (!probe->has_conn || append_request(probe, probe->rule->request) < 0 ||
        dialer_start(&probe->dialer, &probe->conn, &target, on_dialed) < 0)
        finish(probe, PROBE_UNKNOWN, NULL);
}

static void try_rules_from(struct protocol_probe *probe, const struct rule *rule)
{
    const struct rule *end = rules + sizeof rules / sizeof rules[0];
    while (rule < end && !rule_applies(probe, rule))
        rule++;
    probe->rule = rule;
    if (rule < end)
        send_request(probe);
    else
        finish(probe, PROBE_UNKNOWN, NULL);
}

static void on_conn_closed(struct conn *conn, int error)
{
    struct protocol_probe *probe = conn->owner;
    probe->has_conn = false;
    if (!probe->on_done) {
        uv_close((uv_handle_t *)&probe->timer, on_timer_closed);
    } else if (error == KV_TLS) {
        bool has_wrong_name = conn_error_cause(conn, error) == ERROR_CAUSE_SERVER_CERT_NAME;
        finish(probe, has_wrong_name ? PROBE_TLS_WRONG_NAME : PROBE_TLS_FAILED, conn_error_text(conn, error));
    } else if (!has_expected_reply(probe)) {
        try_rules_from(probe, probe->rule + 1);
    } else {
        finish(probe, probe->rule->result, NULL);
    }
}

static void on_timeout(uv_timer_t *timer) { finish(timer->data, PROBE_UNKNOWN, NULL); }

static void on_delay_end(uv_timer_t *timer)
{
    struct protocol_probe *probe = timer->data;
    uv_timer_start(timer, on_timeout, PROTOCOL_PROBE_TIMEOUT_MS, 0);
    if (conn_group_init(&probe->group, timer->loop) < 0)
        finish(probe, PROBE_UNKNOWN, NULL);
    else
        try_rules_from(probe, rules);
}

struct protocol_probe *protocol_probe_start(uv_loop_t *loop, const struct probe_options *options,
                                            probe_on_done *on_done, void *user)
{
    const struct dial_target *target = &options->target;
    const char *name = target->path ? target->path : target->host;
    struct protocol_probe *probe = calloc(1, sizeof *probe + strlen(name) + 1);
    if (!probe || buf_append(&probe->greeting, options->redis_greeting.data, options->redis_greeting.len) < 0) {
        free(probe);
        return NULL;
    }
    probe->target = *target;
    *(target->path ? &probe->target.path : &probe->target.host) = strcpy(probe->name, name);
    if (target->address) {
        probe->address = *target->address;
        probe->target.address = &probe->address;
    }
    probe->symptom = options->symptom;
    probe->has_received = options->has_received;
    probe->on_done = on_done;
    probe->user = user;
    uv_timer_init(loop, &probe->timer);
    probe->timer.data = probe;
    uv_timer_start(&probe->timer, on_delay_end, options->symptom == PROBE_NO_REPLY ? PROTOCOL_PROBE_DELAY_MS : 0, 0);
    return probe;
}
