#include "kvcore/store/exec/shown_xattrs.h"

#include "kvcore/containers/xattr.h"
#include "kvcore/rpc/xattr_set.h"
#include "kvcore/tree/dir_policy.h"

bool shown_xattrs_is_virtual(struct bytes name)
{
    return name.len >= strlen(XATTR_PREFIX) && memcmp(name.data, XATTR_PREFIX, strlen(XATTR_PREFIX)) == 0 &&
           !dir_policy_is_setting(name);
}

bool shown_xattrs_allows(struct bytes name, bool is_traverse_only) { return !is_traverse_only || exec_is_acl(name); }

bool shown_xattrs_next(const struct inode *inode, bool is_traverse_only, size_t *at, struct bytes *ret_name,
                       struct bytes *ret_value)
{
    const struct xattrs *xattrs = inode_ext(inode) ? inode_ext(inode)->xattrs : NULL;
    struct bytes stored, value;
    while (xattrs_next(xattrs, at, &stored, &value)) {
        struct bytes name = dir_policy_client_name(stored);
        if (shown_xattrs_is_virtual(name) || !shown_xattrs_allows(name, is_traverse_only))
            continue;
        if (!bytes_equal(stored, dir_policy_stored_name(inode, name)))
            continue; /* another form of this setting is in effect */
        *ret_name = name;
        *ret_value = value;
        return true;
    }
    return false;
}

int shown_xattrs_encode(const struct inode *inode, bool is_traverse_only, struct buf *set)
{
    if (inode_ext(inode) && xattrs_total_bytes(inode_ext(inode)->xattrs) > XATTR_SET_BYTES_MAX)
        return -E2BIG;

    struct bytes name, value;
    int rc = 0;
    set->len = 0;
    for (size_t at = 0; rc == 0 && shown_xattrs_next(inode, is_traverse_only, &at, &name, &value);)
        rc = xattr_set_append(set, name, value);
    return rc;
}

struct kv_xattr_digest shown_xattrs_digest(struct store *store, const struct inode *inode, bool is_traverse_only)
{
    struct buf *set = &store->xattr_digests.scratch;
    if (shown_xattrs_encode(inode, is_traverse_only, set) < 0)
        return (struct kv_xattr_digest){0};

    /* Hashing takes longer than the rest of a listing's entry, and the previous entry usually has the same set. */
    struct hashed_xattrs *last = &store->xattr_digests.last[inode_is_dir(inode)];
    if (kv_xattr_digest_is_present(last->digest) && bytes_equal(buf_bytes(set), buf_bytes(&last->set)))
        return last->digest;

    struct buf spare = last->set;
    *last = (struct hashed_xattrs){*set, xattr_set_digest(buf_bytes(set))};
    *set = spare;
    return last->digest;
}
