/* Implements tree_apply. Each effect looks up its inodes, checks the POSIX rules that depend on the tree, passes the
 * inodes to the copy-on-write hook, and modifies them. Times and versions are updated last, which cannot fail.
 */
#include "kvcore/tree/mutate/apply.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/tree/dir_limit.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"
#include "kvcore/tree/mutate/cow_hook.h"
#include "kvcore/tree/mutate/names.h"
#include "kvcore/tree/mutate/value.h"

/* A shard's copy of the root or of a spread directory has its own times, which imported names must not change. */
static bool preserves_times(const struct tree *tree, const struct effect *effect, const struct inode *inode)
{
    return effect->flags & EFFECT_QUIET || (effect->flags & EFFECT_MIGRATING && tree_spread_of(tree, inode));
}

/* Updates the mtime, ctime and version after a change to the contents or entries. */
static void touch(const struct tree *tree, struct inode *inode, const struct effect *effect)
{
    if (preserves_times(tree, effect, inode))
        return;
    inode->mtime_ns = effect->time_ns;
    inode->version = effect->version;
    if (inode->flags & (INODE_CTIME | INODE_EXT))
        inode_set_ctime(inode, effect->time_ns);
}

static void reset_data_version(struct inode *inode)
{
    if (inode->flags & INODE_ROPE)
        inode_ext(inode)->rope.age = 0;
}

/* Sets the version after a change that has left the value alone. */
static void set_attr_version(struct inode *inode, const struct effect *effect)
{
    uint64_t age = effect->version - inode_data_version(inode);
    if (inode->flags & INODE_ROPE)
        inode_ext(inode)->rope.age = age >> ROPE_AGE_BITS || effect->flags & EFFECT_MIGRATING ? 0 : age;
    inode->version = effect->version;
}

/* Updates the ctime and version after a change to the attributes. The inode must have a field for the ctime, unless
 * the new ctime equals the mtime. */
static void touch_attr(const struct tree *tree, struct inode *inode, const struct effect *effect)
{
    if (preserves_times(tree, effect, inode))
        return;
    set_attr_version(inode, effect);
    inode_set_ctime(inode, effect->time_ns);
}

/* Sets the mtime and the optional attributes, adding the fields that they need. */
static int set_attrs(struct tree *tree, struct inode **inode, const struct inode_attrs *attrs, int64_t mtime_ns)
{
    int rc = value_add_fields(tree, inode, inode_missing_fields(*inode, attrs, mtime_ns));
    if (rc < 0)
        return rc;
    (*inode)->mtime_ns = mtime_ns;
    inode_set_attrs(*inode, attrs);
    return 0;
}

/* Looks up a directory to which entries can be added, which excludes an unlinked directory. */
static int find_dir(const struct tree *tree, uint64_t id, struct inode **ret_dir)
{
    struct inode *dir = tree_find(tree, id);
    if (!dir)
        return -ENOENT;
    if (!inode_is_dir(dir))
        return -ENOTDIR;
    if (inode_nlink(dir) == 0)
        return -ENOENT;
    *ret_dir = dir;
    return 0;
}

/* Looks up a dentry. The directory may be detached. */
static int find_dentry(const struct tree *tree, uint64_t dir_id, struct bytes name, struct dentry **ret_dentry)
{
    const struct inode *dir = tree_find(tree, dir_id);
    if (!dir)
        return -ENOENT;
    if (!inode_is_dir(dir))
        return -ENOTDIR;
    struct dentry *dentry = dir_find(inode_dir(dir), name);
    if (!dentry)
        return -ENOENT;
    *ret_dentry = dentry;
    return 0;
}

/* Returns the inode that the effect modifies, or NULL if it does not exist. */
static struct inode *find_inode(const struct tree *tree, const struct effect *effect)
{
    CHECK(!effect->cached_inode || effect->cached_inode->id == effect->id);
    return effect->cached_inode ? effect->cached_inode : tree_find(tree, effect->id);
}

