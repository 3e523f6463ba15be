/* Handlers of the operations on names: those that change or list a directory. */
#include "kvcore/base/error.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/dir_filter.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/exec/store_tier.h"
#include "kvcore/store/ops/handlers.h"

enum {
    COOKIE_GROUP_MIN = 64, /* the minimum array size that dir_scan requires */
    PREFETCH_DISTANCE = 8,
};

static int find_directory(struct exec *exec, struct inode **ret_dir)
{
    int rc = exec_find_inode(exec, &exec->request->inode, ret_dir);
    if (rc < 0)
        return rc;
    return inode_is_dir(*ret_dir) ? 0 : -ENOTDIR;
}

/* Finds the parent of a directory. The root is its own parent. */
static int find_parent(const struct exec *exec, const struct inode *inode, struct inode **ret_dir)
{
    if (!inode_is_dir(inode))
        return -ENOTDIR; /* a file may have many names, or none */
    if (inode_has_expired(inode, exec->expiry_now_ns))
        return -ENOENT;
    const struct dentry *dentry = inode_dir_dentry(inode);
    if (!dentry && inode->id != ROOT_ID)
        return -ENOENT;
    if (dentry)
        *ret_dir = dentry->dir;
    return 0;
}

/* Returns whether the reply to a stat includes the inode's value. A lookup never waits for the bucket. */
static bool wants_value(const struct exec *exec, const struct inode *inode)
{
    bool has_value = inode_is_file(inode) || (S_ISLNK(inode->mode) && exec->session->lease_client.supports_targets);
    return exec->request->options & KV_OPT_VALUE && has_value && !exec->authz.is_traverse_only && inode_size(inode) &&
           inode_size(inode) <= exec->request->limit && store_is_in_memory(exec->store, inode);
}

/* Returns scratch memory for one page of results of `one_bytes` each. */
static void *alloc_page(struct exec *exec, size_t max, size_t one_bytes)
{
    struct buf *buf = &exec->store->scratch[1];
    buf->len = 0;
    return buf_reserve(buf, max * one_bytes) == 0 ? buf->data : NULL;
}

/* Returns a directory's entry if it has exactly one, and a stat of that entry needs no further check of its slot. */
static struct dentry *find_only_entry(const struct exec *exec, const struct inode *dir)
{
    if (!inode_is_dir(dir) || dir_count(inode_dir(dir)) != 1 || tree_spread_of(exec->tree, dir) ||
        exec->store->state.ownership.intent_count)
        return NULL;
    struct dentry *dentry = dir_next(inode_dir(dir), NULL);
    return inode_has_expired(dentry_inode(dentry), exec->expiry_now_ns) ? NULL : dentry;
}

/* Adds the chain of only entries below `inode` to the reply, unless memory runs out. Returns the chain's last inode. */
static const struct inode *add_descendants(struct exec *exec, struct inode *inode)
{
    struct kv_reply *reply = exec->reply;
    struct dentry *dentry = exec->authz.is_traverse_only ? NULL : find_only_entry(exec, inode);
    if (!dentry || exec_is_dir_removed(exec, inode))
        return inode;
    struct kv_entry *entries = alloc_page(exec, KV_DESCENDANTS_MAX, sizeof *entries);
    reply->entries = entries;
    reply->bytes = 0;
    for (; entries && dentry && reply->descendant_count < KV_DESCENDANTS_MAX; dentry = find_only_entry(exec, inode)) {
        struct kv_entry *entry = &entries[reply->descendant_count++];
        inode = dentry_inode(dentry);
        *entry = (struct kv_entry){.name = dentry_name(dentry)};
        exec_fill_attr(exec, inode, &entry->attr);
        exec_record_read(exec, inode->version);
    }
    return inode;
}

int exec_STAT(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc == 0 && exec->request->options & KV_OPT_PARENT)
        rc = find_parent(exec, inode, &inode);
    if (rc < 0)
        return rc;
    bool descends = exec->request->options & KV_OPT_LONG && !(exec->request->options & KV_OPT_PARENT);
    const struct inode *last = descends ? add_descendants(exec, inode) : inode;
    if (wants_value(exec, last))
        rc = exec_reply_value(exec, last, 0, inode_size(last));
    if (rc < 0)
        return rc;
    exec_reply_attr(exec, inode);
    return 0;
}

