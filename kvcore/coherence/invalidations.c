#include "kvcore/coherence/invalidations.h"

#include "kvcore/base/check.h"
#include "kvcore/tree/inode.h"

struct invalidation_list {
    struct kv_invalidation *changes;
    size_t count;
};

static void add_inode(struct invalidation_list *list, uint64_t id, bool data)
{
    CHECK(list->count < INVALIDATIONS_MAX);
    list->changes[list->count++] = (struct kv_invalidation){.id = id, .kind = data ? KV_INVAL_DATA : KV_INVAL_ATTR};
}

/* Invalidates the entry and then its directory. The second is needed because the kernel ignores the invalidation of a
 * name that it has not cached. */
static void add_entry(struct invalidation_list *list, uint64_t dir, struct bytes name)
{
    CHECK(list->count < INVALIDATIONS_MAX);
    list->changes[list->count++] = (struct kv_invalidation){.id = dir, .kind = KV_INVAL_ENTRY, .name = name};
    add_inode(list, dir, true);
}

/* Makes the kernel look up the inode's names again before its next permission check. The kernel uses the cached owner
 * to authorize chmod(2) and removal from a sticky directory, and the cached mode to authorize link(2) (set-id bits,
 * fs.protected_hardlinks), without refreshing invalidated attributes first. For an inode with many names, only the
 * first few are covered. */
static void add_permission_change(struct invalidation_list *list, const struct inode *inode)
{
    const struct dentry *dentry = inode_first_dentry(inode);
    while (dentry && dentry->dir && list->count < INVALIDATIONS_MAX) {
        list->changes[list->count++] =
            (struct kv_invalidation){.id = dentry->dir->id, .kind = KV_INVAL_PERMS, .name = dentry_name(dentry)};
        dentry = inode_next_dentry(dentry);
    }
}

size_t invalidations_for_effect(const struct effect *effect, struct kv_invalidation *changes)
{
    struct invalidation_list list = {changes, 0};

    /* A migrating inode is not visible to clients on this shard (effect.h). */
    if (effect->flags & EFFECT_MIGRATING)
        return 0;

    switch (effect->kind) {
    case EFFECT_LINK:
        add_inode(&list, effect->id, false); /* it has a new nlink and ctime */
        add_entry(&list, effect->dir, effect->name);
        break;
    case EFFECT_CREATE:
        if (!(effect->flags & EFFECT_HOLD)) /* with this flag there is no name that could be cached */
            add_entry(&list, effect->dir, effect->name);
        break;
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        add_entry(&list, effect->dir, effect->name);
        if (effect->ret_other) /* the inode may survive, with a new nlink and ctime */
            add_inode(&list, effect->ret_other, false);
        break;
    case EFFECT_RENAME:
        add_entry(&list, effect->dir, effect->name);
        add_entry(&list, effect->to_dir, effect->to_name);
        if (effect->ret_inode)
            add_inode(&list, effect->ret_inode->id, false);
        if (effect->ret_other) /* the replaced or exchanged inode */
            add_inode(&list, effect->ret_other, false);
        break;
    case EFFECT_SET:
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
    case EFFECT_PUNCH:
    case EFFECT_COPY:
        add_inode(&list, effect->id, true);
        break;
    case EFFECT_ATTR:
        if (effect->flags & EFFECT_CLOSED) /* changes no attribute, and only reports a close to the change history */
            break;
        add_inode(&list, effect->id, false);
        if (effect->mask & (EFFECT_MODE | EFFECT_UID | EFFECT_GID))
            add_permission_change(&list, effect->ret_inode);
        break;
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
    case EFFECT_EXPIRE:
        add_inode(&list, effect->id, false);
        break;
    case EFFECT_RELEASE:
    case EFFECT_RESTORE_TIMES:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
    case EFFECT_UPLOADED:
    case EFFECT_DOWNLOADED:
        break; /* these change only holds, migrating inodes, or the state of the shard */
    }
    return list.count;
}
