/* Replies arrive in the order of their commands, so a queue of expectations matches them. An expectation covers the
 * replies of one request, which stay in the input buffer until the last has arrived.
 *
 * AUTH is separate from HELLO, because a server without HELLO would repeat the password in its error. The reply to
 * HELLO has the server's mode and role, and no ACL can forbid it.
 */
#include "kvcore/redis_client/redis_link.h"

#include "kvcore/base/check.h"
#include "kvcore/client/link/protocol_probe.h"
#include "kvcore/redis_client/redis_routing.h"
#include "kvcore/redis_client/redis_url.h"
#include "kvcore/resp/writer.h"

#include <stdlib.h>
#include <strings.h>
#include <sys/queue.h>

enum {
    HANDSHAKE_REPLY_BYTES_MAX = 1 << 20,
    KEPT_INPUT_BYTES = 1 << 20, /* a larger input buffer is freed when it is empty */
};

#define SHORTEST_SCAN REDIS_ARGS(bytes_of("SCAN"), bytes_of("0"), bytes_of("COUNT"), bytes_of("1"))

struct expectation {
    STAILQ_ENTRY(expectation) queue;
    size_t count;
    bool is_subscribe;
    redis_on_reply *on_reply;
    void *user;
};

struct redis_link_group {
    struct conn_group conns;
    LIST_HEAD(, redis_link) links;
    const char *client_name;
    bool is_freed;
};

struct redis_link {
    struct redis_link_group *group;
    LIST_ENTRY(redis_link) list;
    const struct redis_link_handler *handler; /* NULL after redis_link_close */
    void *user;
    struct conn conn;
    struct dialer dialer;
    uv_timer_t timer;        /* limits the handshake; closed after the conn */
    struct dial_target dial; /* points into `address` and `name` */
    union socket_address address;
    struct buf greeting;          /* the commands of the handshake, while a failure would be probed */
    struct protocol_probe *probe; /* if the conn has closed, on_close waits for it */
    struct redis_server_info info;
    STAILQ_HEAD(, expectation) expected;
    uint64_t progress_ms; /* the last input, or the time since which a reply has been pending */

    struct buf in;  /* begins with the replies that have arrived for the first expectation */
    size_t scanned; /* the start of the incomplete reply in `in` */
    struct resp_reply_scanner scanner;
    struct {
        size_t offset, len;
    } arrived[REDIS_LINK_REPLIES_MAX];
    size_t arrived_count;

    bool is_connected, is_conn_closed, is_ready, has_failed, is_secure, is_sentinel, needs_primary;
    int db;
    uint64_t tag;
    int error;
    char message[ERROR_TEXT_BYTES];
    char name[]; /* followed by the host or path to dial */
};

/* --- closing --- */

static void release_group(struct redis_link_group *group)
{
    if (!group->is_freed || !LIST_EMPTY(&group->links))
        return;
    conn_group_close(&group->conns);
    free(group);
}

static void set_failure(struct redis_link *link, int error, enum error_cause cause, const char *reason)
{
    const char *advice = cause == ERROR_CAUSE_SERVER_CERT_NAME
                             ? "; to check only its CA, use -o tls-skip-name-check or --redis-skip-name-check"
                             : "";
    link->has_failed = true;
    link->error = error;
    snprintf(link->message, sizeof link->message - strlen(advice), "%s %.100s: %.190s",
             link->is_ready ? "lost the connection to" : "cannot connect to", link->name, reason);
    strcpy(strchr(link->message, '\0'), advice);
}

static void cancel_probe(struct redis_link *link)
{
    protocol_probe_cancel(link->probe);
    link->probe = NULL;
}

static void on_timer_closed(uv_handle_t *timer);

static void abort_with_cause(struct redis_link *link, int error, enum error_cause cause, const char *reason)
{
    if (link->has_failed)
        return;
    set_failure(link, error, cause, reason);
    cancel_probe(link);
    dialer_cancel(&link->dialer);
    if (link->is_conn_closed)
        uv_close((uv_handle_t *)&link->timer, on_timer_closed);
    else
        conn_close(&link->conn, error);
}

void redis_link_abort(struct redis_link *link, int error, const char *reason)
{
    abort_with_cause(link, error, ERROR_CAUSE_NONE, reason);
}

