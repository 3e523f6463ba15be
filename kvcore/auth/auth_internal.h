/* Internal interfaces between auth.c (connection state), auth_check.c (password checks) and auth_limit.c (the
 * connection limit).
 */
#ifndef KV_AUTH_AUTH_INTERNAL_H
#define KV_AUTH_AUTH_INTERNAL_H

#include "kvcore/auth/auth.h"
#include "kvcore/auth/saved_users.h"
#include "kvcore/auth/throttle.h"
#include "kvcore/auth/users_file.h"
#include "kvcore/base/hash_set.h"

enum { ADDRESS_BUCKETS = 1024 };

TAILQ_HEAD(auth_conn_list, auth_conn);
TAILQ_HEAD(password_check_list, password_check);

struct auth {
    uv_loop_t *loop;
    const struct auth_events *events;
    void *owner;
    bool has_password;
    struct passwords *passwords; /* the daemon's, or fixed_passwords; valid if has_password */
    struct passwords fixed_passwords;
    struct tls *tls; /* NULL without a certificate */
    enum tls_plaintext plaintext;
    bool requires_certificate;
    struct users_file *users_file;   /* NULL without a users file */
    struct saved_users *saved_users; /* NULL unless they apply */
    struct users *saved_table;       /* parsed from saved_users; may be NULL */
    uint64_t saved_version;
    uint64_t users_fingerprint; /* reported by `info` */
    uint8_t secret[32];         /* key for password digests */
    uint64_t seed;
    struct auth_conn_list unauthenticated, users;
    uint32_t unauthenticated_count;
    uint32_t address_counts[ADDRESS_BUCKETS]; /* unauthenticated connections per address hash */
    bool has_daemon[ADDRESS_BUCKETS];         /* a node or a sentinel has logged in from an address with this hash */
    uv_timer_t timer;
    uint64_t expiry_check_ms; /* when the certificate is checked next */
    /* Used by auth_check.c: */
    struct throttle throttle;
    struct hash_set *verified; /* digests of verified passwords */
    /* checks that are throttled (newest first) or are delaying their error reply */
    struct password_check_list waiting;
    struct password_check_list hashing; /* checks that need a hash; the first is running in the thread pool */
    struct hash_set *hashing_addresses;
    /* Used by auth_limit.c: */
    struct auth_conn_list pending, operators; /* oldest first */
    uint32_t clients_max;
    uint32_t beyond_limit; /* open connections that are not CONN_REGULAR */
    uint32_t reserve_used; /* like beyond_limit, without rejected connections that are closing */
    uint64_t rejected, rejected_logged, rejected_logged_ms;
    /* Counters since startup: */
    uint64_t wrong_passwords, tls_failures, dropped;
    uint64_t suppressed, logged_ms; /* failures suppressed since the last log line, and the time of that line */
    bool is_closing, timer_is_closed;
};

/* --- auth.c --- */

/* Marks the connection as authenticated and calls on_admit with `hello`. */
void auth_admit(struct auth_conn *client, const struct user *user, const struct kv_request *hello);

/* Sends an error reply to request `id`. */
void auth_reply_error(struct auth_conn *client, uint32_t id, int code, const char *text);

/* Logs a failure of this client, limited to one line per second for the whole server. */
void auth_log_failure(struct auth_conn *client, const char *text);

/* Closes an unauthenticated connection to make space for `new_client` on a full server. Returns false if none can be
 * evicted fairly. */
bool auth_evict_unauthenticated(struct auth *auth, const struct auth_conn *new_client);

/* Reschedules the timer after a deadline may have changed. */
void auth_update_timer(struct auth *auth);

/* Frees a closing instance once neither the timer nor the thread pool uses it. */
void auth_free_if_idle(struct auth *auth);

/* --- auth_limit.c --- */

/* Applies the connection limit to a new connection, and may close it. The parameters are those of auth_accept. */
void auth_limit_accept(struct auth_conn *client, uint64_t open_count, uint32_t clients_max);

/* Returns whether this authenticated connection may send the message. If not, the connection is rejected and closed. */
bool auth_limit_filter(struct auth_conn *client, const struct message *message);

/* Returns whether the client calls itself a node or a sentinel. */
bool auth_names_daemon(const struct kv_request *hello);

/* Counts a connection beyond the limit as rejected. The caller closes it. */
void auth_limit_reject(struct auth_conn *client);

/* Closes the pending connections that have timed out. */
void auth_limit_expire(struct auth *auth);

/* Releases the share of the reserve that a closed connection occupied. */
void auth_limit_release(struct auth_conn *client);

/* --- auth_check.c --- */

/* Starts checking the password in `hello`. Returns true if the client was authenticated immediately. Otherwise an error
 * reply has been sent, or the check completes asynchronously. */
bool auth_check_start(struct auth_conn *client, const struct message *hello);

/* Cancels the check of a connection that has closed. */
void auth_check_cancel(struct password_check *check);

/* Advances the waiting checks that are due. */
void auth_check_poll(struct auth *auth);

#endif
