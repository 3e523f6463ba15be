/* A user's permissions on keys. This module works on key strings only and never accesses the tree.
 *
 * A grant gives a permission on a prefix of whole components: `jobs` covers that key and all keys below it, but not
 * `jobs2`. A prefix that ends in `*` is a wildcard, whose last component matches any name that starts with it. Grants
 * are additive: a key has the highest permission of the grants that cover it, so it never has less than its directory.
 */
#ifndef KV_AUTH_PERMISSIONS_H
#define KV_AUTH_PERMISSIONS_H

#include "kvcore/base/bytes.h"

/* Each level implies the preceding ones. */
enum permission {
    PERM_NONE,
    PERM_TRAVERSE, /* implicit for the root and for each ancestor of a prefix; cannot be granted */
    PERM_READ,
    PERM_WRITE,
    PERM_ADMIN,
};

struct grant {
    enum permission permission;
    struct bytes prefix; /* a key, or empty for the root; for a wildcard, the text before the `*` */
    bool is_wildcard;    /* the prefix ended in `*` */
    const char *text;    /* the prefix as written in the users file */
};

struct permissions {
    struct grant *grants;
    size_t count;
    bool can_monitor; /* the permission `monitor`, which has no prefix (observation.h) */
};

/* Returns "read", "write", "admin", or otherwise "none". */
const char *permission_name(enum permission permission);

/* Returns the highest permission that the grants give on this key. */
enum permission permissions_for_key(const struct permissions *permissions, struct bytes key);

/* Returns whether a grant allows writing to some prefix below the directory. */
bool permissions_can_write_below(const struct permissions *permissions, struct bytes dir);

/* Returns whether renaming the directory `from` to `to` may remove read or write access to something in it. */
bool permissions_may_shrink(const struct permissions *permissions, struct bytes from, struct bytes to);

/* Returns whether the grants include admin on `/`. */
bool permissions_is_admin(const struct permissions *permissions);

/* Returns whether both have the same grants in the same order. Ignores `monitor`, which gives no access to keys. */
bool permissions_equal(const struct permissions *a, const struct permissions *b);

/* Returns whether the grant's prefix is below the directory `dir`. If so, *ret_name is the entry of `dir` that leads to
 * the prefix or, if *ret_is_wildcard is set, the start of the names that the grant covers. */
bool grant_is_below(const struct grant *grant, struct bytes dir, struct bytes *ret_name, bool *ret_is_wildcard);

#endif
