/* The kernel model's inodes and their attributes. */
#include "tests/sim/mount/vfs_internal.h"

enum { STALL_POLL_US = 50 };

struct vfs_inode *vfs_get_inode(struct vfs_inode *inode)
{
    inode->refs++;
    return inode;
}

/* FUSE keeps no unreferenced inode. */
void vfs_put_inode(struct vfs_inode *inode)
{
    if (!inode || --inode->refs)
        return;
    LIST_REMOVE(inode, link);
    inode->vfs->evictions += inode->attr.nlink > 0;
    vfs_forget(inode->vfs, inode->nodeid, inode->lookups);
    free(inode);
}

struct vfs_inode *vfs_find_inode(struct vfs *vfs, uint64_t nodeid)
{
    for (struct vfs_inode *inode = LIST_FIRST(&vfs->inodes); inode; inode = LIST_NEXT(inode, link))
        if (inode->nodeid == nodeid)
            return vfs_get_inode(inode);
    return NULL;
}

void vfs_supersede_attrs(struct vfs_inode *inode, unsigned mask)
{
    inode->attr_version = ++inode->vfs->attr_version;
    inode->invalid |= mask;
}

unsigned vfs_peek_attrs(const struct vfs_inode *inode)
{
    return fiber_now_us() < inode->valid_until_us ? STATX_BASIC_STATS & ~inode->invalid : 0;
}

static void store_attrs(struct vfs_inode *inode, const struct fuse_attr *attr, uint64_t until_us)
{
    TRACE("  applies %s%s", text_of_attr(attr), until_us ? "" : ", expired");
    vfs_supersede_attrs(inode, 0);
    inode->attr = *attr;
    inode->invalid = 0;
    inode->has_no_privileges = false;
    inode->valid_until_us = until_us;
    inode->vfs->has_changed = true;
    fiber_count_event();
}

/* fuse_change_attributes. Other threads see the new attributes before the old pages are dropped. */
static void apply_attrs(struct vfs_inode *inode, const struct fuse_attr *attr, uint64_t until_us, uint64_t sent_version)
{
    if ((sent_version && inode->attr_version > sent_version) || inode->is_size_unstable) {
        TRACE("  discards %s", text_of_attr(attr));
        return;
    }
    uint64_t flags = inode->vfs->flags;
    bool is_resized = attr->size != inode->attr.size, is_modified = vfs_mtime_ns(attr) != vfs_mtime_ns(&inode->attr);
    store_attrs(inode, attr, until_us);
    if (!S_ISREG(attr->mode))
        return;
    if (is_resized)
        vfs_truncate_pages(inode, attr->size);
    if (flags & FUSE_AUTO_INVAL_DATA ? is_resized || is_modified : is_resized && !(flags & FUSE_EXPLICIT_INVAL_DATA))
        vfs_invalidate_pages(inode, 0, 0);
}

/* fuse_iget. A newer kernel distrusts the attributes of a new inode if it has evicted any inode since the request. */
struct vfs_inode *vfs_instantiate(struct vfs *vfs, const struct fuse_entry_out *entry, struct vfs_versions sent)
{
    struct vfs_inode *inode = vfs_find_inode(vfs, entry->nodeid);
    uint64_t until_us = vfs_deadline_us(entry->attr_valid, entry->attr_valid_nsec);
    if (!inode) {
        inode = run_alloc(sizeof *inode);
        *inode = (struct vfs_inode){.vfs = vfs, .nodeid = entry->nodeid, .refs = 1, .attr = entry->attr};
        LIST_INSERT_HEAD(&vfs->inodes, inode, link);
        if (vfs->kernel >= LINUX_6_18 && sent.evictions && sent.evictions != vfs->evictions)
            until_us = 0;
    }
    inode->lookups++;
    apply_attrs(inode, &entry->attr, until_us, sent.attr);
    return inode;
}

/* fuse_do_getattr */
static int fetch_attrs(struct vfs_inode *inode, const struct vfs_file *file, struct fuse_attr *ret_attr)
{
    struct fuse_getattr_in in = {0};
    struct fuse_attr_out out;
    uint64_t version = inode->vfs->attr_version;
    if (file && S_ISREG(inode->attr.mode))
        in = (struct fuse_getattr_in){.getattr_flags = FUSE_GETATTR_FH, .fh = file->opened.fh};
    int rc = vfs_call(inode->vfs,
                      &(struct vfs_args){FUSE_GETATTR, inode->nodeid, {BYTES_OF(in)}, &out, .out_bytes = sizeof out});
    if (rc < 0)
        return rc;
    apply_attrs(inode, &out.attr, vfs_deadline_us(out.attr_valid, out.attr_valid_nsec), version);
    if (ret_attr)
        *ret_attr = out.attr;
    return 0;
}

int vfs_refresh_attrs(struct vfs_file *file, unsigned mask)
{
    int rc = mask & ~vfs_peek_attrs(file->inode) ? fetch_attrs(file->inode, file, NULL) : 0;
    fiber_yield("use the attributes");
    return rc;
}

