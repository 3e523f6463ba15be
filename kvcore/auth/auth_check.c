/* Verifies the password of a `hello`, with caching and throttling.
 *
 *    WAITING ──eligible──┬── cached as correct ───────────────> PASSED: the client is authenticated
 *      ^                 ├── not cached ──> HASHING ──correct─────^
 *      │                 │                   │  └──wrong──> FAILED: the error is sent after a delay
 *      │                 └── cached as wrong ┼────────────────^
 *      └── the user's hash has changed ──────┘
 *
 * A check is eligible when the throttle allows it and no other check from its address is hashing. Otherwise an attacker
 * could send many guesses concurrently and observe which one gets a reply without hashing. For the same reason, a check
 * that needs a hash counts as a guess even if the client disconnects.
 *
 * An attacker and a legitimate client with the same address and user name are indistinguishable, so they share the
 * throttle. The newest check runs first, and one that has been throttled for too long gets KV_BUSY, so a burst of
 * guesses delays later clients by only one throttle interval. A long password that is cached as correct bypasses the
 * throttle: its length must protect it from guessing.
 */
#include "kvcore/auth/auth_internal.h"

#include "kvcore/auth/password_hash.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/tls/digest.h"

#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

enum { THROTTLE_WAIT_MS_MAX = 2 * THROTTLE_LAST_MS };

static_assert(THROTTLE_WAIT_MS_MAX < CLIENT_CONNECT_MS, "the client receives the error before it times out");

enum password_check_state { CHECK_WAITING, CHECK_HASHING, CHECK_FAILED, CHECK_BUSY, CHECK_PASSED };

struct password_check {
    struct auth *auth;
    struct auth_conn *client; /* NULL after the client has disconnected */
    enum password_check_state state;
    TAILQ_ENTRY(password_check) list; /* in auth->hashing or auth->waiting */
    struct throttle_key key;
    bool is_for_user;
    char name[USER_NAME_BYTES];    /* "" if too long or otherwise invalid */
    char password[PASSWORD_BYTES]; /* "" if too long or otherwise invalid */
    char hash[USER_HASH_BYTES];    /* the hash that the password is compared with */
    uint64_t digest;
    bool skips_delay;            /* a failure is reported without delay */
    uint64_t until_ms;           /* end of the failure delay; before that, of the wait for the throttle */
    struct buf hello;            /* the encoded request; empty while the original is still being handled */
    auth_on_checked *on_checked; /* replaces `hello` for auth_check_password */
    bool admits;                 /* for auth_login */
    uv_work_t work;
    int result; /* result of password_hash_check */
};

static void check_free(struct password_check *check)
{
    if (check->client)
        check->client->check = NULL;
    if (check->hello.data)
        explicit_bzero(check->hello.data, check->hello.len);
    buf_close(&check->hello);
    explicit_bzero(check, sizeof *check);
    free(check);
}

static const struct user *user_of(const struct password_check *check)
{
    return check->is_for_user ? users_find(auth_users(check->auth), bytes_of(check->name)) : NULL;
}

/* --- results --- */

static void record_failure(struct password_check *check)
{
    struct auth *auth = check->auth;
    char text[USER_NAME_BYTES + 64] = "the password is wrong";
    uint64_t now_ms = uv_now(auth->loop), wait_ms = throttle_fail(&auth->throttle, check->key, check->digest, now_ms);
    check->state = CHECK_FAILED;
    check->until_ms = now_ms + (check->skips_delay ? 0 : wait_ms);
    auth->wrong_passwords++;
    if (check->is_for_user) /* an unknown name may be a misplaced password, so it is not logged */
        snprintf(text, sizeof text, user_of(check) ? "the password of %s is wrong" : "there is no such user",
                 check->name);
    if (check->client)
        auth_log_failure(check->client, text);
}

static void cache_verified(struct auth *auth, uint64_t digest)
{
    if (auth->verified && auth->verified->count > 2 * users_count(auth_users(auth)))
        hash_set_free(&auth->verified); /* most entries are for hashes that have since changed */
    hash_set_add(&auth->verified, digest);
}

/* An unknown user is checked against another user's hash, so that the check takes the same time. */
static void choose_hash(struct password_check *check)
{
    const struct users *users = auth_users(check->auth);
    const struct user *user = user_of(check);
    if (!user && users_count(users))
        user = users_at(users, check->key.name % users_count(users));
    snprintf(check->hash, sizeof check->hash, "%s", user ? user->hash : "");
}

