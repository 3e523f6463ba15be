/* A trial is one password on its way to a verdict.
 *
 *   WAITS ──its turn──> known to be right ─────────────────────> the visitor is admitted
 *     ^        ├──────> unknown: HASHES ──right───────────────────────^
 *     │        │                  ├─wrong─> REFUSES, until its time ──> the visitor is a stranger again
 *     │        └──────> known to be wrong ─────^
 *     └───────────────────────────┘ the user's hash has changed meanwhile
 *
 * It is a trial's turn when the throttle lets it, and no other of its address hashes. Else a guesser could send many at
 * once, and see which is answered without a hash. For the same reason a trial that hashes counts as a guess even if the
 * visitor leaves.
 *
 * A guesser and a rightful client with the same address and name cannot be told apart, so they share the turns. The
 * newest trial goes first, and one that the throttle has held for long is told to try again: a burst of guesses then
 * costs later clients one turn. A long password that is known to be right needs no turn: it has to withstand guessing
 * by itself.
 */
#include "kvcore/auth/auth_internal.h"

#include "kvcore/auth/password_hash.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/tls/digest.h"
#include "kvcore/topology/password.h"

#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

enum { PATIENCE_MS = 2 * THROTTLE_LAST_MS };

static_assert(PATIENCE_MS < CLIENT_CONNECT_MS, "the client hears the reason before it gives up");

enum trial_state { TRIAL_WAITS, TRIAL_HASHES, TRIAL_REFUSES, TRIAL_PUT_OFF, TRIAL_PASSED };

struct trial {
    struct door *door;
    struct visitor *visitor; /* NULL: it has left */
    enum trial_state state;
    TAILQ_ENTRY(trial) list; /* of door->hashing or door->waiting */
    struct throttle_key key;
    bool is_for_user;
    char name[USER_NAME_BYTES];    /* "" if it is none that a user could have */
    char password[PASSWORD_BYTES]; /* "" likewise */
    char hash[USER_HASH_BYTES];    /* that the password is held against */
    uint64_t digest;
    bool is_hurried;   /* its refusal does not wait */
    uint64_t until_ms; /* of that wait; before, of the wait for the throttle */
    struct buf hello;  /* encoded; empty while the message is still being handled */
    uv_work_t work;
    int verdict; /* of hashes_check */
};

static void trial_free(struct trial *trial)
{
    if (trial->visitor)
        trial->visitor->trial = NULL;
    if (trial->hello.data)
        explicit_bzero(trial->hello.data, trial->hello.len);
    buf_close(&trial->hello);
    explicit_bzero(trial, sizeof *trial);
    free(trial);
}

static const struct user *user_of(const struct trial *trial)
{
    return trial->is_for_user ? users_find(door_users(trial->door), bytes_of(trial->name)) : NULL;
}

/* --- verdicts --- */

static void find_wrong(struct trial *trial)
{
    struct door *door = trial->door;
    char text[USER_NAME_BYTES + 64] = "the password is wrong";
    uint64_t now_ms = uv_now(door->loop), wait_ms = throttle_fail(&door->throttle, trial->key, trial->digest, now_ms);
    trial->state = TRIAL_REFUSES;
    trial->until_ms = now_ms + (trial->is_hurried ? 0 : wait_ms);
    door->wrong_passwords++;
    if (trial->is_for_user) /* a name that is nobody's may be a password in the wrong place */
        snprintf(text, sizeof text, user_of(trial) ? "the password of %s is wrong" : "there is no such user",
                 trial->name);
    if (trial->visitor)
        door_complain(trial->visitor, text);
}

static void remember_right(struct door *door, uint64_t digest)
{
    if (door->right_ones && door->right_ones->count > 2 * users_count(door_users(door)))
        hash_set_free(&door->right_ones); /* most are of hashes that have changed since */
    hash_set_add(&door->right_ones, digest);
}

/* A name that is nobody's is held against another user's hash, for the time that this takes. */
static void choose_hash(struct trial *trial)
{
    const struct users *users = door_users(trial->door);
    const struct user *user = user_of(trial);
    if (!user && users_count(users))
        user = users_at(users, trial->key.name % users_count(users));
    snprintf(trial->hash, sizeof trial->hash, "%s", user ? user->hash : "");
}

static uint64_t digest_of(const struct trial *trial)
{
    char text[USER_NAME_BYTES + PASSWORD_BYTES + USER_HASH_BYTES + 1];
    int len = snprintf(text, sizeof text, "%s%c%s%c%s%c", trial->name, 0, trial->password, 0, trial->hash,
                       user_of(trial) ? 'u' : '-');
    uint64_t digest = digest_keyed(bytes_make((const char *)trial->door->secret, sizeof trial->door->secret),
                                   bytes_make(text, (size_t)len));
    explicit_bzero(text, sizeof text);
    return digest;
}

