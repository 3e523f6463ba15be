/* Directories that go with all their contents: because they have expired, are a large evicted unit, or because a client
 * removes or replaces a directory in which everything has expired.
 *
 *   EFFECT_DETACH ──> nobody finds it any more ──> store_reap, a slice at a time: UNLINK, RMDIR, ... RELEASE
 *
 * One effect removes the directory's name, and with it every key below, however many there are. So nobody ever sees
 * half of the directory, not even after a crash. Its memory is freed later, by the timer of expiry or by a request that
 * needs room, as if somebody removed its contents one by one. So a file that is open on a mount, or has another name
 * elsewhere, lives on.
 *
 * Meanwhile the nodes can be reached only by id. Open files can be used. But in such a directory no name is found, none
 * can be made, and its listing is empty (exec_is_gone).
 */
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/exec.h"

enum { REAP_RECORD_BYTES = 512 }; /* size of the record for one node */

/* Makes the store keep the directory, and take it apart later. */
static int adopt(struct exec *exec, uint64_t id)
{
    int rc = exec_hold(exec, NULL, id);
    if (rc < 0)
        return rc;
    rc = radix_set(&exec->store->detached, &exec->tree->mem, id, exec->store);
    if (rc < 0)
        exec_let_go(exec, id);
    return rc;
}

static void abandon(struct exec *exec, uint64_t id)
{
    radix_remove(&exec->store->detached, &exec->tree->mem, id);
    exec_let_go(exec, id);
}

int exec_detach(struct exec *exec, struct inode *dir, uint32_t flags)
{
    uint64_t id = dir->id;
    int rc = adopt(exec, id);
    if (rc < 0)
        return rc;
    rc = exec_remove_name(exec, inode_dir_dentry(dir), EFFECT_DETACH, flags);
    if (rc < 0)
        abandon(exec, id);
    return rc;
}

static bool is_gone(const struct exec *exec, const struct inode *dir)
{
    const struct dentry *dentry;
    if (!exec->store->detached.count && !exec->tree->expiry.dirs.count)
        return false;
    for (; (dentry = inode_dir_dentry(dir)); dir = dentry->dir)
        if (inode_has_expired(dir, exec->timeline_ns))
            return true;
    return dir->id != ROOT_ID;
}

bool exec_is_gone(struct exec *exec, const struct inode *dir)
{
    bool gone = is_gone(exec, dir);
    if (gone)
        exec_saw_all(exec); /* what has ended it may be a later change of a directory above */
    return gone;
}

int64_t exec_expires_ns(const struct exec *exec, const struct inode *inode)
{
    int64_t expires_ns = inode_expires_ns(inode);
    const struct dentry *dentry = inode_first_dentry(inode);
    for (; exec->tree->expiry.dirs.count && dentry; dentry = inode_dir_dentry(dentry->dir))
        if (inode_expires_ns(dentry->dir) < expires_ns)
            expires_ns = inode_expires_ns(dentry->dir);
    return expires_ns > exec->timeline_ns ? expires_ns : INT64_MAX;
}

/* --- taking directories apart --- */

/* Removes one node, searching from the directory where the last one was removed. That directory's id is enough to
 * remember the way, since nothing else removes nodes there. Returns how many nodes were removed. */
static int reap_one(struct exec *exec)
{
    struct store *store = exec->store;
    uint64_t id;
    struct dentry *first;
    struct inode *dir = store->reaped_dir ? tree_find(exec->tree, store->reaped_dir) : NULL;
    if (!dir && radix_next(&store->detached, 0, &id))
        dir = tree_find(exec->tree, id);
    while (dir_list(inode_dir(dir), (struct bytes){0}, &first, 1)) {
        struct inode *inode = dentry_inode(first);
        store->reaped_dir = dir->id;
        if (!inode_is_dir(inode) || dir_count(inode_dir(inode)) == 0) {
            bool expired =
                inode_has_expired(inode, exec->timeline_ns) && (inode_is_dir(inode) || inode_nlink(inode) == 1);
            int rc = exec_remove_name(exec, first, inode_is_dir(inode) ? EFFECT_RMDIR : EFFECT_UNLINK, 0);
            store->expired += rc == 0 && expired;
            return rc < 0 ? rc : 1;
        }
        dir = inode;
    }
    const struct dentry *up = inode_dir_dentry(dir);
    store->reaped_dir = up ? up->dir->id : 0;
    if (!up)
        abandon(exec, dir->id);
    return !up;
}

/* Are there enough open questions? The mounts are asked about each removed node (inuse_queries.h). */
static bool is_crowded(const struct store *store)
{
    return store->coherence && store->coherence->inuse_queries.bytes >= FAREWELL_BYTES_MAX / 2;
}

/* A file on its way to another shard must keep its name, also in a directory that has gone. */
static bool holds_transfer(const struct store *store)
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
    if (!store->detached.count || holds_transfer(store) || !store_may_shrink(store, max * REAP_RECORD_BYTES))
        return 0;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    size_t removed = 0;
    while (removed < max && store->detached.count && !is_crowded(store)) {
        int rc = reap_one(&exec);
        if (rc < 0)
            break;
        removed += (size_t)rc;
    }
    exec_end(&exec);
    return removed;
}

/* --- directories that an earlier run left half removed --- */

/* Continues with a directory that an earlier run has begun to take apart, also if a session has claimed it. False: the
 * node is not such a directory. */
static bool adopt_again(struct exec *exec, const struct inode *inode)
{
    return inode_is_dir(inode) && inode->id != ROOT_ID && !inode_dir_dentry(inode) && dir_count(inode_dir(inode)) &&
           !radix_find(&exec->store->detached, inode->id) && adopt(exec, inode->id) == 0;
}

bool store_release_orphans(struct store *store, size_t max, size_t *released)
{
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    for (; max > 0 && store->searched_slot < SLOTS; store->searched_slot++, store->searched_sequence = 0) {
        uint64_t *at = &store->searched_sequence;
        struct inode *inode;
        for (; max > 0 && (inode = tree_next(store->state.tree, store->searched_slot, *at, at)); (*at)++, max--) {
            if (adopt_again(&exec, inode) || !exec_is_orphan(&exec, inode))
                continue;
            exec_release(&exec, inode->id);
            (*released)++;
        }
        if (max == 0)
            break;
    }
    exec_end(&exec);
    bool goes_on = store->searched_slot < SLOTS;
    if (!goes_on)
        store->searched_slot = 0;
    return goes_on;
}