/* Checks that `inode`, which may be NULL, is a regular file, the only type whose value can be read and written. */
static int check_file(const struct inode *inode)
{
    if (!inode)
        return -ENOENT;
    if (inode_is_dir(inode))
        return -EISDIR;
    return inode_is_file(inode) ? 0 : -EINVAL;
}

/* Creates the inode that the effect describes, with its name in `dir`, or without a name if `dir` is NULL. */
static int create_inode(struct tree *tree, struct effect *effect, struct inode *dir)
{
    bool is_rope = inode_mode_has_value(effect->mode) && effect->value.len > INLINE_BYTES_MAX;
    const struct inode_spec spec = {
        .id = effect->id,
        .version = effect->version,
        .mtime_ns = effect->time_ns,
        .mode = effect->mode,
        .needs_ext = is_rope,
        .will_expire = effect->will_expire,
        .attrs = inode_initial_attrs(effect->time_ns, effect->uid, effect->gid),
        .dir = dir,
        .name = effect->name,
        .value = inode_mode_has_value(effect->mode) && !is_rope ? effect->value : (struct bytes){0},
        .hash_seed = tree->hash_seed,
    };
    struct inode *inode = inode_new(&tree->mem, &spec);
    if (!inode)
        return -ENOMEM;
    int rc = 0;
    if (is_rope) {
        inode->flags |= INODE_ROPE;
        rc = rope_write(&inode_ext(inode)->rope, &tree->mem, 0, effect->value);
    } else if (inode_mode_has_rdev(effect->mode)) {
        inode_ext(inode)->rdev = effect->rdev;
    }
    if (rc == 0)
        rc = names_insert(tree, inode);
    if (rc < 0)
        inode_free(inode, &tree->mem);
    else
        effect->ret_inode = inode;
    return rc;
}

/* Creates an unlinked inode, like open(2) with O_TMPFILE. The directory only determines the origin slot, and is not
 * modified. */
static int create_tmpfile(struct tree *tree, struct effect *effect)
{
    const struct inode *dir = tree_find(tree, effect->dir);
    if (!dir)
        return -ENOENT;
    if (!inode_is_dir(dir))
        return -ENOTDIR;
    if (S_ISDIR(effect->mode)) /* an unlinked directory would be useless, because it cannot be linked */
        return -EPERM;
    effect->name.len = 0;
    int rc = create_inode(tree, effect, NULL);
    if (rc < 0)
        return rc;
    inode_ext(effect->ret_inode)->is_tmpfile = true;
    inode_ext(effect->ret_inode)->holds = 1;
    effect->ret_held = effect->id;
    return 0;
}

static int apply_create(struct tree *tree, struct effect *effect)
{
    CHECK(!S_ISLNK(effect->mode) || (effect->value.len > 0 && effect->value.len <= SYMLINK_BYTES_MAX));

    /* An imported inode may have an old id, by which a running snapshot cannot tell that it is new. */
    if (effect->flags & EFFECT_MIGRATING && tree->cow_hook && !tree_find(tree, effect->id))
        for (struct cow_hook *hook = tree->cow_hook; hook; hook = hook->next)
            hook->before_import(hook, effect->id);

    if (effect->flags & EFFECT_HOLD)
        return create_tmpfile(tree, effect);

    /* The caller may have looked up a directory that is unlinked. find_dir then rejects it. */
    struct inode *dir = effect->cached_dir;
    int rc = dir && inode_nlink(dir) ? 0 : find_dir(tree, effect->dir, &dir);
    if (rc < 0)
        return rc;
    if (dir_find(inode_dir(dir), effect->name))
        return -EEXIST;
    if (S_ISDIR(effect->mode) && inode_nlink(dir) >= LINKS_MAX) /* a subdirectory counts as a link of its parent */
        return -EMLINK;

    cow_hook_notify(tree, dir);
    rc = create_inode(tree, effect, dir);
    if (rc < 0)
        return rc;

    touch(tree, dir, effect);
    effect->ret_dir = dir;
    return 0;
}

