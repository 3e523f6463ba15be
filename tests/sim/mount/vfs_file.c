/* The kernel model's open files: open, close, lseek and flock. */
#include "tests/sim/mount/vfs_internal.h"

struct vfs_file *vfs_new_file(struct vfs_inode *inode, struct vfs_dentry *dentry, int flags)
{
    struct vfs_file *file = run_alloc(sizeof *file);
    *file = (struct vfs_file){inode, dentry, .refs = 1, .flags = flags | O_PATH};
    return file;
}

/* fuse_file_open. After one ENOSYS, opens send no request and keep the caches. */
static int send_open(struct vfs_file *file)
{
    struct vfs *vfs = file->inode->vfs;
    bool is_dir = S_ISDIR(file->inode->attr.mode), *skips = is_dir ? &vfs->skips_opendir : &vfs->skips_open;
    struct fuse_open_in in = {.flags = (uint32_t)(file->flags & ~(O_PATH | O_CREAT | O_EXCL))};
    struct vfs_args args = {is_dir ? FUSE_OPENDIR : FUSE_OPEN, file->inode->nodeid, .in = {BYTES_OF(in)},
                            .out = &file->opened, .out_bytes = sizeof file->opened};
    int rc = *skips ? -ENOSYS : vfs_call(vfs, &args);
    if (rc != -ENOSYS)
        return rc;
    *skips = true;
    file->opened.open_flags = FOPEN_KEEP_CACHE | FOPEN_CACHE_DIR;
    return 0;
}

int vfs_open_file(struct vfs_file *file, const struct fuse_open_out *created)
{
    int rc = created ? 0 : vfs_access(file->inode, S_IRUSR);
    if (created)
        file->opened = *created;
    else if (rc == 0)
        rc = send_open(file);
    if (rc < 0)
        return rc;
    file->flags &= ~(O_PATH | O_CREAT | O_EXCL);
    file->is_created = created;
    if (!created && !(file->opened.open_flags & FOPEN_KEEP_CACHE))
        vfs_invalidate_pages(file->inode, 0, 0);
    return 0;
}

static void on_released(void *user, int result)
{
    (void)result;
    vfs_put_inode(user);
}

/* fuse_file_put. RELEASE waits for the file's readahead, and close(2) does not wait for RELEASE. */
void vfs_put_file(struct vfs_file *file)
{
    struct vfs_inode *inode = file->inode;
    bool is_dir = S_ISDIR(inode->attr.mode);
    struct fuse_release_in in = {file->opened.fh, (uint32_t)file->flags,
                                 file->flock_owner ? FUSE_RELEASE_FLOCK_UNLOCK : 0, file->flock_owner};
    struct vfs_args args = {
        is_dir ? FUSE_RELEASEDIR : FUSE_RELEASE, inode->nodeid, {BYTES_OF(in)}, .on_end = on_released, .user = inode};
    if (--file->refs)
        return;
    if (file->flags & O_PATH || (is_dir ? inode->vfs->skips_opendir : inode->vfs->skips_open))
        vfs_put_inode(inode);
    else
        vfs_call_background(inode->vfs, &args);
    free(file);
}

/* fuse_flush. Linux 6.1 first takes the inode's lock, to wait for write-back. */
static int flush(struct vfs_file *file)
{
    struct vfs_inode *inode = file->inode;
    struct fuse_flush_in in = {.fh = file->opened.fh, .lock_owner = fiber_self()->tid};
    if (file->flags & O_PATH || S_ISDIR(inode->attr.mode) || file->opened.open_flags & FOPEN_NOFLUSH)
        return 0;
    if (inode->vfs->kernel < LINUX_6_18) {
        fiber_lock(&inode->lock, "the inode's lock");
        fiber_unlock(&inode->lock);
    }
    if (inode->vfs->skips_flush)
        return 0;
    int rc = vfs_call(inode->vfs, &(struct vfs_args){FUSE_FLUSH, inode->nodeid, .in = {BYTES_OF(in)}});
    inode->vfs->skips_flush |= rc == -ENOSYS;
    return rc == -ENOSYS ? 0 : rc;
}

int vfs_close(struct vfs_file *file)
{
    if (!file)
        return 0;
    int rc = flush(file);
    vfs_put_dentry(file->dentry);
    vfs_put_file(file);
    return rc;
}

int vfs_reopen_and_close(const struct vfs_file *path)
{
    struct vfs_file *file = vfs_new_file(vfs_get_inode(path->inode), NULL, O_WRONLY);
    int rc = vfs_open_file(file, NULL), close_rc = vfs_close(file);
    return rc < 0 ? rc : close_rc;
}

int vfs_fsync(struct vfs_file *file)
{
    struct fuse_fsync_in in = {.fh = file->opened.fh};
    fiber_lock(&file->inode->lock, "the inode's lock");
    int rc = vfs_call(file->inode->vfs, &(struct vfs_args){FUSE_FSYNC, file->inode->nodeid, .in = {BYTES_OF(in)}});
    fiber_unlock(&file->inode->lock);
    return rc;
}

/* fuse_file_llseek sends its GETATTR under the inode's lock. */
int vfs_seek_end(struct vfs_file *file)
{
    fiber_lock(&file->inode->lock, "the inode's lock");
    int rc = vfs_refresh_attrs(file, STATX_SIZE);
    fiber_unlock(&file->inode->lock);
    return rc;
}

int vfs_flock(struct vfs_file *file, int type)
{
    struct vfs *vfs = file->inode->vfs;
    if (!file->flock_owner)
        file->flock_owner = ++vfs->lock_owners;
    struct fuse_lk_in in = {file->opened.fh,
                            file->flock_owner,
                            {0, INT64_MAX, (uint32_t)type, type == F_UNLCK ? 0 : fiber_self()->tid},
                            .lk_flags = FUSE_LK_FLOCK};
    return vfs_call(vfs, &(struct vfs_args){FUSE_SETLKW, file->inode->nodeid, .in = {BYTES_OF(in)}});
}
