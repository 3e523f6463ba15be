#include "kvcore/tree/expiry.h"

#include "kvcore/tree/tree.h"

int expiry_set(struct tree *tree, struct inode *inode, int64_t expires_ns)
{
    struct expiry_index *index = expiry_index_for(&tree->expiry, inode);
    bool is_indexed = inode_expires_ns(inode) != INT64_MAX;
    if (is_indexed && expires_ns != INT64_MAX)
        return expiry_index_update(index, &tree->mem, inode, expires_ns);
    if (is_indexed)
        expiry_index_remove(index, &tree->mem, inode);
    inode_set_expires(inode, expires_ns);
    int rc = expires_ns == INT64_MAX ? 0 : expiry_index_insert(index, &tree->mem, inode);
    if (rc < 0)
        inode_set_expires(inode, INT64_MAX);
    return rc;
}

static int64_t next_ns(const struct expiry_index *index)
{
    return index->first ? inode_expires_ns(index->first) : INT64_MAX;
}

static const struct expiry_index *earlier_index(const struct expiry *expiry)
{
    return next_ns(&expiry->dirs) < next_ns(&expiry->files) ? &expiry->dirs : &expiry->files;
}

int64_t expiry_next_ns(const struct expiry *expiry) { return next_ns(earlier_index(expiry)); }

uint64_t expiry_due(const struct tree *tree, int64_t now_ns)
{
    const struct inode *first = earlier_index(&tree->expiry)->first;
    return first && inode_has_expired(first, now_ns) ? first->id : 0;
}

/* Iterates over the expired inodes of one index. */
struct due_cursor {
    const struct expiry_index *index;
    int64_t now_ns;
    struct expiry_key next_leaf;
    struct inode *const *inodes; /* the rest of the current leaf */
    size_t left;
};

static struct due_cursor due_begin(const struct expiry_index *index, int64_t now_ns)
{
    return (struct due_cursor){.index = index, .now_ns = now_ns, .next_leaf = EXPIRY_START};
}

static const struct inode *due_next(struct due_cursor *cursor)
{
    for (;;) {
        while (cursor->left) {
            const struct inode *inode = *cursor->inodes++;
            cursor->left--;
            if (inode_has_expired(inode, cursor->now_ns))
                return inode;
        }
        if (cursor->next_leaf.expires_ns > cursor->now_ns || cursor->next_leaf.expires_ns == INT64_MAX)
            return NULL;
        cursor->inodes = expiry_index_next_leaf(cursor->index, &cursor->next_leaf, &cursor->left);
    }
}

uint64_t expiry_due_matching(const struct tree *tree, int64_t now_ns, bool (*can_remove)(const void *user, uint64_t id),
                             const void *user, size_t max)
{
    uint64_t id = expiry_due(tree, now_ns);
    if (!id || can_remove(user, id))
        return id;
    struct due_cursor dirs = due_begin(&tree->expiry.dirs, now_ns), files = due_begin(&tree->expiry.files, now_ns);
    for (const struct inode *inode; max > 0 && ((inode = due_next(&dirs)) || (inode = due_next(&files))); max--)
        if (can_remove(user, inode->id))
            return inode->id;
    return 0;
}

uint32_t expiry_due_subdirs(const struct tree *tree, const struct inode *dir, int64_t now_ns, size_t *steps)
{
    enum { SMALL_DIR_ENTRIES = 16 };
    uint32_t due = 0;
    if (next_ns(&tree->expiry.dirs) > now_ns || inode_nlink(dir) == 2)
        return 0;
    if (dir_count(inode_dir(dir)) <= SMALL_DIR_ENTRIES) {
        for (const struct dentry *name = NULL; (name = dir_next(inode_dir(dir), name));)
            due += inode_is_dir(dentry_inode(name)) && inode_has_expired(dentry_inode(name), now_ns);
        return due;
    }
    struct due_cursor cursor = due_begin(&tree->expiry.dirs, now_ns);
    for (const struct inode *expired; *steps > 0 && (expired = due_next(&cursor)); (*steps)--)
        due += inode_dir_dentry(expired)->dir == dir;
    return due;
}
