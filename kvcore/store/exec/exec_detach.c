/* Removes directories together with their contents. This happens when a directory expires, when a large eviction unit
 * is evicted, and when a client removes or replaces a directory whose entries have all expired. A Redis flush does it
 * too, and the target of a slot migration repeats it for the source.
 *
 *   EFFECT_DETACH ──> unreachable by name ──> store_reap, a slice at a time: UNLINK, RMDIR, ... RELEASE
 *
 * One effect removes the directory's name, and with it every key below. No client ever sees a partly removed directory,
 * even after a crash. The memory is freed later, by the expiry timer or by a request that needs memory, with the same
 * effects as removing the entries one by one. A file that is open on a mount, or has another name elsewhere, therefore
 * survives.
 *
 * Until then the inodes are reachable only by id, so open files remain usable. In such a directory no name can be found
 * or created, and the listing is empty (exec_is_dir_removed).
 */
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/exec.h"

enum { REAP_RECORD_BYTES = 512 }; /* record size for one inode */

/* Makes the store hold the directory, and queues it for store_reap. */
static int add_detached(struct exec *exec, uint64_t id)
{
    int rc = exec_hold(exec, NULL, id);
    if (rc < 0)
        return rc;
    rc = radix_set(&exec->store->reaper.detached, &exec->tree->mem, id, exec->store);
    if (rc < 0)
        exec_drop_hold(exec, id);
    return rc;
}

static void remove_detached(struct exec *exec, uint64_t id)
{
    radix_remove(&exec->store->reaper.detached, &exec->tree->mem, id);
    exec_drop_hold(exec, id);
}

int exec_detach(struct exec *exec, struct inode *dir, uint32_t flags)
{
    uint64_t id = dir->id;
    int rc = add_detached(exec, id);
    if (rc < 0)
        return rc;
    rc = exec_remove_name(exec, inode_dir_dentry(dir), EFFECT_DETACH, flags);
    if (rc < 0)
        remove_detached(exec, id);
    return rc;
}

static bool is_removed(const struct exec *exec, const struct inode *dir)
{
    const struct dentry *dentry;
    if (!exec->store->reaper.detached.count && !exec->tree->expiry.dirs.count)
        return false;
    for (; (dentry = inode_dir_dentry(dir)); dir = dentry->dir)
        if (inode_has_expired(dir, exec->expiry_now_ns))
            return true;
    return dir->id != ROOT_ID;
}

bool exec_is_dir_removed(struct exec *exec, const struct inode *dir)
{
    bool removed = is_removed(exec, dir);
    if (removed)
        exec_record_read_all(exec); /* the cause may be a later write to an ancestor */
    return removed;
}

int64_t exec_expires_ns(const struct exec *exec, const struct inode *inode)
{
    int64_t expires_ns = inode_expires_ns(inode);
    const struct dentry *dentry = inode_first_dentry(inode);
    for (; exec->tree->expiry.dirs.count && dentry; dentry = inode_dir_dentry(dentry->dir))
        if (inode_expires_ns(dentry->dir) < expires_ns)
            expires_ns = inode_expires_ns(dentry->dir);
    return expires_ns > exec->expiry_now_ns ? expires_ns : INT64_MAX;
}

/* --- reaping --- */

/* Removes at most one name. At least one directory must be detached. Returns 1 if it has removed a name or released the
 * top directory, 0 if it has only moved up, or a negative error. The search starts at reaper.dir, the directory of the
 * previous removal. That cursor is an id, so it stays safe if store_expire removes names there. */
static int reap_one(struct exec *exec)
{
    struct store *store = exec->store;
    uint64_t id;
    struct dentry *first;
    struct inode *dir = store->reaper.dir ? tree_find(exec->tree, store->reaper.dir) : NULL;
    if (!dir && radix_next(&store->reaper.detached, 0, &id))
        dir = tree_find(exec->tree, id);

    /* Descend to a file or an empty directory, because RMDIR cannot remove a directory with entries. */
    while ((first = dir_next(inode_dir(dir), NULL))) {
        struct inode *inode = dentry_inode(first);
        store->reaper.dir = dir->id;
        if (!inode_is_dir(inode) || dir_count(inode_dir(inode)) == 0) {
            bool is_last_name = inode_is_dir(inode) || inode_nlink(inode) == 1;
            bool expired = inode_has_expired(inode, exec->expiry_now_ns) && is_last_name;
            int rc = exec_remove_name(exec, first, inode_is_dir(inode) ? EFFECT_RMDIR : EFFECT_UNLINK, 0);
            store->stats.expired += rc == 0 && expired;
            return rc < 0 ? rc : 1;
        }
        dir = inode;
    }

    /* The directory is empty, so the next call removes it from its parent. The top has no name, and is released. */
    const struct dentry *up = inode_dir_dentry(dir);
    store->reaper.dir = up ? up->dir->id : 0;
    if (!up)
        remove_detached(exec, dir->id);
    return !up;
}

/* Returns whether too many in-use queries are outstanding. Each removed inode adds one (inuse_queries.h). */
static bool has_query_backlog(const struct store *store)
{
    return store->coherence && store->coherence->inuse_queries.bytes >= INUSE_PENDING_BYTES_MAX / 2;
}

/* A file in a cross-shard rename must keep its name, even in a removed directory. */
static bool blocks_rename(const struct store *store)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    for (uint32_t i = 0; i < ownership->intent_count; i++) {
        const struct inode *inode = tree_find(store->state.tree, ownership->intents[i].id);
        if (inode && inode_nlink(inode) && tree_inode_slot(store->state.tree, inode) < 0)
            return true;
    }
    return false;
}

size_t store_reap(struct store *store, size_t max)
{
    if (!store->reaper.detached.count || blocks_rename(store) || !store_has_log_space(store, max * REAP_RECORD_BYTES))
        return 0;
    struct exec exec = exec_begin_internal(store);
    size_t removed = 0;
    while (removed < max && store->reaper.detached.count && !has_query_backlog(store)) {
        int rc = reap_one(&exec);
        if (rc < 0)
            break;
        removed += (size_t)rc;
    }
    exec_end(&exec);
    return removed;
}

/* --- directories left half removed by an earlier run --- */

/* Resumes reaping a directory that an earlier run had detached, even if a session has reclaimed it. Returns false if
 * the inode is not such a directory. */
static bool resume_detached(struct exec *exec, const struct inode *inode)
{
    return inode_is_dir(inode) && inode->id != ROOT_ID && !inode_dir_dentry(inode) && dir_count(inode_dir(inode)) &&
           !radix_find(&exec->store->reaper.detached, inode->id) && add_detached(exec, inode->id) == 0;
}

bool store_release_orphans(struct store *store, size_t max, size_t *released)
{
    struct exec exec = exec_begin_internal(store);
    struct store_reaper *reaper = &store->reaper;
    max -= exec_release_held(&exec, &store->grace_holds, max);
    for (; max > 0 && reaper->orphan_slot < SLOTS; reaper->orphan_slot++, reaper->orphan_sequence = 0) {
        uint64_t *at = &reaper->orphan_sequence;
        struct inode *inode;
        for (; max > 0 && (inode = tree_next(store->state.tree, reaper->orphan_slot, *at, at)); (*at)++, max--) {
            if (resume_detached(&exec, inode) || !exec_is_orphan(&exec, inode))
                continue;
            exec_release(&exec, inode->id);
            (*released)++;
        }
        if (max == 0)
            break;
    }
    exec_end(&exec);
    bool has_more = reaper->orphan_slot < SLOTS;
    if (!has_more)
        reaper->orphan_slot = 0;
    return has_more;
}
