/* The sweep makes passes over tree->empty_transient. The first pass that finds a directory marks its entry, and the
 * next pass removes the directory. Between two passes every mount reports its open directories. A directory that gets
 * an entry leaves the index, and so loses the mark.
 */
#include "kvcore/store/exec/transient_dirs.h"

#include "kvcore/containers/dir.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/store/exec/temporary_name.h"
#include "kvcore/tree/dir_policy.h"

enum {
    PASS_INTERVAL_MS = 500,
    REPORT_TIMEOUT_MS = 10000, /* after this, the previous report of an unresponsive mount applies */
};

static bool is_permanent(struct exec *exec, const struct inode *dir)
{
    return !(dir_policy_flags(dir) & DIR_TRANSIENT) || !inode_dir_dentry(dir) || dir_policy_has_setting(dir) ||
           store_is_pinned(exec->store, dir);
}

static bool is_in_use(const struct store *store, const struct inode *dir)
{
    return locks_has(&store->locks, dir->id) || open_inodes_has(store, dir->id) || !store_may_remove(store, dir);
}

/* Removes the directory if possible, and then each ancestor that this empties, up to `max` in all. Returns their
 * number. */
static size_t remove_chain(struct exec *exec, struct inode *dir, size_t max)
{
    struct session *session = exec->session;
    size_t removed = 0;
    exec->session = NULL; /* as in exec_drop */
    while (removed < max && !dir_count(inode_dir(dir)) && !is_permanent(exec, dir) && !is_in_use(exec->store, dir)) {
        const struct dentry *name = inode_dir_dentry(dir);
        dir = name->dir;
        if (exec_remove_name(exec, name, EFFECT_RMDIR, 0) < 0)
            break;
        removed++;
        exec_forget_lookups(exec);
    }
    exec->session = session;
    return removed;
}

void transient_dirs_prune(struct exec *exec, struct inode *dir)
{
    enum { CHAIN_MAX = 8 }; /* fits in the log space that the key was admitted with; the sweep removes the rest */
    const struct store *store = exec->store;
    if (LIST_EMPTY(&store->open_inodes.reports) && !store->holder &&
        !(store->coherence && store->coherence->inuse_queries.client_count))
        remove_chain(exec, dir, CHAIN_MAX);
}

void transient_dirs_keep_if_emptied(struct exec *exec, uint64_t dir_id)
{
    struct inode *dir = tree_find(exec->tree, dir_id);
    size_t count = dir ? dir_count(inode_dir(dir)) : SIZE_MAX;
    if (count == 0 || (count == 1 && tree_lookup(dir, bytes_of(RESP_VALUE_NAME))))
        (void)exec_make_permanent(exec, dir);
}

/* Returns whether a user has a permission below the path, but could not turn a file there into a directory again. */
static bool is_needed_by_user(const struct users *users, struct bytes path)
{
    struct bytes name;
    bool is_wildcard;
    for (size_t i = 0; i < users_count(users); i++) {
        const struct permissions *permissions = &users_at(users, i)->permissions;
        for (size_t j = 0; j < permissions->count; j++)
            if (grant_is_below(&permissions->grants[j], path, &name, &is_wildcard) &&
                permissions_for_key(permissions, path) < PERM_WRITE)
                return true;
    }
    return false;
}

/* Returns whether the directory's entry "@value" would be the same Redis key in the directory's place. */
static bool can_collapse(const struct exec *exec, const struct inode *dir, const struct inode *value)
{
    char text[KEY_BYTES_MAX], space[KEY_BYTES_MAX];
    struct bytes key;
    unsigned database;
    int len = tree_key_of(dir, text);
    if (len < 0 || !inode_is_file(value) || dir->flags & INODE_EXPIRES ||
        bytes_equal(dentry_name(inode_dir_dentry(dir)), bytes_of(RESP_VALUE_NAME)))
        return false;
    struct bytes path = bytes_make(text, (size_t)len);
    return resp_path_to_key(path, space, &database, &key) && !is_needed_by_user(exec->store->users, path);
}

/* Replaces the directory with its only entry, and returns the number of effects:
 *
 *   rename a/@value -> @moving-N      rmdir a      rename @moving-N -> a */
static size_t collapse(struct exec *exec, const struct inode *dir)
{
    char space[TEMPORARY_NAME_BYTES], copy[NAME_BYTES_MAX];
    const struct dentry *dentry = inode_dir_dentry(dir);
    uint64_t id = dir->id, parent = dentry->dir->id;
    struct bytes name = bytes_make(memcpy(copy, dentry->name, dentry->name_len), dentry->name_len);
    struct bytes temporary = temporary_name_choose(exec, dentry->dir, name, space);
    if (temporary_name_move(exec, id, bytes_of(RESP_VALUE_NAME), parent, temporary) < 0)
        return 0;
    if (exec_remove_name(exec, dentry, EFFECT_RMDIR, 0) < 0) {
        (void)temporary_name_move(exec, parent, temporary, id, bytes_of(RESP_VALUE_NAME));
        return 2;
    }
    (void)temporary_name_move(exec, parent, temporary, parent, name);
    return 3;
}

/* Returns the number of effects. */
static size_t visit(struct exec *exec, uint64_t id, bool is_marked, size_t max)
{
    struct tree *tree = exec->tree;
    struct inode *dir = tree_find(tree, id);
    const struct inode *value = tree_lookup(dir, bytes_of(RESP_VALUE_NAME));
    if (is_permanent(exec, dir))
        radix_remove(&tree->empty_transient, &tree->mem, id);
    else if (!is_marked)
        (void)radix_set(&tree->empty_transient, &tree->mem, id, exec->store);
    else if (tree_inode_slot(tree, dir) < 0) /* it is being reaped or imported */
        return 0;
    else if (!value)
        return remove_chain(exec, dir, max);
    else if (!can_collapse(exec, dir, value))
        radix_remove(&tree->empty_transient, &tree->mem, id);
    else if (!is_in_use(exec->store, dir) && store_may_remove(exec->store, value))
        return collapse(exec, dir);
    return 0;
}

/* Returns whether a pass may start or continue. Queries the mounts while it is waiting for them. */
static bool is_pass_due(struct store *store)
{
    int64_t ended_ms = store->reaper.transient_pass_ms, waited_ms = clock_mono_ms(store->options.clock) - ended_ms;
    if (waited_ms >= REPORT_TIMEOUT_MS || open_inodes_are_newer(store, ended_ms))
        return waited_ms >= PASS_INTERVAL_MS;
    open_inodes_query(store);
    return false;
}

size_t transient_dirs_sweep(struct store *store, size_t max)
{
    struct store_reaper *reaper = &store->reaper;
    const struct radix *index = &store->state.tree->empty_transient;
    dir_policy_flush_transient(store->state.tree);
    if (!index->count || !is_pass_due(store) || !store_has_log_space(store, 2 * max * RECORD_NAME_BYTES))
        return 0;
    struct exec exec = exec_begin_internal(store);
    size_t steps = 0;
    uint64_t id;
    const void *mark;
    for (; steps < max && (mark = radix_next(index, reaper->next_transient, &id)); reaper->next_transient = id + 1)
        steps += 1 + visit(&exec, id, mark == store, max - steps);
    exec_end(&exec);
    if (steps >= max)
        return steps;
    reaper->next_transient = 0;
    reaper->transient_pass_ms = clock_mono_ms(store->options.clock);
    return steps;
}
