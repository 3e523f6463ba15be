/* What a directory says about eviction and expiry of its contents, and about its own removal. Pure.
 *
 * All of it is stored in xattrs of the directory, so the log, snapshots, replicas and slot migrations carry it without
 * a format of their own, and nodes of an earlier version keep it.
 *
 *   user.kv.evict        never: nothing below is evicted. unit: each child is evicted whole
 *   user.kv.default-ttl  a duration (duration.h): the time to live of files that are created or replaced below
 *   user.kv.marks        one byte of enum dir_mark. Set by the store; no client can read, set or list it
 *
 * Of the two settings, the one on the nearest directory above an inode applies.
 */
#ifndef KV_TREE_DIR_POLICY_H
#define KV_TREE_DIR_POLICY_H

#include "kvcore/tree/tree.h"

#define XATTR_MARKS "user.kv.marks"

enum dir_mark {
    DIR_IMPLICIT = 1, /* a key operation created the directory as a missing parent */
    DIR_EMPTIED = 2,  /* expiry or eviction has removed its last entry at least once */
};

/* How the setting user.kv.evict treats an inode. For a file with several names the last of these counts. */
enum evict_scope {
    SCOPE_DEFAULT,     /* no setting applies */
    SCOPE_UNIT,        /* a child of a directory with `unit` */
    SCOPE_UNIT_MEMBER, /* below such a child */
    SCOPE_NEVER,       /* below `never`, or a directory that has user.kv.evict itself */
};

/* Is `name` one of the two settings? */
bool dir_policy_is_setting(struct bytes name);
/* Is the value valid for that setting? Surrounding white space must have been removed. */
bool dir_policy_is_valid(struct bytes name, struct bytes value);
bool dir_policy_has_setting(const struct node *dir);

/* A set of enum dir_mark. */
unsigned dir_policy_marks(const struct node *dir);
/* Has the inode an xattr other than the marks? */
bool dir_policy_has_other_xattrs(const struct node *node);

/* Updates tree->has_settings and tree->emptied. Call it when an inode has got an xattr, and when a marked directory has
 * become empty again. Without memory the directory is left out of tree->emptied. */
void dir_policy_index(struct tree *tree, const struct node *node);

/* For SCOPE_UNIT and SCOPE_UNIT_MEMBER, *ret_unit is the child to be evicted whole; otherwise it is `node`. */
enum evict_scope dir_policy_scope(const struct tree *tree, const struct node *node, const struct node **ret_unit);

/* The nearest directory from `dir` upwards that has user.kv.default-ttl, and its value. NULL: there is none. */
const struct node *dir_policy_default_ttl(const struct tree *tree, const struct node *dir, int64_t *ret_ms);

#endif
