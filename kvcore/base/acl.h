/* POSIX access control lists (acl(5)), in the format of the xattrs system.posix_acl_access and
 * system.posix_acl_default. No I/O.
 *
 * The kernel enforces ACLs. The file system only has to keep an inode's mode consistent with its access ACL, and to
 * make new inodes inherit their directory's default ACL.
 */
#ifndef KV_BASE_ACL_H
#define KV_BASE_ACL_H

#include "kvcore/base/bytes.h"

/* Validates an ACL. Returns -EINVAL if it is malformed or an entry is out of order, missing or duplicated, and -E2BIG
 * if it exceeds ACL_BYTES_MAX. The functions below require a valid ACL. */
int acl_check(struct bytes acl);

/* Returns the permission bits (0777) that correspond to the ACL. */
uint32_t acl_mode(struct bytes acl);

/* Returns whether the ACL has entries that permission bits cannot express. */
bool acl_is_extended(struct bytes acl);

/* A user who does not own the inode. */
struct acl_user {
    uint32_t uid;
    struct bytes groups; /* 32-bit little-endian integers */
    bool has_all_groups; /* otherwise the user may be in any other group too */
};

/* Returns whether the user certainly has the permissions `wanted` (0 to 7) for an inode with this mode and group. `acl`
 * is empty if the inode has none. */
bool acl_grants(struct bytes acl, uint32_t mode, uint32_t gid, const struct acl_user *user, unsigned wanted);

/* Updates the ACL for a chmod(2) to `mode`. */
void acl_chmod(char *acl, size_t len, uint32_t mode);

/* Converts a copy of a directory's default ACL into the access ACL of an inode created with `mode`. Returns the inode's
 * resulting mode; bits outside 0777 are preserved. */
uint32_t acl_inherit(char *acl, size_t len, uint32_t mode);

#endif
