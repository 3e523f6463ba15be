/* The sweep makes passes over tree->empty_transient. The first pass that finds a directory marks its entry, and the
 * next pass removes the directory. Between two passes every mount reports its open directories. A directory that gets
 * an entry leaves the index, and so loses the mark.
 */
#include "kvcore/store/exec/transient_dirs.h"

#include "kvcore/containers/dir.h"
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

/* Returns the number of directories that were removed. */
static size_t visit(struct exec *exec, uint64_t id, bool is_marked, size_t max)
{
    struct tree *tree = exec->tree;
    struct inode *dir = tree_find(tree, id);
    if (is_permanent(exec, dir))
        radix_remove(&tree->empty_transient, &tree->mem, id);
    else if (!is_marked)
        (void)radix_set(&tree->empty_transient, &tree->mem, id, exec->store);
    else if (tree_inode_slot(tree, dir) >= 0) /* otherwise it is being reaped or imported */
        return remove_chain(exec, dir, max);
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
