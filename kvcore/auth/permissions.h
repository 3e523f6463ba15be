/* What a user may do with which keys. Pure: it knows keys, and no tree.
 *
 * A grant gives a right for a prefix, which is whole components: `jobs` is that key and all keys below it, and not
 * `jobs2`. The last component of an open prefix is a beginning of names. Grants only add: a key has the best right of
 * those that cover it, so no key has less than its directory.
 */
#ifndef KV_AUTH_PERMISSIONS_H
#define KV_AUTH_PERMISSIONS_H

#include "kvcore/base/bytes.h"

/* Each includes those before it. */
enum right {
    RIGHT_NONE,
    RIGHT_PASS, /* of the root, and of each directory on the way to a prefix; no grant has it */
    RIGHT_READ,
    RIGHT_WRITE,
    RIGHT_ADMIN,
};

struct grant {
    enum right right;
    struct bytes prefix; /* a key, empty for the root; if it is open, the beginning of keys */
    bool is_open;        /* it was written with `*` */
    const char *text;    /* the prefix as it was written */
};

struct rights {
    struct grant *grants;
    size_t count;
};

/* "read", "write", "admin"; else "none". */
const char *right_name(enum right right);

/* The right for this key. */
enum right rights_at(const struct rights *rights, struct bytes key);

/* Is there a right to write for a prefix below the directory? */
bool rights_write_below(const struct rights *rights, struct bytes dir);

/* Might something in a directory that is renamed be read or written under the old key only? */
bool rights_may_fall(const struct rights *rights, struct bytes from, struct bytes to);

/* Is it admin of `/`? */
bool rights_is_admin(const struct rights *rights);

/* Have both the same grants, in the same order? */
bool rights_equal(const struct rights *a, const struct rights *b);

/* Does the grant's prefix lie below the directory `dir`? Then *ret_name is the entry of `dir` that leads there, or,
 * with *ret_is_open, the beginning of the names that the grant covers. */
bool grant_is_below(const struct grant *grant, struct bytes dir, struct bytes *ret_name, bool *ret_is_open);

#endif
