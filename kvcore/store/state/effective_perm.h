/* Computes a user's effective permission on an inode. Permissions are granted on key prefixes
 * (kvcore/auth/permissions.h), so the result depends on the keys that currently lead to the inode. Does no I/O.
 *
 * An unlinked inode is checked against its last key, which is stored in the xattr XATTR_LAST_KEY. The log, snapshots
 * and replicas therefore need no extra format for it. Clients cannot read, set or list this xattr, and only a store
 * with users writes it. For a file from `tmpfile` the value is the directory's key, a NUL, and the name of the creating
 * user. A long key is truncated (key_builder_truncated), because one log record may hold thousands of them.
 */
#ifndef KV_STORE_STATE_EFFECTIVE_PERM_H
#define KV_STORE_STATE_EFFECTIVE_PERM_H

#include "kvcore/auth/users.h"
#include "kvcore/tree/inode.h"

#define XATTR_LAST_KEY "user.kv.last-key"

/* Builds a key one component at a time. Components deeper than any prefix can reach are only counted. */
struct key_builder {
    size_t len;
    size_t omitted; /* number of components that did not fit */
    char key[KEY_BYTES_MAX + 1 + NAME_BYTES_MAX];
};

/* Starts at the root. */
static inline void key_builder_init(struct key_builder *path) { path->len = path->omitted = 0; }
/* Starts at a directory. Returns false if the directory was removed and its last key is unknown. */
bool key_builder_init_at(struct key_builder *path, const struct inode *dir);
void key_builder_push(struct key_builder *path, struct bytes name);
void key_builder_pop(struct key_builder *path);
static inline struct bytes key_builder_key(const struct key_builder *path) { return bytes_make(path->key, path->len); }

/* Returns the key, truncated to one byte more than the longest possible prefix. The result has the same permissions as
 * the whole key. */
static inline struct bytes key_builder_truncated(const struct key_builder *path)
{
    return bytes_make(path->key, path->len > PREFIX_BYTES_MAX ? PREFIX_BYTES_MAX + 1 : path->len);
}

/* Returns the permission for a name in a directory, regardless of the inode that the name refers to. */
enum permission effective_perm_of_name(const struct user *user, const struct inode *dir, struct bytes name);

/* Returns the highest permission among the inode's names, but stops searching once it reaches `enough`. Only a
 * directory can have PERM_TRAVERSE. */
enum permission effective_perm_of_inode(const struct user *user, const struct inode *inode, enum permission enough);

/* Returns whether the user has this permission for every name of the inode. */
bool effective_perm_on_all_names(const struct user *user, const struct inode *inode, enum permission perm);

/* Finds a key of the inode for which the user has this permission. Returns false if there is none. */
bool effective_perm_find_key(const struct user *user, const struct inode *inode, enum permission perm,
                             struct key_builder *ret_path);

/* Adjusts a key's permission to the inode at that key: traverse permission applies only to directories. */
static inline enum permission effective_perm_for_type(enum permission perm, const struct inode *inode)
{
    return perm == PERM_TRAVERSE && inode && !inode_is_dir(inode) ? PERM_NONE : perm;
}

#endif