void redis_link_close(struct redis_link *link)
{
    if (!link)
        return;
    link->handler = NULL;
    redis_link_abort(link, -ECANCELED, "closed by this client");
}

/* An invalid reply is the outcome of the first expectation only. */
static void fail_expectations(struct redis_link *link)
{
    struct redis_reply replies[REDIS_LINK_REPLIES_MAX];
    int error = link->error == -EPROTO || link->error == -EMSGSIZE ? link->error : KV_UNCERTAIN;
    for (struct expectation *first; (first = STAILQ_FIRST(&link->expected)); error = KV_UNCERTAIN) {
        STAILQ_REMOVE_HEAD(&link->expected, queue);
        for (size_t i = 0; i < first->count; i++)
            redis_reply_fail(&replies[i], error, "%s", link->message);
        if (link->handler && link->is_ready && first->on_reply)
            first->on_reply(first->user, replies);
        free(first);
    }
}

static void on_timer_closed(uv_handle_t *timer)
{
    struct redis_link *link = timer->data;
    struct redis_link_group *group = link->group;
    fail_expectations(link);
    if (link->handler)
        link->handler->on_close(link->user, link->error, link->message);
    link->handler = NULL;
    fail_expectations(link); /* frees what on_close has sent */
    LIST_REMOVE(link, list);
    buf_close(&link->in);
    buf_close(&link->greeting);
    free(link);
    release_group(group);
}

static void fail_closed_handshake(struct redis_link *link)
{
    redis_link_abort(link, -ECONNRESET,
                     link->is_secure ? "the server closed the connection; it may be down behind a proxy, or require a "
                                       "client certificate from its CA (tls-auth-clients)"
                                     : "the server closed the connection; it may be down behind a proxy");
}

static void on_probed(void *user, enum probe_result result, const char *tls_error)
{
    struct redis_link *link = user;
    link->probe = NULL;
    if (tls_error)
        abort_with_cause(link, KV_TLS, result == PROBE_TLS_WRONG_NAME ? ERROR_CAUSE_SERVER_CERT_NAME : ERROR_CAUSE_NONE,
                         tls_error);
    else if (result == PROBE_NEEDS_TLS)
        redis_link_abort(link, -EPROTONOSUPPORT, "the server requires TLS: use rediss://");
    else if (result == PROBE_REDIS_LACKS_TLS && (link->is_conn_closed || !conn_is_secure(&link->conn)))
        redis_link_abort(link, -EPROTONOSUPPORT,
                         "the server does not use TLS on this port: use redis:// without TLS options, or its tls-port");
    else if (result == PROBE_REDIS_PROXY)
        redis_link_abort(link, -EPROTONOSUPPORT,
                         "the server replies to PING, but closes the connection at HELLO, SCAN or another command. It "
                         "is probably a proxy such as twemproxy: connect to Redis itself");
    else if (link->is_conn_closed)
        fail_closed_handshake(link);
}

static bool has_received(void *link) { return ((struct redis_link *)link)->conn.bytes_in > 0; }

static void start_probe(struct redis_link *link, enum probe_symptom symptom)
{
    const struct probe_options options = {link->dial, symptom, buf_bytes(&link->greeting), has_received};
    if (link->greeting.len)
        link->probe = protocol_probe_start(link->timer.loop, &options, on_probed, link);
}

static void on_conn_closed(struct conn *conn, int error)
{
    struct redis_link *link = conn->owner;
    const char *reason = conn_error_text(conn, error);
    link->is_conn_closed = true;
    cancel_probe(link);
    if (link->has_failed) {
        uv_close((uv_handle_t *)&link->timer, on_timer_closed);
    } else if (link->is_ready || (error && error != -ECONNRESET && error != -EPIPE)) {
        abort_with_cause(link, error ? error : -ECONNRESET, conn_error_cause(conn, error),
                         reason ? reason : "the server closed it");
    } else {
        uv_timer_stop(&link->timer);
        start_probe(link, PROBE_CLOSED);
        if (!link->probe)
            fail_closed_handshake(link);
    }
}

/* --- input --- */

static bool is_subscribe_confirmation(const struct redis_reply *push)
{
    struct bytes elements = push->elements;
    struct resp_item kind;
    return resp_reply_next(&elements, &kind) && bytes_equal(kind.text, bytes_of("subscribe"));
}

