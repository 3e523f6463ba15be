#include "kvcore/auth/permissions.h"

const char *permission_name(enum permission permission)
{
    return permission == PERM_ADMIN   ? "admin"
           : permission == PERM_WRITE ? "write"
           : permission == PERM_READ  ? "read"
                                      : "none";
}

static bool starts_with(struct bytes text, struct bytes prefix)
{
    return text.len >= prefix.len && bytes_equal(bytes_make(text.data, prefix.len), prefix);
}

/* Returns whether `key` is a descendant of `dir`. */
static bool is_below(struct bytes key, struct bytes dir)
{
    return dir.len == 0 || (key.len > dir.len && key.data[dir.len] == '/' && starts_with(key, dir));
}

static bool covers(const struct grant *grant, struct bytes key)
{
    if (grant->is_wildcard)
        return key.len && starts_with(key, grant->prefix);
    return bytes_equal(key, grant->prefix) || is_below(key, grant->prefix);
}

enum permission permissions_for_key(const struct permissions *permissions, struct bytes key)
{
    enum permission best = key.len ? PERM_NONE : PERM_TRAVERSE;
    for (size_t i = 0; i < permissions->count; i++) {
        const struct grant *grant = &permissions->grants[i];
        if (grant->permission > best && covers(grant, key))
            best = grant->permission;
        else if (best == PERM_NONE && is_below(grant->prefix, key))
            best = PERM_TRAVERSE;
    }
    return best;
}

bool permissions_can_write_below(const struct permissions *permissions, struct bytes dir)
{
    for (size_t i = 0; i < permissions->count; i++)
        if (permissions->grants[i].permission >= PERM_WRITE && is_below(permissions->grants[i].prefix, dir))
            return true;
    return false;
}

bool permissions_may_shrink(const struct permissions *permissions, struct bytes from, struct bytes to)
{
    enum permission before = permissions_for_key(permissions, from), after = permissions_for_key(permissions, to);
    if (before == PERM_NONE || after >= PERM_WRITE)
        return false;
    return after < PERM_READ || before >= PERM_WRITE || permissions_can_write_below(permissions, from);
}

bool permissions_is_admin(const struct permissions *permissions)
{
    return permissions_for_key(permissions, (struct bytes){0}) == PERM_ADMIN;
}

bool permissions_equal(const struct permissions *a, const struct permissions *b)
{
    if (a->count != b->count)
        return false;
    for (size_t i = 0; i < a->count; i++) {
        const struct grant *one = &a->grants[i], *other = &b->grants[i];
        if (one->permission != other->permission || one->is_wildcard != other->is_wildcard ||
            !bytes_equal(one->prefix, other->prefix))
            return false;
    }
    return true;
}

bool grant_is_below(const struct grant *grant, struct bytes dir, struct bytes *ret_name, bool *ret_is_wildcard)
{
    if (!is_below(grant->prefix, dir) || (grant->prefix.len == 0 && !grant->is_wildcard))
        return false;
    size_t skipped = dir.len ? dir.len + 1 : 0;
    struct bytes rest = bytes_make(grant->prefix.data + skipped, grant->prefix.len - skipped);
    const char *slash = memchr(rest.data, '/', rest.len);
    *ret_name = slash ? bytes_make(rest.data, (size_t)(slash - rest.data)) : rest;
    *ret_is_wildcard = !slash && grant->is_wildcard;
    return true;
}