int exec_DIRKEY(struct exec *exec)
{
    struct inode *dir;
    int rc = find_directory(exec, &dir);
    if (rc < 0)
        return rc;
    exec_record_read_all(exec); /* the key depends on every ancestor */
    if (exec_is_dir_removed(exec, dir))
        return -ENOENT;
    char *key = alloc_page(exec, KEY_BYTES_MAX, 1);
    int len = key ? tree_key_of(dir, key) : -ENOMEM;
    return len < 0 ? len : exec_reply_bytes(exec, bytes_make(key, (size_t)len));
}

/* Creates an inode at an unused name, and replies with its attributes. */
static int create_and_reply(struct exec *exec, uint32_t type, uint32_t default_mode, struct bytes value, uint64_t rdev)
{
    struct lookup_result lookup;
    struct inode *inode;
    int rc = exec_lookup(exec, &exec->request->inode, false, &lookup);
    if (rc == 0)
        rc = lookup.inode ? -EEXIST : exec_check_parent(&lookup);
    if (rc == 0)
        rc = exec_create(exec, &lookup, type, default_mode, value, rdev, &inode);
    if (rc < 0)
        return rc;
    exec_reply_attr(exec, inode);
    return 0;
}

int exec_CREATE(struct exec *exec)
{
    struct lookup_result lookup;
    struct inode *inode;
    int rc = exec_lookup(exec, &exec->request->inode, false, &lookup);
    if (rc == 0)
        rc = exec_check_parent(&lookup);
    if (rc < 0)
        return rc;
    if (lookup.inode && (exec->request->options & KV_OPT_NX || !inode_is_file(lookup.inode)))
        return inode_is_dir(lookup.inode) && !(exec->request->options & KV_OPT_NX) ? -EISDIR : -EEXIST;
    inode = lookup.inode;
    if (!inode && (rc = exec_create(exec, &lookup, S_IFREG, 0644, (struct bytes){0}, 0, &inode)) < 0)
        return rc;
    exec_reply_attr(exec, inode);
    return 0;
}

int exec_TMPFILE(struct exec *exec)
{
    struct inode *dir, *inode;
    int rc = find_directory(exec, &dir);
    if (rc == 0)
        rc = exec_create_unnamed(exec, dir, &inode);
    if (rc < 0)
        return rc;
    exec_reply_attr(exec, inode);
    exec_record_creator(exec, inode, dir);
    return exec_hold(exec, exec->session, inode->id);
}

int exec_MKNOD(struct exec *exec)
{
    uint32_t type = exec->request->options & KV_OPT_MODE ? exec->request->mode & S_IFMT : S_IFREG;
    switch (type) {
    case 0:
        type = S_IFREG;
        break;
    case S_IFREG:
    case S_IFIFO:
    case S_IFSOCK:
    case S_IFCHR:
    case S_IFBLK:
        break;
    default:
        return kv_reply_fail(exec->reply, -EINVAL, "mknod: type 0%o is not a file, fifo, socket or device", type);
    }
    return create_and_reply(exec, type, 0644, (struct bytes){0},
                            exec->request->options & KV_OPT_RDEV ? exec->request->rdev : 0);
}

int exec_MKDIR(struct exec *exec)
{
    if (!(exec->request->options & KV_OPT_PARENTS))
        return create_and_reply(exec, S_IFDIR, 0755, (struct bytes){0}, 0);
    struct lookup_result lookup;
    struct inode *inode;
    int rc = exec_lookup(exec, &exec->request->inode, true, &lookup);
    if (rc < 0)
        return rc;
    inode = lookup.inode;
    if (inode && !inode_is_dir(inode))
        return -EEXIST;
    if (!inode)
        rc = exec_create(exec, &lookup, S_IFDIR, 0755, (struct bytes){0}, 0, &inode);
    if (rc < 0)
        return rc;
    exec_reply_attr(exec, inode);
    return 0;
}

int exec_SYMLINK(struct exec *exec)
{
    struct bytes target = exec->request->value;
    if (target.len == 0)
        return -ENOENT; /* as symlink(2) specifies for an empty target */
    if (target.len > SYMLINK_BYTES_MAX)
        return -ENAMETOOLONG;
    if (memchr(target.data, '\0', target.len))
        return kv_reply_fail(exec->reply, -EINVAL, "symlink: the target has a NUL byte");
    return create_and_reply(exec, S_IFLNK, 0777, target, 0);
}

int exec_READLINK(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;
    return S_ISLNK(inode->mode) ? exec_reply_value(exec, inode, 0, SYMLINK_BYTES_MAX) : -EINVAL;
}

