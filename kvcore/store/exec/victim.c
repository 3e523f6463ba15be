#include "kvcore/store/exec/victim.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec/chooser.h"
#include "kvcore/tree/file_counts.h"

enum {
    APPLICATION_DIRS_MAX = 64, /* see keeps_unused_dirs */
    UNIT_NAMES_MAX = 4096,     /* a larger unit is detached, which makes every mount look up all names again */
    VICTIM_RECORD_BYTES = 3 * RECORD_NAME_BYTES, /* for each name: its removal, its last key, its directory's flags */
};

/* Counts a file's names, or the names below a directory. Stops above UNIT_NAMES_MAX. */
static uint64_t count_names(const struct inode *victim)
{
    uint64_t count = 0;
    if (!inode_is_dir(victim))
        return inode_nlink(victim);
    for (const struct dentry *name = inode_dir_dentry(victim); name && count <= UNIT_NAMES_MAX; count++)
        name = tree_next_in_subtree(victim, name);
    return count;
}

/* Removes a directory and its contents, deepest names first. */
static int remove_subtree(struct exec *exec, const struct inode *top)
{
    const struct inode *dir = top, *end = inode_dir_dentry(top)->dir;
    int rc = 0;
    while (rc == 0 && dir != end) {
        struct dentry *name = dir_next(inode_dir(dir), NULL);
        bool has_entry = name;
        if (has_entry && inode_is_dir(dentry_inode(name))) {
            dir = dentry_inode(name);
            continue;
        }
        name = has_entry ? name : inode_dir_dentry(dir);
        dir = name->dir;
        rc = exec_remove_name(exec, name, has_entry ? EFFECT_UNLINK : EFFECT_RMDIR, EFFECT_EVICTED);
        *(has_entry ? &exec->store->stats.evicted : &exec->store->stats.evicted_dirs) += rc == 0;
    }
    return rc;
}

/* Removes a file with all its names, or detaches a directory. */
static int drop(struct exec *exec, struct inode *inode)
{
    uint64_t *count = inode_is_dir(inode) ? &exec->store->stats.evicted_dirs : &exec->store->stats.evicted;
    int rc = exec_drop(exec, inode, EFFECT_EVICTED);
    *count += rc == 0;
    return rc;
}

/* Returns whether the directory has no files, and not because eviction has removed them. */
static bool is_unused_dir(const struct inode *inode)
{
    if (inode_dir_part(inode)->below.files)
        return false;
    while (inode_is_dir(inode) && dir_count(inode_dir(inode)))
        inode = dentry_inode(dir_next(inode_dir(inode), NULL));
    return inode_is_dir(inode) && !(dir_policy_flags(inode) & (DIR_EMPTIED | DIR_IMPLICIT));
}

/* Returns whether the victim is an entry that must leave its unused children in place, such as an application's `logs`
 * beside its `cache`. A package with an empty directory, such as a venv, normally has a file at its top. */
static bool keeps_unused_dirs(const struct store *store, const struct inode *victim)
{
    const struct dir *children = inode_dir(victim);
    if (dir_policy_flags(victim) & DIR_PUBLISHED)
        return false;
    if (dir_policy_is_below_evict(store->state.tree, victim))
        return false; /* the operator has declared it a unit or a package */
    if (dir_count(children) > APPLICATION_DIRS_MAX || dir_count(children) != inode_nlink(victim) - 2)
        return false;
    for (const struct dentry *name = NULL; (name = dir_next(children, name));)
        if (is_unused_dir(dentry_inode(name)))
            return true;
    return false;
}

static int remove_used_dirs(struct exec *exec, const struct inode *entry, bool detaches)
{
    struct inode *used[APPLICATION_DIRS_MAX];
    size_t count = 0;
    int rc = 0;
    for (const struct dentry *name = NULL; (name = dir_next(inode_dir(entry), name));)
        if (!is_unused_dir(dentry_inode(name)))
            used[count++] = dentry_inode(name);
    for (size_t i = 0; rc == 0 && i < count; i++)
        rc = detaches ? drop(exec, used[i]) : remove_subtree(exec, used[i]);
    return rc;
}

int victim_remove(struct store *store, struct inode *victim, const struct dentry *name)
{
    for (const struct dentry *link = name ? name : inode_first_dentry(victim); link;
         link = name ? NULL : inode_next_dentry(link))
        if (!entries_dissolve_above(store, link->dir))
            return 0;

    struct inode *parent = (name ? name : inode_first_dentry(victim))->dir;
    uint64_t names = name && !inode_is_dir(victim) ? 1 : count_names(victim);
    bool is_dir = inode_is_dir(victim),
         was_cached = dir_count(inode_dir(parent)) <= names && chooser_is_cached(store, parent);
    bool keeps_dirs = is_dir && keeps_unused_dirs(store, victim);
    uint64_t detached = keeps_dirs ? dir_count(inode_dir(victim)) : 1;
    if (!store_has_log_space(store, (is_dir && names > UNIT_NAMES_MAX ? detached : names) * VICTIM_RECORD_BYTES))
        return -EDQUOT;
    if (!store->eviction.current_limit) {
        const struct tree *tree = store->state.tree;
        ghosts_add(&store->ghosts, tree, victim, names);
        lrulfu_record_turnover(&store->evict.lrulfu, tree, file_counts_subtree_bytes(tree, victim),
                               store->options.memory_bytes_max);
    }
    struct exec exec;
    exec_init(&exec, store, NULL, NULL, NULL);
    exec_set_time(&exec);
    if (is_dir)
        entries_record_lost(&exec, victim);
    if (!is_dir || names > 1 || !(dir_policy_flags(victim) & (DIR_EMPTIED | DIR_IMPLICIT)))
        entries_mark_incomplete(&exec, parent);
    for (const struct dentry *link = name ? NULL : inode_next_dentry(inode_first_dentry(victim)); link;
         link = inode_next_dentry(link))
        entries_mark_incomplete(&exec, link->dir);
    int rc;
    if (keeps_dirs) {
        entries_mark_incomplete(&exec, victim);
        rc = remove_used_dirs(&exec, victim, names > UNIT_NAMES_MAX);
    } else if (is_dir && names <= UNIT_NAMES_MAX) {
        rc = remove_subtree(&exec, victim);
        exec_flag_if_emptied(&exec, parent);
    } else if (name && !is_dir) {
        rc = exec_remove_name(&exec, name, EFFECT_UNLINK, EFFECT_EVICTED);
        store->stats.evicted += rc == 0;
        exec_flag_if_emptied(&exec, parent);
    } else {
        rc = drop(&exec, victim);
    }
    exec_end(&exec);
    if (dir_count(inode_dir(parent)) == 0)
        evict_record_emptied(&store->evict, parent, was_cached);
    return rc < 0 ? -ENOSPC : 0;
}
