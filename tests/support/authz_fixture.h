/* A store with leases, watches and users, on a clock that moves by a millisecond with each step. */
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

enum { SITE_SESSIONS_MAX = 16 };

struct site {
    struct clock clock; /* first: the clock is cast to its site */
    int64_t now_ms;
    struct store store;
    struct coherence coherence;
    struct watches watches;
    struct users *users;
    struct session *root; /* has given the password */
    struct session sessions[SITE_SESSIONS_MAX];
    size_t session_count;
    struct kv_reply reply;
    struct store_outcome outcome; /* of the last request */
};

void site_open(struct site *site);
void site_close(struct site *site);

/* Replaces the users. The lines are "NAME RIGHT...", without hashes. */
void site_use(struct site *site, const char *lines);

/* A key client's session; a mount's, which lasts and has leases. `name` NULL: by the password. `key`: of the session to
 * resume, or 0. */
struct session *site_login(struct site *site, const char *name);
struct session *site_mount(struct site *site, const char *name, uint64_t key);

/* Returns the reply's error. */
int site_run(struct site *site, struct session *session, struct kv_request request);

/* Appends the messages that wait for this session to `out`, drops those for others, and acknowledges all recalls. */
void site_deliver(struct site *site, const struct session *session, struct buf *out);

/* The id at a key; 0: there is none. */
uint64_t site_id(struct site *site, const char *key);

static inline struct kv_ref key_ref(const char *text) { return kv_ref_key(bytes_of(text)); }

#endif
