/* The right that a user has on a node. Rights are given for keys (kvcore/auth/rights.h), so a node's right follows
 * from the keys that lead to it now. Pure.
 *
 * A NODE WITHOUT A NAME goes by its last key, which it keeps in the xattr REACH_LAST_KEY. So the log, the snapshots and
 * the replicas have it without a format of their own. No client can read, set or list that xattr, and only a store with
 * users writes it. A file from `tmpfile` has there the key of its directory, a NUL, and the name of the user who made
 * it. Of a long key only the beginning is kept (way_deciding_part), since one record may hold thousands of them.
 */
#ifndef KV_STORE_STATE_EFFECTIVE_PERM_H
#define KV_STORE_STATE_EFFECTIVE_PERM_H

#include "kvcore/auth/users.h"
#include "kvcore/tree/node.h"

#define REACH_LAST_KEY "user.kv.last-key"

/* A key that is built name by name. Names that lie deeper than any prefix can are only counted. */
struct way {
    size_t len;
    size_t beyond; /* the names that are left out */
    char key[KEY_BYTES_MAX + 1 + NAME_BYTES_MAX];
};

/* Begins at the root. */
static inline void way_begin(struct way *way) { way->len = way->beyond = 0; }
/* Begins at a directory. False: it has been removed, and its last key is not known. */
bool way_begin_at(struct way *way, const struct node *dir);
void way_down(struct way *way, struct bytes name);
void way_up(struct way *way);
static inline struct bytes way_key(const struct way *way) { return bytes_make(way->key, way->len); }

/* The beginning of the key that is longer than any prefix, and so has the same rights as the whole. */
static inline struct bytes way_deciding_part(const struct way *way)
{
    return bytes_make(way->key, way->len > PREFIX_BYTES_MAX ? PREFIX_BYTES_MAX + 1 : way->len);
}

/* The right for a name in a directory, whatever has that name. */
enum right reach_name(const struct user *user, const struct node *dir, struct bytes name);

/* The best right among the node's names. Only a directory can have RIGHT_PASS. Stops looking at `enough`. */
enum right reach_node(const struct user *user, const struct node *node, enum right enough);

/* Has the user this right for every name of the node? */
bool reach_has_all_names(const struct user *user, const struct node *node, enum right right);

/* Writes a key of the node for which the user has this right. False: it has none. */
bool reach_find_key(const struct user *user, const struct node *node, enum right right, struct way *ret_way);

/* The right that holds for a node at a key with this right. */
static inline enum right reach_as(enum right right, const struct node *node)
{
    return right == RIGHT_PASS && node && !node_is_dir(node) ? RIGHT_NONE : right;
}

#endif
