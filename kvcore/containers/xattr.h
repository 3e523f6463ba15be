/* The extended attributes of one node: a list sorted by name, usually in one allocation. Names carry their
 * namespace prefix ("user.color"); limits as in xattr(7). */
#ifndef KV_CONTAINERS_XATTR_H
#define KV_CONTAINERS_XATTR_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct xattrs; /* NULL is the empty list */

/* In all of these functions xattrs may be NULL. */
void xattrs_free(struct xattrs *xattrs, struct mem *mem);
/* False: there is no such name. The value is borrowed until the list changes. */
bool xattrs_get(const struct xattrs *xattrs, struct bytes name, struct bytes *ret_value);
/* Adds or replaces an attribute. -ENOMEM; -ENOSPC: more than XATTR_TOTAL_BYTES_MAX. After an error the list is
 * unchanged. */
int xattrs_set(struct xattrs **xattrs, struct mem *mem, struct bytes name, struct bytes value);
/* -ENODATA: there is no such name. */
int xattrs_remove(struct xattrs **xattrs, struct mem *mem, struct bytes name);
/* Walks in name order: *at starts at 0. False at the end. */
bool xattrs_next(const struct xattrs *xattrs, size_t *at, struct bytes *ret_name, struct bytes *ret_value);

#endif
