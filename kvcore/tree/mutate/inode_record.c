#include "kvcore/tree/mutate/inode_record.h"

#include "kvcore/base/limits.h"

static uint64_t count_names(const struct inode *inode)
{
    if (inode_is_dir(inode)) /* a directory's nlink counts subdirectories */
        return inode_dir_dentry(inode) ? 1 : 0;
    return inode_nlink(inode);
}

void inode_record_fill(const struct inode *inode, struct inode_record *ret_record)
{
    const struct inode_ext *ext = inode_ext(inode);
    struct inode_record record = {.id = inode->id, .version = inode->version, .mode = inode->mode};
    struct inode_attrs attrs = inode_attrs(inode);
    record.uid = attrs.owner.uid;
    record.gid = attrs.owner.gid;
    record.mtime_ns = inode->mtime_ns;
    record.btime_ns = attrs.btime_ns;
    record.ctime_ns = attrs.ctime_ns;
    record.atime_ns = attrs.atime_ns;
    record.expires_ns = attrs.expires_ns;
    record.holds = ext ? ext->holds : 0;
    record.has_xattrs = ext ? ext->xattrs != NULL : inode_is_dir(inode) && inode_dir_part(inode)->flags;
    record.is_tmpfile = inode_is_tmpfile(inode);
    record.name_count = count_names(inode);
    if (record.name_count == 1) {
        const struct dentry *dentry = inode_first_dentry(inode);
        record.dir = dentry->dir->id;
        record.name = dentry_name(dentry);
    }
    if (inode->flags & INODE_ROPE) {
        record.is_rope = true;
        record.size = ext->rope.size;
    } else if (inode_mode_has_value(inode->mode)) {
        record.value = bytes_make(inode_inline(inode), inode_inline_len(inode));
    } else if (inode_mode_has_rdev(inode->mode)) {
        record.rdev = ext->rdev;
    }
    *ret_record = record;
}
