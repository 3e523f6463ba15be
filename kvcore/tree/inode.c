#include "kvcore/tree/inode.h"

#include "kvcore/base/check.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/tree/cold.h"

#include <assert.h>

static_assert(offsetof(struct inode, dentry.name) == 38,
              "docs/dev/overview.md states the size of a small file's fixed part");
static_assert(sizeof(struct inode_owner) == INODE_FIELD_BYTES, "the owner is one field");

/* The st_size of a directory: one block, as on most file systems. */
enum { DIR_SIZE_BYTES = 4096 };

/* The inode must have no extension. */
static struct inode_owner default_owner_of(const struct inode *inode)
{
    return inode_dir_part(inode_is_dir(inode) ? inode : inode->dentry.dir)->owner;
}

/* Both functions copy the field at `at` if it is present, and return the address of the next field. */
static const char *get_field(const char *at, bool is_present, void *value)
{
    if (!is_present)
        return at;
    memcpy(value, at, INODE_FIELD_BYTES);
    return at + INODE_FIELD_BYTES;
}

static char *put_field(char *at, bool is_present, const void *value)
{
    return is_present ? mempcpy(at, value, INODE_FIELD_BYTES) : at;
}

struct inode_attrs inode_attrs(const struct inode *inode)
{
    if (inode->flags & INODE_EXT)
        return inode_ext(inode)->attrs;
    struct inode_attrs attrs = {INT64_MAX, inode->mtime_ns, inode->mtime_ns, 0, default_owner_of(inode)};
    const char *at = get_field(inode_fields(inode), inode->flags & INODE_EXPIRES, &attrs.expires_ns);
    at = get_field(at, inode->flags & INODE_BTIME, &attrs.btime_ns);
    at = get_field(at, inode->flags & INODE_CTIME, &attrs.ctime_ns);
    attrs.atime_ns = attrs.btime_ns;
    at = get_field(at, inode->flags & INODE_ATIME, &attrs.atime_ns);
    get_field(at, inode->flags & INODE_OWNER, &attrs.owner);
    return attrs;
}

void inode_set_attrs(struct inode *inode, const struct inode_attrs *attrs)
{
    unsigned flags = inode->flags;
    if (flags & INODE_EXT) {
        inode_ext(inode)->attrs = *attrs;
        return;
    }
    char *at = put_field(inode_fields(inode), flags & INODE_EXPIRES, &attrs->expires_ns);
    at = put_field(at, flags & INODE_BTIME, &attrs->btime_ns);
    at = put_field(at, flags & INODE_CTIME, &attrs->ctime_ns);
    at = put_field(at, flags & INODE_ATIME, &attrs->atime_ns);
    put_field(at, flags & INODE_OWNER, &attrs->owner);
}

void inode_set_ctime(struct inode *inode, int64_t ctime_ns)
{
    if (inode->flags & INODE_EXT)
        inode_ext(inode)->attrs.ctime_ns = ctime_ns;
    else if (inode->flags & INODE_CTIME)
        memcpy(inode_fields(inode) + inode_fields_bytes(inode->flags & (INODE_CTIME - 1)), &ctime_ns, sizeof ctime_ns);
}

unsigned inode_needed_fields(const struct inode_attrs *attrs, int64_t mtime_ns, struct inode_owner default_owner)
{
    unsigned fields = INODE_BTIME;
    fields |= attrs->expires_ns != INT64_MAX ? INODE_EXPIRES : 0;
    fields |= attrs->ctime_ns != mtime_ns ? INODE_CTIME : 0;
    fields |= attrs->atime_ns != attrs->btime_ns ? INODE_ATIME : 0;
    fields |= attrs->owner.uid != default_owner.uid || attrs->owner.gid != default_owner.gid ? INODE_OWNER : 0;
    return fields;
}

unsigned inode_missing_fields(const struct inode *inode, const struct inode_attrs *attrs, int64_t mtime_ns)
{
    return inode->flags & INODE_EXT ? 0 : inode_needed_fields(attrs, mtime_ns, default_owner_of(inode)) & ~inode->flags;
}

uint64_t inode_size(const struct inode *inode)
{
    if (inode_is_dir(inode))
        return DIR_SIZE_BYTES;
    return inode->flags & INODE_ROPE ? inode_ext(inode)->rope.size : inode_inline_len(inode);
}

uint64_t inode_stored_bytes(const struct inode *inode)
{
    if (!(inode->flags & INODE_ROPE))
        return inode_size(inode);
    return rope_stored_bytes(&inode_ext(inode)->rope) + inode_cold_bytes(inode);
}

bool inode_get_xattr(const struct inode *inode, struct bytes name, struct bytes *ret_value)
{
    const struct inode_ext *ext = inode_ext(inode);
    if (ext)
        return ext->xattrs && xattrs_get(ext->xattrs, name, ret_value);
    if (!inode_is_dir(inode) || !inode_dir_part(inode)->flags || !bytes_equal(name, bytes_of(XATTR_DIR_FLAGS)))
        return false;
    *ret_value = bytes_make(&inode_dir_part(inode)->flags, 1);
    return true;
}

bool inode_next_xattr(const struct inode *inode, size_t *at, struct bytes *ret_name, struct bytes *ret_value)
{
    if (inode->flags & INODE_EXT)
        return xattrs_next(inode_ext(inode)->xattrs, at, ret_name, ret_value);
    if (*at || !inode_get_xattr(inode, bytes_of(XATTR_DIR_FLAGS), ret_value))
        return false;
    *ret_name = bytes_of(XATTR_DIR_FLAGS);
    *at = 1;
    return true;
}

struct dentry *inode_dir_dentry(const struct inode *inode)
{
    CHECK(inode_is_dir(inode));
    return (struct dentry *)inode_first_dentry(inode);
}

bool inode_is_within(const struct inode *inode, const struct inode *top)
{
    while (inode && inode != top) {
        const struct dentry *name = inode_first_dentry(inode);
        inode = name ? name->dir : NULL;
    }
    return inode;
}
