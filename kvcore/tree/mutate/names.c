#include "kvcore/tree/mutate/names.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_limit.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"
#include "kvcore/tree/id_map.h"
#include "kvcore/tree/mutate/value.h"

/* An allocated dentry that is not in a directory yet: either a struct inode_link, or embedded in a copy of the
 * inode. */
struct staged_dentry {
    struct inode *copy; /* NULL for a link */
    struct dentry *dentry;
};

static int stage_dentry(struct tree *tree, struct inode *inode, struct inode *dir, struct bytes name, int64_t ctime_ns,
                        struct staged_dentry *ret)
{
    if (inode_is_dir(inode) && value_add_fields(tree, &inode, INODE_EXT) < 0)
        return -ENOMEM;
    if (inode_is_dir(inode) || !inode_embeds_name(inode)) {
        struct inode_link *link = inode_link_new(&tree->mem, inode, dir, name);
        if (!link)
            return -ENOMEM;
        *ret = (struct staged_dentry){NULL, &link->dentry};
        return 0;
    }
    /* A replacing set creates and renames its inode at the same time, and must not make the key larger. */
    struct inode *copy = inode_copy(inode, &tree->mem, dir, name, ctime_ns == inode->mtime_ns ? 0 : INODE_CTIME);
    if (!copy)
        return -ENOMEM;
    *ret = (struct staged_dentry){copy, &copy->dentry};
    return 0;
}

static void discard_staged(struct tree *tree, const struct staged_dentry *staged)
{
    mem_free(&tree->mem, staged->copy ? (void *)staged->copy : (void *)inode_link_of(staged->dentry));
}

static void push_link(struct inode *inode, struct inode_link *link)
{
    inode_link_insert(&inode_ext(inode)->links, link);
}

/* Switches the inode from its old dentry, already removed from its directory, to the staged one, already inserted.
 * Returns the inode's address. */
static struct inode *commit_staged(struct tree *tree, struct dentry *old, const struct staged_dentry *staged)
{
    struct inode *inode = dentry_inode(old);
    if (staged->copy) {
        value_update_indexes(tree, inode, staged->copy);
        mem_free(&tree->mem, inode);
        return staged->copy;
    }
    if (inode_is_dir(inode))
        dir_path_invalidate(tree);
    if (old->kind == DENTRY_LINK)
        inode_link_free(inode_link_of(old), &tree->mem);
    inode->dentry.dir = NULL;
    push_link(inode, inode_link_of(staged->dentry));
    return inode;
}

static int insert_dentry(struct tree *tree, struct inode *dir, struct dentry *dentry)
{
    int rc = dir_insert(inode_dir(dir), &tree->mem, dentry);
    if (rc < 0)
        return rc;
    if (!tree->has_entries)
        dir_policy_index_entry(tree, dir);
    dir_policy_unindex_transient(tree, dir);
    if (bytes_equal(dentry_name(dentry), bytes_of(RESP_VALUE_NAME)))
        dir_policy_index_transient(tree, dir);
    return 0;
}

static void remove_dentry(struct tree *tree, struct inode *dir, struct dentry *dentry)
{
    dir_remove(inode_dir(dir), &tree->mem, dentry);
    dir_policy_index_transient(tree, dir);
}

/* Updates the file counts and the nlink of a directory that gains or loses a name of `child`. An unlinked directory
 * keeps an nlink of 0. */
static void adjust_parent(struct tree *tree, struct inode *dir, const struct inode *child, int change)
{
    if (!inode_is_dir(child)) {
        struct file_counts counts = file_counts_of(child);
        counts.bytes -= file_counts_deferred(tree, child);
        file_counts_add(dir, counts, change);
        return;
    }
    if (dir_count(inode_dir(child))) {
        tree->has_entries |= dir != tree->root && dir_policy_may_be_entry(child); /* it may have left the top level */
        file_counts_flush(tree);
        file_counts_add(dir, file_counts_of(child), change);
    } else { /* this also moves the pending bytes out of `child` */
        file_counts_add_bytes(tree, dir, (uint64_t)change * file_counts_charge(child));
    }
    dir_limit_count(dir, change * inode_dir_part(child)->limits);
    if (inode_dir_part(dir)->nlink)
        inode_dir_part(dir)->nlink += (uint32_t)change;
}