static bool is_known_right(struct trial *trial)
{
    if (!trial->is_for_user && password_matches(trial->door->password, bytes_of(trial->password)))
        return true;
    if (trial->is_for_user)
        choose_hash(trial);
    trial->digest = digest_of(trial);
    return trial->is_for_user && trial->digest && hash_set_has(trial->door->right_ones, trial->digest);
}

/* Decides what can be decided without a hash, if it is the trial's turn. The trial WAITS, and is in no list. */
static void examine(struct trial *trial)
{
    struct door *door = trial->door;
    uint64_t now_ms = uv_now(door->loop);
    bool is_throttled = throttle_due_ms(&door->throttle, trial->key) > now_ms;
    if (is_throttled && now_ms >= trial->until_ms)
        trial->state = TRIAL_PUT_OFF;
    else if (is_throttled || hash_set_has(door->hashing_addresses, trial->key.address))
        return;
    else if (is_known_right(trial))
        trial->state = TRIAL_PASSED;
    else if (!trial->hash[0] || throttle_knows_wrong(&door->throttle, trial->key, trial->digest))
        find_wrong(trial);
    else
        trial->state = hash_set_add(&door->hashing_addresses, trial->key.address) ? TRIAL_HASHES : TRIAL_PUT_OFF;
}

/* --- the pool --- */

static void hash_first(struct door *door);

static void in_pool(uv_work_t *work)
{
    struct trial *trial = work->data;
    trial->verdict = hashes_check(trial->password, trial->hash);
}

static void take_verdict(struct trial *trial)
{
    const struct user *user = user_of(trial);
    if (user && strcmp(user->hash, trial->hash) != 0) {
        trial->state = TRIAL_WAITS;
    } else if (user && trial->verdict > 0 && trial->password[0]) {
        trial->state = TRIAL_PASSED;
        if (trial->digest)
            remember_right(trial->door, trial->digest);
    } else {
        if (user && trial->verdict < 0)
            log_error("the password of %s cannot be checked: %s", user->name,
                      trial->verdict == -EINVAL ? "crypt(3) does not know that hash; make one with kv passwd"
                                                : error_text(trial->verdict));
        if (trial->verdict == -ENOMEM)
            trial->digest = 0; /* it is not known to be wrong */
        find_wrong(trial);
    }
}

static void end_hashing(struct trial *trial)
{
    TAILQ_REMOVE(&trial->door->hashing, trial, list);
    hash_set_remove(&trial->door->hashing_addresses, trial->key.address);
}

static void conclude(struct trial *trial);

static void on_hashed(uv_work_t *work, int status)
{
    struct trial *trial = work->data;
    struct door *door = trial->door;
    (void)status;
    end_hashing(trial);
    if (door->is_closing) {
        trial_free(trial);
        door_finish(door);
        return;
    }
    hash_first(door);
    take_verdict(trial);
    conclude(trial);
    trials_review(door);
    door_set_timer(door);
}

static void hash_first(struct door *door)
{
    struct trial *trial = TAILQ_FIRST(&door->hashing);
    if (!trial)
        return;
    trial->work.data = trial;
    uv_queue_work(door->loop, &trial->work, in_pool, on_hashed);
}

/* Puts a trial that has to go on into its list. An address that has not failed is hashed before those that have. */
static void file(struct trial *trial)
{
    struct door *door = trial->door;
    struct trial *running = TAILQ_FIRST(&door->hashing);
    if (trial->state != TRIAL_HASHES)
        TAILQ_INSERT_TAIL(&door->waiting, trial, list);
    else if (running && !throttle_has_failed(&door->throttle, trial->key.address, uv_now(door->loop)))
        TAILQ_INSERT_AFTER(&door->hashing, running, trial, list);
    else
        TAILQ_INSERT_TAIL(&door->hashing, trial, list);
    if (trial->state == TRIAL_HASHES && !running)
        hash_first(door);
}

/* --- the end --- */

static bool is_over(const struct trial *trial)
{
    if (trial->state == TRIAL_REFUSES)
        return trial->until_ms <= uv_now(trial->door->loop);
    return trial->state == TRIAL_PASSED || trial->state == TRIAL_PUT_OFF;
}

/* Returns whether the visitor is admitted. */
static bool announce(struct trial *trial, const struct message *hello)
{
    CHECK(trial->state != TRIAL_PASSED || !trial->is_for_user || user_of(trial)); /* no user would be all rights */
    if (trial->state == TRIAL_PUT_OFF) {
        trial->door->dismissed++;
        door_complain(trial->visitor, "it is put off, since many wrong passwords come from its address");
    }
    if (trial->state == TRIAL_PASSED)
        door_admit(trial->visitor, user_of(trial), &hello->request);
    else if (hello->type == MESSAGE_REQUEST && trial->state == TRIAL_PUT_OFF)
        door_refuse(trial->visitor, hello->id, KV_BUSY,
                    "hello: many wrong passwords come from this address; try again");
    else if (hello->type == MESSAGE_REQUEST)
        door_refuse(trial->visitor, hello->id, KV_NOAUTH,
                    trial->is_for_user ? "hello: the user or the password is wrong" : "hello: the password is wrong");
    return trial->state == TRIAL_PASSED;
}

