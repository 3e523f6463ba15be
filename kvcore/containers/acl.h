/* POSIX access control lists (acl(5)), in the format of the xattrs system.posix_acl_access and
 * system.posix_acl_default. Pure. The kernel enforces ACLs. A file system has two duties: to keep a node's mode and
 * access ACL consistent, and to let new nodes inherit the default ACL of their directory.
 */
#ifndef KV_CONTAINERS_ACL_H
#define KV_CONTAINERS_ACL_H

#include "kvcore/base/bytes.h"

/* Is this a valid ACL: entries in order, none missing, none twice? -EINVAL; -E2BIG: more than ACL_BYTES_MAX. The
 * functions below take only ACLs that passed this check. */
int acl_check(struct bytes acl);

/* The permission bits (0777) that correspond to the ACL. */
uint32_t acl_mode(struct bytes acl);

/* Does the ACL say more than permission bits can? */
bool acl_is_extended(struct bytes acl);

/* Changes the ACL as chmod(2) to `mode` requires. */
void acl_chmod(char *acl, size_t len, uint32_t mode);

/* Turns a copy of a directory's default ACL into the access ACL of a node that is created with `mode`. Returns the
 * node's mode; bits beyond 0777 are kept. */
uint32_t acl_inherit(char *acl, size_t len, uint32_t mode);

#endif
