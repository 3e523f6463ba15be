/* The purge scans the root once, by cookie, and removes each unowned subtree bottom-up. No request can reach these
 * inodes, so nothing else changes them. Progress is kept only in memory, so a new primary starts over.
 */
#include "kvcore/store/migrate/purge.h"

#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/migrate/lock_handoff.h"

enum { PAGE = 64, PURGE_RECORD_BYTES = 512 };

int exec_discard_inode(struct exec *exec, uint64_t id, const struct dentry *dentry, uint32_t flags)
{
    char name[NAME_BYTES_MAX];
    const struct inode *inode = tree_find(exec->tree, id);
    struct effect effect = exec_effect(exec, inode_is_dir(inode) ? EFFECT_RMDIR : EFFECT_UNLINK);
    if (dentry) { /* the sinks read the name after the dentry is freed */
        effect.flags = flags;
        effect.dir = dentry->dir->id;
        effect.name = bytes_make(memcpy(name, dentry->name, dentry->name_len), dentry->name_len);
    }
    lock_handoff_drop_locks(exec->store, id);
    exec_release(exec, id);
    return dentry ? exec_apply(exec, &effect) : 0;
}

static bool is_unowned(const struct slot_ownership *ownership, const struct dentry *dentry)
{
    unsigned slot = key_slot(dentry_name(dentry));
    bool is_importing = ownership->stage == STAGE_IMPORTING || ownership->stage == STAGE_IMPORTED;
    return !slot_set_has(&ownership->owned, slot) &&
           !(is_importing && slot_set_has(&ownership->migration->slots, slot));
}

/* Removes the entry, or descends into it if it is a non-empty directory. */
static int remove_or_enter(struct exec *exec, const struct dentry *dentry)
{
    const struct inode *inode = dentry_inode(dentry);
    if (!inode_is_dir(inode) || dir_count(inode_dir(inode)) == 0)
        return exec_discard_inode(exec, inode->id, dentry, EFFECT_MIGRATING | EFFECT_QUIET);
    exec->store->runtime.purge_dir = inode->id;
    return 0;
}

static int purge_root(struct exec *exec)
{
    struct shard_runtime *runtime = &exec->store->runtime;
    struct dir_scan_entry found[PAGE];
    size_t count = dir_scan(inode_dir(exec->tree->root), runtime->purge_cookie, found, PAGE);
    runtime->is_purged = count == 0;
    for (size_t i = 0; i < count; i++) {
        int rc =
            is_unowned(&exec->store->state.ownership, found[i].dentry) ? remove_or_enter(exec, found[i].dentry) : 0;
        if (rc < 0 || runtime->purge_dir)
            return rc;
    }
    runtime->purge_cookie = count ? found[count - 1].cookie : 0;
    return 0;
}

static int purge_dir(struct exec *exec, const struct inode *dir)
{
    struct shard_runtime *runtime = &exec->store->runtime;
    struct dentry *found[PAGE];
    size_t count = dir_list(inode_dir(dir), (struct bytes){0}, found, PAGE);
    const struct inode *above = inode_dir_dentry(dir)->dir;
    int rc = 0;
    if (count == 0)
        runtime->purge_dir = above->id == ROOT_ID ? 0 : above->id;
    for (size_t i = 0; rc == 0 && i < count && runtime->purge_dir == dir->id; i++)
        rc = remove_or_enter(exec, found[i]);
    return rc;
}

bool store_purge_slots(struct store *store, size_t max)
{
    struct shard_runtime *runtime = &store->runtime;
    int rc = store_has_log_space(store, max * PURGE_RECORD_BYTES) ? 0 : -ENOSPC;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_set_time(&exec);
    if (store->state.ownership.is_only_shard)
        runtime->is_purged = true;
    if (!slot_set_has(&store->state.ownership.owned, 0) && store->state.ownership.stage != STAGE_IMPORTED)
        lock_handoff_drop_locks(store, ROOT_ID);
    for (size_t done = 0; rc == 0 && done < max && !runtime->is_purged; done += PAGE)
        rc = runtime->purge_dir ? purge_dir(&exec, tree_find(exec.tree, runtime->purge_dir)) : purge_root(&exec);
    exec_end(&exec);
    return rc == 0;
}
