#include "fsd/cache/root_xattrs.h"

#include "kvcore/base/id.h"

#include <errno.h>

enum { FETCH_INTERVAL_MS = 250 }; /* each new name in the root changes its ctime too */

static const char *const names[ROOT_XATTRS] = {[ROOT_XATTR_ACCESS_ACL] = ACL_ACCESS,
                                               [ROOT_XATTR_DEFAULT_ACL] = ACL_DEFAULT,
                                               [ROOT_XATTR_LABEL] = "security.selinux"};

void root_xattrs_close(struct root_xattrs *xattrs)
{
    for (enum root_xattr item = 0; item < ROOT_XATTRS; item++) {
        buf_close(&xattrs->values[item]);
        buf_close(&xattrs->fetched[item]);
    }
}

enum root_xattr root_xattrs_find(struct bytes name)
{
    enum root_xattr item = ROOT_XATTR_ACCESS_ACL;
    while (item < ROOT_XATTRS && !bytes_equal(name, bytes_of(names[item])))
        item++;
    return item;
}

static bool is_listed(const struct buf *list, const char *name)
{
    for (size_t at = 0; at < list->len; at += strlen(list->data + at) + 1)
        if (strcmp(list->data + at, name) == 0)
            return true;
    return false;
}

static int record_reply(struct root_xattrs *xattrs, const struct kv_reply *reply)
{
    struct buf *value = &xattrs->fetched[xattrs->fetching];
    int rc = reply->error;
    if (xattrs->fetching != ROOT_XATTR_NAMES)
        return rc ? rc : buf_append(value, kv_reply_bytes(reply).data, kv_reply_bytes(reply).len);
    for (size_t i = 0; i < reply->count && rc == 0; i++) {
        rc = buf_append(value, reply->entries[i].name.data, reply->entries[i].name.len);
        rc = rc ? rc : buf_append(value, "", 1);
    }
    return rc;
}

static void finish_fetch(struct root_xattrs *xattrs)
{
    for (enum root_xattr item = 0; item < ROOT_XATTRS; item++) {
        buf_close(&xattrs->values[item]);
        xattrs->values[item] = xattrs->fetched[item];
        xattrs->fetched[item] = (struct buf){0};
    }
    xattrs->root = xattrs->fetched_root;
}

/* After an error the old values stay, and the next refresh starts over. */
static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct root_xattrs *xattrs = (struct root_xattrs *)call;
    struct kv_request request = {.op = KV_OP_GETXATTR, .inode = kv_ref_id(ROOT_ID)};
    while (reply && record_reply(xattrs, reply) == 0) {
        do
            xattrs->fetching++;
        while (xattrs->fetching < ROOT_XATTRS &&
               !is_listed(&xattrs->fetched[ROOT_XATTR_NAMES], names[xattrs->fetching]));
        if (xattrs->fetching == ROOT_XATTRS) {
            finish_fetch(xattrs);
            break;
        }
        request.name = bytes_of(names[xattrs->fetching]);
        reply = backend_submit(xattrs->backend, &request, call);
    }
    if (!reply)
        return;
    xattrs->backend = NULL;
    xattrs->has_failed = xattrs->fetching < ROOT_XATTRS;
}

/* The group bits of the mode are the ACL's mask, so an old ACL with a new mode could permit what neither state does. */
static bool is_usable(const struct root_xattrs *xattrs, const struct kv_attr *root)
{
    const struct kv_attr *cached = &xattrs->root;
    bool has_first_xattr = cached->no_xattrs && root->leased;
    return cached->id && !has_first_xattr && cached->mode == root->mode && cached->uid == root->uid &&
           cached->gid == root->gid;
}

static bool needs_refresh(const struct root_xattrs *xattrs, const struct kv_attr *root, int64_t now_ms)
{
    if (root->no_xattrs)
        return true; /* this refresh sends no request */
    bool is_due = now_ms >= xattrs->due_ms;
    if (xattrs->has_failed && !is_due)
        return false; /* back off */
    if (!is_usable(xattrs, root))
        return true;
    if (kv_xattr_digest_is_present(root->xattr_digest))
        return is_due && !kv_xattr_digest_equals(root->xattr_digest, xattrs->root.xattr_digest);
    return is_due && root->ctime_ns != xattrs->root.ctime_ns;
}

void root_xattrs_refresh(struct root_xattrs *xattrs, struct backend *backend, const struct kv_attr *root,
                         int64_t now_ms)
{
    const struct kv_request request = {.op = KV_OP_LISTXATTR, .inode = kv_ref_id(ROOT_ID)};
    if (!root->version)
        return; /* the root is still a placeholder */
    if (xattrs->backend)
        return; /* a fetch is in flight */
    if (!needs_refresh(xattrs, root, now_ms))
        return;
    for (enum root_xattr item = 0; item < ROOT_XATTRS; item++)
        xattrs->fetched[item].len = 0;
    xattrs->fetched_root = *root;
    if (root->no_xattrs) {
        finish_fetch(xattrs);
        return;
    }
    xattrs->backend = backend;
    xattrs->fetching = ROOT_XATTR_NAMES;
    xattrs->due_ms = now_ms + FETCH_INTERVAL_MS;
    xattrs->call = (struct kv_call){.on_reply = on_reply};
    const struct kv_reply *reply = backend_submit(backend, &request, &xattrs->call);
    if (reply)
        on_reply(&xattrs->call, reply);
}

void root_xattrs_invalidate(struct root_xattrs *xattrs, struct kv_attr *root)
{
    xattrs->root.id = xattrs->fetched_root.id = 0;
    root->no_xattrs = false;
}

bool root_xattrs_get(const struct root_xattrs *xattrs, const struct kv_attr *root, enum root_xattr item,
                     struct bytes *ret_value)
{
    if (!root->no_xattrs && !is_usable(xattrs, root))
        return false;
    *ret_value = root->no_xattrs ? bytes_of("") : buf_bytes(&xattrs->values[item]);
    return true;
}
