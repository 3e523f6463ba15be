/* Removes inodes that have expired or are evicted. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/exec.h"

enum {
    CHECK_BATCH = 256,
    SKIPPED_MAX = 1024,    /* expired inodes that a search may skip because they are migrating */
    CHECKED_MAX = 1 << 19, /* entries of one directory; checking this many takes about 50 ms */
};

/* Like exec_drop, but removes only `names` names. */
static int drop_names(struct exec *exec, struct inode *inode, enum effect_flag cause, uint32_t names)
{
    struct session *session = exec->session;
    uint64_t id = inode->id;
    int rc = 0;
    exec->session = NULL; /* the store removes the inode, not the session whose request found it */
    for (; rc == 0 && names > 0; names--) {
        const struct dentry *name = inode_first_dentry(inode);
        struct inode *dir = name->dir;
        rc = inode_is_dir(inode) ? exec_detach(exec, inode, cause) : exec_remove_name(exec, name, EFFECT_UNLINK, cause);
        exec_flag_if_emptied(exec, dir);
        inode = names > 1 ? tree_find(exec->tree, id) : NULL;
    }
    exec->session = session;
    return rc;
}

static uint32_t names_of(const struct inode *inode) { return inode_is_dir(inode) ? 1 : inode_nlink(inode); }

int exec_drop(struct exec *exec, struct inode *inode, enum effect_flag cause)
{
    return drop_names(exec, inode, cause, names_of(inode));
}

int exec_expire(struct exec *exec, struct inode *inode)
{
    uint32_t names = names_of(inode);
    int rc = drop_names(exec, inode, EFFECT_EXPIRED, names < EXPIRED_NAMES_MAX ? names : EXPIRED_NAMES_MAX);
    exec->store->stats.expired += rc == 0 && names <= EXPIRED_NAMES_MAX;
    return rc;
}

int exec_check_children_expired(const struct exec *exec, const struct inode *dir)
{
    struct dir_scan_entry found[CHECK_BATCH];
    size_t count;
    if (!expiry_due(exec->tree, exec->expiry_now_ns) || dir_count(inode_dir(dir)) > CHECKED_MAX)
        return -ENOTEMPTY;
    for (uint64_t after = 0; (count = dir_scan(inode_dir(dir), after, found, CHECK_BATCH));
         after = found[count - 1].cookie) {
        for (size_t i = 0; i < count; i++)
            prefetch_line(inode_ext(dentry_inode(found[i].dentry)));
        for (size_t i = 0; i < count; i++)
            if (!inode_has_expired(dentry_inode(found[i].dentry), exec->expiry_now_ns))
                return -ENOTEMPTY;
    }
    return 0;
}

uint64_t store_expires_in_ms(const struct store *store)
{
    int64_t next_ns = expiry_next_ns(&store->state.tree->expiry);
    int64_t now_ns = expiry_clock_now_ns(&store->expiry_clock, clock_mono_ms(store->options.clock));
    if (next_ns == INT64_MAX)
        return UINT64_MAX;
    return next_ns > now_ns ? (uint64_t)(next_ns - now_ns + 999999) / 1000000 : 0;
}

static bool is_removable(const void *user, uint64_t id)
{
    const struct store *store = user;
    return !store->state.ownership.map || store_may_remove(store, tree_find(store->state.tree, id));
}

bool store_has_expired(const struct store *store)
{
    int64_t now_ns = expiry_clock_now_ns(&store->expiry_clock, clock_mono_ms(store->options.clock));
    return expiry_due_matching(store->state.tree, now_ns, is_removable, store, SKIPPED_MAX) != 0;
}

size_t store_expire(struct store *store, size_t max)
{
    if (store_expires_in_ms(store) > 0 || !store_has_log_space(store, max * RECORD_NAME_BYTES))
        return 0;
    struct exec exec = exec_begin_internal(store);
    size_t removed = 0;
    uint64_t id;
    while (removed < max &&
           (id = expiry_due_matching(exec.tree, exec.expiry_now_ns, is_removable, store, SKIPPED_MAX))) {
        struct inode *inode = tree_find(store->state.tree, id);
        CHECK(inode);
        bool ends_slice = names_of(inode) > EXPIRED_NAMES_MAX;
        if ((exec_outlives_ttl(&exec, inode) ? exec_extend_ttl(&exec, inode) : exec_expire(&exec, inode)) < 0)
            break;
        removed = ends_slice ? max : removed + 1;
    }
    exec_end(&exec);
    return removed;
}
