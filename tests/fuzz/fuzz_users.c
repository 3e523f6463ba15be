/* Fuzzes the users file. The input must be rejected with a line number, or produce users whose permissions apply to
 * their own prefixes.
 */
#include "kvcore/auth/users.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/key.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_grant(const struct permissions *permissions, const struct grant *grant)
{
    struct bytes name;
    bool is_open;
    if (grant_is_below(grant, (struct bytes){0}, &name, &is_open))
        CHECK(is_open || (name_check(name, NULL) == 0 && permissions_for_key(permissions, name) != PERM_NONE));
    if (!grant->is_wildcard)
        CHECK(key_check(grant->prefix, NULL) == 0 &&
              permissions_for_key(permissions, grant->prefix) >= grant->permission);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct users *users = NULL;
    struct errmsg errmsg = {0};
    int rc = users_parse(bytes_make(data, size), &users, &errmsg);
    CHECK(rc == 0 || (rc == -EINVAL && strncmp(errmsg.text, "line ", 5) == 0));
    for (size_t i = 0; i < users_count(users); i++) {
        const struct user *user = users_at(users, i);
        CHECK(user_name_is_valid(bytes_of(user->name)) && users_find(users, bytes_of(user->name)) == user);
        for (size_t k = 0; k < user->permissions.count; k++)
            check_grant(&user->permissions, &user->permissions.grants[k]);
    }
    users_free(users);
    return 0;
}
