#include "kvcore/auth/permissions.h"

const char *right_name(enum right right)
{
    return right == RIGHT_ADMIN ? "admin" : right == RIGHT_WRITE ? "write" : right == RIGHT_READ ? "read" : "none";
}

static bool begins_with(struct bytes text, struct bytes beginning)
{
    return text.len >= beginning.len && bytes_equal(bytes_make(text.data, beginning.len), beginning);
}

/* Does `key` go on behind the components of `dir`? */
static bool is_below(struct bytes key, struct bytes dir)
{
    return dir.len == 0 || (key.len > dir.len && key.data[dir.len] == '/' && begins_with(key, dir));
}

static bool covers(const struct grant *grant, struct bytes key)
{
    if (grant->is_open)
        return key.len && begins_with(key, grant->prefix);
    return bytes_equal(key, grant->prefix) || is_below(key, grant->prefix);
}

enum right rights_at(const struct rights *rights, struct bytes key)
{
    enum right best = key.len ? RIGHT_NONE : RIGHT_PASS;
    for (size_t i = 0; i < rights->count; i++) {
        const struct grant *grant = &rights->grants[i];
        if (grant->right > best && covers(grant, key))
            best = grant->right;
        else if (best == RIGHT_NONE && is_below(grant->prefix, key))
            best = RIGHT_PASS;
    }
    return best;
}

bool rights_write_below(const struct rights *rights, struct bytes dir)
{
    for (size_t i = 0; i < rights->count; i++)
        if (rights->grants[i].right >= RIGHT_WRITE && is_below(rights->grants[i].prefix, dir))
            return true;
    return false;
}

bool rights_may_fall(const struct rights *rights, struct bytes from, struct bytes to)
{
    enum right before = rights_at(rights, from), after = rights_at(rights, to);
    if (before == RIGHT_NONE || after >= RIGHT_WRITE)
        return false;
    return after < RIGHT_READ || before >= RIGHT_WRITE || rights_write_below(rights, from);
}

bool rights_is_admin(const struct rights *rights) { return rights_at(rights, (struct bytes){0}) == RIGHT_ADMIN; }

bool rights_equal(const struct rights *a, const struct rights *b)
{
    if (a->count != b->count)
        return false;
    for (size_t i = 0; i < a->count; i++) {
        const struct grant *one = &a->grants[i], *other = &b->grants[i];
        if (one->right != other->right || one->is_open != other->is_open || !bytes_equal(one->prefix, other->prefix))
            return false;
    }
    return true;
}

bool grant_is_below(const struct grant *grant, struct bytes dir, struct bytes *ret_name, bool *ret_is_open)
{
    if (!is_below(grant->prefix, dir) || (grant->prefix.len == 0 && !grant->is_open))
        return false;
    size_t skipped = dir.len ? dir.len + 1 : 0;
    struct bytes rest = bytes_make(grant->prefix.data + skipped, grant->prefix.len - skipped);
    const char *slash = memchr(rest.data, '/', rest.len);
    *ret_name = slash ? bytes_make(rest.data, (size_t)(slash - rest.data)) : rest;
    *ret_is_open = !slash && grant->is_open;
    return true;
}
