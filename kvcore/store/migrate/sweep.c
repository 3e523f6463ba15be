/* Removes the nodes of slots that a shard does not own: those that have moved away, and what a cancelled move has left.
 *
 * The sweep goes through the root once, by cookie, and takes each such name apart from below. No request reaches these
 * nodes, so nothing else changes them. Its progress is in memory only: a new primary begins at the start.
 */
#include "kvcore/store/migrate/sweep.h"

#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/migrate/companions.h"

enum { PAGE = 64, SWEEP_RECORD_BYTES = 512 };

int exec_give_up(struct exec *exec, uint64_t id, const struct dentry *dentry, uint32_t flags)
{
    char name[NAME_BYTES_MAX];
    const struct node *node = tree_find(exec->tree, id);
    struct effect effect = exec_effect(exec, node_is_dir(node) ? EFFECT_RMDIR : EFFECT_UNLINK);
    if (dentry) { /* the sinks read the name when the dentry is gone */
        effect.flags = flags;
        effect.dir = dentry->dir->id;
        effect.name = bytes_make(memcpy(name, dentry->name, dentry->name_len), dentry->name_len);
    }
    companions_forget(exec->store, id);
    exec_release(exec, id);
    return dentry ? exec_apply(exec, &effect) : 0;
}

static bool is_left_over(const struct placement *placement, const struct dentry *dentry)
{
    unsigned slot = key_slot(dentry_name(dentry));
    bool arrives = placement->stage == STAGE_ARRIVING || placement->stage == STAGE_ARRIVED;
    return !slot_set_has(&placement->owned, slot) && !(arrives && slot_set_has(&placement->move->slots, slot));
}

/* Removes the entry, or goes into it if it is a directory with entries. */
static int remove_or_enter(struct exec *exec, const struct dentry *dentry)
{
    const struct node *node = dentry_node(dentry);
    if (!node_is_dir(node) || dir_count(node_dir(node)) == 0)
        return exec_give_up(exec, node->id, dentry, EFFECT_MIGRATING | EFFECT_QUIET);
    exec->store->cluster.swept_dir = node->id;
    return 0;
}

static int sweep_root(struct exec *exec)
{
    struct cluster *cluster = &exec->store->cluster;
    struct dir_scan_entry found[PAGE];
    size_t count = dir_scan(node_dir(exec->tree->root), cluster->swept_cookie, found, PAGE);
    cluster->is_swept = count == 0;
    for (size_t i = 0; i < count; i++) {
        int rc =
            is_left_over(&exec->store->state.placement, found[i].dentry) ? remove_or_enter(exec, found[i].dentry) : 0;
        if (rc < 0 || cluster->swept_dir)
            return rc;
    }
    cluster->swept_cookie = count ? found[count - 1].cookie : 0;
    return 0;
}

static int sweep_dir(struct exec *exec, const struct node *dir)
{
    struct cluster *cluster = &exec->store->cluster;
    struct dentry *found[PAGE];
    size_t count = dir_list(node_dir(dir), (struct bytes){0}, found, PAGE);
    const struct node *above = node_dir_dentry(dir)->dir;
    int rc = 0;
    if (count == 0)
        cluster->swept_dir = above->id == ROOT_ID ? 0 : above->id;
    for (size_t i = 0; rc == 0 && i < count && cluster->swept_dir == dir->id; i++)
        rc = remove_or_enter(exec, found[i]);
    return rc;
}

bool store_sweep(struct store *store, size_t max)
{
    struct cluster *cluster = &store->cluster;
    int rc = store_may_shrink(store, max * SWEEP_RECORD_BYTES) ? 0 : -ENOSPC;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    if (store->state.placement.has_all)
        cluster->is_swept = true;
    if (!slot_set_has(&store->state.placement.owned, 0) && store->state.placement.stage != STAGE_ARRIVED)
        companions_forget(store, ROOT_ID);
    for (size_t done = 0; rc == 0 && done < max && !cluster->is_swept; done += PAGE)
        rc = cluster->swept_dir ? sweep_dir(&exec, tree_find(exec.tree, cluster->swept_dir)) : sweep_root(&exec);
    exec_end(&exec);
    return rc == 0;
}
