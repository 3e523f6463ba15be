/* What auth.c (strangers and users), auth_check.c (passwords) and auth_limit.c (the connection limit) share. */
#ifndef KV_AUTH_AUTH_INTERNAL_H
#define KV_AUTH_AUTH_INTERNAL_H

#include "kvcore/auth/auth.h"
#include "kvcore/auth/throttle.h"
#include "kvcore/auth/users_file.h"
#include "kvcore/base/hash_set.h"

enum { DOOR_CROWDS = 1024 };

TAILQ_HEAD(visitors, visitor);
TAILQ_HEAD(trials, trial);

struct door {
    uv_loop_t *loop;
    const struct door_events *events;
    void *owner;
    char password[PASSWORD_BYTES];
    struct tls *tls; /* NULL: there is no certificate */
    enum tls_plaintext plaintext;
    struct users_file *users_file; /* NULL: there are no users */
    uint64_t users_mark;           /* for `info` */
    uint8_t secret[32];            /* the key of hashes and digests */
    uint64_t seed;
    struct visitors strangers, users;
    uint32_t stranger_count;
    uint32_t crowds[DOOR_CROWDS]; /* the number of strangers, by the hash of their address */
    uv_timer_t timer;
    /* Of auth_check.c: */
    struct throttle throttle;
    struct hash_set *right_ones; /* digests */
    struct trials waiting;       /* for their turn, the newest first; or with their refusal */
    struct trials hashing;       /* the first is in the pool */
    struct hash_set *hashing_addresses;
    /* Of auth_limit.c: */
    struct visitors pending, operators; /* oldest first */
    uint32_t clients_max;
    uint32_t beyond_limit; /* open connections that are not regular */
    uint32_t reserve_used; /* the same without the rejected ones, which are closing */
    uint64_t rejected, rejected_logged, rejected_logged_ms;
    /* So far: */
    uint64_t wrong_passwords, tls_failures, dismissed;
    uint64_t unlogged, logged_ms; /* complaints since the last in the log, and when that was */
    bool is_closing, timer_is_closed;
};

/* --- auth.c --- */

/* `hello`: as for on_admit. */
void door_admit(struct visitor *visitor, const struct user *user, const struct kv_request *hello);

/* Answers a request with this error. */
void door_refuse(struct visitor *visitor, uint32_t id, int code, const char *text);

/* Logs what has happened with this visitor; but at most one line a second. */
void door_complain(struct visitor *visitor, const char *text);

/* The server is full. Closes a stranger's connection in favour of this newcomer, if that is fair. False: it is not. */
bool door_make_room(struct door *door, const struct visitor *newcomer);

/* Something may be due at another time now. */
void door_set_timer(struct door *door);

/* Frees a door that is closing, once the loop no longer uses it. */
void door_finish(struct door *door);

/* --- auth_limit.c --- */

/* Applies the connection limit to a new connection, which it may close. The parameters are those of door_accept. */
void limit_enter(struct visitor *visitor, uint64_t open_count, uint32_t clients_max);

/* May this authenticated connection send the message? If not, it is rejected and closed. */
bool limit_examine(struct visitor *visitor, const struct message *message);

/* Closes the pending connections that have timed out. */
void limit_expire(struct door *door);

/* The connection is closed. */
void limit_leave(struct visitor *visitor);

/* --- auth_check.c --- */

/* A stranger's `hello` has a password. True: it is right, and the visitor is admitted. Else the rest follows. */
bool trial_begin(struct visitor *visitor, const struct message *hello);

/* The visitor has left. */
void trial_abandon(struct trial *trial);

/* Goes on with the trials that are due. */
void trials_review(struct door *door);

#endif
