/* Keeps the last known extended attributes of the mount point, for an outage.
 *
 * `ls -l` reads the ACLs, the SELinux label or the list of names of each entry that it shows, so in an outage it would
 * hang in the mount point's parent. The kernel also reads the access ACL to check a permission, and FUSE does not show
 * which of the two has sent a request. The reply must therefore be the real ACL, and it must be fetched beforehand.
 *
 * Usually the root's attributes show that it has no xattrs, and nothing is fetched. Otherwise the list is fetched after
 * each change of the root, and then those of the three values that it names.
 */
#ifndef KV_FSD_CACHE_ROOT_XATTRS_H
#define KV_FSD_CACHE_ROOT_XATTRS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/backend.h"

enum root_xattr { ROOT_XATTR_NAMES, ROOT_XATTR_ACCESS_ACL, ROOT_XATTR_DEFAULT_ACL, ROOT_XATTR_LABEL, ROOT_XATTRS };

/* All fields are private. A zeroed struct knows nothing. */
struct root_xattrs {
    struct kv_call call;     /* must be first: the backend passes it to the callback */
    struct backend *backend; /* NULL unless `call` is in flight */
    enum root_xattr fetching;
    struct buf values[ROOT_XATTRS], fetched[ROOT_XATTRS];
    struct kv_attr root, fetched_root; /* the root when `values` and `fetched` were requested; id 0 if invalid */
    int64_t due_ms;                    /* until then, neither a new ctime alone nor an error starts a fetch */
    bool has_failed;                   /* the last fetch got an error */
};

/* A call that is still in flight must not succeed afterwards. */
void root_xattrs_close(struct root_xattrs *xattrs);

/* Returns the item for an xattr's name, or ROOT_XATTRS if that xattr is not kept. */
enum root_xattr root_xattrs_find(struct bytes name);

/* Starts a fetch if the root has changed. Call this when `root` is updated, and periodically, because fetches are
 * spaced out. */
void root_xattrs_refresh(struct root_xattrs *xattrs, struct backend *backend, const struct kv_attr *root,
                         int64_t now_ms);
/* Call this when the mount itself changes an xattr of the root. */
void root_xattrs_invalidate(struct root_xattrs *xattrs, struct kv_attr *root);

/* Gets the last known value, which is empty if the xattr does not exist. The names each end with a null byte. Returns
 * false if no value is known that goes with the permissions in `root`. */
bool root_xattrs_get(const struct root_xattrs *xattrs, const struct kv_attr *root, enum root_xattr item,
                     struct bytes *ret_value);

#endif