/* Adds a hard link, or gives a file from `tmpfile` its first name. Replies with the file's attributes. Like link(2), it
 * fails with -EEXIST instead of replacing a name. */
int exec_LINK(struct exec *exec)
{
    struct inode *inode;
    struct lookup_result lookup;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc == 0)
        rc = exec_lookup(exec, &exec->request->target, false, &lookup);
    if (rc == 0)
        rc = lookup.inode ? -EEXIST : exec_check_parent(&lookup);
    if (rc == 0)
        rc = exec_check_key(exec, &lookup);
    if (rc == 0 && inode_has_expired(inode, exec->expiry_now_ns)) /* like link(2) on a removed file */
        rc = -ENOENT;

    /* A directory is not charged, because the effect rejects it with -EPERM. */
    if (rc == 0 && !inode_is_dir(inode))
        exec_charge_move(exec, inode, NULL, lookup.dir, NULL);
    if (rc == 0) /* the first name becomes a separate link, too */
        rc = exec_admit(exec, inode_ext_cost(inode) + inode_link_cost(inode->dentry.name_len) +
                                  inode_link_cost(lookup.name.len));
    if (rc < 0)
        return rc;

    struct effect effect = exec_effect(exec, EFFECT_LINK);
    effect.id = inode->id;
    effect.dir = lookup.dir->id;
    effect.name = lookup.name;
    rc = exec_remove_expired(exec, &lookup);
    if (rc == 0)
        rc = exec_apply(exec, &effect);
    if (rc < 0)
        return rc;

    /* The link exists now, so none of these steps can fail the request. */
    exec_clear_creator(exec, effect.ret_inode);
    entries_after_add(exec, lookup.dir);
    exec_inherit_ttl(exec, &effect.ret_inode, NULL);
    exec_reply_attr(exec, effect.ret_inode);
    return 0;
}

/* With the option `hold`, makes the session hold an inode that has lost its last name. Replies with the held inode's
 * id, or 0. */
static int reply_held(struct exec *exec, uint64_t id)
{
    bool holds = exec->request->options & KV_OPT_HOLD;
    if (id && holds)
        (void)exec_hold(exec, exec->session, id); /* the name is removed even if this fails */
    exec_reply_uint(exec, holds ? id : 0);
    return 0;
}

/* Applies an effect that may require an empty directory. A directory with only expired entries counts as empty, and is
 * detached with them, however many there are. */
static int remove_or_replace(struct exec *exec, struct effect *effect, struct inode *dir)
{
    uint32_t flags = effect->flags;
    int rc = exec_remove(exec, effect);
    if (rc != -ENOTEMPTY)
        return rc;
    uint64_t id = dir->id;
    rc = exec_check_children_expired(exec, dir);
    if (rc == 0)
        rc = exec_detach(exec, dir, EFFECT_EXPIRED | (flags & EFFECT_HOLD));
    if (rc == 0 && effect->kind == EFFECT_RENAME) {
        effect->flags = flags;
        rc = exec_remove(exec, effect);
    }
    effect->ret_held = id;
    return rc;
}

/* Like exec_check_keeps_limits, for an inode that is removed or replaced. ENOTEMPTY takes precedence, because programs
 * such as `rmdir --ignore-fail-on-non-empty` expect it. */
static int check_removal_keeps_limits(struct exec *exec, const struct inode *inode)
{
    if (!(exec->request->options & KV_OPT_KEEP_LIMITS) || !inode || !inode_is_dir(inode))
        return 0;
    int rc = dir_count(inode_dir(inode)) ? exec_check_children_expired(exec, inode) : 0;
    return rc < 0 ? rc : exec_check_keeps_limits(exec, inode);
}

static int remove_name(struct exec *exec, enum effect_kind kind)
{
    struct lookup_result lookup;
    int rc = exec_lookup(exec, &exec->request->inode, false, &lookup);
    if (rc < 0)
        return rc;
    if (!lookup.inode)
        return -ENOENT;
    if (!lookup.dir)
        return lookup.inode->id == ROOT_ID ? -EBUSY : -EINVAL;
    rc = kind == EFFECT_UNLINK ? 0 : check_removal_keeps_limits(exec, lookup.inode);
    if (rc < 0)
        return rc;
    struct effect effect = exec_effect(exec, kind);
    effect.dir = lookup.dir->id;
    effect.name = lookup.name;
    effect.flags = exec->request->options & KV_OPT_HOLD ? EFFECT_HOLD : 0;
    rc = remove_or_replace(exec, &effect, lookup.inode);
    return rc < 0 ? rc : reply_held(exec, effect.ret_held);
}

