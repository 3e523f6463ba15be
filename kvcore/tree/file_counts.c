#include "kvcore/tree/file_counts.h"

#include "kvcore/base/liveness.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/resp/keymap.h"

uint64_t file_counts_xattr_bytes(const struct inode *inode)
{
    const struct xattrs *xattrs = inode_ext(inode) ? inode_ext(inode)->xattrs : NULL;
    struct bytes name = bytes_of(XATTR_DIR_FLAGS), flags;
    bool has_flags = inode_is_dir(inode) && xattrs_get(xattrs, name, &flags);
    return xattrs_total_bytes(xattrs) - (has_flags ? name.len + flags.len : 0);
}

void file_counts_flush(const struct tree *tree)
{
    struct pending_bytes *pending = (struct pending_bytes *)&tree->pending_bytes; /* no sum changes its meaning */
    file_counts_add(pending->dir, (struct file_counts){.bytes = pending->bytes}, 1);
    *pending = (struct pending_bytes){0};
}

void file_counts_add_bytes(struct tree *tree, struct inode *dir, uint64_t bytes)
{
    struct pending_bytes *pending = &tree->pending_bytes;
    if (pending->dir && pending->dir != dir) {
        if (inode_dir_parent(dir) == pending->dir)
            inode_dir_part(dir)->below.bytes -= pending->bytes;
        else if (inode_dir_parent(pending->dir) == dir)
            inode_dir_part(pending->dir)->below.bytes += pending->bytes;
        else
            file_counts_flush(tree);
    }
    pending->dir = dir;
    pending->bytes += bytes;
}

void file_counts_resize(struct tree *tree, const struct inode *inode, uint64_t bytes)
{
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name)) {
        file_counts_add_bytes(tree, name->dir, bytes);
        if (name->kind == DENTRY_LINK)
            liveness_report(LIVENESS_COMPONENT_BYTES);
    }
}

uint64_t file_counts_bytes(const struct tree *tree, const struct inode *dir)
{
    file_counts_flush(tree);
    return inode_dir_part(dir)->below.bytes;
}

uint64_t file_counts_subtree_bytes(const struct tree *tree, const struct inode *inode)
{
    return file_counts_charge(inode) + (inode_is_dir(inode) ? file_counts_bytes(tree, inode) : 0);
}

static const struct inode *find_database(const struct tree *tree, unsigned database)
{
    return tree_lookup(tree->root, resp_db_name(database));
}

struct file_counts file_counts_of_database(const struct tree *tree, unsigned database)
{
    const struct inode *top = database ? find_database(tree, database) : tree->root;
    struct file_counts counts = top && inode_is_dir(top) ? file_counts_of(top) : (struct file_counts){0};
    for (unsigned other = 1; database == 0 && other < RESP_DATABASES; other++) {
        if (!(top = find_database(tree, other)))
            continue;
        counts.files -= file_counts_of(top).files;
        counts.expiring -= file_counts_of(top).expiring;
    }
    return counts;
}
