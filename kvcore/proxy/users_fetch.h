/* Fetches the users of `kv user` from the store once a second. While the store is unreachable, the last users stay.
 * That widens nothing, because the nodes check each user's password and permissions again. */
#ifndef KV_PROXY_USERS_FETCH_H
#define KV_PROXY_USERS_FETCH_H

#include "kvcore/auth/auth.h"
#include "kvcore/auth/saved_users.h"
#include "kvcore/client/client.h"

struct users_fetch {
    struct kv_call call;      /* must be first */
    struct saved_users users; /* initialized by the owner, for auth_configure */
    /* The fields below are private. */
    struct client *client; /* NULL unless running */
    struct auth *auth;
    uv_timer_t timer;
    unsigned failures; /* selects the shard */
};

/* Borrows `client` and `auth`. */
void users_fetch_start(struct users_fetch *fetch, uv_loop_t *loop, struct client *client, struct auth *auth);
/* Accepts a `fetch` that has not started. The owner must cancel the calls of `client`. */
void users_fetch_close(struct users_fetch *fetch);

#endif