static int apply_link(struct tree *tree, struct effect *effect)
{
    struct inode *dir, *inode = find_inode(tree, effect);
    if (!inode || (inode_nlink(inode) == 0 && !inode_is_tmpfile(inode)))
        return -ENOENT;
    if (inode_is_dir(inode))
        return -EPERM;
    int rc = find_dir(tree, effect->dir, &dir);
    if (rc < 0)
        return rc;
    if (dir_find(inode_dir(dir), effect->name))
        return -EEXIST;
    if (inode_nlink(inode) >= LINKS_MAX)
        return -EMLINK;
    cow_hook_notify(tree, dir);
    cow_hook_notify(tree, inode);
    rc = names_link(tree, &inode, dir, effect->name);
    if (rc < 0)
        return rc;
    touch(tree, dir, effect);
    effect->ret_dir = dir;
    touch_attr(tree, inode, effect);
    effect->ret_inode = inode;
    return 0;
}

/* Updates the ctime of an inode that has lost a name. Returns the inode, or NULL if it was freed. */
static struct inode *touch_survivor(const struct tree *tree, uint64_t id, struct effect *effect)
{
    struct inode *survivor = tree_find(tree, id);
    if (!survivor)
        return NULL;
    touch_attr(tree, survivor, effect);
    if (inode_nlink(survivor) == 0)
        effect->ret_held = id;
    return survivor;
}

static int apply_unlink(struct tree *tree, struct effect *effect)
{
    struct dentry *dentry = effect->cached_dentry;
    int rc = dentry ? 0 : find_dentry(tree, effect->dir, effect->name, &dentry);
    if (rc < 0)
        return rc;
    struct inode *dir = dentry->dir, *inode = dentry_inode(dentry);
    bool detaches = effect->kind == EFFECT_DETACH;
    if (inode_is_dir(inode) != (effect->kind != EFFECT_UNLINK))
        return inode_is_dir(inode) ? -EISDIR : -ENOTDIR;
    if (effect->kind == EFFECT_RMDIR && dir_count(inode_dir(inode)))
        return -ENOTEMPTY;
    uint64_t id = inode->id, count = tree->inode_count;
    cow_hook_notify(tree, dir);
    cow_hook_notify(tree, inode);
    rc = names_remove(tree, dentry, detaches || effect->flags & EFFECT_HOLD);
    if (rc < 0)
        return rc;
    touch(tree, dir, effect);
    effect->ret_dir = dir;
    effect->ret_other = id;
    effect->ret_inode = tree->inode_count < count ? NULL : touch_survivor(tree, id, effect);
    return 0;
}

/* The resolved source and target of a rename. */
struct rename_args {
    struct dentry *source;
    struct dentry *target; /* NULL if the new name does not exist */
    struct inode *from_dir;
    struct inode *to_dir;
};

static int resolve_rename(const struct tree *tree, const struct effect *effect, struct rename_args *ret_args)
{
    struct rename_args args;
    int rc = find_dentry(tree, effect->dir, effect->name, &args.source);
    if (rc == 0)
        rc = find_dir(tree, effect->to_dir, &args.to_dir);
    if (rc < 0)
        return rc;
    args.from_dir = args.source->dir;
    args.target = dir_find(inode_dir(args.to_dir), effect->to_name);
    *ret_args = args;
    return 0;
}

/* Checks the rules of rename(2). Returns 1 if both names refer to the same inode, which makes the rename a no-op. */
static int check_rename(const struct rename_args *args, uint32_t flags)
{
    const struct inode *source = dentry_inode(args->source);
    const struct inode *target = args->target ? dentry_inode(args->target) : NULL;

    /* As on Linux, the flags are checked first, so NOREPLACE fails even for two names of one inode. */
    if (flags & EFFECT_EXCHANGE && !target)
        return -ENOENT;
    if (flags & EFFECT_NOREPLACE && target)
        return -EEXIST;
    if (source == target)
        return 1;

    /* A directory that moved into its own subtree would be unreachable from the root. An exchange moves the target too,
     * but replaces nothing, so the rules below do not apply to it. */
    if (inode_is_dir(source) && inode_is_within(args->to_dir, source))
        return -EINVAL;
    if (flags & EFFECT_EXCHANGE)
        return inode_is_dir(target) && inode_is_within(args->from_dir, target) ? -EINVAL : 0;

    /* A directory replaces only an empty directory, and any other inode replaces only a non-directory. */
    if (!target)
        return 0;
    if (inode_is_dir(target) != inode_is_dir(source))
        return inode_is_dir(target) ? -EISDIR : -ENOTDIR;
    return inode_is_dir(target) && dir_count(inode_dir(target)) ? -ENOTEMPTY : 0;
}

