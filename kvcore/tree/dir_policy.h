/* Per-directory policy: how the contents are evicted and expired, and when the directory itself may be removed. No I/O.
 *
 * The policy is stored in the directory's xattrs. The AOF, snapshots, replication and slot migration therefore carry it
 * without a dedicated format, and nodes of an earlier version preserve it.
 *
 *   user.kv.evict        "never": nothing in the subtree is evicted. "unit": each child is evicted as a whole.
 *                        "entries": as by default, but an entry never leaves empty directories in place
 *   user.kv.default-ttl  a duration (duration.h): the TTL of files that are created or replaced in the subtree
 *   user.kv.set          "replace": setting a key in the subtree gives it a new inode. "in-place": the inode stays
 *   user.kv.limit        a size (size.h): the most that the subtree may be charged (dir_limit.h)
 *   user.kv.marks        one byte of enum dir_flag, set by the store; clients cannot read, set or list it
 *
 * 0.3.0 reads an unknown value of user.kv.evict as "never". "entries" is therefore stored under the name
 * XATTR_EVICT_ENTRIES, which 0.3.0 ignores and no client sees. If a directory has both xattrs, user.kv.evict applies.
 *
 * The first four are called settings. Every limit above an inode applies. For the other settings, the value on the
 * nearest ancestor applies.
 *
 * An entry is a directory that the store treats as one item of a cache, such as an unpacked package
 * (kvcore/store/exec/entries.h). LRU and LFU evict the outermost entry as a whole, unless "never" or "unit" applies.
 */
#ifndef KV_TREE_DIR_POLICY_H
#define KV_TREE_DIR_POLICY_H

#include "kvcore/tree/dir_layout.h"

#define XATTR_EVICT_ENTRIES "user.kv.evict-entries"

enum dir_flag {
    DIR_IMPLICIT = 1,    /* created as a missing parent by a key operation */
    DIR_EMPTIED = 2,     /* emptied by expiry or eviction at least once */
    DIR_TRANSIENT = 4,   /* created as a missing parent by a Redis command, and removed when it is empty */
    DIR_PUBLISHED = 8,   /* renamed or made read-only soon after its creation */
    DIR_NEW_ENTRY = 16,  /* created by mkdir, and not dissolved since */
    DIR_INCOMPLETE = 32, /* lost a file to eviction soon after its creation */
    DIR_ENTRY = DIR_PUBLISHED | DIR_NEW_ENTRY,
};

/* How user.kv.evict applies to an inode. For a file with several links, the highest value applies. */
enum evict_scope {
    SCOPE_DEFAULT,     /* no setting applies */
    SCOPE_UNIT,        /* a child of a directory set to "unit" */
    SCOPE_UNIT_MEMBER, /* a descendant of such a child */
    SCOPE_NEVER,       /* in a subtree set to "never", or a directory that has user.kv.evict itself */
};

/* Returns whether the xattr `name` is one of the settings. */
bool dir_policy_is_setting(struct bytes name);
/* Returns whether `value` is valid for the setting `name`. The caller must trim surrounding white space. */
bool dir_policy_is_valid(struct bytes name, struct bytes value);
bool dir_policy_has_setting(const struct inode *dir);
/* Returns the name under which the inode stores the xattr that clients call `name`. */
struct bytes dir_policy_stored_name(const struct inode *inode, struct bytes name);
/* Returns the name that clients use for a stored xattr. */
static inline struct bytes dir_policy_client_name(struct bytes name)
{
    return bytes_equal(name, bytes_of(XATTR_EVICT_ENTRIES)) ? bytes_of(XATTR_EVICT) : name;
}

/* Returns the value of the directory's user.kv.limit, or 0 if that is absent or invalid. */
uint64_t dir_policy_limit_bytes(const struct inode *dir);

/* Returns the directory's flags (enum dir_flag). One without stored flags has DIR_NEW_ENTRY, so that it is protected
 * whichever policy or release has created it. */
unsigned dir_policy_flags(const struct inode *dir);
/* Returns whether the inode is a directory with a flag of DIR_ENTRY. */
bool dir_policy_may_be_entry(const struct inode *inode);
/* Returns whether, in addition, the store has not found a tool's cache in it. */
static inline bool dir_policy_is_package(const struct inode *inode)
{
    return dir_policy_may_be_entry(inode) && !dir_layout_is_cache(inode);
}
/* Returns whether the inode is a directory that was made read-only although it was incomplete. */
static inline bool dir_policy_is_damaged(const struct inode *inode)
{
    return inode_is_dir(inode) && !(~dir_policy_flags(inode) & (DIR_PUBLISHED | DIR_INCOMPLETE));
}
bool dir_policy_is_below_top_level(const struct tree *tree, const struct inode *dir);
/* Returns whether the inode is an entry: a package that is below the top level, is not spread and has no setting. */
bool dir_policy_is_entry(const struct tree *tree, const struct inode *inode);
/* Returns whether the inode has any xattr other than XATTR_DIR_FLAGS. */
bool dir_policy_has_other_xattrs(const struct inode *inode);

/* Updates the tree's has_ flags, tree->emptied and tree->empty_transient. Must be called after an xattr is set on an
 * inode, and when a directory with DIR_EMPTIED becomes empty again. If out of memory, omits the directory. */
void dir_policy_index(struct tree *tree, const struct inode *inode);
/* Updates only tree->has_entries. Must be called when a directory gets a name. */
void dir_policy_index_entry(struct tree *tree, const struct inode *dir);
/* Updates only tree->empty_transient. A directory counts as empty there if its only entry is "@value". Must be called
 * when a directory has lost an entry, or has got that one. */
void dir_policy_index_transient(struct tree *tree, const struct inode *dir);
/* Must be called when a directory gets an entry or is freed. */
void dir_policy_unindex_transient(struct tree *tree, const struct inode *dir);
/* Completes tree->empty_transient. The last addition is postponed, because the next effect usually undoes it. */
void dir_policy_flush_transient(struct tree *tree);

/* Returns the inode's eviction scope. Sets *ret_unit to the enclosing unit for SCOPE_UNIT and SCOPE_UNIT_MEMBER, and to
 * `inode` otherwise. */
enum evict_scope dir_policy_scope(const struct tree *tree, const struct inode *inode, const struct inode **ret_unit);

/* Like dir_policy_scope, for one name of an inode. *ret_unit is set only for SCOPE_UNIT and SCOPE_UNIT_MEMBER. */
enum evict_scope dir_policy_name_scope(const struct tree *tree, const struct dentry *name,
                                       const struct inode **ret_unit);

/* Returns the outermost entry at or above the name, or NULL. The search ends at a directory with a setting. An entry
 * without files does not count, so that an application keeps its empty directories. */
const struct inode *dir_policy_entry(const struct tree *tree, const struct dentry *name);
/* Returns whether `dir` or an ancestor has user.kv.evict. */
bool dir_policy_is_below_evict(const struct tree *tree, const struct inode *dir);

/* Returns the nearest directory, from `dir` upwards, that has user.kv.default-ttl, and stores the TTL in *ret_ms.
 * Returns NULL if there is none. */
const struct inode *dir_policy_default_ttl(const struct tree *tree, const struct inode *dir, int64_t *ret_ms);

/* Returns whether the nearest user.kv.set, from `dir` upwards, is "replace". */
bool dir_policy_replaces(const struct tree *tree, const struct inode *dir);

#endif
