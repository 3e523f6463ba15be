/* Tracks the authentication state of connections. Passwords are verified in auth_check.c. */
#include "kvcore/auth/auth_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/net/endpoint.h"
#include "kvcore/os/random.h"
#include "kvcore/rpc/cause.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/tls/tls.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <xxhash.h>

enum {
    POLL_MS = 25, /* timer interval while password checks are waiting */
    LOG_INTERVAL_MS = 1000,
    DAY_S = 24 * 60 * 60,
    EXPIRY_WARNING_MIN_S = 14 * DAY_S, /* as in `kv sentinel check` */
    EXPIRY_WARNING_MAX_S = 90 * DAY_S,
    EVICT_SCAN_MAX = 256, /* unauthenticated connections examined for one eviction */
};

/* Replaces the user of a connection that is closing or has logged out. It has no permissions, whereas NULL would mean
 * full access. */
static const struct user removed_user = {.name = "(removed)"};

/* --- error replies and logging --- */

void auth_reply_error(struct auth_conn *client, uint32_t id, int code, const char *text)
{
    struct kv_reply reply = {0};
    kv_reply_fail(&reply, code, "%s", text);
    int rc = encode_reply(&client->conn->out, id, &reply);
    if (rc < 0)
        conn_close(client->conn, rc);
    else
        conn_flush_soon(client->conn);
}

__attribute__((format(printf, 4, 5))) static void
reject_message(struct auth_conn *client, const struct message *message, int code, const char *format, ...)
{
    char text[ERROR_TEXT_BYTES];
    int len = message->error ? 0 : snprintf(text, sizeof text, "%s: ", kv_op_info(message->request.op)->name);
    va_list args;
    va_start(args, format);
    vsnprintf(text + len, sizeof text - (size_t)len, format, args);
    va_end(args);
    if (message->type == MESSAGE_REQUEST)
        auth_reply_error(client, message->id, code, text);
}

void auth_log_failure(struct auth_conn *client, const char *text)
{
    struct auth *auth = client->auth;
    uint64_t now_ms = uv_now(auth->loop);
    if (auth->logged_ms && now_ms - auth->logged_ms < LOG_INTERVAL_MS) {
        auth->suppressed++;
        return;
    }
    if (auth->suppressed)
        log_warning("%llu more clients were rejected", (unsigned long long)auth->suppressed);
    log_warning("client %s: %s", client->peer, text);
    auth->logged_ms = now_ms;
    auth->suppressed = 0;
}

/* --- unauthenticated connections --- */

static uint32_t *address_count(const struct auth_conn *client)
{
    return &client->auth->address_counts[client->address_hash % ADDRESS_BUCKETS];
}

/* A failover needs new connections between the members, which must not wait for the handshakes of all clients. Before
 * its handshake, only a peer's address can show that it may be a member. */
static bool *has_daemon(const struct auth_conn *client)
{
    return &client->auth->has_daemon[client->address_hash % ADDRESS_BUCKETS];
}

static void remove_from_list(struct auth_conn *client)
{
    struct auth *auth = client->auth;
    if (!client->is_listed)
        return;
    client->is_listed = false;
    if (client->is_authenticated) {
        TAILQ_REMOVE(&auth->users, client, list);
        return;
    }
    TAILQ_REMOVE(&auth->unauthenticated, client, list);
    auth->unauthenticated_count--;
    --*address_count(client);
}

static void count_dropped(struct auth_conn *client, const char *reason)
{
    client->auth->dropped++;
    auth_log_failure(client, reason);
}

/* Closes the connection after sending its pending replies. */
static void drop_client(struct auth_conn *client, const char *reason)
{
    if (!client->conn->closing)
        count_dropped(client, reason);
    remove_from_list(client);
    conn_close(client->conn, 0);
}

