/* Removes nodes because they have expired, or because the store is full. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/fetch.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/exec.h"

enum {
    CHECKED_AT_ONCE = 64,
    CLOSED_MAX = 1024,     /* expired nodes on their way between shards that are passed over for another */
    CHECKED_MAX = 1 << 19, /* entries of one directory; to check so many takes about 50 ms */
};

/* The name is copied first, since the sinks read it when the dentry is gone. */
int exec_remove_name(struct exec *exec, const struct dentry *name, enum effect_kind kind, uint32_t flags)
{
    char copy[NAME_BYTES_MAX];
    struct effect effect = exec_effect(exec, kind);
    effect.flags = flags;
    effect.dir = name->dir->id;
    effect.name = bytes_make(memcpy(copy, name->name, name->name_len), name->name_len);
    return exec_remove(exec, &effect);
}

/* As exec_drop, for so many names. */
static int drop_names(struct exec *exec, struct inode *inode, enum effect_flag why, uint32_t names)
{
    struct session *session = exec->session;
    uint64_t id = inode->id;
    int rc = 0;
    exec->session = NULL; /* the node goes for lack of time or memory, not because of the session that met it */
    for (; rc == 0 && names > 0; names--) {
        const struct dentry *name = inode_first_dentry(inode);
        struct inode *dir = name->dir;
        rc = inode_is_dir(inode) ? exec_detach(exec, inode, why) : exec_remove_name(exec, name, EFFECT_UNLINK, why);
        exec_mark_if_emptied(exec, dir);
        inode = names > 1 ? tree_find(exec->tree, id) : NULL;
    }
    exec->session = session;
    return rc;
}

static uint32_t names_of(const struct inode *inode) { return inode_is_dir(inode) ? 1 : inode_nlink(inode); }

int exec_drop(struct exec *exec, struct inode *inode, enum effect_flag why)
{
    return drop_names(exec, inode, why, names_of(inode));
}

int exec_expire(struct exec *exec, struct inode *inode)
{
    uint32_t names = names_of(inode);
    int rc = drop_names(exec, inode, EFFECT_EXPIRED, names < EXPIRED_NAMES_MAX ? names : EXPIRED_NAMES_MAX);
    exec->store->expired += rc == 0 && names <= EXPIRED_NAMES_MAX;
    return rc;
}

int exec_check_children_expired(const struct exec *exec, const struct inode *dir)
{
    struct dentry *found[CHECKED_AT_ONCE];
    struct bytes after = {0};
    size_t count;
    if (!expiry_due(exec->tree, exec->timeline_ns) || dir_count(inode_dir(dir)) > CHECKED_MAX)
        return -ENOTEMPTY;
    for (; (count = dir_list(inode_dir(dir), after, found, CHECKED_AT_ONCE)); after = dentry_name(found[count - 1])) {
        for (size_t i = 0; i < count; i++) /* nodes are scattered in memory: load them all at the same time */
            fetch_line(found[i]);
        for (size_t i = 0; i < count; i++)
            fetch_line(inode_ext(dentry_inode(found[i])));
        for (size_t i = 0; i < count; i++)
            if (!inode_has_expired(dentry_inode(found[i]), exec->timeline_ns))
                return -ENOTEMPTY;
    }
    return 0;
}

uint64_t store_expires_in_ms(const struct store *store)
{
    int64_t next_ns = expiry_next_ns(&store->state.tree->expiry);
    int64_t now_ns = expiry_clock_now_ns(&store->timeline, clock_mono_ms(store->options.clock));
    if (next_ns == INT64_MAX)
        return UINT64_MAX;
    return next_ns > now_ns ? (uint64_t)(next_ns - now_ns + 999999) / 1000000 : 0;
}

static bool may_go(const void *user, uint64_t id)
{
    const struct store *store = user;
    return !store->state.ownership.map || store_may_remove(store, tree_find(store->state.tree, id));
}

bool store_has_expired(const struct store *store)
{
    int64_t now_ns = expiry_clock_now_ns(&store->timeline, clock_mono_ms(store->options.clock));
    return expiry_due_matching(store->state.tree, now_ns, may_go, store, CLOSED_MAX) != 0;
}

size_t store_expire(struct store *store, size_t max)
{
    if (store_expires_in_ms(store) > 0 || !store_may_shrink(store, max * RECORD_NAME_BYTES))
        return 0;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    size_t removed = 0;
    uint64_t id;
    while (removed < max && (id = expiry_due_matching(exec.tree, exec.timeline_ns, may_go, store, CLOSED_MAX))) {
        struct inode *inode = tree_find(store->state.tree, id);
        CHECK(inode);
        bool ends_slice = names_of(inode) > EXPIRED_NAMES_MAX;
        if ((exec_outlives_ttl(&exec, inode) ? exec_prolong_ttl(&exec, inode) : exec_expire(&exec, inode)) < 0)
            break;
        removed = ends_slice ? max : removed + 1;
    }
    exec_end(&exec);
    return removed;
}

int exec_set_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns)
{
    if (inode_has_expired(*inode, exec->timeline_ns)) /* reached by id: as a file without a name */
        return expires_ns == INT64_MAX ? 0 : -ENOENT;
    struct effect effect = exec_effect(exec, EFFECT_EXPIRE);
    effect.id = (*inode)->id;
    effect.cached_inode = *inode;
    effect.expires_ns = expires_ns;
    int rc = exec_apply(exec, &effect);
    if (rc == 0)
        *inode = effect.ret_inode;
    return rc;
}
