#include "kvcore/engine/startup_epoch.h"

#include "kvcore/base/error.h"
#include "kvcore/os/random.h"
#include "kvcore/persist/aof/epoch.h"

int start_identify(struct engine_loading *loading, struct disk *disk)
{
    int rc = nodeconf_load(disk, &loading->conf, &loading->errmsg);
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

static struct initial_state origin_of(const struct tree *tree)
{
    const struct inode *root = tree->root;
    return (struct initial_state){tree->hash_seed, tree->base_sequence, root->btime_ns,
                                  root->uid,       root->gid,           root->mode & 07777u};
}

/* For a directory whose node.conf does not know the store's origin: takes it from the tree as it is now. The ids of an
 * empty store begin at a random place, since another store may have been here before. */
static void originate(struct engine_loading *loading, uint64_t chance)
{
    struct tree *tree = loading->recovery.tree;
    if (loading->recovery.index == 0 && tree->inode_count == 1)
        tree_set_base_sequence(tree, epoch_random_sequence(0, chance));
    else
        loading->conf.is_copy = loading->is_new;
    loading->conf.first_sequence = tree->first_sequence;
    loading->conf.initial = origin_of(tree);
}

/* For a member of a shard, which may have got its data from another node: the data tell from where on new ids are
 * given, and node.conf does not. */
static void inherit(struct engine_loading *loading)
{
    const struct tree *tree = loading->recovery.tree;
    loading->conf.first_sequence = tree->first_sequence;
    if (tree->hash_seed != loading->conf.initial.hash_seed)
        loading->conf.initial = origin_of(tree);
}

/* After engine_reload: is everything there that was safely on disk before? A cut takes only what nobody needs, but a
 * copy may have less. */
static bool has_kept_all(const struct engine_loading *loading)
{
    const struct recovery *recovery = &loading->recovery;
    return loading->closed && recovery->torn_bytes == 0 &&
           (!loading->conf.installed || recovery->index >= loading->closed_index);
}

int start_plan(struct engine_loading *loading, struct disk *disk, bool tells_what_is_written, bool member)
{
    struct tree *tree = loading->recovery.tree;
    uint64_t index = 0;
    uint64_t chance = random_nonzero();
    if (!nodeconf_has_reservations(&loading->conf))
        originate(loading, chance);
    else if (member)
        inherit(loading);
    const struct recovered_state found = {loading->recovery.epoch, loading->recovery.index, tree_next_sequence(tree),
                                          disk_run(disk), has_kept_all(loading)};
    if (member)
        loading->whole = epoch_plan_member(&loading->conf, &found, chance);
    else
        loading->whole = (index = epoch_plan(&loading->conf, &found, chance)) == 0;
    tree_skip_ids(tree, loading->conf.first_sequence);
    loading->conf.boot_id = tells_what_is_written ? found.boot_id : 0;
    return index ? epoch_encode_record(&loading->epoch, loading->conf.promised_epoch, index, loading->recovery.time_ns,
                                       loading->recovery.index, loading->conf.first_sequence, 0)
                 : 0;
}
