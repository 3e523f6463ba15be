/* Selects the xattrs that a client sees, and encodes them as a set (xattr_set.h). Internal to the store. */
#ifndef KV_STORE_EXEC_SHOWN_XATTRS_H
#define KV_STORE_EXEC_SHOWN_XATTRS_H

#include "kvcore/store/exec/exec.h"

/* Returns whether the store computes this xattr, or keeps it for itself. Such a name is never listed. */
bool shown_xattrs_is_virtual(struct bytes name);
/* Returns false for a name that is hidden on a traverse-only directory. A user sees only the ACLs there, which a kernel
 * needs in order to allow traversal. */
bool shown_xattrs_allows(struct bytes name, bool is_traverse_only);

/* Iterates over the listed xattrs, by the names that clients use. *at starts at 0. Returns false at the end. */
bool shown_xattrs_next(const struct inode *inode, bool is_traverse_only, size_t *at, struct bytes *ret_name,
                       struct bytes *ret_value);

/* Replaces the contents of `set`. Returns -E2BIG beyond XATTR_SET_BYTES_MAX, or -ENOMEM. */
int shown_xattrs_encode(const struct inode *inode, bool is_traverse_only, struct buf *set);
/* Returns the digest of that set, which is absent if it cannot be encoded. */
struct kv_xattr_digest shown_xattrs_digest(struct store *store, const struct inode *inode, bool is_traverse_only);

#endif