static uint64_t digest_of(const struct password_check *check)
{
    char text[USER_NAME_BYTES + PASSWORD_BYTES + USER_HASH_BYTES + 1];
    int len = snprintf(text, sizeof text, "%s%c%s%c%s%c", check->name, 0, check->password, 0, check->hash,
                       user_of(check) ? 'u' : '-');
    uint64_t digest = digest_keyed(bytes_make((const char *)check->auth->secret, sizeof check->auth->secret),
                                   bytes_make(text, (size_t)len));
    explicit_bzero(text, sizeof text);
    return digest;
}

static bool is_verified(struct password_check *check)
{
    if (!check->is_for_user && passwords_match(check->auth->passwords, bytes_of(check->password)))
        return true;
    if (check->is_for_user)
        choose_hash(check);
    check->digest = digest_of(check);
    return check->is_for_user && check->digest && hash_set_has(check->auth->verified, check->digest);
}

/* Decides an eligible check if that is possible without hashing. The check must be CHECK_WAITING and in no list. */
static void try_without_hashing(struct password_check *check)
{
    struct auth *auth = check->auth;
    uint64_t now_ms = uv_now(auth->loop);
    bool is_throttled = throttle_due_ms(&auth->throttle, check->key) > now_ms;
    if (is_throttled && now_ms >= check->until_ms)
        check->state = CHECK_BUSY;
    else if (is_throttled || hash_set_has(auth->hashing_addresses, check->key.address))
        return;
    else if (is_verified(check))
        check->state = CHECK_PASSED;
    else if (!check->hash[0] || throttle_is_known_wrong(&auth->throttle, check->key, check->digest))
        record_failure(check);
    else
        check->state = hash_set_add(&auth->hashing_addresses, check->key.address) ? CHECK_HASHING : CHECK_BUSY;
}

/* --- the thread pool --- */

static void hash_first(struct auth *auth);

static void hash_in_pool(uv_work_t *work)
{
    struct password_check *check = work->data;
    check->result = password_hash_check(check->password, check->hash);
}

static void apply_hash_result(struct password_check *check)
{
    const struct user *user = user_of(check);
    if (user && strcmp(user->hash, check->hash) != 0) {
        check->state = CHECK_WAITING;
    } else if (user && check->result > 0 && check->password[0]) {
        check->state = CHECK_PASSED;
        if (check->digest)
            cache_verified(check->auth, check->digest);
    } else {
        if (user && check->result < 0)
            log_error("cannot check the password of %s: %s", user->name,
                      check->result == -EINVAL ? "crypt(3) does not support that hash; generate one with kv passwd"
                                               : error_text(check->result));
        if (check->result == -ENOMEM)
            check->digest = 0; /* do not cache the password as wrong */
        record_failure(check);
    }
}

static void end_hashing(struct password_check *check)
{
    TAILQ_REMOVE(&check->auth->hashing, check, list);
    hash_set_remove(&check->auth->hashing_addresses, check->key.address);
}

static void finish_or_requeue(struct password_check *check);

static void on_hashed(uv_work_t *work, int status)
{
    struct password_check *check = work->data;
    struct auth *auth = check->auth;
    (void)status;
    end_hashing(check);
    if (auth->is_closing) {
        check_free(check);
        auth_free_if_idle(auth);
        return;
    }
    hash_first(auth);
    apply_hash_result(check);
    finish_or_requeue(check);
    auth_check_poll(auth);
    auth_update_timer(auth);
}

static void hash_first(struct auth *auth)
{
    struct password_check *check = TAILQ_FIRST(&auth->hashing);
    if (!check)
        return;
    check->work.data = check;
    uv_queue_work(auth->loop, &check->work, hash_in_pool, on_hashed);
}

/* Adds an unfinished check to its list. Addresses without recent failures are hashed first. */
static void enqueue(struct password_check *check)
{
    struct auth *auth = check->auth;
    struct password_check *running = TAILQ_FIRST(&auth->hashing);
    if (check->state != CHECK_HASHING)
        TAILQ_INSERT_TAIL(&auth->waiting, check, list);
    else if (running && !throttle_has_failed(&auth->throttle, check->key.address, uv_now(auth->loop)))
        TAILQ_INSERT_AFTER(&auth->hashing, running, check, list);
    else
        TAILQ_INSERT_TAIL(&auth->hashing, check, list);
    if (check->state == CHECK_HASHING && !running)
        hash_first(auth);
}

