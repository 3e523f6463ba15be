/* Applies directory settings and flags (kvcore/tree/dir_policy.h) to requests. A default time to live becomes an
 * ordinary EXPIRE effect, so replicas and recovery need not know the setting.
 */
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/text/text.h"
#include "kvcore/tree/dir_limit.h"
#include "kvcore/tree/dir_policy.h"

#include <ctype.h>

/* --- settings --- */

/* Also removes a byte order mark, and the NUL that some programs pass with a string. */
static struct bytes trim(struct bytes text)
{
    size_t start = text_bom_len(text), end = text.len;
    while (end > start && (isspace((unsigned char)text.data[end - 1]) || !text.data[end - 1]))
        end--;
    while (start < end && isspace((unsigned char)text.data[start]))
        start++;
    return start < end ? bytes_make(text.data + start, end - start) : bytes_of("");
}

/* One shard must know all charges below a limit. */
static int check_limit(struct exec *exec, const struct inode *dir)
{
    if (dir->id == ROOT_ID)
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: the root cannot have a limit; set maxmemory instead");
    if (store_is_pinned(exec->store, dir))
        return kv_reply_fail(exec->reply, -EINVAL,
                             "setxattr: a directory that is spread, or is above a spread one, cannot have a limit; set "
                             "it on a subdirectory, or use `kv cluster spread --undo`");
    const struct inode *unit;
    enum evict_scope scope = dir_policy_scope(exec->tree, dir, &unit);
    if (scope == SCOPE_UNIT || scope == SCOPE_UNIT_MEMBER)
        return kv_reply_fail(exec->reply, -EINVAL,
                             "setxattr: a unit is evicted only as a whole, so it cannot have a limit inside; set the "
                             "limit on the directory that has " XATTR_EVICT "=unit");
    if (exec->tree->limits.count >= DIR_LIMITS_MAX && !dir_limit_of(exec->tree, dir))
        return kv_reply_fail(exec->reply, -ENOSPC, "setxattr: %d directories already have a limit; remove one first",
                             DIR_LIMITS_MAX);
    return 0;
}

int exec_check_setting(struct exec *exec, const struct inode *inode, struct bytes name, struct bytes *value)
{
    if (!inode_is_dir(inode))
        return kv_reply_fail(exec->reply, -ENOTDIR, "setxattr: only a directory can have %.*s", (int)name.len,
                             name.data);
    *value = trim(*value);
    bool is_limit = bytes_equal(name, bytes_of(XATTR_LIMIT));
    if (dir_policy_is_valid(name, *value))
        return is_limit ? check_limit(exec, inode) : 0;
    if (is_limit)
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: " XATTR_LIMIT " takes a size above 0, such as 2gb");
    if (bytes_equal(name, bytes_of(XATTR_EVICT)))
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: " XATTR_EVICT " takes never, unit or entries");
    if (bytes_equal(name, bytes_of(XATTR_SET)))
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: " XATTR_SET " takes replace or in-place");
    return kv_reply_fail(exec->reply, -EINVAL,
                         "setxattr: " XATTR_DEFAULT_TTL
                         " takes seconds or a duration such as 30m, from 1ms to 100 years");
}

int exec_reject_limit_change(struct exec *exec)
{
    return kv_reply_fail(exec->reply, -EPERM,
                         "only an administrator can change a limit, or remove or rename a directory that has or "
                         "contains one");
}

int exec_check_keeps_limits(struct exec *exec, const struct inode *inode)
{
    if (!(exec->request->options & KV_OPT_KEEP_LIMITS))
        return 0;
    return inode && dir_limit_is_in_subtree(inode) ? exec_reject_limit_change(exec) : 0;
}

/* --- flags --- */

static int set_dir_flags(struct exec *exec, struct inode *dir, unsigned flags)
{
    const char all = (char)(flags & DIR_IMPLICIT ? flags & ~DIR_NEW_ENTRY : flags);
    struct effect effect;
    exec_effect_init(&effect, exec, EFFECT_SET_XATTR);
    effect.flags = EFFECT_QUIET;
    effect.id = dir->id;
    effect.cached_inode = dir;
    effect.name = bytes_of(XATTR_DIR_FLAGS);
    effect.value = bytes_make(&all, 1);
    return exec_apply(exec, &effect);
}

void exec_add_dir_flags(struct exec *exec, struct inode *dir, unsigned flags)
{
    (void)set_dir_flags(exec, dir, dir_policy_flags(dir) | flags);
}