static void finish_handshake(struct redis_link *link);

static void deliver_replies(struct redis_link *link, const char *start)
{
    struct redis_reply replies[REDIS_LINK_REPLIES_MAX];
    struct expectation *first = STAILQ_FIRST(&link->expected);
    STAILQ_REMOVE_HEAD(&link->expected, queue);
    for (size_t i = 0; i < first->count; i++)
        redis_reply_decode(&replies[i], bytes_make(start + link->arrived[i].offset, link->arrived[i].len));
    link->arrived_count = 0;
    if (first->on_reply)
        first->on_reply(first->user, replies);
    free(first);
    if (!link->is_ready && !link->has_failed && STAILQ_EMPTY(&link->expected))
        finish_handshake(link);
}

/* Handles the reply or push of `len` bytes at start + link->scanned. */
static void handle_reply(struct redis_link *link, const char *start, size_t len)
{
    struct expectation *first = STAILQ_FIRST(&link->expected);
    struct redis_reply reply;
    redis_reply_decode(&reply, bytes_make(start + link->scanned, len));
    if (reply.item.type == RESP_TYPE_PUSH && !(first && first->is_subscribe && is_subscribe_confirmation(&reply))) {
        if (link->is_ready && link->handler->on_push)
            link->handler->on_push(link->user, &reply);
        return;
    }
    if (!first) {
        redis_link_abort(link, -EPROTO, reply.error ? reply.message : "the server sent a reply without a request");
        return;
    }
    link->arrived[link->arrived_count].offset = link->scanned;
    link->arrived[link->arrived_count++].len = len;
    if (link->arrived_count == first->count)
        deliver_replies(link, start);
}

static void reject_input(struct redis_link *link, int error)
{
    if (!link->is_ready)
        redis_link_abort(link, -EPROTONOSUPPORT,
                         link->is_secure
                             ? "the server does not use the Redis protocol"
                             : "the server does not use the Redis protocol, or it requires TLS (rediss://)");
    else
        redis_link_abort(link, error,
                         error == -EMSGSIZE ? "the server announced a reply of more than 1 GiB"
                                            : "the server sent a malformed reply");
}

/* Returns the number of bytes at the start of `input` that are no longer needed. */
static size_t handle_input(struct redis_link *link, struct bytes input)
{
    size_t consumed = 0;
    while (!link->has_failed) {
        const char *start = input.data + consumed;
        size_t bytes_max = link->is_ready ? REDIS_REPLY_BYTES_MAX : HANDSHAKE_REPLY_BYTES_MAX;
        struct bytes rest = bytes_make(start + link->scanned, input.len - consumed - link->scanned);
        ssize_t len = resp_reply_scan(&link->scanner, rest, bytes_max - link->scanned);
        if (len < 0)
            reject_input(link, (int)len);
        if (len <= 0)
            break;
        handle_reply(link, start, (size_t)len);
        link->scanned += (size_t)len;
        if (link->arrived_count == 0) {
            consumed += link->scanned;
            link->scanned = 0;
        }
    }
    return consumed;
}

static void on_bytes(struct conn *conn, struct bytes bytes)
{
    struct redis_link *link = conn->owner;
    int rc;
    link->progress_ms = uv_now(conn->group->loop);
    if (link->in.len == 0) {
        size_t consumed = handle_input(link, bytes);
        rc = buf_append(&link->in, bytes.data + consumed, bytes.len - consumed);
    } else if ((rc = buf_append(&link->in, bytes.data, bytes.len)) == 0) {
        size_t consumed = handle_input(link, buf_bytes(&link->in));
        if (consumed)
            buf_consume(&link->in, consumed);
    }
    if (link->in.len == 0 && link->in.capacity > KEPT_INPUT_BYTES)
        buf_close(&link->in);
    if (rc < 0)
        redis_link_abort(link, rc, "out of memory for a reply");
}

/* --- output --- */

