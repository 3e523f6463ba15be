/* The passwords of a running program, which change when the operator rotates them. Every copy of a login, and a hosted
 * sentinel in its own thread, refers to the same struct, so a change applies to the next connection of each.
 */
#ifndef KV_TOPOLOGY_PASSWORDS_H
#define KV_TOPOLOGY_PASSWORDS_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"

#include <pthread.h>

struct passwords {
    pthread_mutex_t mutex;
    char first[PASSWORD_BYTES];  /* sent and accepted */
    char second[PASSWORD_BYTES]; /* only accepted; "" if there is none */
    const char *path;            /* a file from which each use reads `first` again, or NULL; borrowed */
};

void passwords_init(struct passwords *passwords, const char *first, const char *second);
void passwords_set(struct passwords *passwords, const char *first, const char *second);

/* Copies the password to send. If the file at `path` is unreadable or invalid, that is the last valid one. */
void passwords_current(struct passwords *passwords, char ret_password[PASSWORD_BYTES]);

/* Returns whether `given` is one of the passwords. The running time does not reveal how many bytes match. */
bool passwords_match(struct passwords *passwords, struct bytes given);

/* Returns the length of the shorter password, which determines how hard guessing is. */
size_t passwords_shortest_len(struct passwords *passwords);

#endif