/* stat(2) returns the reply, even if the inode has discarded it. */
int vfs_stat(struct vfs_inode *inode, bool forces_sync, struct fuse_attr *ret_attr)
{
    if (forces_sync || vfs_peek_attrs(inode) != STATX_BASIC_STATS)
        return fetch_attrs(inode, NULL, ret_attr);
    *ret_attr = inode->attr;
    return 0;
}

/* fuse_permission, with default_permissions. A denial by the cached mode is checked again. */
int vfs_access(struct vfs_inode *inode, unsigned bits)
{
    if (vfs_peek_attrs(inode) & STATX_MODE && !(bits & ~inode->attr.mode))
        return 0;
    int rc = fetch_attrs(inode, NULL, NULL);
    fiber_yield("use the attributes");
    return rc == 0 && fiber_self()->uid && bits & ~inode->attr.mode ? -EACCES : rc;
}

void vfs_check_privileges(struct vfs_inode *inode)
{
    struct fuse_getxattr_in in = {0};
    struct vfs_args args = {FUSE_GETXATTR, inode->nodeid, .in = {BYTES_OF(in), vfs_name_bytes("security.capability")}};
    if (!inode->has_no_privileges)
        CHECK(vfs_call(inode->vfs, &args) < 0);
}

/* fuse_do_setattr. The reply is applied however old it is, and a new mtime drops no pages. */
int vfs_setattr(struct vfs_file *file, struct fuse_setattr_in change)
{
    struct vfs_inode *inode = file->inode;
    struct vfs *vfs = inode->vfs;
    struct fuse_attr_out out;
    if (change.valid & FATTR_SIZE)
        vfs_check_privileges(inode);
    fiber_lock(&inode->lock, "the inode's lock");
    uint64_t version = vfs->attr_version;
    inode->is_size_unstable = change.valid & FATTR_SIZE;
    change.fh = change.valid & FATTR_FH ? file->opened.fh : 0;
    int rc = vfs_call(
        vfs, &(struct vfs_args){FUSE_SETATTR, inode->nodeid, {BYTES_OF(change)}, &out, .out_bytes = sizeof out});
    while (fiber_self()->stalls_setattr)
        fiber_sleep(STALL_POLL_US);
    if (rc >= 0) {
        bool is_resized = S_ISREG(out.attr.mode) && out.attr.size != inode->attr.size;
        bool is_expired = vfs->kernel >= LINUX_6_18 && inode->attr_version > version;
        store_attrs(inode, &out.attr, is_expired ? 0 : vfs_deadline_us(out.attr_valid, out.attr_valid_nsec));
        if (is_resized) {
            vfs_truncate_pages(inode, out.attr.size);
            vfs_invalidate_pages(inode, 0, 0);
        }
        if (S_ISDIR(out.attr.mode) && change.valid & FATTR_MODE)
            file->dentry->valid_until_us = 0;
    }
    inode->is_size_unstable = false;
    fiber_unlock(&inode->lock);
    return rc < 0 ? rc : 0;
}

int vfs_getxattr(struct vfs_inode *inode, const char *name, char *value, uint32_t size)
{
    struct fuse_getxattr_in in = {.size = size};
    struct vfs_args args = {
        FUSE_GETXATTR, inode->nodeid, {BYTES_OF(in), vfs_name_bytes(name)}, value, .out_bytes = size};
    return vfs_call(inode->vfs, &args);
}

/* fuse_set_acl */
int vfs_setxattr(struct vfs_inode *inode, const char *name, struct bytes value)
{
    struct abi_setxattr_in in = {.size = (uint32_t)value.len};
    struct bytes header = bytes_make(&in, inode->vfs->flags & FUSE_SETXATTR_EXT ? sizeof in : 2 * sizeof(uint32_t));
    fiber_lock(&inode->lock, "the inode's lock");
    int rc = vfs_call(inode->vfs,
                      &(struct vfs_args){FUSE_SETXATTR, inode->nodeid, .in = {header, vfs_name_bytes(name), value}});
    vfs_supersede_attrs(inode, STATX_BASIC_STATS);
    fiber_unlock(&inode->lock);
    return rc;
}

/* For the namespace "system", which has no permission check. */
int vfs_removexattr(struct vfs_inode *inode, const char *name)
{
    fiber_lock(&inode->lock, "the inode's lock");
    int rc = vfs_call(inode->vfs, &(struct vfs_args){FUSE_REMOVEXATTR, inode->nodeid, .in = {vfs_name_bytes(name)}});
    fiber_unlock(&inode->lock);
    return rc;
}

int vfs_statfs(struct vfs *vfs)
{
    struct fuse_statfs_out out;
    int rc = vfs_call(vfs, &(struct vfs_args){FUSE_STATFS, FUSE_ROOT_ID, .out = &out, .out_bytes = sizeof out});
    return rc < 0 ? rc : 0;
}