static void notify_rename(const struct tree *tree, const struct rename_args *args)
{
    cow_hook_notify(tree, args->from_dir);
    cow_hook_notify(tree, args->to_dir);
    cow_hook_notify(tree, dentry_inode(args->source));
    if (args->target)
        cow_hook_notify(tree, dentry_inode(args->target));
}

static int exchange(struct tree *tree, struct effect *effect, const struct rename_args *args)
{
    int rc = names_exchange(tree, args->source, args->target, effect->time_ns);
    if (rc < 0)
        return rc;
    struct inode *other = tree_lookup(args->from_dir, effect->name);
    touch_attr(tree, other, effect);
    effect->ret_other = other->id;
    effect->ret_inode = tree_lookup(args->to_dir, effect->to_name);
    return 0;
}

static int move_name(struct tree *tree, struct effect *effect, const struct rename_args *args)
{
    uint64_t target_id = args->target ? dentry_inode(args->target)->id : 0;
    int rc = names_move(tree, args->source, args->to_dir, effect->to_name, args->target, effect->flags & EFFECT_HOLD,
                        effect->time_ns, &effect->ret_inode);
    if (rc < 0)
        return rc;
    effect->ret_other = target_id;
    if (target_id)
        touch_survivor(tree, target_id, effect);
    return 0;
}

static int apply_rename(struct tree *tree, struct effect *effect)
{
    struct rename_args args;
    int rc = resolve_rename(tree, effect, &args);
    if (rc < 0)
        return rc;
    rc = check_rename(&args, effect->flags);
    if (rc == 1) {
        effect->ret_inode = dentry_inode(args.source);
        return 0;
    }
    if (rc < 0)
        return rc;
    notify_rename(tree, &args);
    rc = effect->flags & EFFECT_EXCHANGE ? exchange(tree, effect, &args) : move_name(tree, effect, &args);
    if (rc < 0)
        return rc;
    touch_attr(tree, effect->ret_inode, effect);
    touch(tree, args.from_dir, effect);
    touch(tree, args.to_dir, effect);
    return 0;
}

static int apply_value(struct tree *tree, struct effect *effect)
{
    struct inode *inode = find_inode(tree, effect);
    int rc = check_file(inode);
    if (rc < 0)
        return rc;
    if (effect->kind == EFFECT_COPY && (rc = check_file(tree_find(tree, effect->source))) < 0)
        return rc;

    cow_hook_notify(tree, inode);
    uint64_t before = file_counts_value_bytes(inode);
    rc = value_apply(tree, &inode, effect);
    if (file_counts_value_bytes(inode) != before) /* even a failed change may have allocated chunks */
        file_counts_resize(tree, inode, file_counts_value_bytes(inode) - before);
    if (rc < 0)
        return rc;

    effect->ret_inode = inode;
    if (effect->kind == EFFECT_UPLOADED || effect->kind == EFFECT_DOWNLOADED)
        return 0; /* clients see no change, so their leases stay valid */
    touch(tree, inode, effect);
    reset_data_version(inode);
    return 0;
}