void auth_admit(struct auth_conn *client, const struct user *user, const struct kv_request *hello)
{
    struct auth *auth = client->auth;
    remove_from_list(client);
    client->is_authenticated = true;
    client->user = user;
    client->is_listed = user;
    client->conn->message_bytes_max = 0;
    if (user)
        TAILQ_INSERT_TAIL(&auth->users, client, list);
    if (auth->events->on_admit)
        auth->events->on_admit(client, hello);
}

/* Automatic renewal usually happens when a third of the lifetime is left, so the warning starts later. */
static bool expires_soon(struct tls_expiry expiry, int64_t left_s)
{
    if (left_s > EXPIRY_WARNING_MAX_S)
        return false;
    return left_s <= EXPIRY_WARNING_MIN_S || left_s <= expiry.lifetime_s / 4;
}

static const char *renewal_advice(struct tls_expiry expiry)
{
    if (!expiry.is_from_setup)
        return "get a new one from its CA, and replace the file";
    if (expiry.part == TLS_PART_CERTIFICATE)
        return "renew it with `kv setup renew`";
    return "renew it with `kv setup rotate --ca`";
}

/* Logs a daily warning while the certificate, or one of its issuers, is about to expire. */
static void check_expiry(struct auth *auth)
{
    if (!auth->tls || uv_now(auth->loop) < auth->expiry_check_ms)
        return;
    auth->expiry_check_ms = uv_now(auth->loop) + DAY_S * 1000;
    struct tls_expiry expiry = auth_tls_expiry(auth);
    int64_t left_s = expiry.at_s - time(NULL);
    char date[32] = "";
    struct tm fields;
    if (!expiry.at_s || !expires_soon(expiry, left_s))
        return;
    if (gmtime_r(&(time_t){expiry.at_s}, &fields))
        strftime(date, sizeof date, "%Y-%m-%d %H:%M UTC", &fields);
    bool is_own = expiry.part == TLS_PART_CERTIFICATE;
    log_warning("%s %s on %s, and new TLS connections fail from then on: %s",
                is_own ? "the TLS certificate" : "an issuer of the TLS certificate", left_s > 0 ? "expires" : "expired",
                date, renewal_advice(expiry));
}

static void on_timer(uv_timer_t *timer)
{
    struct auth *auth = timer->data;
    struct auth_conn *first;
    auth_check_poll(auth);
    auth_limit_expire(auth);
    check_expiry(auth);
    while ((first = TAILQ_FIRST(&auth->unauthenticated)) && first->deadline_ms <= uv_now(auth->loop)) {
        if (!auth->has_password && conn_is_secure(first->conn))
            auth_admit(first, NULL, NULL);
        else
            drop_client(first, "authentication timed out after ten seconds");
    }
    auth_update_timer(auth);
}

void auth_update_timer(struct auth *auth)
{
    const struct auth_conn *first = TAILQ_FIRST(&auth->unauthenticated), *pending = TAILQ_FIRST(&auth->pending);
    if (!first && !pending && !auth->tls && TAILQ_EMPTY(&auth->waiting))
        return;
    uint64_t due_ms = first ? first->deadline_ms : UINT64_MAX;
    if (pending && pending->pending_deadline_ms < due_ms)
        due_ms = pending->pending_deadline_ms;
    if (auth->tls && auth->expiry_check_ms < due_ms)
        due_ms = auth->expiry_check_ms;
    uint64_t now_ms = uv_now(auth->loop), wait_ms = due_ms > now_ms ? due_ms - now_ms : 0;
    if (!TAILQ_EMPTY(&auth->waiting) && wait_ms > POLL_MS)
        wait_ms = POLL_MS;
    if (!uv_is_active((uv_handle_t *)&auth->timer) || wait_ms < uv_timer_get_due_in(&auth->timer))
        uv_timer_start(&auth->timer, on_timer, wait_ms, 0);
}