int exec_UNLINK(struct exec *exec) { return remove_name(exec, EFFECT_UNLINK); }

int exec_RMDIR(struct exec *exec) { return remove_name(exec, EFFECT_RMDIR); }

/* Returns whether the name of `old` prevents the rename, which must then evict nothing. */
static bool prevents_rename(const struct exec *exec, const struct inode *inode, const struct inode *old, uint32_t flags)
{
    if (!old || flags & EFFECT_EXCHANGE)
        return !old && flags & EFFECT_EXCHANGE;
    return flags & EFFECT_NOREPLACE || inode_is_dir(inode) != inode_is_dir(old) ||
           (inode_is_dir(old) && dir_count(inode_dir(old)) && exec_check_children_expired(exec, old) < 0);
}

/* A rename needs no memory, so only the limits that it enters can reject it. */
static int admit_rename(struct exec *exec, const struct lookup_result *from, const struct lookup_result *to,
                        uint32_t flags)
{
    if (prevents_rename(exec, from->inode, to->inode, flags) ||
        (inode_is_dir(from->inode) && inode_is_within(to->dir, from->inode)))
        return 0;
    int rc = entries_check_rename(exec, from->inode, to->dir == exec->tree->root);
    if (rc == 0 && flags & EFFECT_EXCHANGE)
        rc = entries_check_rename(exec, to->inode, from->dir == exec->tree->root);
    if (rc < 0)
        return rc;
    exec_charge_move(exec, from->inode, from->dir, to->dir, to->inode);
    if (flags & EFFECT_EXCHANGE)
        exec_charge_move(exec, to->inode, to->dir, from->dir, from->inode);
    return exec->has_charges ? exec_admit(exec, 0) : 0;
}

static void finish_rename(struct exec *exec, struct inode *dir, struct inode *inode)
{
    (void)exec_make_permanent(exec, inode);
    entries_after_add(exec, dir);
    entries_publish(exec, inode);
}

/* Checks that KV_OPT_KEEP_LIMITS allows moving `source`, and exchanging or replacing `target`, which may be NULL. */
static int check_rename_keeps_limits(struct exec *exec, const struct inode *source, const struct inode *target,
                                     uint32_t flags)
{
    /* Only a directory can replace a directory, and only a directory has a limit. */
    int rc = 0;
    if (flags & EFFECT_EXCHANGE)
        rc = exec_check_keeps_limits(exec, target);
    else if (!(flags & EFFECT_NOREPLACE) && inode_is_dir(source))
        rc = check_removal_keeps_limits(exec, target);
    return rc == 0 ? exec_check_keeps_limits(exec, source) : rc;
}

/* Renames an inode atomically, like renameat2(2). The effect checks the rules that depend only on the tree. With the
 * option `hold`, replies with the id of a replaced inode that has lost its last name. In all other cases the reply is
 * 0. */
int exec_RENAME(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct lookup_result from, to;
    int rc = exec_lookup(exec, &request->inode, false, &from);
    if (rc == 0)
        rc = exec_lookup(exec, &request->target, false, &to);
    if (rc < 0)
        return rc;

    if (!from.inode)
        return -ENOENT;
    if (!from.dir || !to.dir) { /* the root, or a reference by id, has no name that could change */
        bool names_root = from.inode->id == ROOT_ID || (to.inode && to.inode->id == ROOT_ID);
        return names_root ? -EBUSY : -EINVAL;
    }

    rc = exec_check_kind(exec, from.inode);
    if (rc == 0)
        rc = exec_check_parent(&to);
    if (rc == 0)
        rc = exec_check_key(exec, &to);
    if (rc < 0)
        return rc;

    struct effect effect = exec_effect(exec, EFFECT_RENAME);
    effect.dir = from.dir->id;
    effect.name = from.name;
    effect.to_dir = to.dir->id;
    effect.to_name = to.name;
    effect.flags = (request->options & KV_OPT_HOLD ? EFFECT_HOLD : 0) |
                   (request->options & KV_OPT_NOREPLACE ? EFFECT_NOREPLACE : 0) |
                   (request->options & KV_OPT_EXCHANGE ? EFFECT_EXCHANGE : 0);
    if ((effect.flags & EFFECT_NOREPLACE) && (effect.flags & EFFECT_EXCHANGE))
        return -EINVAL;
    if (from.inode == to.inode && !(effect.flags & (EFFECT_NOREPLACE | EFFECT_EXCHANGE)))
        return reply_held(exec, 0); /* rename(2) does nothing if both names refer to the same inode */

    /* Removing an expired target is already an effect, so it must follow admission. */
    rc = check_rename_keeps_limits(exec, from.inode, to.inode, effect.flags);
    if (rc == 0)
        rc = admit_rename(exec, &from, &to, effect.flags);
    if (rc == 0)
        rc = exec_remove_expired(exec, &to);
    if (rc == 0)
        rc = remove_or_replace(exec, &effect, to.inode);
    if (rc < 0)
        return rc;

    /* A file that replaces another, as with `sed -i`, gets the default time to live even within one directory. */
    exec_inherit_ttl(exec, &effect.ret_inode, to.inode ? NULL : from.dir);
    finish_rename(exec, to.dir, effect.ret_inode);
    if (effect.flags & EFFECT_EXCHANGE && effect.ret_other) {
        struct inode *other = tree_find(exec->tree, effect.ret_other);
        exec_inherit_ttl(exec, &other, NULL);
        finish_rename(exec, from.dir, other);
    }
    return reply_held(exec, effect.ret_held);
}