/* Expects the replies to what has been appended to the output since it had `old_len` bytes, or removes that. */
static int finish_send(struct redis_link *link, const struct resp_writer *writer, size_t old_len,
                       struct expectation expectation)
{
    struct expectation *copy = writer->failed ? NULL : malloc(sizeof *copy);
    if (copy) {
        *copy = expectation;
        if (STAILQ_EMPTY(&link->expected))
            link->progress_ms = uv_now(link->conn.group->loop);
        STAILQ_INSERT_TAIL(&link->expected, copy, queue);
    }
    if (link->conn.closing)
        buf_close(&link->conn.out);
    else if (!copy)
        link->conn.out.len = old_len;
    else if (link->is_connected)
        conn_flush_soon(&link->conn);
    return copy ? 0 : -ENOMEM;
}

int redis_link_send(struct redis_link *link, struct redis_args command, redis_on_reply *on_reply, void *user)
{
    struct resp_writer writer = {.out = &link->conn.out};
    size_t old_len = writer.out->len;
    bool is_subscribe = command.args[0].len == 9 && strncasecmp(command.args[0].data, "subscribe", 9) == 0;
    resp_write_command(&writer, command.args, command.count);
    return finish_send(
        link, &writer, old_len,
        (struct expectation){.count = 1, .is_subscribe = is_subscribe, .on_reply = on_reply, .user = user});
}

int redis_link_send_encoded(struct redis_link *link, const struct bytes *pieces, size_t piece_count, size_t reply_count,
                            redis_on_reply *on_reply, void *user)
{
    struct resp_writer writer = {.out = &link->conn.out};
    size_t old_len = writer.out->len;
    CHECK(reply_count > 0 && reply_count <= REDIS_LINK_REPLIES_MAX);
    for (size_t i = 0; i < piece_count; i++)
        resp_write_raw(&writer, pieces[i]);
    return finish_send(link, &writer, old_len,
                       (struct expectation){.count = reply_count, .on_reply = on_reply, .user = user});
}

/* --- the handshake --- */

static void send_handshake_command(struct redis_link *link, struct redis_args command, redis_on_reply *on_reply)
{
    if (redis_link_send(link, command, on_reply, link) < 0)
        redis_link_abort(link, -ENOMEM, error_text(-ENOMEM));
}

/* For a command that the server may forbid or lack. Fails only if the server would reject every command. */
static void on_optional_reply(void *user, const struct redis_reply *reply)
{
    struct redis_link *link = user;
    if (reply->error == KV_NOAUTH)
        redis_link_abort(link, KV_NOAUTH,
                         link->is_sentinel ? "the sentinel requires a password: add ?sentinel_password=PASSWORD to "
                                             "the URL, or set $KV_SENTINEL_PASSWORD"
                                           : "the server requires a password: put it in the URL, in a password file "
                                             "or in $REDISCLI_AUTH");
    else if (reply->error == KV_LOADING || reply->error == KV_BUSY || redis_reply_is_error(reply, "DENIED "))
        redis_link_abort(link, reply->error, reply->message);
}

/* Other errors are not quoted, because they may repeat the password. */
static void on_auth_reply(void *user, const struct redis_reply *reply)
{
    struct redis_link *link = user;
    if (!reply->error || redis_reply_is_error(reply, "ERR AUTH <password> called without any password") ||
        redis_reply_is_error(reply, "ERR Client sent AUTH, but no password"))
        return;
    if (reply->error == KV_LOADING || reply->error == KV_BUSY || reply->error == -EACCES)
        redis_link_abort(link, reply->error, reply->message);
    else if (redis_reply_is_error(reply, "ERR wrong number of arguments"))
        redis_link_abort(link, KV_NOAUTH, "the server has no users, as before Redis 6: give only a password");
    else
        redis_link_abort(link, KV_NOAUTH,
                         link->is_sentinel ? "the sentinel rejected sentinel_username or sentinel_password"
                                           : "the server rejected the user name or the password");
}

static void on_role_reply(void *user, const struct redis_reply *reply)
{
    struct redis_link *link = user;
    redis_routing_read_role(reply, &link->info);
}

static void on_scan_reply(void *user, const struct redis_reply *reply)
{
    if (reply->error == -EOPNOTSUPP)
        redis_link_abort(user, -EPROTONOSUPPORT,
                         "the server lacks SCAN, which lists the keys. If it is a proxy, connect to Redis itself");
}