/* Records the peer's address and its hash. Returns whether it is a loopback address. */
static bool identify_peer(struct auth_conn *client)
{
    char host[sizeof client->peer];
    uv_os_fd_t fd;
    if (uv_fileno(&client->conn->handle, &fd) == 0)
        endpoint_of_peer(fd, client->peer, sizeof client->peer);
    const char *from = client->peer + (client->peer[0] == '['), *port = strrchr(from, ':');
    snprintf(host, sizeof host, "%.*s", port ? (int)(port - from) - (from > client->peer) : 0, from);
    client->address_hash = XXH3_64bits_withSeed(host, strlen(host), client->auth->seed);
    return address_is_loopback(host);
}

static void attach(struct auth *auth, struct auth_conn *client, struct conn *conn)
{
    client->auth = auth;
    client->conn = conn;
    client->is_loopback = identify_peer(client);
    if (conn->handle.type == UV_TCP) {
        conn_offer_tls(conn, auth->tls);
        client->needs_tls = auth->tls && auth->plaintext != TLS_PLAINTEXT_ANYWHERE &&
                            (!client->is_loopback || auth->plaintext == TLS_PLAINTEXT_NOWHERE);
    }
}

void auth_conn_init_external(struct auth *auth, struct auth_conn *client, struct conn *conn)
{
    attach(auth, client, conn);
    conn->waives_certificate = true;
}

struct auth_requirements auth_requirements_of(const struct auth_conn *client)
{
    return (struct auth_requirements){.is_loopback = client->is_loopback,
                                      .tls = client->needs_tls,
                                      .certificate = client->auth->requires_certificate,
                                      .password = client->auth->has_password};
}

bool auth_has_tls(const struct auth *auth) { return auth->tls; }

static void await_authentication(struct auth_conn *client)
{
    struct auth *auth = client->auth;
    struct conn *conn = client->conn;
    conn->message_bytes_max = UNAUTH_BYTES_MAX;
    conn->tls_lifts_limit = !auth->has_password;
    client->deadline_ms = uv_now(auth->loop) + UNAUTH_TIMEOUT_MS;
    client->is_listed = true;
    TAILQ_INSERT_TAIL(&auth->unauthenticated, client, list);
    auth->unauthenticated_count++;
    ++*address_count(client);
    auth_update_timer(auth);
}

void auth_conn_init(struct auth *auth, struct auth_conn *client, struct conn *conn)
{
    attach(auth, client, conn);
    if (!auth->has_password && !client->needs_tls)
        auth_admit(client, NULL, NULL);
    else
        await_authentication(client);
}

bool auth_accept(struct auth *auth, struct auth_conn *client, struct conn *conn, int fd, uint64_t open_count,
                 uint32_t clients_max)
{
    int rc = conn_open(conn, fd);
    if (rc == 0) {
        auth_conn_init(auth, client, conn);
        auth_limit_accept(client, open_count, clients_max);
        conn->handshake = *has_daemon(client) ? HANDSHAKE_URGENT : HANDSHAKE_NORMAL;
    }
    if (rc == 0 && !conn->closing) {
        conn_set_keepalive(conn);
        rc = conn_start(conn);
    }
    if (rc < 0)
        conn_close(conn, rc);
    return !conn->closing;
}

bool auth_evict_unauthenticated(struct auth *auth, const struct auth_conn *new_client)
{
    struct auth_conn *candidate = TAILQ_FIRST(&auth->unauthenticated);
    for (int scanned = 0; candidate && scanned < EVICT_SCAN_MAX; scanned++, candidate = TAILQ_NEXT(candidate, list))
        if (candidate->class == CONN_REGULAR &&
            (*address_count(candidate) > *address_count(new_client) ||
             (candidate != new_client && candidate->address_hash == new_client->address_hash))) {
            drop_client(candidate, "closed before authentication: max-connections is reached, and its address has too "
                                   "many unauthenticated connections");
            return true;
        }
    return false;
}