/* --- completion --- */

static bool is_finished(const struct password_check *check)
{
    if (check->state == CHECK_FAILED)
        return check->until_ms <= uv_now(check->auth->loop);
    return check->state == CHECK_PASSED || check->state == CHECK_BUSY;
}

/* Returns the result of a finished check as an error code, and logs a throttled login. */
static int take_result(const struct password_check *check)
{
    /* a NULL user would have full access */
    CHECK(check->state != CHECK_PASSED || !check->is_for_user || user_of(check));
    if (check->state == CHECK_BUSY) {
        check->auth->dropped++;
        auth_log_failure(check->client, "login throttled: too many wrong passwords from this address");
    }
    return check->state == CHECK_PASSED ? 0 : check->state == CHECK_BUSY ? KV_BUSY : KV_NOAUTH;
}

/* Frees the check first, because the callback may close the connection. */
static void finish_external(struct password_check *check)
{
    struct auth_conn *client = check->client;
    auth_on_checked *on_checked = check->on_checked;
    int rc = take_result(check);
    const struct user *user = rc == 0 ? user_of(check) : NULL;
    if (rc == 0 && check->admits)
        auth_admit(client, user,
                   &(struct kv_request){.op = KV_OP_HELLO,
                                        .options = KV_OPT_PASSWORD | (user ? KV_OPT_USER : 0),
                                        .user = bytes_of(check->name),
                                        .value = bytes_of(check->password)});
    check_free(check);
    on_checked(client, rc, user);
}

/* Authenticates the client or sends the error reply. Returns whether the client is authenticated. */
static bool deliver_result(struct password_check *check, const struct message *hello)
{
    if (take_result(check) == 0)
        auth_admit(check->client, user_of(check), &hello->request);
    else if (hello->type == MESSAGE_REQUEST && check->state == CHECK_BUSY)
        auth_reply_error(check->client, hello->id, KV_BUSY,
                         "hello: too many wrong passwords from this address; try again");
    else if (hello->type == MESSAGE_REQUEST)
        auth_reply_error(check->client, hello->id, KV_NOAUTH,
                         check->is_for_user ? "hello: the user or the password is wrong"
                                            : "hello: the password is wrong");
    return check->state == CHECK_PASSED;
}

/* Completes an asynchronous check, or queues it again. The check must be in no list. */
static void finish_or_requeue(struct password_check *check)
{
    struct conn *conn = check->client ? check->client->conn : NULL;
    struct message hello;
    if (conn && !conn->closing && !is_finished(check)) {
        enqueue(check);
        return;
    }
    if (conn && !conn->closing && check->on_checked) {
        finish_external(check);
        return;
    }
    if (conn && !conn->closing) {
        int rc = message_decode(conn->group->decoder, buf_bytes(&check->hello), &hello);
        conn_pause(conn, false);
        if (rc < 0)
            conn_close(conn, rc);
        else if (deliver_result(check, &hello))
            conn_handle(conn, &hello);
    }
    check_free(check);
}

void auth_check_poll(struct auth *auth)
{
    struct password_check_list all = TAILQ_HEAD_INITIALIZER(all);
    struct password_check *check;
    TAILQ_CONCAT(&all, &auth->waiting, list);
    while ((check = TAILQ_FIRST(&all))) {
        TAILQ_REMOVE(&all, check, list);
        if (check->state == CHECK_WAITING && !check->client->conn->closing)
            try_without_hashing(check);
        finish_or_requeue(check);
    }
}

void auth_check_cancel(struct password_check *check)
{
    struct auth *auth = check->auth;
    if (check == TAILQ_FIRST(&auth->hashing)) {
        check->client->check = NULL;
        check->client = NULL;
        return;
    }
    if (check->state == CHECK_HASHING) {
        end_hashing(check);
        /* the client has learned that the password is not cached */
        throttle_fail(&auth->throttle, check->key, 0, uv_now(auth->loop));
    } else {
        TAILQ_REMOVE(&auth->waiting, check, list);
    }
    check_free(check);
}

