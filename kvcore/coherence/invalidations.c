#include "kvcore/coherence/invalidations.h"

#include "kvcore/base/check.h"
#include "kvcore/tree/node.h"

struct list {
    struct kv_change *changes;
    size_t count;
};

static void inode(struct list *list, uint64_t id, bool data)
{
    CHECK(list->count < CHANGES_MAX);
    list->changes[list->count++] = (struct kv_change){.id = id, .kind = data ? KV_CHANGE_DATA : KV_CHANGE_ATTR};
}

/* Adds two notices: for the entry and for the directory. The second is needed since a kernel ignores a notice about a
 * name that it has not cached. */
static void entry(struct list *list, uint64_t dir, struct bytes name)
{
    CHECK(list->count < CHANGES_MAX);
    list->changes[list->count++] = (struct kv_change){.id = dir, .kind = KV_CHANGE_ENTRY, .name = name};
    inode(list, dir, true);
}

/* Makes the kernel look a name of the node up again before it decides who may do what. By the owner that it has cached
 * it decides who may chmod(2) the node or remove it from a sticky directory, and by the mode who may link(2) it (set-id
 * bits: fs.protected_hardlinks). Outdated attributes alone do not make the kernel ask first. If a node has very many
 * names, only the first is looked up again. */
static void rights(struct list *list, const struct node *node)
{
    const struct dentry *dentry = node_first_dentry(node);
    while (dentry && dentry->dir && list->count < CHANGES_MAX) {
        list->changes[list->count++] =
            (struct kv_change){.id = dentry->dir->id, .kind = KV_CHANGE_RIGHTS, .name = dentry_name(dentry)};
        dentry = node_next_dentry(dentry);
    }
}

size_t changes_of(const struct effect *effect, struct kv_change *changes)
{
    struct list list = {changes, 0};
    if (effect->flags & EFFECT_MIGRATING)
        return 0;
    switch (effect->kind) {
    case EFFECT_LINK:
        inode(&list, effect->id, false);
        entry(&list, effect->dir, effect->name);
        break;
    case EFFECT_CREATE:
        if (!(effect->flags & EFFECT_HOLD)) /* with this flag the node has no name that anybody could have cached */
            entry(&list, effect->dir, effect->name);
        break;
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        entry(&list, effect->dir, effect->name);
        if (effect->ret_other) /* the node may live on, with another nlink and ctime */
            inode(&list, effect->ret_other, false);
        break;
    case EFFECT_RENAME:
        entry(&list, effect->dir, effect->name);
        entry(&list, effect->to_dir, effect->to_name);
        if (effect->ret_inode)
            inode(&list, effect->ret_inode->id, false);
        if (effect->ret_other) /* the node that was replaced or exchanged */
            inode(&list, effect->ret_other, false);
        break;
    case EFFECT_SET:
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
    case EFFECT_PUNCH:
    case EFFECT_COPY:
        inode(&list, effect->id, true);
        break;
    case EFFECT_ATTR:
        inode(&list, effect->id, false);
        if (effect->mask & (EFFECT_MODE | EFFECT_UID | EFFECT_GID))
            rights(&list, effect->ret_inode);
        break;
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
    case EFFECT_EXPIRE:
        inode(&list, effect->id, false);
        break;
    case EFFECT_RELEASE:
    case EFFECT_RESTORE_TIMES:
    case EFFECT_ALIGN:
    case EFFECT_SLOT_OWNERSHIP:
        break;
    }
    return list.count;
}