static int insert_id(struct tree *tree, struct inode *inode)
{
    if (id_sequence(inode->id) < tree->slots[id_slot(inode->id)].next_sequence && tree_find(tree, inode->id))
        return -EEXIST;
    return id_map_set(tree, inode);
}

/* Counts a newly inserted inode, and marks its id as allocated. */
static void count_new(struct tree *tree, uint64_t id)
{
    struct tree_slot *slot = &tree->slots[id_slot(id)];
    if (id_sequence(id) >= slot->next_sequence)
        slot->next_sequence = id_sequence(id) + 1;
    tree->inode_count++;
}

int names_insert(struct tree *tree, struct inode *inode)
{
    struct inode *dir = inode->dentry.dir;
    int rc = insert_id(tree, inode);
    if (rc < 0)
        return rc;
    if (dir && (rc = insert_dentry(tree, dir, &inode->dentry)) < 0) {
        id_map_remove(tree, inode->id);
        return rc;
    }
    count_new(tree, inode->id);
    if (dir)
        adjust_parent(tree, dir, inode, 1);
    return 0;
}

/* Replaces the embedded dentry with a separate link, so that the inode can have several names. */
static int to_linked(struct tree *tree, struct inode **inode)
{
    if (!inode_embeds_name(*inode))
        return 0;
    int rc = value_add_fields(tree, inode, INODE_EXT);
    if (rc < 0)
        return rc;
    struct dentry *embedded = &(*inode)->dentry;
    struct inode_link *link = inode_link_new(&tree->mem, *inode, embedded->dir, dentry_name(embedded));
    if (!link)
        return -ENOMEM;
    dir_replace(inode_dir(embedded->dir), embedded, &link->dentry);
    embedded->dir = NULL;
    push_link(*inode, link);
    return 0;
}

int names_link(struct tree *tree, struct inode **inode, struct inode *dir, struct bytes name)
{
    int rc = to_linked(tree, inode);
    if (rc < 0)
        return rc;
    struct inode_link *link = inode_link_new(&tree->mem, *inode, dir, name);
    if (!link)
        return -ENOMEM;
    rc = insert_dentry(tree, dir, &link->dentry);
    if (rc < 0) {
        mem_free(&tree->mem, link);
        return rc;
    }
    push_link(*inode, link);
    adjust_parent(tree, dir, *inode, 1);
    inode_ext(*inode)->nlink++;
    inode_ext(*inode)->is_tmpfile = false;
    return 0;
}

static void free_inode(struct tree *tree, struct inode *inode)
{
    if (inode->flags & INODE_EXPIRES)
        expiry_index_remove(expiry_index_for(&tree->expiry, inode), &tree->mem, inode);
    if (inode_is_dir(inode)) {
        radix_remove(&tree->emptied, &tree->mem, inode->id);
        dir_policy_unindex_transient(tree, inode);
        dir_limit_remove(tree, inode);
    }
    if (tree->deferred_bytes.count)
        radix_remove(&tree->deferred_bytes, &tree->mem, inode->id);
    if (tree->pending_bytes.dir == inode)
        file_counts_flush(tree);
    if (tree->path->dir == inode)
        dir_path_invalidate(tree);
    CHECK(id_map_remove(tree, inode->id) == inode);
    inode_free(inode, &tree->mem);
    tree->inode_count--;
}

/* Adds the extension that holding the inode requires, so that removing `dentry` cannot fail afterwards. */
static int prepare_hold(struct tree *tree, struct dentry **dentry)
{
    struct inode *inode = dentry_inode(*dentry);
    if ((*dentry)->kind == DENTRY_LINK)
        return 0;
    int rc = value_add_fields(tree, &inode, INODE_EXT);
    *dentry = &inode->dentry;
    return rc;
}

/* Detaches from its inode a dentry that was already removed from its directory. After the last name the inode is freed
 * or, if held, stays unlinked and loses its TTL. */
