/* All extended attributes of one inode as one byte string, and the digest that identifies that string.
 *
 * A tree under a default ACL has thousands of inodes, but few distinct sets of xattrs. So leased attributes carry only
 * the digest, and a mount fetches each set once (docs/dev/protocol.md, "Digests of xattrs").
 *
 * A set has the xattrs that `listxattr` shows, in the same order. Each one is:
 *
 *   1 byte      4 bytes, little-endian    name_len    value_len
 *   name_len    value_len                 name        value
 *
 * The digest is cryptographic. Any user can choose the xattrs of a file, and a collision would replace the ACL of
 * another user's file in the caches of the mounts.
 */
#ifndef KV_RPC_XATTR_SET_H
#define KV_RPC_XATTR_SET_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

/* An inode with more bytes in its names and values has no digest, because a listing would hash them for each entry. */
enum { XATTR_SET_BYTES_MAX = 4096 };

/* Appends one xattr. Returns -ENOMEM on failure, with the set unchanged. */
int xattr_set_append(struct buf *set, struct bytes name, struct bytes value);
/* Removes the first xattr from *rest, and borrows its name and value. Returns false at the end, or if the set is
 * truncated. */
bool xattr_set_next(struct bytes *rest, struct bytes *ret_name, struct bytes *ret_value);
/* Returns the first 128 bits of the set's SHA-256, or an absent digest if OpenSSL fails. */
struct kv_xattr_digest xattr_set_digest(struct bytes set);

#endif
