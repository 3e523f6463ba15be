/* Serves getxattr and listxattr from the sets of xattrs that the mount has fetched (xattr_set.h).
 *
 * The kernel forgets an inode's ACL whenever it revalidates a name (fuse_dentry_revalidate), and requests the ACL again
 * for the next permission check of a user other than the owner. Recent kernels never cache the ACL of the root.
 *
 * A set is stored under the digest that this module computes from its bytes. So a set is never outdated, and a reply
 * needs no check against recalls. Only an inode's digest can change, and the inode's lease covers that.
 */
#include "fsd/cache/meta_cache_internal.h"

#include "kvcore/rpc/xattr_set.h"

#include <errno.h>

enum { SETS_BYTES_MAX = 8 << 20 }; /* about 40,000 files, if each has an ACL and a checksum of its own */

struct cached_xattrs {
    struct lru_entry lru; /* the key is the first word of the digest */
    struct kv_xattr_digest digest;
    size_t len;
    char set[];
};

static void drop_set(struct meta_cache *cache, struct cached_xattrs *xattrs)
{
    cache->xattr_bytes -= sizeof *xattrs + xattrs->len;
    lru_table_remove(&cache->xattrs, xattrs);
}

void meta_cache_fill_xattrs(struct meta_cache *cache, struct bytes set)
{
    struct kv_xattr_digest digest = xattr_set_digest(set);
    if (!kv_xattr_digest_is_present(digest) || lru_table_find(&cache->xattrs, digest.words[0]))
        return;
    struct cached_xattrs *xattrs = lru_table_add(&cache->xattrs, digest.words[0], sizeof *xattrs + set.len);
    if (!xattrs)
        return;

    xattrs->digest = digest;
    xattrs->len = set.len;
    memcpy(xattrs->set, set.data, set.len);
    cache->xattr_bytes += sizeof *xattrs + set.len;
    while (cache->xattr_bytes > SETS_BYTES_MAX)
        drop_set(cache, lru_table_oldest(&cache->xattrs));
}

static void serve_value(struct meta_cache *cache, struct bytes set, struct bytes wanted, struct kv_reply *ret_reply)
{
    struct bytes name, *value = &cache->values.pieces[0];
    while (xattr_set_next(&set, &name, value)) {
        if (bytes_equal(name, wanted)) {
            *ret_reply = (struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = value, .count = 1, .bytes = value->len};
            return;
        }
    }
    *ret_reply = (struct kv_reply){.error = -ENODATA};
}

/* Returns false if memory runs out. */
static bool serve_names(struct meta_cache *cache, struct bytes set, struct kv_reply *ret_reply)
{
    struct kv_entry entry = {0};
    struct bytes value;
    size_t count = 0;
    cache->page.len = 0;
    for (; xattr_set_next(&set, &entry.name, &value); count++)
        if (buf_append(&cache->page, &entry, sizeof entry) < 0)
            return false;

    *ret_reply = (struct kv_reply){
        .kind = KV_REPLY_ENTRIES, .shape = KV_ENTRY_NAME, .entries = (void *)cache->page.data, .count = count};
    return true;
}

/* The store computes most of these xattrs for each request. */
static bool is_store_xattr(struct bytes name)
{
    return name.len >= strlen(XATTR_PREFIX) && memcmp(name.data, XATTR_PREFIX, strlen(XATTR_PREFIX)) == 0;
}

int meta_cache_serve_xattrs(struct meta_cache *cache, struct kv_xattr_digest digest, const struct kv_request *request,
                            struct kv_reply *ret_reply)
{
    if (!kv_xattr_digest_is_present(digest) || (request->op == KV_OP_GETXATTR && is_store_xattr(request->name)))
        return -ENOTSUP;
    const struct cached_xattrs *xattrs = lru_table_find(&cache->xattrs, digest.words[0]);
    if (!xattrs || !kv_xattr_digest_equals(xattrs->digest, digest))
        return -ENOENT;

    struct bytes set = bytes_make(xattrs->set, xattrs->len);
    if (request->op == KV_OP_GETXATTR)
        serve_value(cache, set, request->name, ret_reply);
    else if (!serve_names(cache, set, ret_reply))
        return -ENOMEM;
    cache->hits++;
    return 0;
}
