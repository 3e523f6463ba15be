#include "kvcore/store/ops/overwrite.h"

#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/permission.h"
#include "kvcore/store/exec/temporary_name.h"
#include "kvcore/store/state/effective_perm.h"
#include "kvcore/tree/dir_policy.h"

/* A reference by id has no directory, so no setting applies to it. */
bool overwrite_replaces_inode(const struct exec *exec, const struct lookup_result *lookup)
{
    return exec->request->options & KV_OPT_REPLACE ||
           (exec->tree->has_set_setting && lookup->dir && dir_policy_replaces(exec->tree, lookup->dir));
}

static const struct xattrs *xattrs_of(const struct inode *inode)
{
    return inode_ext(inode) ? inode_ext(inode)->xattrs : NULL;
}

/* The old inode may stay open, so its memory does not count as freed. */
static int plan_replacement(struct exec *exec, const struct lookup_result *lookup, uint64_t value_len, uint64_t *bytes)
{
    if (!lookup->dir)
        return kv_reply_fail(exec->reply, -EINVAL, "set: replace takes a name, not an id");
    /* Permission on another hard link allows a write in place, but not a change to this name. */
    if (exec->user && effective_perm_of_name(exec->user, lookup->dir, lookup->name) < PERM_WRITE)
        return permission_deny(exec->reply, exec->request->op, exec->user, PERM_WRITE, lookup->name);
    const struct xattrs *xattrs = xattrs_of(lookup->inode);
    struct bytes name, value;
    for (size_t at = 0; exec->copied_xattr_bytes <= COPIED_XATTR_BYTES_MAX && xattrs_next(xattrs, &at, &name, &value);)
        exec->copied_xattr_bytes += EFFECT_BASE_BYTES + name.len + value.len;
    if (value_len > file_counts_value_bytes(lookup->inode)) /* other links keep the old inode */
        exec_charge(exec, lookup->dir, NULL, value_len - file_counts_value_bytes(lookup->inode));
    *bytes += inode_cost(S_IFREG, lookup->name.len, value_len, true) + xattrs_memory_bytes(xattrs);
    return 0;
}

int overwrite_plan(struct exec *exec, const struct lookup_result *lookup, uint64_t value_len, uint64_t *bytes)
{
    if (overwrite_replaces_inode(exec, lookup))
        return plan_replacement(exec, lookup, value_len, bytes);
    exec_charge_value(exec, lookup->inode, value_len, value_len);
    *bytes += tree_set_cost(lookup->inode, value_len);
    return 0;
}

static int copy_xattrs(struct exec *exec, const struct inode *old, uint64_t id)
{
    struct effect effect = exec_effect(exec, EFFECT_SET_XATTR);
    effect.flags = EFFECT_QUIET;
    effect.id = id;
    int rc = 0;
    for (size_t at = 0; rc == 0 && xattrs_next(xattrs_of(old), &at, &effect.name, &effect.value);) {
        liveness_report(LIVENESS_ITEM_BYTES + effect.value.len);
        rc = exec_apply(exec, &effect);
    }
    return rc;
}

/* A locked file may have outlived its expiry time (exec_outlives_ttl). The new inode has no lock to protect it. */
static int copy_expiry(struct exec *exec, const struct inode *old, uint64_t id)
{
    struct effect effect = exec_effect(exec, EFFECT_EXPIRE);
    effect.flags = EFFECT_QUIET;
    effect.id = id;
    effect.expires_ns = inode_has_expired(old, exec->expiry_now_ns)
                            ? exec_default_expiry(exec, tree_find(exec->tree, id))
                            : inode_expires_ns(old);
    return effect.expires_ns == INT64_MAX ? 0 : exec_apply(exec, &effect);
}

static int copy_value(struct exec *exec, const struct inode *source, uint64_t id)
{
    struct effect effect = exec_effect(exec, EFFECT_COPY);
    effect.flags = EFFECT_TEMPORARY; /* omits the temporary name from the change history */
    effect.id = id;
    effect.source = source->id;
    effect.length = inode_size(source);
    return effect.length ? exec_apply(exec, &effect) : 0;
}

static struct effect name_effect(const struct exec *exec, enum effect_kind kind, const struct inode *dir,
                                 struct bytes temporary)
{
    struct effect effect = exec_effect(exec, kind);
    effect.flags = EFFECT_TEMPORARY;
    effect.dir = dir->id;
    effect.name = temporary;
    return effect;
}

/* The new inode gets the value of `source`, or `value` if `source` is NULL. */
static int replace_inode(struct exec *exec, const struct lookup_result *lookup, struct bytes value,
                         const struct inode *source, struct inode **ret_inode)
{
    char space[TEMPORARY_NAME_BYTES];
    const struct inode *old = lookup->inode, *dir = lookup->dir;
    const struct lrulfu *lrulfu = &exec->store->evict.lrulfu;
    unsigned idleness = lrulfu_idleness(lrulfu, old);
    struct bytes temporary = temporary_name_choose(exec, dir, lookup->name, space);

    struct effect create = name_effect(exec, EFFECT_CREATE, dir, temporary);
    create.id = tree_next_id(exec->tree, dir, lookup->name);
    create.mode = old->mode;
    create.uid = inode_owner(old).uid;
    create.gid = inode_owner(old).gid;
    create.value = value;
    int rc = exec_apply(exec, &create);
    if (rc < 0)
        return rc;

    struct effect rename = name_effect(exec, EFFECT_RENAME, dir, temporary);
    rename.to_dir = dir->id;
    rename.to_name = lookup->name;
    rc = copy_xattrs(exec, old, create.id);
    if (rc == 0 && source)
        rc = copy_value(exec, source, create.id);
    if (rc == 0)
        rc = copy_expiry(exec, old, create.id);
    if (rc == 0)
        rc = exec_remove(exec, &rename);
    if (rc < 0) {
        struct effect undo = name_effect(exec, EFFECT_UNLINK, dir, temporary);
        (void)exec_apply(exec, &undo);
        return rc;
    }
    lrulfu_cap_idleness(lrulfu, rename.ret_inode, idleness);
    *ret_inode = rename.ret_inode;
    return 0;
}

static int write_in_place(struct exec *exec, struct inode *file, struct bytes value, struct inode **ret_inode)
{
    struct effect effect;
    exec_effect_init(&effect, exec, EFFECT_SET);
    effect.id = file->id;
    effect.cached_inode = file;
    effect.value = value;
    if (exec_is_charging(exec))
        exec_charge_value(exec, file, value.len, value.len);
    int rc = exec_admit(exec, exec->is_admitted ? 0 : tree_set_cost(file, value.len));
    if (rc == 0 && (rc = exec_apply(exec, &effect)) == 0)
        *ret_inode = effect.ret_inode;
    return rc;
}

int overwrite_file(struct exec *exec, const struct lookup_result *lookup, struct bytes value, struct inode **ret_inode)
{
    if (!overwrite_replaces_inode(exec, lookup))
        return write_in_place(exec, lookup->inode, value, ret_inode);
    uint64_t bytes = 0;
    int rc = plan_replacement(exec, lookup, value.len, &bytes);
    if (rc == 0)
        rc = exec_admit(exec, bytes);
    return rc < 0 ? rc : replace_inode(exec, lookup, value, NULL, ret_inode);
}

int overwrite_with_copy(struct exec *exec, const struct lookup_result *lookup, const struct inode *source,
                        struct inode **ret_inode)
{
    return replace_inode(exec, lookup, bytes_of(""), source, ret_inode);
}
