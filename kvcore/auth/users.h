/* The table of users, from the text of a users file (docs/operating/users.md). Pure. A line is
 *
 *     NAME HASH RIGHT=PREFIX...          alice $y$j9T$... read=config write=jobs write=session:*
 */
#ifndef KV_AUTH_USERS_H
#define KV_AUTH_USERS_H

#include "kvcore/auth/permissions.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/limits.h"

struct user {
    char name[USER_NAME_BYTES];
    char hash[USER_HASH_BYTES]; /* of the password, as crypt(3) makes it */
    struct rights rights;
};

struct users;

/* -EINVAL with a sentence in `errmsg` that begins with "line N: " and repeats nothing that may be a password; -ENOMEM.
 * The table does not point into the text. */
int users_parse(struct bytes text, struct users **ret_users, struct errmsg *errmsg);
/* Accepts NULL. */
void users_free(struct users *users);

/* NULL: there is no such user. For these three, a NULL table is an empty one. */
const struct user *users_find(const struct users *users, struct bytes name);
size_t users_count(const struct users *users);
/* In the order of their names. */
const struct user *users_at(const struct users *users, size_t index);

/* 1 to 63 letters, digits, `.`, `_`, `-` and `@`, of which the first is a letter, a digit or `_`. */
bool user_name_is_valid(struct bytes name);

#endif
