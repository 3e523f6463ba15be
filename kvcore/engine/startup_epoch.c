#include "kvcore/engine/startup_epoch.h"

#include "kvcore/base/error.h"
#include "kvcore/os/random.h"
#include "kvcore/persist/aof/epoch.h"

int startup_identify(struct engine_loading *loading, struct disk *disk)
{
    int rc = nodeconf_load(disk, &loading->conf, &loading->errmsg);
    loading->saved_node_id = rc == 0 ? loading->conf.node_id : 0;
    loading->is_new = rc == -ENOENT;
    if (loading->is_new) {
        loading->conf = (struct nodeconf){0};
        loading->errmsg.text[0] = '\0';
    } else if (rc < 0 || !loading->conf.is_copy) {
        return rc;
    }
    loading->conf.node_id = random_nonzero();
    return 0;
}

void startup_renew_empty_id(struct engine_loading *loading)
{
    if (loading->recovery.tree->inode_count == 1 && !loading->state.ownership.map)
        loading->conf.node_id = random_nonzero();
}

static struct initial_state initial_state_of(const struct tree *tree)
{
    const struct inode *root = tree->root;
    return (struct initial_state){tree->hash_seed,       tree->base_sequence,   inode_btime_ns(root),
                                  inode_owner(root).uid, inode_owner(root).gid, root->mode & 07777u};
}

/* Derives the initial state from the current tree, if node.conf does not have it. The ids of an empty store start at a
 * random sequence number, because another store may have used this directory before. */
static void set_initial_state(struct engine_loading *loading, uint64_t random)
{
    struct tree *tree = loading->recovery.tree;
    if (loading->recovery.index == 0 && tree->inode_count == 1)
        tree_set_base_sequence(tree, epoch_random_sequence(0, random));
    else
        loading->conf.is_copy = loading->is_new;
    loading->conf.first_sequence = tree->first_sequence;
    loading->conf.initial = initial_state_of(tree);
}

/* Returns whether the store still has everything that was durable before engine_reload. A truncation removes only
 * uncommitted records, but the snapshot of a full sync may be older. */
static bool has_kept_all(const struct engine_loading *loading)
{
    const struct recovery *recovery = &loading->recovery;
    return loading->closed && recovery->torn_bytes == 0 &&
           (!loading->conf.installed || recovery->index >= loading->closed_index);
}

int startup_plan_epoch(struct engine_loading *loading, struct disk *disk, bool replies_after_write, bool is_member)
{
    struct tree *tree = loading->recovery.tree;
    uint64_t index = 0;
    uint64_t random = random_nonzero();
    if (!nodeconf_has_reservations(&loading->conf))
        set_initial_state(loading, random);
    else if (is_member) /* the records of another primary may have changed where new ids start */
        loading->conf.first_sequence = tree->first_sequence;
    const struct recovered_state found = {loading->recovery.epoch, loading->recovery.index, tree_next_sequence(tree),
                                          disk_boot_id(disk), has_kept_all(loading)};
    if (is_member)
        loading->is_complete = epoch_plan_member(&loading->conf, &found, random);
    else
        loading->is_complete = (index = epoch_plan(&loading->conf, &found, random)) == 0;
    if (!index) /* otherwise the epoch's first record does this */
        tree_skip_ids(tree, loading->conf.first_sequence);
    loading->conf.boot_id = replies_after_write ? found.boot_id : 0;
    return index ? epoch_encode_record(&loading->epoch_record, loading->conf.promised_epoch, index,
                                       loading->recovery.time_ns, loading->recovery.index, loading->conf.first_sequence,
                                       0)
                 : 0;
}
