/* A store with leases, watches and users, for authorization tests. Its clock advances by one millisecond per
 * request. */
#ifndef KV_TESTS_SUPPORT_AUTHZ_FIXTURE_H
#define KV_TESTS_SUPPORT_AUTHZ_FIXTURE_H

#include "kvcore/base/error.h"
#include "kvcore/store/session/watches.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#define ANY_HASH "$6$salt$0123456789abcdefghijklmnopqrstuv"

enum { ENV_SESSIONS_MAX = 16 };

struct authz_env {
    struct clock clock; /* must be first: callbacks cast the clock to its authz_env */
    int64_t now_ms;
    struct store store;
    struct coherence coherence;
    struct watches watches;
    struct users *users;
    struct session *root; /* session authenticated with the server password */
    struct session sessions[ENV_SESSIONS_MAX];
    size_t session_count;
    struct kv_reply reply;
    struct store_outcome outcome; /* outcome of the last request */
};

void env_open(struct authz_env *env);
void env_close(struct authz_env *env);

/* Replaces the users. Each line is "NAME PERMISSION...", without a password hash. */
void env_set_users(struct authz_env *env, const char *lines);

/* env_login opens a session like a key-value client's. env_mount opens a resumable session with leases, like a mount's.
 * A NULL `name` authenticates with the server password. `key` identifies the session to resume, or is 0. */
struct session *env_login(struct authz_env *env, const char *name);
struct session *env_mount(struct authz_env *env, const char *name, uint64_t key);

/* Executes the request and returns the reply's error code. */
int env_run(struct authz_env *env, struct session *session, struct kv_request request);

/* Appends the pending notifications of `session` to `out`, drops those of other sessions, and acknowledges all
 * recalls. */
void env_deliver(struct authz_env *env, const struct session *session, struct buf *out);

/* Returns the inode id of `key`, or 0 if the key is absent. */
uint64_t env_id(struct authz_env *env, const char *key);

static inline struct kv_ref key_ref(const char *text) { return kv_ref_key(bytes_of(text)); }

#endif