static void on_hello_reply(void *user, const struct redis_reply *reply)
{
    struct redis_link *link = user;
    on_optional_reply(link, reply);
    link->info.has_resp3 = reply->item.type == RESP_TYPE_MAP;
    if (link->info.has_resp3) {
        redis_routing_read_role(reply, &link->info);
        return;
    }
    send_handshake_command(link, REDIS_ARGS(bytes_of("ROLE")), on_role_reply);
    /* The server may be a proxy. Only during the handshake is a closed connection probed for its cause. */
    if (link->greeting.len && !link->is_sentinel)
        send_handshake_command(link, SHORTEST_SCAN, on_scan_reply);
}

static void on_select_reply(void *user, const struct redis_reply *reply)
{
    struct redis_link *link = user;
    char reason[ERROR_TEXT_BYTES + 64];
    on_optional_reply(link, reply);
    if (!reply->error)
        return;
    snprintf(reason, sizeof reason, "cannot select database %d: %s", link->db, reply->message);
    redis_link_abort(link, reply->error == -EACCES ? -EACCES : -EINVAL, reason);
}

static void start_handshake(struct redis_link *link, const struct redis_credentials *login)
{
    struct bytes auth = bytes_of("AUTH"), password = bytes_of(login->password), client = bytes_of("CLIENT");
    char db[16];
    snprintf(db, sizeof db, "%d", link->db);
    if (login->user[0])
        send_handshake_command(link, REDIS_ARGS(auth, bytes_of(login->user), password), on_auth_reply);
    else if (password.len)
        send_handshake_command(link, REDIS_ARGS(auth, password), on_auth_reply);
    send_handshake_command(link, REDIS_ARGS(bytes_of("HELLO"), bytes_of("3")), on_hello_reply);
    if (link->db)
        send_handshake_command(link, REDIS_ARGS(bytes_of("SELECT"), bytes_of(db)), on_select_reply);
    send_handshake_command(link, REDIS_ARGS(client, bytes_of("SETNAME"), bytes_of(link->group->client_name)),
                           on_optional_reply);
    if (!link->is_sentinel)
        send_handshake_command(link, REDIS_ARGS(client, bytes_of("NO-TOUCH"), bytes_of("ON")), on_optional_reply);
    send_handshake_command(link, REDIS_ARGS(bytes_of("PING")), on_optional_reply);
}

static void finish_handshake(struct redis_link *link)
{
    if (link->info.mode == REDIS_SERVER_SENTINEL && !link->is_sentinel) {
        redis_link_abort(link, -EPROTONOSUPPORT, "it is a sentinel: write redis+sentinel://HOST:PORT/NAME");
    } else if (link->needs_primary && link->info.is_replica) {
        redis_link_abort(link, KV_FENCED, "it is a replica; waiting for a primary");
    } else {
        uv_timer_stop(&link->timer);
        cancel_probe(link);
        buf_close(&link->greeting);
        link->is_ready = true;
        link->handler->on_ready(link->user);
    }
}

static void on_handshake_timeout(uv_timer_t *timer)
{
    struct redis_link *link = timer->data;
    const char *reason = "the connection attempt timed out";
    if (dialer_is_resolving(&link->dialer))
        reason = "resolving the host name timed out";
    else if (link->is_connected && link->is_secure && !conn_is_secure(&link->conn))
        reason = "the TLS handshake timed out; if the server does not use TLS, use redis://";
    else if (link->is_connected)
        reason = "the server accepts the connection, but does not reply";
    redis_link_abort(link, -ETIMEDOUT, reason);
}

/* -ENOENT would be mistaken for a missing key, and -EINVAL for a permanent error. */
static void fail_dial(struct redis_link *link, int error, const char *reason)
{
    redis_link_abort(link, error == -ENOENT || error == -EINVAL ? -ECONNREFUSED : error, reason);
}

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    struct redis_link *link = conn->owner;
    if (status < 0) {
        fail_dial(link, status, errmsg);
        return;
    }
    link->is_connected = true;
    conn_set_peer_timeout(conn);
    conn_flush_soon(conn);
    if (link->is_secure)
        start_probe(link, PROBE_NO_REPLY);
}

