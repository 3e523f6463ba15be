/* Implements tree_verify, which asserts the invariants listed in tree.h. */
#include "kvcore/base/check.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/file_counts.h"

enum { PAGE = 64 };

/* Verifies both indexes of a directory, and that each dentry is consistent with its inode. Returns the number of
 * subdirectories. */
static uint32_t verify_dir(const struct tree *tree, const struct inode *dir)
{
    struct dentry *page[PAGE];
    uint32_t subdirs = 0;
    struct file_counts sum = {0};
    size_t seen = 0, count;
    for (struct bytes after = {0}; (count = dir_list(inode_dir(dir), after, page, PAGE));) {
        for (size_t i = 0; i < count; i++) {
            struct bytes name = dentry_name(page[i]);
            CHECK(!after.data || bytes_compare(after, name) < 0);
            CHECK(page[i]->dir == dir);
            CHECK(dir_find(inode_dir(dir), name) == page[i]);
            struct inode *inode = dentry_inode(page[i]);
            CHECK(tree_find(tree, inode->id) == inode);
            CHECK(((inode->flags & INODE_LINKED) != 0) == (page[i]->kind == DENTRY_LINK));
            subdirs += inode_is_dir(inode);
            sum.files += file_counts_of(inode).files;
            sum.expiring += file_counts_of(inode).expiring;
            after = name;
        }
        seen += count;
    }
    CHECK(seen == dir_count(inode_dir(dir)));
    CHECK(sum.files == file_counts_of(dir).files && sum.expiring == file_counts_of(dir).expiring);
    CHECK(seen == 0 || !radix_find(&tree->empty_transient, dir->id));
    struct dir_scan_entry found[PAGE];
    for (uint64_t after = 0; (count = dir_scan(inode_dir(dir), after, found, PAGE)); seen -= count)
        after = found[count - 1].cookie;
    CHECK(seen == 0);
    return subdirs;
}

/* Verifies the inode's names, and returns their number. */
static uint32_t verify_names(const struct inode *inode)
{
    if (!(inode->flags & INODE_LINKED)) {
        CHECK(!inode_is_dir(inode) && inode->dentry.dir && inode_nlink(inode) == 1);
        CHECK(dir_find(inode_dir(inode->dentry.dir), dentry_name(&inode->dentry)) == &inode->dentry);
        return 1;
    }
    const struct inode_ext *ext = inode_ext(inode);
    uint32_t names = 0;
    for (struct inode_link *link = ext->links; link; link = link->next, names++) {
        CHECK(link->inode == inode);
        CHECK(dir_find(inode_dir(link->dentry.dir), dentry_name(&link->dentry)) == &link->dentry);
    }
    CHECK(inode_is_dir(inode) ? names <= 1 : ext->nlink == names);
    CHECK(names > 0 || inode->id == ROOT_ID || (ext->holds > 0 && !(inode->flags & INODE_EXPIRES)));
    CHECK(names == 0 || !(inode->flags & INODE_TMPFILE));
    return names;
}

static void verify_inode(const struct tree *tree, const struct inode *inode)
{
    struct inode_ext *ext = inode_ext(inode);
    CHECK(!(inode->flags & (INODE_LINKED | INODE_ROPE | INODE_EXPIRES)) || ext);
    if (inode_is_dir(inode)) {
        uint32_t subdirs = verify_dir(tree, inode);
        CHECK(ext->nlink == (ext->links || inode->id == ROOT_ID ? 2 + subdirs : 0));
    }
    if (inode->flags & INODE_EXPIRES) {
        const struct expiry_heap *heap = inode_is_dir(inode) ? &tree->expiry.dirs : &tree->expiry.files;
        CHECK(ext->expiry_index < heap->count);
        CHECK(heap->entries[ext->expiry_index].id == inode->id);
        CHECK(heap->entries[ext->expiry_index].expires_ns == ext->expires_ns);
    }
}

static void verify_heap(const struct expiry_heap *heap)
{
    for (size_t i = 1; i < heap->count; i++)
        CHECK(heap->entries[(i - 1) / 2].expires_ns <= heap->entries[i].expires_ns);
}

void tree_verify(const struct tree *tree)
{
    uint64_t count = 0, expiring = 0, expiring_dirs = 0, names = 0, entries = 0;
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        const struct tree_slot *in = &tree->slots[slot];
        uint64_t sequence;
        struct inode *inode;
        for (uint64_t from = 0; (inode = tree_next(tree, slot, from, &sequence)); from = sequence + 1) {
            CHECK(inode->id == id_make(slot, sequence));
            CHECK(sequence < in->next_sequence);
            verify_inode(tree, inode);
            names += verify_names(inode);
            entries += inode_is_dir(inode) ? dir_count(inode_dir(inode)) : 0;
            expiring += (inode->flags & INODE_EXPIRES) != 0;
            expiring_dirs += inode->flags & INODE_EXPIRES && inode_is_dir(inode);
            count++;
        }
    }
    CHECK(count == tree->inode_count);
    CHECK(names == entries);
    CHECK(expiring == expiry_count(&tree->expiry));
    CHECK(expiring_dirs == tree->expiry.dirs.count);
    verify_heap(&tree->expiry.files);
    verify_heap(&tree->expiry.dirs);
}