/* --- listings --- */

static size_t page_size(const struct kv_request *request, size_t least)
{
    size_t limit = request->options & KV_OPT_LIMIT ? request->limit : LISTING_DEFAULT;
    limit = limit > least ? limit : least;
    return limit < LISTING_MAX ? limit : LISTING_MAX;
}

/* Returns false if the inode's name is certain to have an open slot, which saves hashing the name. After the purge,
 * only the copies of spread directories have names of other shards. */
static bool may_be_foreign(const struct store *store, const struct inode *inode)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    return ownership->map &&
           (inode_is_dir(inode) || ownership->migration || !store->runtime.is_purged || store->role.is_replica);
}

/* Adds an entry to the reply, unless its inode has expired. `with_attrs` includes all attributes, which reads memory
 * outside the inode. Otherwise the entry has only the immutable id and type. Such a reply depends only on the
 * directory, so it need not wait until a changed inode is on disk. */
static void add_entry(struct exec *exec, struct dentry *dentry, uint64_t cookie, bool with_attrs,
                      struct kv_entry *entries, size_t *filled)
{
    const struct inode *inode = dentry_inode(dentry);
    const struct slot_set *open = &exec->store->state.ownership.open;
    if (may_be_foreign(exec->store, inode) && tree_is_outside(exec->tree, open, dentry->dir, dentry_name(dentry)))
        return; /* the slot is migrating, or has migrated away */
    if (inode_has_expired(inode, exec->expiry_now_ns)) {
        exec_record_read(exec, inode->version); /* the omission depends on this version */
        return;
    }
    struct kv_entry *entry = &entries[(*filled)++];
    *entry = (struct kv_entry){
        .name = dentry_name(dentry), .cookie = cookie, .attr = {.id = inode->id, .mode = inode->mode & S_IFMT}};
    if (with_attrs)
        exec_fill_attr(exec, inode, &entry->attr);
}

static void reply_entries(struct exec *exec, struct kv_entry *entries, size_t count, enum kv_entry_shape shape)
{
    exec->reply->kind = KV_REPLY_ENTRIES;
    exec->reply->shape = shape;
    exec->reply->entries = entries;
    exec->reply->count = count;
}

/* Prefetches later entries into the CPU cache: first the dentry, then its inode and the end of its name. Inodes are not
 * allocated in the order of their names, least of all by a migration. */
static void prefetch_dentries(struct dentry *const *found, size_t i, size_t count)
{
    if (i + 2 * PREFETCH_DISTANCE < count)
        prefetch_line(found[i + 2 * PREFETCH_DISTANCE]);
    if (i + PREFETCH_DISTANCE < count) {
        struct dentry *dentry = found[i + PREFETCH_DISTANCE];
        prefetch_line(dentry_inode(dentry));
        prefetch_line(dentry->name + dentry->name_len);
    }
}

