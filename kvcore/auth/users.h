/* Parses a users file (docs/reference/permissions.md) into a table of users. No I/O. Each line has the form
 *
 *      NAME HASH PERMISSION...          alice $y$j9T$... read=config write=jobs write=session:* monitor
 */
#ifndef KV_AUTH_USERS_H
#define KV_AUTH_USERS_H

#include "kvcore/auth/permissions.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/limits.h"

struct user {
    char name[USER_NAME_BYTES];
    char hash[USER_HASH_BYTES]; /* password hash in the format of crypt(3) */
    struct permissions permissions;
};

struct users;

/* Parses the text into a table that does not reference it. Returns -ENOMEM, or -EINVAL with a message that starts with
 * "line N: " and never quotes anything that could be a password. */
int users_parse(struct bytes text, struct users **ret_users, struct errmsg *errmsg);
/* Accepts NULL. */
void users_free(struct users *users);

/* Returns the user with this name, or NULL. This function and the next two treat a NULL table as empty. */
const struct user *users_find(const struct users *users, struct bytes name);
size_t users_count(const struct users *users);
/* Returns the user at `index` in name order. */
const struct user *users_at(const struct users *users, size_t index);

/* Returns whether the name consists of 1 to 63 letters, digits, `.`, `_`, `-` and `@`, and starts with a letter, a
 * digit or `_`. */
bool user_name_is_valid(struct bytes name);

#endif