int exec_remove_dir_flags(struct exec *exec, struct inode *dir, unsigned flags)
{
    return dir_policy_flags(dir) & flags ? set_dir_flags(exec, dir, dir_policy_flags(dir) & ~flags) : 0;
}

int exec_make_permanent(struct exec *exec, struct inode *inode)
{
    return inode_is_dir(inode) ? exec_remove_dir_flags(exec, inode, DIR_TRANSIENT) : 0;
}

void exec_flag_if_emptied(struct exec *exec, struct inode *dir)
{
    const struct inode *unit;
    if (dir_count(inode_dir(dir)) || !inode_dir_dentry(dir) || dir_policy_scope(exec->tree, dir, &unit) == SCOPE_NEVER)
        return;
    unsigned flags = dir_policy_flags(dir);
    if (flags & DIR_EMPTIED)
        dir_policy_index(exec->tree, dir);
    /* LRU and LFU evict such a directory anyway */
    else if (!(flags & DIR_IMPLICIT && exec->store->evict.lrulfu.kind != LRULFU_NONE))
        exec_add_dir_flags(exec, dir, DIR_EMPTIED);
}

/* --- the time to live --- */

int exec_set_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns)
{
    /* the inode was named by id, and behaves like an unlinked file */
    if (inode_has_expired(*inode, exec->expiry_now_ns))
        return expires_ns == INT64_MAX ? 0 : -ENOENT;
    struct effect effect;
    exec_effect_init(&effect, exec, EFFECT_EXPIRE);
    effect.id = (*inode)->id;
    effect.cached_inode = *inode;
    effect.expires_ns = expires_ns;
    int rc = exec_apply(exec, &effect);
    if (rc == 0)
        *inode = effect.ret_inode;
    return rc;
}

/* Expiry removes all names of a file, so a file with hard links gets the default only if it already has an expiry. */
static const struct inode *default_ttl_of(const struct exec *exec, const struct inode *file, int64_t *ret_ms)
{
    if (!exec->tree->has_settings || !(inode_is_file(file) || S_ISLNK(file->mode)) || inode_nlink(file) == 0 ||
        (inode_nlink(file) > 1 && !(file->flags & INODE_EXPIRES)) || inode_has_expired(file, exec->expiry_now_ns))
        return NULL;
    const struct inode *dir = NULL;
    for (const struct dentry *name = inode_first_dentry(file); name && !dir; name = inode_next_dentry(name))
        dir = dir_policy_default_ttl(exec->tree, name->dir, ret_ms);
    return dir;
}

bool exec_outlives_ttl(const struct exec *exec, const struct inode *file)
{
    int64_t ttl_ms;
    return inode_is_file(file) && locks_has(&exec->store->locks, file->id) &&
           dir_policy_default_ttl(exec->tree, inode_first_dentry(file)->dir, &ttl_ms);
}

int exec_extend_ttl(struct exec *exec, struct inode *file)
{
    enum { EXTENSION_MS_MIN = 1000 };
    int64_t ttl_ms = 0;
    struct effect effect = exec_inode_effect(exec, EFFECT_EXPIRE, file);
    (void)dir_policy_default_ttl(exec->tree, inode_first_dentry(file)->dir, &ttl_ms);
    effect.expires_ns = exec->expiry_now_ns + (ttl_ms > EXTENSION_MS_MIN ? ttl_ms : EXTENSION_MS_MIN) * 1000000;
    return exec_apply(exec, &effect);
}

int64_t exec_default_expiry(const struct exec *exec, const struct inode *file)
{
    int64_t ttl_ms;
    return default_ttl_of(exec, file, &ttl_ms) ? exec->expiry_now_ns + ttl_ms * 1000000 : INT64_MAX;
}

int exec_renew_ttl(struct exec *exec, struct inode **file)
{
    int64_t expires_ns = exec_default_expiry(exec, *file);
    return expires_ns == INT64_MAX ? 0 : exec_set_expiry(exec, file, expires_ns);
}

/* The rename or link has already happened, so it must not fail if there is no memory for the expiry. */
void exec_inherit_ttl(struct exec *exec, struct inode **file, const struct inode *from)
{
    int64_t ttl_ms;
    const struct inode *dir = (*file)->flags & INODE_EXPIRES ? NULL : default_ttl_of(exec, *file, &ttl_ms);
    if (dir && dir != dir_policy_default_ttl(exec->tree, from, &ttl_ms))
        (void)exec_renew_ttl(exec, file);
}