void auth_conn_close(struct auth_conn *client, int error)
{
    if (!client->auth)
        return;
    if (error == KV_TLS) {
        client->auth->tls_failures++;
        auth_log_failure(client, conn_error_text(client->conn, error));
    } else if (!client->is_authenticated && (error == -EPROTO || error == -E2BIG)) {
        count_dropped(client, error == -E2BIG ? "message too long before authentication"
                                              : "protocol error: not MessagePack-RPC");
    }
    if (client->check)
        auth_check_cancel(client->check);
    auth_limit_release(client);
    remove_from_list(client);
}

/* --- messages --- */

static bool names_other_user(const struct auth_conn *client, const struct kv_request *hello)
{
    return hello->options & KV_OPT_USER && !bytes_equal(hello->user, bytes_of(client->user ? client->user->name : ""));
}

static bool handle_hello(struct auth_conn *client, const struct message *message)
{
    const struct auth *auth = client->auth;
    bool is_other = names_other_user(client, &message->request);
    if (is_other && !client->is_authenticated)
        auth_refresh_users(client->auth);
    bool lacks_users = is_other && !auth->users_file && !auth->saved_table;
    if (lacks_users && auth->saved_users && auth->saved_users->is_pending) /* clients retry after KV_BUSY */
        reject_message(client, message, KV_BUSY, "this %s has not fetched the store's users yet",
                       auth->events->server_kind);
    else if (lacks_users)
        reject_message(client, message, KV_NOAUTH, "this %s has no users: see `kv user` and the setting users-file",
                       auth->events->server_kind);
    else if (is_other && client->is_authenticated)
        reject_message(client, message, KV_NOAUTH, "cannot change the user of a connection; open a new connection");
    else if (client->is_authenticated)
        return true;
    else if (!(message->request.options & KV_OPT_PASSWORD))
        reject_message(client, message, KV_NOAUTH, "a password is required");
    else
        return auth_check_start(client, message);
    /* later requests were meant to run as that user, and may arrive through a proxy's tunnel */
    if (client->is_authenticated)
        drop_client(client, "closed, because it cannot be authenticated as the requested user");
    return false;
}

static bool authenticate(struct auth_conn *client, const struct message *message)
{
    struct auth *auth = client->auth;
    if (!client->is_authenticated && client->needs_tls && !conn_is_secure(client->conn)) {
        reject_message(client, message, KV_TLS,
                       "this %s accepts only connections with TLS: use kvs:// instead of kv://, or set tls-cert-file "
                       "on the connecting server",
                       auth->events->server_kind);
        drop_client(client, "plaintext connection rejected (tls-plaintext)");
        return false;
    }
    if (!client->is_authenticated && !auth->has_password)
        auth_admit(client, NULL, NULL);
    if (!client->is_authenticated && client->messages++ == UNAUTH_MESSAGES_MAX) {
        drop_client(client, "too many messages before authentication");
        return false;
    }
    if (!message->error && message->request.op == KV_OP_HELLO) {
        client->conn->reads_causes |= !client->has_sent_hello && message->id == CAUSES_HELLO_ID;
        client->has_sent_hello = true;
        return handle_hello(client, message);
    }
    if (client->is_authenticated)
        return true;
    if (message->error)
        reject_message(client, message, message->error, "%s", message->text);
    else
        reject_message(client, message, KV_NOAUTH, "this %s requires a password: send it with hello first",
                       auth->events->server_kind);
    return false;
}

bool auth_filter_slow(struct auth_conn *client, const struct message *message)
{
    if (!authenticate(client, message))
        return false;
    if (!message->error && message->request.op == KV_OP_HELLO && auth_names_daemon(&message->request))
        *has_daemon(client) |= auth_is_admin(client);
    return auth_limit_filter(client, message);
}

/* --- Redis clients --- */