static void drop_dentry(struct tree *tree, struct dentry *dentry, bool hold)
{
    struct inode *inode = dentry_inode(dentry);
    struct inode_ext *ext = inode_ext(inode);
    bool last = inode_is_dir(inode) || inode_nlink(inode) == 1;
    bool kept = hold || (ext && ext->holds); /* an O_TMPFILE inode may still have its initial hold */
    if (inode_is_dir(inode))
        dir_path_forget(tree, inode);
    if (dentry->kind == DENTRY_LINK)
        inode_link_free(inode_link_of(dentry), &tree->mem);
    if (!last) {
        ext->nlink--;
    } else if (kept) {
        expiry_set(tree, inode, INT64_MAX);
        inode->dentry.dir = NULL;
        ext->nlink = 0;
        if (inode_is_dir(inode))
            inode_dir_part(inode)->nlink = 0;
        ext->holds += hold;
    } else {
        free_inode(tree, inode);
    }
}

int names_remove(struct tree *tree, struct dentry *dentry, bool hold)
{
    int rc = hold ? prepare_hold(tree, &dentry) : 0;
    if (rc < 0)
        return rc;
    struct inode *dir = dentry->dir;
    adjust_parent(tree, dir, dentry_inode(dentry), -1);
    remove_dentry(tree, dir, dentry);
    drop_dentry(tree, dentry, hold);
    return 0;
}

int names_move(struct tree *tree, struct dentry *source, struct inode *to_dir, struct bytes to_name,
               struct dentry *target, bool hold, int64_t ctime_ns, struct inode **ret_inode)
{
    struct staged_dentry staged;
    struct inode *from_dir = source->dir;
    int rc = target && hold ? prepare_hold(tree, &target) : 0;
    if (rc == 0)
        rc = stage_dentry(tree, dentry_inode(source), to_dir, to_name, ctime_ns, &staged);
    if (rc < 0)
        return rc;
    if (target) {
        adjust_parent(tree, to_dir, dentry_inode(target), -1);
        dir_replace(inode_dir(to_dir), target, staged.dentry);
        drop_dentry(tree, target, hold);
    } else {
        rc = insert_dentry(tree, to_dir, staged.dentry);
        if (rc < 0) {
            discard_staged(tree, &staged);
            return rc;
        }
    }
    remove_dentry(tree, from_dir, source);
    adjust_parent(tree, from_dir, dentry_inode(source), -1);
    *ret_inode = commit_staged(tree, source, &staged);
    adjust_parent(tree, to_dir, *ret_inode, 1);
    return 0;
}

int names_exchange(struct tree *tree, struct dentry *a, struct dentry *b, int64_t ctime_ns)
{
    struct staged_dentry for_a, for_b; /* a's inode under b's name, and b's inode under a's name */
    struct inode *dir_a = a->dir, *dir_b = b->dir;
    int rc = stage_dentry(tree, dentry_inode(a), dir_b, dentry_name(b), ctime_ns, &for_a);
    if (rc < 0)
        return rc;
    rc = stage_dentry(tree, dentry_inode(b), dir_a, dentry_name(a), ctime_ns, &for_b);
    if (rc < 0) {
        discard_staged(tree, &for_a);
        return rc;
    }
    dir_replace(inode_dir(dir_b), b, for_a.dentry);
    dir_replace(inode_dir(dir_a), a, for_b.dentry);
    adjust_parent(tree, dir_a, dentry_inode(a), -1);
    adjust_parent(tree, dir_b, dentry_inode(b), -1);
    adjust_parent(tree, dir_b, commit_staged(tree, a, &for_a), 1);
    adjust_parent(tree, dir_a, commit_staged(tree, b, &for_b), 1);
    return 0;
}

void names_release(struct tree *tree, struct inode *inode)
{
    struct inode_ext *ext = inode_ext(inode);
    CHECK(ext && ext->holds > 0);
    if (--ext->holds == 0 && inode_nlink(inode) == 0)
        free_inode(tree, inode);
}