/* --- starting a check --- */

/* Leaves the string empty if the text is too long or contains a NUL. */
static void copy_string(char *into, size_t capacity, struct bytes text)
{
    if (text.len && text.len < capacity && !memchr(text.data, 0, text.len))
        memcpy(into, text.data, text.len);
}

static struct password_check *check_new(struct auth_conn *client, struct bytes name, struct bytes password)
{
    struct password_check *check = calloc(1, sizeof *check);
    if (!check)
        return NULL;
    check->auth = client->auth;
    check->client = client;
    /* The server's own password is throttled under a different address, so that guesses at user passwords do not delay
     * the daemons. */
    /* a hash_set cannot hold 0 */
    check->key.address = (name.len ? client->address_hash : ~client->address_hash) | 1ull << 63;
    check->key.name = XXH3_64bits_withSeed(name.data, name.len, client->auth->seed);
    check->until_ms = uv_now(client->auth->loop) + THROTTLE_WAIT_MS_MAX;
    check->is_for_user = name.len;
    copy_string(check->name, sizeof check->name, name);
    copy_string(check->password, sizeof check->password, password);
    return check;
}

/* Decides a new check if that needs neither a hash nor a wait. */
static void try_immediately(struct password_check *check)
{
    const struct auth_conn *client = check->client;
    if (check->is_for_user && client->auth->users_file)
        users_file_check(client->auth->users_file);
    size_t len = check->is_for_user ? strlen(check->password) : passwords_shortest_len(client->auth->passwords);
    bool is_long = len >= PASSWORD_UNGUESSABLE_BYTES;
    if (is_long && is_verified(check))
        check->state = CHECK_PASSED;
    else if (is_long && !check->is_for_user)
        record_failure(check);
    else
        try_without_hashing(check);
}

static void continue_later(struct password_check *check)
{
    check->client->check = check;
    if (check->state == CHECK_WAITING)
        TAILQ_INSERT_HEAD(&check->auth->waiting, check, list);
    else
        enqueue(check);
    auth_update_timer(check->auth);
}

static void start_external(struct auth_conn *client, struct bytes name, struct bytes password, bool admits,
                           auth_on_checked *on_checked)
{
    const struct saved_users *saved = client->auth->saved_users;
    bool is_pending = saved && saved->is_pending; /* read first, because the owner clears it after it has the users */
    if (name.len && !client->is_authenticated)
        auth_refresh_users(client->auth);
    if (name.len && is_pending && !client->auth->saved_table) {
        on_checked(client, -EAGAIN, NULL);
        return;
    }
    struct password_check *check = check_new(client, name, password);
    if (!check) {
        on_checked(client, -ENOMEM, NULL);
        return;
    }
    check->on_checked = on_checked;
    check->admits = admits;
    try_immediately(check);
    if (is_finished(check))
        finish_external(check);
    else
        continue_later(check);
}

void auth_check_password(struct auth_conn *client, struct bytes name, struct bytes password,
                         auth_on_checked *on_checked)
{
    start_external(client, name, password, false, on_checked);
}

void auth_login(struct auth_conn *client, struct bytes name, struct bytes password, auth_on_checked *on_checked)
{
    start_external(client, name, password, true, on_checked);
}

bool auth_check_start(struct auth_conn *client, const struct message *hello)
{
    const struct kv_request *request = &hello->request;
    struct password_check *check =
        check_new(client, request->options & KV_OPT_USER ? request->user : bytes_of(""), request->value);
    if (!check) {
        conn_close(client->conn, -ENOMEM);
        return false;
    }
    /* Nodes and sentinels use short timeouts, so a delayed error would be reported as a timeout instead of a wrong
     * password. An attacker gains nothing by using their names, because guessing is limited by the delay before the
     * next check. */
    check->skips_delay = auth_names_daemon(request);
    try_immediately(check);
    if (is_finished(check)) {
        bool is_authenticated = deliver_result(check, hello);
        check_free(check);
        return is_authenticated;
    }
    int rc = hello->type == MESSAGE_REQUEST ? encode_request(&check->hello, hello->id, &hello->request)
                                            : encode_notification(&check->hello, &hello->request);
    if (rc < 0)
        conn_close(client->conn, rc);
    conn_pause(client->conn, true);
    continue_later(check);
    return false;
}