int auth_filter_command_slow(struct auth_conn *client)
{
    if (auth_is_limited(client)) { /* the reserve is for daemons and kv, which use the native protocol */
        auth_limit_reject(client);
        return KV_BUSY;
    }
    if (client->needs_tls && !conn_is_secure(client->conn)) {
        count_dropped(client, "plaintext connection rejected (tls-plaintext)");
        return KV_TLS;
    }
    if (!client->auth->has_password) {
        auth_admit(client, NULL, NULL);
        return 0;
    }
    if (client->messages++ < UNAUTH_MESSAGES_MAX)
        return KV_NOAUTH;
    count_dropped(client, "too many messages before authentication");
    return -E2BIG;
}

void auth_logout(struct auth_conn *client)
{
    if (!client->auth->has_password || !client->is_authenticated)
        return;
    remove_from_list(client);
    client->is_authenticated = false;
    client->user = &removed_user;
    client->messages = 0;
    await_authentication(client);
}

/* --- users --- */

/* Returns a value that is equal for tables with the same names and permissions. Password hashes are excluded, because
 * their salts may differ. */
static uint64_t fingerprint_users(const struct users *users)
{
    uint64_t fingerprint = 0;
    for (size_t i = 0; i < users_count(users); i++) {
        const struct user *user = users_at(users, i);
        uint64_t seed = XXH3_64bits(user->name, strlen(user->name));
        fingerprint += seed;
        if (user->permissions.can_monitor)
            fingerprint += XXH3_64bits_withSeed("monitor", strlen("monitor"), seed);
        for (size_t k = 0; k < user->permissions.count; k++) {
            const struct grant *grant = &user->permissions.grants[k];
            fingerprint += XXH3_64bits_withSeed(grant->text, strlen(grant->text), seed + grant->permission);
        }
    }
    return (uint32_t)fingerprint;
}

static void on_users(void *owner, const struct users *users)
{
    struct auth *auth = owner;
    for (struct auth_conn *client = TAILQ_FIRST(&auth->users), *next; client; client = next) {
        const struct user *before = client->user, *user = users_find(users, bytes_of(before->name));
        next = TAILQ_NEXT(client, list);
        client->user = user;
        if (user && strcmp(user->hash, before->hash) == 0)
            continue;
        log_info("closing the connection of %s at %s: %s", before->name, client->peer,
                 user ? "the password has changed" : "the user was removed");
        client->user = &removed_user;
        remove_from_list(client);
        conn_close(client->conn, KV_NOAUTH);
    }
    auth->users_fingerprint = fingerprint_users(users);
    if (auth->events->on_users)
        auth->events->on_users(auth->owner, users);
}

void auth_refresh_users(struct auth *auth)
{
    struct users *before = auth->saved_table;
    struct users *users = auth->saved_users ? saved_users_parse(auth->saved_users, &auth->saved_version) : NULL;
    if (!users)
        return;
    auth->saved_table = users;
    on_users(auth, users);
    users_free(before);
}

const struct users *auth_users(const struct auth *auth)
{
    return auth->users_file ? users_file_table(auth->users_file) : auth->saved_table;
}

struct tls_expiry auth_tls_expiry(const struct auth *auth) { return tls_expiry_of(auth->tls); }

void auth_add_info(const struct auth *auth, uint64_t connections, uint64_t connections_max, struct kv_fields *fields)
{
    fields_gauge(fields, "clients.connections", connections, "Open connections.");
    fields_gauge(fields, "clients.connections_max", connections_max, "The setting max-connections.");
    fields_counter(fields, "clients.refused", auth->rejected, "Connections rejected.");
    fields_gauge(fields, "clients.reserved", auth->reserve_used,
                 "Connections beyond the limit, from the reserve for admins and other daemons.");
    fields_gauge(fields, "clients.strangers", auth->unauthenticated_count,
                 "Connections that have not authenticated yet.");
    fields_export_as(fields, "clients.unauthenticated");
    fields_counter(fields, "clients.dismissed", auth->dropped, "Unauthenticated connections closed at a limit.");
    fields_counter(fields, "clients.wrong_passwords", auth->wrong_passwords, "Failed password checks.");
    fields_counter(fields, "clients.tls_failures", auth->tls_failures, "Connections that failed in TLS.");
    fields_gauge(fields, "clients.users", users_count(auth_users(auth)), "Saved users, or users in the users file.");
    fields_gauge(fields, "clients.users_mark", auth->users_fingerprint,
                 "A fingerprint of the user names and permissions.");
    fields_export_as(fields, "clients.users_fingerprint");
    fields_gauge(fields, "clients.users_failed", users_file_error(auth->users_file)[0] != 0,
                 "1 if the current users file was not loaded.");
    if (users_file_error(auth->users_file)[0])
        fields_text(fields, "clients.users_trouble", "%s", users_file_error(auth->users_file));
    if (auth->tls) {
        fields_gauge(fields, "clients.tls_expires", (uint64_t)auth_tls_expiry(auth).at_s,
                     "When the certificate in use, or the first of its issuers, expires.");
        fields_export_as(fields, "clients.tls_expiry_timestamp_s");
    }
}