/* Copies the target into the link, because a probe dials it again. */
static void set_dial_target(struct redis_link *link, const struct redis_link_target *target, const char *host)
{
    struct resolver_result numeric;
    char *copy = strcpy(strchr(link->name, '\0') + 1, host);
    link->dial = (struct dial_target){
        .path = target->path ? copy : NULL, .host = copy, .port = target->port, .tls = target->tls};
    if (target->certificate_host && resolver_parse_numeric(target->host, target->port, &numeric)) {
        link->address = numeric.addresses[0];
        link->dial.address = &link->address;
    }
}

/* Without memory for the greeting, the link is not probed. */
static void save_greeting(struct redis_link *link)
{
    struct resp_writer writer = {.out = &link->greeting};
    const struct redis_args scan = SHORTEST_SCAN;
    resp_write_raw(&writer, buf_bytes(&link->conn.out));
    resp_write_command(&writer, (struct bytes[]){bytes_of("ROLE")}, 1);
    if (!link->is_sentinel)
        resp_write_command(&writer, scan.args, scan.count);
    if (writer.failed)
        buf_close(&link->greeting);
}

int redis_link_open(struct redis_link_group *group, const struct redis_link_target *target,
                    const struct redis_link_handler *handler, void *user, struct redis_link **ret_link)
{
    static const struct conn_handler conn_handler = {.on_bytes = on_bytes, .on_close = on_conn_closed};
    const char *host = target->path ? target->path : target->certificate_host ? target->certificate_host : target->host;
    struct redis_link *link = calloc(1, sizeof *link + strlen(target->name) + 1 + strlen(host) + 1);
    if (!link || conn_init(&link->conn, &group->conns, target->path, &conn_handler, link) < 0) {
        free(link);
        return -ENOMEM;
    }
    link->group = group;
    link->handler = handler;
    link->user = user;
    link->conn.never_pauses = true;
    link->is_secure = target->tls;
    link->is_sentinel = target->is_sentinel;
    link->needs_primary = target->needs_primary;
    link->db = target->db;
    link->tag = target->tag;
    strcpy(link->name, target->name);
    STAILQ_INIT(&link->expected);
    LIST_INSERT_HEAD(&group->links, link, list);
    uv_timer_init(group->conns.loop, &link->timer);
    link->timer.data = link;
    uv_timer_start(&link->timer, on_handshake_timeout, REDIS_CONNECT_MS, 0);

    set_dial_target(link, target, host);
    int rc = dialer_start(&link->dialer, &link->conn, &link->dial, on_dialed);
    if (rc < 0)
        fail_dial(link, rc, uv_strerror(rc));
    else
        start_handshake(link, target->login);
    if (rc == 0 && target->probes_protocol)
        save_greeting(link);
    *ret_link = link;
    return 0;
}

/* --- state --- */

const struct redis_server_info *redis_link_info(const struct redis_link *link) { return &link->info; }

bool redis_link_is_ready(const struct redis_link *link) { return link->is_ready && !link->conn.closing; }

bool redis_link_is_full(const struct redis_link *link) { return link->conn.out.len > CLIENT_OUTPUT_BYTES; }

bool redis_link_is_idle(const struct redis_link *link) { return STAILQ_EMPTY(&link->expected); }

uint64_t redis_link_stalled_ms(const struct redis_link *link)
{
    return redis_link_is_idle(link) ? 0 : uv_now(link->conn.group->loop) - link->progress_ms;
}

/* --- groups --- */

int redis_link_group_new(uv_loop_t *loop, const char *client_name, struct redis_link_group **ret_group)
{
    struct redis_link_group *group = calloc(1, sizeof *group);
    int rc = group ? conn_group_init(&group->conns, loop) : -ENOMEM;
    if (rc < 0) {
        free(group);
        return rc;
    }
    group->conns.output_bytes_max = UINT64_MAX; /* the client limits its requests */
    group->client_name = client_name;
    *ret_group = group;
    return 0;
}

void redis_link_group_abort(struct redis_link_group *group, uint64_t tag, int error, const char *reason)
{
    for (struct redis_link *link = LIST_FIRST(&group->links); link; link = LIST_NEXT(link, list))
        if (link->tag == tag)
            redis_link_abort(link, error, reason);
}

void redis_link_group_free(struct redis_link_group *group)
{
    for (struct redis_link *link = LIST_FIRST(&group->links); link; link = LIST_NEXT(link, list))
        redis_link_close(link);
    group->is_freed = true;
    release_group(group);
}