static int apply_attr(struct tree *tree, struct effect *effect)
{
    struct inode *inode = find_inode(tree, effect);
    if (!inode)
        return -ENOENT;

    cow_hook_notify(tree, inode);
    struct inode_attrs attrs = inode_attrs(inode);
    if (effect->mask & EFFECT_UID)
        attrs.owner.uid = effect->uid;
    if (effect->mask & EFFECT_GID)
        attrs.owner.gid = effect->gid;
    if (effect->mask & EFFECT_ATIME)
        attrs.atime_ns = effect->atime_ns;
    if (!preserves_times(tree, effect, inode))
        attrs.ctime_ns = effect->time_ns;

    /* Adding fields can fail, and a failed effect must change nothing. The mode is therefore set afterwards. */
    int rc = set_attrs(tree, &inode, &attrs, effect->mask & EFFECT_MTIME ? effect->mtime_ns : inode->mtime_ns);
    if (rc < 0)
        return rc;
    if (effect->mask & EFFECT_MODE)
        inode->mode = (uint16_t)((inode->mode & S_IFMT) | (effect->mode & 07777));

    /* Entries without an owner of their own use their directory's default, so it changes only while there are none. */
    if (inode_is_dir(inode) && dir_count(inode_dir(inode)) == 0)
        inode_dir_part(inode)->owner = attrs.owner;

    touch_attr(tree, inode, effect);
    effect->ret_inode = inode;
    return 0;
}

static int apply_xattr(struct tree *tree, struct effect *effect)
{
    struct inode *inode = find_inode(tree, effect);
    if (!inode)
        return -ENOENT;

    bool removes = effect->kind == EFFECT_REMOVE_XATTR;
    struct bytes old;
    if (removes && !inode_get_xattr(inode, effect->name, &old))
        return -ENODATA;

    cow_hook_notify(tree, inode);
    bool is_limit = inode_is_dir(inode) && bytes_equal(effect->name, bytes_of(XATTR_LIMIT));
    unsigned old_flags = inode_is_dir(inode) ? dir_policy_flags(inode) : 0;
    uint64_t before = file_counts_xattr_bytes(inode);

    /* Only the flags of a directory are stored without an extension, and only by an effect that sets no ctime. */
    bool needs_ext = removes || !preserves_times(tree, effect, inode) ||
                     inode_xattr_needs_ext(inode->mode, effect->name, effect->value);

    /* A limit is allocated first, so that nothing can fail once the xattr is set. After a failure, dir_limit_update
     * frees a limit that has no xattr. */
    int rc = is_limit && !removes ? dir_limit_reserve(tree, inode) : 0;
    if (rc == 0 && needs_ext)
        rc = value_add_fields(tree, &inode, INODE_EXT);
    if (rc == 0)
        rc = removes ? xattrs_remove(&inode_ext(inode)->xattrs, &tree->mem, effect->name)
                     : inode_set_xattr(inode, &tree->mem, effect->name, effect->value);
    if (is_limit)
        dir_limit_update(tree, inode);
    if (rc < 0)
        return rc;

    if (file_counts_xattr_bytes(inode) != before)
        file_counts_resize(tree, inode, file_counts_xattr_bytes(inode) - before);

    /* The path cache stores the nearest setting and the outermost entry (dir_path.h), which may have changed. */
    if (dir_policy_is_setting(dir_policy_client_name(effect->name))) {
        dir_path_invalidate(tree);
    } else if (inode_is_dir(inode) && (old_flags ^ dir_policy_flags(inode)) & DIR_ENTRY) {
        inode_dir_part(inode)->layout = LAYOUT_UNKNOWN;
        dir_path_forget(tree, inode);
    }
    dir_policy_index(tree, inode);

    touch_attr(tree, inode, effect);
    effect->ret_inode = inode;
    return 0;
}

/* Sets the inode's expiry time, or clears it if that is INT64_MAX. Keeps the ctime, but normally sets the version. */
static int apply_expire(struct tree *tree, struct effect *effect)
{
    struct inode *inode = find_inode(tree, effect);
    if (!inode)
        return -ENOENT;

    /* Expiry removes names. The root and an unlinked inode have none. */
    if (inode == tree->root)
        return -EBUSY;
    if (effect->expires_ns != INT64_MAX && inode_nlink(inode) == 0)
        return -ENOENT;

    cow_hook_notify(tree, inode);

    /* The batch's results assume that no directory on their path expires (walk_batch.h). */
    if (inode_is_dir(inode))
        walk_batch_clear(&tree->batch);

    /* `change` is 1 if the inode gains a TTL, -1 if it loses one, and otherwise 0. */
    int change = (effect->expires_ns != INT64_MAX) - ((inode->flags & INODE_EXPIRES) != 0);
    int rc = effect->expires_ns == INT64_MAX ? 0 : value_add_fields(tree, &inode, INODE_EXPIRES);
    if (rc == 0)
        rc = expiry_set(tree, inode, effect->expires_ns);
    if (rc < 0)
        return rc;

    /* A directory counts the expiring files below it, once for each name. */
    if (change && inode_is_file(inode))
        for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name))
            file_counts_add(name->dir, (struct file_counts){.expiring = 1}, change);

    if (!preserves_times(tree, effect, inode))
        set_attr_version(inode, effect);
    effect->ret_inode = inode;
    return 0;
}

