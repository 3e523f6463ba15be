#include "kvcore/store/exec/victim.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec/chooser.h"
#include "kvcore/tree/file_counts.h"

enum {
    APPLICATION_DIRS_MAX = 64, /* see keeps_unused_dirs */
    UNIT_NAMES_MAX = 4096,     /* a larger unit is detached with one effect, and store_reap frees it later */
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

/* Dissolves the tools' caches above the names that victim_remove would remove. Returns false if one of those caches has
 * become a package, so that the victim must stay. */
static bool dissolve_above(struct store *store, const struct inode *victim, const struct dentry *name)
{
    if (name)
        return entries_dissolve_above(store, name->dir);

    for (const struct dentry *link = inode_first_dentry(victim); link; link = inode_next_dentry(link))
        if (!entries_dissolve_above(store, link->dir))
            return false;
    return true;
}

enum removal {
    REMOVE_LINK,      /* one name of a file, whose other names may be outside the limit */
    REMOVE_SUBTREE,   /* a small directory, name by name */
    REMOVE_USED_DIRS, /* only the used children of a directory; see keeps_unused_dirs */
    REMOVE_INODE,     /* a file with all its names, or a large directory, which is detached */
};

static enum removal choose_removal(const struct store *store, const struct inode *victim, const struct dentry *name,
                                   uint64_t name_count)
{
    if (!inode_is_dir(victim))
        return name ? REMOVE_LINK : REMOVE_INODE;
    if (keeps_unused_dirs(store, victim))
        return REMOVE_USED_DIRS;
    return name_count <= UNIT_NAMES_MAX ? REMOVE_SUBTREE : REMOVE_INODE;
}

/* These statistics describe eviction for maxmemory, so the victim of a directory's limit does not count. */
static void record_victim(struct store *store, const struct inode *victim, uint64_t name_count)
{
    const struct tree *tree = store->state.tree;
    if (store->eviction.current_limit)
        return;

    ghosts_add(&store->ghosts, tree, victim, name_count);
    lrulfu_record_turnover(&store->evict.lrulfu, tree, file_counts_subtree_bytes(tree, victim), store_capacity(store));
}

/* Returns whether the parent is incomplete without the victim. It loses nothing with an empty directory that eviction,
 * expiry or a key operation has left behind. */
static bool damages_parent(const struct inode *victim, uint64_t name_count)
{
    if (!inode_is_dir(victim) || name_count > 1)
        return true;
    return !(dir_policy_flags(victim) & (DIR_EMPTIED | DIR_IMPLICIT));
}

int victim_remove(struct store *store, struct inode *victim, const struct dentry *name)
{
    if (!dissolve_above(store, victim, name))
        return 0;

    /* Decide everything first, because the removal frees the victim. */
    struct inode *parent = (name ? name : inode_first_dentry(victim))->dir;
    bool is_dir = inode_is_dir(victim);
    uint64_t name_count = name && !is_dir ? 1 : count_names(victim);
    bool detaches = is_dir && name_count > UNIT_NAMES_MAX;
    bool may_empty_parent = dir_count(inode_dir(parent)) <= name_count;
    bool was_parent_cached = may_empty_parent && chooser_is_cached(store, parent);
    enum removal removal = choose_removal(store, victim, name, name_count);

    /* A detached directory takes one name in the record, whatever its size. */
    uint64_t logged_names = name_count;
    if (detaches)
        logged_names = removal == REMOVE_USED_DIRS ? dir_count(inode_dir(victim)) : 1;
    if (!store_has_log_space(store, logged_names * VICTIM_RECORD_BYTES))
        return -EDQUOT;

    record_victim(store, victim, name_count);

    struct exec exec;
    exec_init(&exec, store, NULL, NULL, NULL);
    exec_set_time(&exec);
    if (is_dir)
        entries_record_lost(&exec, victim);

    /* The flags share the removal's record, so that no crash leaves an incomplete directory that can be published. */
    if (damages_parent(victim, name_count))
        entries_mark_incomplete(&exec, parent);
    for (const struct dentry *link = name ? NULL : inode_next_dentry(inode_first_dentry(victim)); link;
         link = inode_next_dentry(link))
        entries_mark_incomplete(&exec, link->dir);

    int rc = 0;
    switch (removal) {
    case REMOVE_LINK:
        rc = exec_remove_name(&exec, name, EFFECT_UNLINK, EFFECT_EVICTED);
        store->stats.evicted += rc == 0;
        exec_flag_if_emptied(&exec, parent);
        break;
    case REMOVE_SUBTREE:
        rc = remove_subtree(&exec, victim);
        exec_flag_if_emptied(&exec, parent);
        break;
    case REMOVE_USED_DIRS:
        entries_mark_incomplete(&exec, victim);
        rc = remove_used_dirs(&exec, victim, detaches);
        break;
    case REMOVE_INODE:
        rc = drop(&exec, victim);
        break;
    }
    exec_end(&exec);

    if (dir_count(inode_dir(parent)) == 0)
        evict_record_emptied(&store->evict, parent, was_parent_cached);
    return rc < 0 ? -ENOSPC : 0;
}

/* --- files whose contents are lost --- */

/* Returns the unit or entry that contains the name, or NULL. A tool's whole cache is no entry. */
static struct inode *find_container(const struct store *store, const struct dentry *name)
{
    const struct tree *tree = store->state.tree;
    const struct inode *found = NULL;
    enum evict_scope scope = dir_policy_name_scope(tree, name, &found);
    while (scope == SCOPE_DEFAULT && (found = dir_policy_entry(tree, name))) {
        entries_classify(store, found);
        if (!dir_layout_is_cache(found))
            break;
    }
    return found && inode_is_dir(found) ? tree_find(tree, found->id) : NULL;
}

/* After an eviction, a second host could lock a new file with the name of a locked one. */
static bool has_exempt_member(const struct store *store, const struct inode *dir)
{
    for (const struct dentry *name = inode_dir_dentry(dir); name; name = tree_next_in_subtree(dir, name)) {
        const struct inode *inode = dentry_inode(name);
        if (locks_has(&store->locks, inode->id) || (inode_is_dir(inode) && dir_policy_has_setting(inode)))
            return true;
    }
    return false;
}

bool victim_remove_lost(struct store *store, uint64_t id)
{
    const struct tree *tree = store->state.tree;
    const struct inode *unit;

    /* After a restart, locks are unknown until their holders reconnect. */
    if (sessions_may_reclaim_any(&store->state.sessions))
        return false;

    /* Each name may be in another entry. */
    for (struct inode *file; (file = tree_find(tree, id)) && inode_nlink(file);) {
        if (locks_has(&store->locks, id) || dir_policy_scope(tree, file, &unit) == SCOPE_NEVER)
            return false;

        const struct dentry *name = inode_first_dentry(file);
        struct inode *container = find_container(store, name);
        if (container && has_exempt_member(store, container))
            return false;

        /* A large directory is only detached, and the file keeps its name until that is reaped. */
        uint32_t nlink = inode_nlink(file);
        if (container && !inode_is_within(container, tree->root))
            return false;
        if (victim_remove(store, container ? container : file, container ? NULL : name) < 0)
            return false;

        /* victim_remove may succeed and leave the name in place. The loop would then never end. */
        if ((file = tree_find(tree, id)) && inode_nlink(file) == nlink)
            return false;
    }
    return true;
}
