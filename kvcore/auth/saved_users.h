/* The users of `kv user`, which a daemon's main thread publishes to the servers in all its threads. Each server parses
 * its own table (auth_refresh_users). */
#ifndef KV_AUTH_SAVED_USERS_H
#define KV_AUTH_SAVED_USERS_H

#include "kvcore/auth/users.h"
#include "kvcore/base/buf.h"

#include <pthread.h>

struct saved_users {
    _Atomic bool is_pending; /* set by the owner while the store may have users that this daemon has not fetched */
    /* The fields below are private. */
    pthread_mutex_t lock;
    struct buf text;          /* a valid users file */
    _Atomic uint64_t version; /* increases with each change of `text` */
};

void saved_users_init(struct saved_users *saved);
void saved_users_close(struct saved_users *saved);

/* Publishes the users in a text of saved_state.h. Leaves out an invalid line, so that it locks out only its own user,
 * and returns the number of such lines, or -ENOMEM. */
int saved_users_set(struct saved_users *saved, struct bytes state);

/* Returns a new table, and updates *version, if the users have changed since that version. Otherwise, or if memory is
 * short, returns NULL. Thread-safe. */
struct users *saved_users_parse(struct saved_users *saved, uint64_t *version);

#endif