static int apply_restore_times(struct tree *tree, struct effect *effect)
{
    struct inode *inode = find_inode(tree, effect);
    if (!inode)
        return -ENOENT;
    cow_hook_notify(tree, inode);
    struct inode_attrs attrs = inode_attrs(inode);
    attrs.btime_ns = effect->btime_ns;
    attrs.ctime_ns = effect->time_ns;
    attrs.atime_ns = effect->atime_ns;
    int rc = set_attrs(tree, &inode, &attrs, effect->mtime_ns);
    if (rc < 0)
        return rc;
    inode->version = effect->version;
    reset_data_version(inode);
    effect->ret_inode = inode;
    return 0;
}

/* The base sequence never increases, so that earlier AOF records still apply to a tree that starts with the new value,
 * which releases before 0.3.0 wrote into node.conf.
 * A non-empty tree keeps its base: it was aligned earlier, and no shard allocates ids below the first shard's base. */
static int apply_align(struct tree *tree, const struct effect *effect)
{
    if (tree->hash_seed != effect->offset || (tree->base_sequence > effect->length && tree->inode_count == 1)) {
        if (tree->inode_count > 1)
            return -ENOTEMPTY;
        dir_init(inode_dir(tree->root), effect->offset);
        tree->hash_seed = effect->offset;
        tree->base_sequence = effect->length < tree->base_sequence ? effect->length : tree->base_sequence;
    }
    tree_skip_ids(tree, effect->source_offset);
    return 0;
}

static int apply_release(struct tree *tree, struct effect *effect)
{
    struct inode *inode = find_inode(tree, effect);
    if (!inode || !inode_ext(inode) || inode_ext(inode)->holds == 0)
        return -ENOENT;
    if (inode_ext(inode)->holds == 1 && inode_nlink(inode) == 0 && inode_is_dir(inode) && dir_count(inode_dir(inode)))
        return -ENOTEMPTY;
    cow_hook_notify(tree, inode);
    names_release(tree, inode);
    return 0;
}

int tree_apply(struct tree *tree, struct effect *effect)
{
    effect->ret_inode = effect->ret_dir = NULL;
    effect->ret_held = effect->ret_other = 0;

    switch (effect->kind) {
    case EFFECT_CREATE:
        return apply_create(tree, effect);
    case EFFECT_LINK:
        return apply_link(tree, effect);
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        walk_batch_clear(&tree->batch); /* it may have resolved a key through this name */
        return apply_unlink(tree, effect);
    case EFFECT_RENAME:
        walk_batch_clear(&tree->batch);
        return apply_rename(tree, effect);
    case EFFECT_SET:
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
    case EFFECT_PUNCH:
    case EFFECT_COPY:
    case EFFECT_UPLOADED:
    case EFFECT_DOWNLOADED:
        return apply_value(tree, effect);
    case EFFECT_ATTR:
        return apply_attr(tree, effect);
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
        return apply_xattr(tree, effect);
    case EFFECT_EXPIRE:
        return apply_expire(tree, effect);
    case EFFECT_RELEASE:
        return apply_release(tree, effect);
    case EFFECT_RESTORE_TIMES:
        return apply_restore_times(tree, effect);
    case EFFECT_ALIGN:
        return apply_align(tree, effect);
    case EFFECT_SLOT_OWNERSHIP:
        return 0; /* it changes the store's state, not the tree */
    }
    return -EINVAL;
}
