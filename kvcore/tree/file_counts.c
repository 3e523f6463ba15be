#include "kvcore/tree/file_counts.h"

#include "kvcore/base/liveness.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/resp/keymap.h"

enum { RESIZED_NAMES_MAX = 64 }; /* the growth of a file with more hard links is deferred */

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

static void resize_names(struct tree *tree, const struct inode *inode, uint64_t bytes)
{
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name)) {
        file_counts_add_bytes(tree, name->dir, bytes);
        if (name->kind == DENTRY_LINK)
            liveness_report(LIVENESS_COMPONENT_BYTES);
    }
}

void file_counts_resize(struct tree *tree, const struct inode *inode, uint64_t bytes)
{
    uintptr_t sum = file_counts_deferred(tree, inode) + bytes;
    if (!sum)
        radix_remove(&tree->deferred_bytes, &tree->mem, inode->id);
    else if (inode_is_dir(inode) || inode_nlink(inode) <= RESIZED_NAMES_MAX ||
             radix_set(&tree->deferred_bytes, &tree->mem, inode->id, (void *)sum) < 0)
        resize_names(tree, inode, bytes);
}

void file_counts_apply_deferred(const struct tree *const_tree)
{
    struct tree *tree = (struct tree *)const_tree; /* no sum changes its meaning */
    for (uint64_t id; tree->deferred_bytes.count && radix_next(&tree->deferred_bytes, 0, &id);)
        resize_names(tree, tree_find(tree, id), (uintptr_t)radix_remove(&tree->deferred_bytes, &tree->mem, id));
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