/* --- lifecycle --- */

int auth_configure(struct auth *auth, const struct auth_config *settings, struct errmsg *errmsg)
{
    int rc = 0;
    random_fill(auth->secret, sizeof auth->secret);
    random_fill(&auth->seed, sizeof auth->seed);
    passwords_init(&auth->fixed_passwords, settings->password, settings->second_password);
    auth->passwords = settings->passwords ? settings->passwords : &auth->fixed_passwords;
    auth->has_password = settings->password[0];
    auth->plaintext = settings->tls.plaintext;
    auth->requires_certificate = tls_settings_auth(&settings->tls) == TLS_AUTH_REQUIRED;
    if (settings->tls.cert[0])
        rc = tls_new(&settings->tls, TLS_SERVER, &auth->tls, errmsg);
    if (rc == 0 && settings->users_path[0])
        rc = users_file_new(auth->loop, settings->users_path, on_users, auth, &auth->users_file, errmsg);
    if (auth->has_password && !settings->users_path[0] && (auth->saved_users = settings->saved_users))
        auth->saved_table = saved_users_parse(auth->saved_users, &auth->saved_version);
    auth->users_fingerprint = fingerprint_users(auth_users(auth));
    auth_update_timer(auth);
    return rc;
}

int auth_new(uv_loop_t *loop, const struct auth_events *events, void *owner, struct auth **ret_auth)
{
    struct auth *auth = calloc(1, sizeof *auth);
    if (!auth)
        return -ENOMEM;
    auth->loop = loop;
    auth->events = events;
    auth->owner = owner;
    TAILQ_INIT(&auth->unauthenticated);
    TAILQ_INIT(&auth->users);
    TAILQ_INIT(&auth->pending);
    TAILQ_INIT(&auth->operators);
    TAILQ_INIT(&auth->waiting);
    TAILQ_INIT(&auth->hashing);
    uv_timer_init(loop, &auth->timer);
    auth->timer.data = auth;
    *ret_auth = auth;
    return 0;
}

void auth_free_if_idle(struct auth *auth)
{
    if (!auth->timer_is_closed || !TAILQ_EMPTY(&auth->hashing))
        return;
    CHECK(!auth->hashing_addresses); /* a leaked entry would block its address forever */
    throttle_close(&auth->throttle);
    hash_set_free(&auth->verified);
    users_free(auth->saved_table);
    tls_free(auth->tls);
    free(auth);
}

static void on_timer_closed(uv_handle_t *handle)
{
    struct auth *auth = handle->data;
    auth->timer_is_closed = true;
    auth_free_if_idle(auth);
}

void auth_free(struct auth *auth)
{
    if (!auth)
        return;
    CHECK(TAILQ_EMPTY(&auth->unauthenticated) && TAILQ_EMPTY(&auth->users) && TAILQ_EMPTY(&auth->waiting));
    auth->is_closing = true;
    users_file_free(auth->users_file);
    uv_close((uv_handle_t *)&auth->timer, on_timer_closed);
}
