/* The purge scans the root and each spread directory once, by cookie, and removes each unowned subtree bottom-up. No
 * request can reach these inodes, so nothing else changes them. A spread directory is judged by all the slots below it,
 * not by the slot of its name. Progress is kept only in memory, so a new primary starts over.
 */
#include "kvcore/store/migrate/purge.h"

#include "kvcore/base/error.h"
#include "kvcore/coherence/coherence.h"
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

static bool is_unowned(const struct exec *exec, const struct spread_dir *dir, const struct dentry *dentry)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct spread_dir *nested = tree_spread_of(exec->tree, dentry_inode(dentry));
    bool is_importing = ownership->stage == STAGE_IMPORTING || ownership->stage == STAGE_IMPORTED;
    if (nested) {
        struct spread_part part = slot_ownership_part(ownership, nested);
        return !part.is_held && !(is_importing && part.is_migrating);
    }
    unsigned slot = spread_name_slot(dir, dentry_name(dentry));
    return !slot_set_has(&ownership->owned, slot) &&
           !(is_importing && slot_set_has(&ownership->migration->slots, slot));
}

/* The effects of a purge recall nothing, but a mount may have cached a link count that included the subdirectory. As
 * with an eviction, no key changes its meaning for the request that may be running. */
static void recall_link_count(struct exec *exec, const struct inode *dir)
{
    const struct effect change = {.kind = EFFECT_ATTR, .id = dir->id, .flags = EFFECT_EVICTED};
    if (exec->store->coherence && tree_spread_of(exec->tree, dir))
        coherence_recall_effect(exec->store->coherence, exec->tree, NULL, &change);
}

/* Removes the entry, or descends into it if it is a non-empty directory. */
static int remove_or_enter(struct exec *exec, const struct dentry *dentry)
{
    const struct inode *inode = dentry_inode(dentry);
    if (inode_is_dir(inode) && dir_count(inode_dir(inode))) {
        exec->store->runtime.purge.dir = inode->id;
        return 0;
    }
    if (inode_is_dir(inode))
        recall_link_count(exec, dentry->dir);
    return exec_discard_inode(exec, inode->id, dentry, EFFECT_MIGRATING | EFFECT_QUIET);
}

/* Returns the root for 0, then the spread directories, and then NULL. */
static const struct spread_dir *spread_at(const struct exec *exec, uint32_t index)
{
    const struct spread_table *table = exec->tree->spreads;
    return index == 0 ? &spread_root : table && index <= table->count ? &table->dirs[index - 1] : NULL;
}

static int scan_page(struct exec *exec, const struct spread_dir *spread)
{
    struct purge_cursor *cursor = &exec->store->runtime.purge;
    const struct inode *dir = tree_find(exec->tree, spread->id);
    struct dir_scan_entry found[PAGE];
    size_t count = dir && tree_spread_of(exec->tree, dir) ? dir_scan(inode_dir(dir), cursor->cookie, found, PAGE) : 0;
    for (size_t i = 0; i < count; i++) {
        int rc = is_unowned(exec, spread, found[i].dentry) ? remove_or_enter(exec, found[i].dentry) : 0;
        if (rc < 0 || cursor->dir)
            return rc;
    }
    cursor->cookie = count ? found[count - 1].cookie : 0;
    cursor->scanned += count == 0;
    exec->store->runtime.is_purged = !spread_at(exec, cursor->scanned);
    return 0;
}

/* Removes a page of entries from an unowned directory below `spread`. */
static int empty_dir(struct exec *exec, const struct spread_dir *spread, const struct inode *dir)
{
    struct purge_cursor *cursor = &exec->store->runtime.purge;
    struct dir_scan_entry found[PAGE];
    size_t count = dir_scan(inode_dir(dir), 0, found, PAGE);
    const struct inode *above = inode_dir_dentry(dir)->dir;
    int rc = 0;
    if (count == 0)
        cursor->dir = above->id == spread->id ? 0 : above->id;
    for (size_t i = 0; rc == 0 && i < count && cursor->dir == dir->id; i++)
        rc = remove_or_enter(exec, found[i].dentry);
    return rc;
}

/* A copy outlives the slot of its name, but the locks on it have migrated with that slot. */
static void drop_migrated_locks(const struct exec *exec)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct spread_dir *dir;
    for (uint32_t i = 0; ownership->map && ownership->stage != STAGE_IMPORTED && (dir = spread_at(exec, i)); i++)
        if (!slot_ownership_has_name(ownership, dir))
            lock_handoff_drop_locks(exec->store, dir->id);
}

bool store_purge_slots(struct store *store, size_t max)
{
    struct shard_runtime *runtime = &store->runtime;
    int rc = store_has_log_space(store, max * PURGE_RECORD_BYTES) ? 0 : -ENOSPC;
    struct exec exec = exec_begin_internal(store);
    if (store->state.ownership.is_only_shard)
        runtime->is_purged = true;
    drop_migrated_locks(&exec);
    for (size_t done = 0; rc == 0 && done < max && !runtime->is_purged; done += PAGE) {
        const struct spread_dir *spread = spread_at(&exec, runtime->purge.scanned);
        rc = runtime->purge.dir ? empty_dir(&exec, spread, tree_find(exec.tree, runtime->purge.dir))
                                : scan_page(&exec, spread);
    }
    exec_end(&exec);
    return rc == 0;
}
