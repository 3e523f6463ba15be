#include "kvcore/tree/mutate/inode_record.h"

#include "kvcore/base/limits.h"

static uint64_t count_names(const struct inode *inode)
{
    if (inode_is_dir(inode)) /* a directory's nlink counts subdirectories */
        return inode_ext(inode)->links ? 1 : 0;
    return inode_nlink(inode);
}

void inode_record_fill(const struct inode *inode, struct inode_record *ret_record)
{
    const struct inode_ext *ext = inode_ext(inode);
    struct inode_record record = {.id = inode->id, .version = inode->version, .mode = inode->mode};
    record.uid = inode->uid;
    record.gid = inode->gid;
    record.mtime_ns = inode->mtime_ns;
    record.btime_ns = inode->btime_ns;
    record.ctime_ns = inode_ctime_ns(inode);
    record.atime_ns = inode_atime_ns(inode);
    record.expires_ns = inode_expires_ns(inode);
    record.holds = ext ? ext->holds : 0;
    record.has_xattrs = ext && ext->xattrs;
    record.is_tmpfile = inode->flags & INODE_TMPFILE;
    record.name_count = count_names(inode);
    if (record.name_count == 1) {
        const struct dentry *dentry = inode_first_dentry(inode);
        record.dir = dentry->dir->id;
        record.name = dentry_name(dentry);
    }
    if (inode->flags & INODE_ROPE) {
        record.is_rope = true;
        record.size = ext->rope.size;
    } else if (inode_record_has_value(inode->mode)) {
        record.value = bytes_make(inode_inline(inode), inode->inline_len);
    } else if (inode_record_has_rdev(inode->mode)) {
        record.rdev = ext->rdev;
    }
    *ret_record = record;
}