/* Replies with one page of a directory's visible names, in bytewise order. Only the last page is empty. */
int exec_LS(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *dir;
    int rc = find_directory(exec, &dir);
    if (rc < 0)
        return rc;

    /* A removed directory keeps its entries until they are reaped, but no client may see them. */
    if (exec_is_dir_removed(exec, dir)) {
        reply_entries(exec, NULL, 0, KV_ENTRY_NAME);
        return 0;
    }

    /* Sorting a large directory takes long, so the request may yield here. */
    rc = exec->authz.is_traverse_only ? dir_filter_prepare(exec, dir) : exec_prepare_list(exec, dir);
    if (rc < 0)
        return rc;

    size_t max = page_size(request, 1), filled = 0;
    struct dentry **found = alloc_page(exec, max, sizeof *found);
    struct kv_entry *entries = found ? exec_entries(exec, max) : NULL;
    if (!entries)
        return -ENOMEM;

    enum kv_entry_shape shape = request->options & KV_OPT_LONG ? KV_ENTRY_ATTR : KV_ENTRY_NAME;
    struct bytes after = request->options & KV_OPT_AFTER ? request->after : (struct bytes){0};

    /* add_entry may omit a whole page, but an empty reply would mean the end of the listing. */
    for (size_t count = 1; count && !filled;) {
        count = exec->authz.is_traverse_only ? dir_filter_list(exec, dir, after, found, max)
                                             : dir_list(inode_dir(dir), after, found, max);
        for (size_t i = 0; i < count; i++) {
            prefetch_dentries(found, i, count);
            add_entry(exec, found[i], 0, shape == KV_ENTRY_ATTR, entries, &filled);
        }
        if (count)
            after = dentry_name(found[count - 1]);
    }

    reply_entries(exec, entries, filled, shape);
    return 0;
}

/* Prefetches later entries into the CPU cache, because inodes are scattered in memory: first the inode, then the parts
 * that only its attributes need. */
static void prefetch_entries(const struct dir_scan_entry *found, size_t i, size_t count, bool with_attrs)
{
    if (i + 2 * PREFETCH_DISTANCE < count)
        prefetch_line(dentry_inode(found[i + 2 * PREFETCH_DISTANCE].dentry));
    if (with_attrs && i + PREFETCH_DISTANCE < count)
        prefetch_line(inode_ext(dentry_inode(found[i + PREFETCH_DISTANCE].dentry)));
}

/* Replies with one page of a directory's visible entries after a cookie, in hash order. An empty page means the end. */
int exec_READDIR(struct exec *exec)
{
    if (exec->request->options & KV_OPT_SHORT && exec->request->options & KV_OPT_LONG)
        return kv_reply_fail(exec->reply, -EINVAL, "readdir: the options short and long are mutually exclusive");

    struct inode *dir;
    int rc = find_directory(exec, &dir);
    if (rc < 0)
        return rc;

    /* A removed directory keeps its entries until they are reaped, but no client may see them. */
    if (exec_is_dir_removed(exec, dir)) {
        reply_entries(exec, NULL, 0, KV_ENTRY_COOKIE_ATTR);
        return 0;
    }

    size_t max = page_size(exec->request, COOKIE_GROUP_MIN), filled = 0;
    struct dir_scan_entry *found = alloc_page(exec, max, sizeof *found);
    struct kv_entry *entries = found ? exec_entries(exec, max) : NULL;
    if (!entries)
        return -ENOMEM;

    bool with_attrs = !(exec->request->options & KV_OPT_SHORT);
    uint64_t after = exec->request->cookie;
    for (size_t count = 1; count && !filled;) { /* as in ls: an empty page would mean the end */
        if (!exec->authz.is_traverse_only)
            count = dir_scan(inode_dir(dir), after, found, max);
        else if ((rc = dir_filter_scan(exec, dir, after, found, max, &count)) < 0)
            return rc;
        for (size_t i = 0; i < count; i++) {
            prefetch_entries(found, i, count, with_attrs);
            add_entry(exec, found[i].dentry, found[i].cookie, with_attrs, entries, &filled);
        }
        if (count)
            after = found[count - 1].cookie;
    }
    reply_entries(exec, entries, filled, KV_ENTRY_COOKIE_ATTR);

    /* Marking the last page saves the client a request for the empty one. A traverse-only directory gets no mark,
     * because the scan below would also find its hidden entries. */
    bool may_mark = exec->session->lease_client.supports_trees && !exec->authz.is_traverse_only;
    if (may_mark && filled && filled < max) /* a short page may also end before a group of equal cookies */
        exec->reply->is_last_page = !dir_scan(inode_dir(dir), after, found, max);
    return 0;
}
