/* Strangers and users; auth_check.c checks passwords. */
#include "kvcore/auth/auth_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/net/endpoint.h"
#include "kvcore/os/random.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/tls/tls.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

enum {
    REVIEW_MS = 25, /* while trials wait */
    COMPLAINT_MS = 1000,
    ROOM_LOOKS_MAX = 256, /* strangers that are considered for one newcomer */
};

/* --- answers, and the log --- */

void door_refuse(struct visitor *visitor, uint32_t id, int code, const char *text)
{
    struct kv_reply reply = {0};
    kv_reply_fail(&reply, code, "%s", text);
    int rc = encode_reply(&visitor->conn->out, id, &reply);
    if (rc < 0)
        conn_close(visitor->conn, rc);
    else
        conn_flush_soon(visitor->conn);
}

static void refuse_message(struct visitor *visitor, const struct message *message, int code, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

static void refuse_message(struct visitor *visitor, const struct message *message, int code, const char *format, ...)
{
    char text[ERROR_TEXT_BYTES];
    int len = message->error ? 0 : snprintf(text, sizeof text, "%s: ", kv_op_info(message->request.op)->name);
    va_list args;
    va_start(args, format);
    vsnprintf(text + len, sizeof text - (size_t)len, format, args);
    va_end(args);
    if (message->type == MESSAGE_REQUEST)
        door_refuse(visitor, message->id, code, text);
}

void door_complain(struct visitor *visitor, const char *text)
{
    struct door *door = visitor->door;
    uint64_t now_ms = uv_now(door->loop);
    if (door->logged_ms && now_ms - door->logged_ms < COMPLAINT_MS) {
        door->unlogged++;
        return;
    }
    if (door->unlogged)
        log_warning("%llu more clients were turned away", (unsigned long long)door->unlogged);
    log_warning("client %s: %s", visitor->peer, text);
    door->logged_ms = now_ms;
    door->unlogged = 0;
}

/* --- strangers --- */

static uint32_t *crowd_of(const struct visitor *visitor)
{
    return &visitor->door->crowds[visitor->address % DOOR_CROWDS];
}

static void unlist(struct visitor *visitor)
{
    struct door *door = visitor->door;
    if (!visitor->is_listed)
        return;
    visitor->is_listed = false;
    if (visitor->is_admitted) {
        TAILQ_REMOVE(&door->users, visitor, list);
        return;
    }
    TAILQ_REMOVE(&door->strangers, visitor, list);
    door->stranger_count--;
    --*crowd_of(visitor);
}

/* Answers that are ready still leave. */
static void dismiss(struct visitor *visitor, const char *why)
{
    if (!visitor->conn->closing) {
        visitor->door->dismissed++;
        door_complain(visitor, why);
    }
    unlist(visitor);
    conn_close(visitor->conn, 0);
}

void door_admit(struct visitor *visitor, const struct user *user, const struct kv_request *hello)
{
    struct door *door = visitor->door;
    unlist(visitor);
    visitor->is_admitted = true;
    visitor->user = user;
    visitor->is_listed = user;
    visitor->conn->message_bytes_max = 0;
    if (user)
        TAILQ_INSERT_TAIL(&door->users, visitor, list);
    if (door->events->on_admit)
        door->events->on_admit(visitor, hello);
}

static void on_timer(uv_timer_t *timer)
{
    struct door *door = timer->data;
    struct visitor *first;
    trials_review(door);
    limit_expire(door);
    while ((first = TAILQ_FIRST(&door->strangers)) && first->until_ms <= uv_now(door->loop)) {
        if (!door->password[0] && conn_is_secure(first->conn))
            door_admit(first, NULL, NULL);
        else
            dismiss(first, "it has not logged in within ten seconds");
    }
    door_set_timer(door);
}

void door_set_timer(struct door *door)
{
    const struct visitor *first = TAILQ_FIRST(&door->strangers), *pending = TAILQ_FIRST(&door->pending);
    if (!first && !pending)
        return;
    uint64_t due_ms = first ? first->until_ms : UINT64_MAX;
    if (pending && pending->pending_until_ms < due_ms)
        due_ms = pending->pending_until_ms;
    uint64_t now_ms = uv_now(door->loop), wait_ms = due_ms > now_ms ? due_ms - now_ms : 0;
    if (!TAILQ_EMPTY(&door->waiting) && wait_ms > REVIEW_MS)
        wait_ms = REVIEW_MS;
    if (!uv_is_active((uv_handle_t *)&door->timer) || wait_ms < uv_timer_get_due_in(&door->timer))
        uv_timer_start(&door->timer, on_timer, wait_ms, 0);
}

/* Finds out where the visitor is. Returns whether that is this host. */
static bool locate(struct visitor *visitor)
{
    char host[sizeof visitor->peer];
    uv_os_fd_t fd;
    if (uv_fileno(&visitor->conn->handle, &fd) == 0)
        endpoint_of_peer(fd, visitor->peer, sizeof visitor->peer);
    const char *from = visitor->peer + (visitor->peer[0] == '['), *port = strrchr(from, ':');
    snprintf(host, sizeof host, "%.*s", port ? (int)(port - from) - (from > visitor->peer) : 0, from);
    visitor->address = XXH3_64bits_withSeed(host, strlen(host), visitor->door->seed);
    return address_is_loopback(host);
}

void door_enter(struct door *door, struct visitor *visitor, struct conn *conn)
{
    visitor->door = door;
    visitor->conn = conn;
    bool is_here = locate(visitor);
    if (conn->handle.type == UV_TCP) {
        conn_offer_tls(conn, door->tls);
        visitor->needs_tls = door->tls && door->plaintext != TLS_PLAINTEXT_ANYWHERE &&
                             (!is_here || door->plaintext == TLS_PLAINTEXT_NOWHERE);
    }
    if (!door->password[0] && !visitor->needs_tls) {
        door_admit(visitor, NULL, NULL);
        return;
    }
    conn->message_bytes_max = UNAUTH_BYTES_MAX;
    conn->tls_lifts_limit = !door->password[0];
    visitor->until_ms = uv_now(door->loop) + UNAUTH_TIMEOUT_MS;
    visitor->is_listed = true;
    TAILQ_INSERT_TAIL(&door->strangers, visitor, list);
    door->stranger_count++;
    ++*crowd_of(visitor);
    door_set_timer(door);
}

bool door_accept(struct door *door, struct visitor *visitor, struct conn *conn, uv_stream_t *listener,
                 uint64_t open_count, uint32_t clients_max)
{
    int rc = uv_accept(listener, &conn->stream);
    if (rc == 0) {
        door_enter(door, visitor, conn);
        limit_enter(visitor, open_count, clients_max);
    }
    if (rc == 0 && !conn->closing) {
        conn_set_keepalive(conn);
        rc = conn_start(conn);
    }
    if (rc < 0)
        conn_close(conn, rc);
    return !conn->closing;
}

bool door_make_room(struct door *door, const struct visitor *newcomer)
{
    struct visitor *stranger = TAILQ_FIRST(&door->strangers);
    for (int looks = 0; stranger && looks < ROOM_LOOKS_MAX; looks++, stranger = TAILQ_NEXT(stranger, list))
        if (stranger->class == CONN_REGULAR && (*crowd_of(stranger) > *crowd_of(newcomer) ||
                                                (stranger != newcomer && stranger->address == newcomer->address))) {
            dismiss(stranger, "max-connections is reached, and its address has many that have not logged in");
            return true;
        }
    return false;
}

void door_leave(struct visitor *visitor, int error)
{
    if (!visitor->door)
        return;
    if (error == KV_TLS) {
        visitor->door->tls_failures++;
        door_complain(visitor, conn_error_text(visitor->conn, error));
    } else if (!visitor->is_admitted && (error == -EPROTO || error == -E2BIG)) {
        visitor->door->dismissed++;
        door_complain(visitor, error == -E2BIG ? "it has sent a long message before its login"
                                               : "it has sent what is no MessagePack-RPC");
    }
    if (visitor->trial)
        trial_abandon(visitor->trial);
    limit_leave(visitor);
    unlist(visitor);
}

/* --- messages --- */

static bool names_other_user(const struct visitor *visitor, const struct kv_request *hello)
{
    return hello->options & KV_OPT_USER &&
           !bytes_equal(hello->user, bytes_of(visitor->user ? visitor->user->name : ""));
}

static bool examine_hello(struct visitor *visitor, const struct message *message)
{
    const struct door *door = visitor->door;
    bool is_other = names_other_user(visitor, &message->request);
    if (is_other && !door->users_file)
        refuse_message(visitor, message, KV_NOAUTH, "this %s has no users: it lacks a users-file", door->events->what);
    else if (is_other && visitor->is_admitted)
        refuse_message(visitor, message, KV_NOAUTH, "a connection keeps its user; make a new one");
    else if (visitor->is_admitted)
        return true;
    else if (!(message->request.options & KV_OPT_PASSWORD))
        refuse_message(visitor, message, KV_NOAUTH, "a password is required");
    else
        return trial_begin(visitor, message);
    if (visitor->is_admitted) /* what follows was meant to run as that user, and may come through a proxy's tunnel */
        dismiss(visitor, "it has named a user that its connection cannot have");
    return false;
}

static bool authenticate(struct visitor *visitor, const struct message *message)
{
    struct door *door = visitor->door;
    if (!visitor->is_admitted && visitor->needs_tls && !conn_is_secure(visitor->conn)) {
        refuse_message(visitor, message, KV_TLS,
                       "this %s takes only connections with TLS: write kvs:// for kv://, or give a server that calls "
                       "it tls-cert-file",
                       door->events->what);
        dismiss(visitor, "it has come without TLS (tls-plaintext)");
        return false;
    }
    if (!visitor->is_admitted && !door->password[0])
        door_admit(visitor, NULL, NULL);
    if (!visitor->is_admitted && visitor->messages++ == UNAUTH_MESSAGES_MAX) {
        dismiss(visitor, "it has sent many messages without logging in");
        return false;
    }
    if (!message->error && message->request.op == KV_OP_HELLO)
        return examine_hello(visitor, message);
    if (visitor->is_admitted)
        return true;
    if (message->error)
        refuse_message(visitor, message, message->error, "%s", message->text);
    else
        refuse_message(visitor, message, KV_NOAUTH, "this %s has a password: send it by hello first",
                       door->events->what);
    return false;
}

bool door_examine(struct visitor *visitor, const struct message *message)
{
    return authenticate(visitor, message) && limit_examine(visitor, message);
}

/* --- users --- */

/* Equal for tables with the same names and rights. Hashes are left out: their salts may differ. */
static uint64_t mark_of(const struct users *users)
{
    uint64_t mark = 0;
    for (size_t i = 0; i < users_count(users); i++) {
        const struct user *user = users_at(users, i);
        uint64_t seed = XXH3_64bits(user->name, strlen(user->name));
        mark += seed;
        for (size_t k = 0; k < user->rights.count; k++) {
            const struct grant *grant = &user->rights.grants[k];
            mark += XXH3_64bits_withSeed(grant->text, strlen(grant->text), seed + grant->right);
        }
    }
    return (uint32_t)mark;
}

/* For one whose connection is closing. */
static const struct user nobody = {.name = "(removed)"};

static void on_users(void *owner, const struct users *users)
{
    struct door *door = owner;
    for (struct visitor *visitor = TAILQ_FIRST(&door->users), *next; visitor; visitor = next) {
        const struct user *before = visitor->user, *user = users_find(users, bytes_of(before->name));
        next = TAILQ_NEXT(visitor, list);
        visitor->user = user;
        if (user && strcmp(user->hash, before->hash) == 0)
            continue;
        log_info("closing the connection of %s at %s: %s", before->name, visitor->peer,
                 user ? "the password has changed" : "the user was removed");
        visitor->user = &nobody;
        unlist(visitor);
        conn_close(visitor->conn, KV_NOAUTH);
    }
    door->users_mark = mark_of(users);
    if (door->events->on_users)
        door->events->on_users(door->owner, users);
}

const struct users *door_users(const struct door *door) { return users_file_table(door->users_file); }

void door_add_info(const struct door *door, struct kv_fields *fields)
{
    fields_number(fields, "clients.reserved", door->reserve_used);
    fields_number(fields, "clients.strangers", door->stranger_count);
    fields_number(fields, "clients.dismissed", door->dismissed);
    fields_number(fields, "clients.wrong_passwords", door->wrong_passwords);
    fields_number(fields, "clients.tls_failures", door->tls_failures);
    fields_number(fields, "clients.users", users_count(door_users(door)));
    fields_number(fields, "clients.users_mark", door->users_mark);
    if (users_file_complaint(door->users_file)[0])
        fields_text(fields, "clients.users_trouble", "%s", users_file_complaint(door->users_file));
    if (door->tls)
        fields_number(fields, "clients.tls_expires", (uint64_t)door->tls->expires_s);
}

/* --- life --- */

int door_guard(struct door *door, const struct auth_config *settings, struct errmsg *errmsg)
{
    int rc = 0;
    random_fill(door->secret, sizeof door->secret);
    random_fill(&door->seed, sizeof door->seed);
    memcpy(door->password, settings->password, sizeof door->password);
    door->plaintext = settings->tls.plaintext;
    if (settings->tls.cert[0])
        rc = tls_new(&settings->tls, TLS_SERVER, &door->tls, errmsg);
    if (rc == 0 && settings->users_path[0])
        rc = users_file_new(door->loop, settings->users_path, on_users, door, &door->users_file, errmsg);
    door->users_mark = mark_of(door_users(door));
    return rc;
}

int door_new(uv_loop_t *loop, const struct door_events *events, void *owner, struct door **ret_door)
{
    struct door *door = calloc(1, sizeof *door);
    if (!door)
        return -ENOMEM;
    door->loop = loop;
    door->events = events;
    door->owner = owner;
    TAILQ_INIT(&door->strangers);
    TAILQ_INIT(&door->users);
    TAILQ_INIT(&door->pending);
    TAILQ_INIT(&door->operators);
    TAILQ_INIT(&door->waiting);
    TAILQ_INIT(&door->hashing);
    uv_timer_init(loop, &door->timer);
    door->timer.data = door;
    *ret_door = door;
    return 0;
}

void door_finish(struct door *door)
{
    if (!door->timer_is_closed || !TAILQ_EMPTY(&door->hashing))
        return;
    CHECK(!door->hashing_addresses); /* one that stays would never have a turn again */
    throttle_close(&door->throttle);
    hash_set_free(&door->right_ones);
    tls_free(door->tls);
    free(door);
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct door *door = handle->data;
    door->timer_is_closed = true;
    door_finish(door);
}

void door_free(struct door *door)
{
    if (!door)
        return;
    CHECK(TAILQ_EMPTY(&door->strangers) && TAILQ_EMPTY(&door->users) && TAILQ_EMPTY(&door->waiting));
    door->is_closing = true;
    users_file_free(door->users_file);
    uv_close((uv_handle_t *)&door->timer, on_timer_closed);
}