/* For a trial that has waited, and is in no list. */
static void conclude(struct trial *trial)
{
    struct conn *conn = trial->visitor ? trial->visitor->conn : NULL;
    struct message hello;
    if (conn && !conn->closing && !is_over(trial)) {
        file(trial);
        return;
    }
    if (conn && !conn->closing) {
        int rc = message_decode(conn->group->decoder, buf_bytes(&trial->hello), &hello);
        conn_pause(conn, false);
        if (rc < 0)
            conn_close(conn, rc);
        else if (announce(trial, &hello))
            conn_handle(conn, &hello);
    }
    trial_free(trial);
}

void trials_review(struct door *door)
{
    struct trials all = TAILQ_HEAD_INITIALIZER(all);
    struct trial *trial;
    TAILQ_CONCAT(&all, &door->waiting, list);
    while ((trial = TAILQ_FIRST(&all))) {
        TAILQ_REMOVE(&all, trial, list);
        if (trial->state == TRIAL_WAITS && !trial->visitor->conn->closing)
            examine(trial);
        conclude(trial);
    }
}

void trial_abandon(struct trial *trial)
{
    struct door *door = trial->door;
    if (trial == TAILQ_FIRST(&door->hashing)) {
        trial->visitor->trial = NULL;
        trial->visitor = NULL;
        return;
    }
    if (trial->state == TRIAL_HASHES) {
        end_hashing(trial);
        throttle_fail(&door->throttle, trial->key, 0, uv_now(door->loop)); /* it has seen that no digest was known */
    } else {
        TAILQ_REMOVE(&door->waiting, trial, list);
    }
    trial_free(trial);
}

/* --- the beginning --- */

/* Leaves the string empty if the bytes are none, or too many. */
static void copy_string(char *into, size_t room, struct bytes text)
{
    if (text.len && text.len < room && !memchr(text.data, 0, text.len))
        memcpy(into, text.data, text.len);
}

/* Nodes and sentinels wait only briefly for each other, and would report silence instead of the wrong password. Others
 * gain nothing by giving these names: what slows a guesser is the wait before the next check. */
static bool is_daemon(const struct kv_request *hello)
{
    return hello->options & KV_OPT_CLIENT &&
           (bytes_equal(hello->name, bytes_of("kvcored")) || bytes_equal(hello->name, bytes_of("kvsentinel")));
}

static struct trial *trial_new(struct visitor *visitor, const struct kv_request *hello)
{
    struct trial *trial = calloc(1, sizeof *trial);
    if (!trial)
        return NULL;
    struct bytes name = hello->options & KV_OPT_USER ? hello->user : bytes_of("");
    trial->door = visitor->door;
    trial->visitor = visitor;
    /* The server's own password counts as from another address, so that guesses at users do not hold up the daemons. */
    trial->key.address = (name.len ? visitor->address : ~visitor->address) | 1ull << 63; /* not 0, for the set */
    trial->key.name = XXH3_64bits_withSeed(name.data, name.len, visitor->door->seed);
    trial->until_ms = uv_now(visitor->door->loop) + PATIENCE_MS;
    trial->is_for_user = name.len;
    trial->is_hurried = is_daemon(hello);
    copy_string(trial->name, sizeof trial->name, name);
    copy_string(trial->password, sizeof trial->password, hello->value);
    return trial;
}

bool trial_begin(struct visitor *visitor, const struct message *hello)
{
    struct trial *trial = trial_new(visitor, &hello->request);
    if (!trial) {
        conn_close(visitor->conn, -ENOMEM);
        return false;
    }
    if (trial->is_for_user)
        users_file_look(visitor->door->users_file);
    bool is_long = strlen(trial->is_for_user ? trial->password : visitor->door->password) >= PASSWORD_UNGUESSABLE_BYTES;
    if (is_long && is_known_right(trial))
        trial->state = TRIAL_PASSED;
    else if (is_long && !trial->is_for_user)
        find_wrong(trial);
    else
        examine(trial);
    if (is_over(trial)) {
        bool is_admitted = announce(trial, hello);
        trial_free(trial);
        return is_admitted;
    }
    int rc = hello->type == MESSAGE_REQUEST ? encode_request(&trial->hello, hello->id, &hello->request)
                                            : encode_notification(&trial->hello, &hello->request);
    if (rc < 0)
        conn_close(visitor->conn, rc);
    visitor->trial = trial;
    conn_pause(visitor->conn, true);
    if (trial->state == TRIAL_WAITS)
        TAILQ_INSERT_HEAD(&visitor->door->waiting, trial, list);
    else
        file(trial);
    door_set_timer(visitor->door);
    return false;
}
