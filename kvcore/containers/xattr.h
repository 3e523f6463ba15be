/* The extended attributes of one inode, as a list sorted by name, usually in a single allocation. Names include their
 * namespace prefix ("user.color"). The limits are those of xattr(7).
 */
#ifndef KV_CONTAINERS_XATTR_H
#define KV_CONTAINERS_XATTR_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct xattrs; /* NULL is the empty list */

/* All functions accept NULL as the empty list. */
void xattrs_free(struct xattrs *xattrs, struct mem *mem);
/* Returns the memory that the list occupies. */
size_t xattrs_memory_bytes(const struct xattrs *xattrs);
/* Returns the total length of the names and values. */
size_t xattrs_total_bytes(const struct xattrs *xattrs);
/* Looks up an attribute. Returns false if it is absent. The value is borrowed until the list changes. */
bool xattrs_get(const struct xattrs *xattrs, struct bytes name, struct bytes *ret_value);
/* Adds or replaces an attribute. Returns -ENOSPC if the total would exceed XATTR_TOTAL_BYTES_MAX, or -ENOMEM. On error
 * the list is unchanged. */
int xattrs_set(struct xattrs **xattrs, struct mem *mem, struct bytes name, struct bytes value);
/* Removes an attribute. Returns -ENODATA if it is absent. */
int xattrs_remove(struct xattrs **xattrs, struct mem *mem, struct bytes name);
/* Iterates in name order, starting with *at set to 0. Returns false at the end. */
bool xattrs_next(const struct xattrs *xattrs, size_t *at, struct bytes *ret_name, struct bytes *ret_value);

#endif
