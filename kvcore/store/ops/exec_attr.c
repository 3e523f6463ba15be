/* Handlers of the operations on attributes and extended attributes. */
#include "kvcore/base/error.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/rpc/xattr_set.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/exec/shown_xattrs.h"
#include "kvcore/store/ops/exec_key.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/ops/integer.h"
#include "kvcore/tree/dir_policy.h"

#include <stdckdint.h>
#include <stdio.h>

static int truncate_to(struct exec *exec, struct inode **inode, uint64_t size)
{
    struct effect effect = exec_inode_effect(exec, EFFECT_TRUNCATE, *inode);
    effect.offset = size;
    int rc = exec_apply(exec, &effect);
    if (rc < 0)
        return rc;
    *inode = effect.ret_inode;
    return size == 0 ? exec_renew_ttl(exec, inode) : 0;
}

/* Returns the effect that sets the mode, owner and times of a `setattr`. Its mask is 0 if the request has none. */
static struct effect attr_effect(const struct exec *exec, struct inode *inode)
{
    const struct kv_request *request = exec->request;
    struct effect effect = exec_inode_effect(exec, EFFECT_ATTR, inode);
    effect.mode = exec_permitted_mode(exec, inode, request->mode);
    effect.uid = request->uid;
    effect.gid = request->gid;
    effect.atime_ns = request->options & KV_OPT_ATIME_NOW ? exec->now_ns : request->atime_ns;
    effect.mtime_ns = request->options & KV_OPT_MTIME_NOW ? exec->now_ns : request->mtime_ns;

    effect.mask |= request->options & KV_OPT_MODE ? EFFECT_MODE : 0;
    effect.mask |= request->options & KV_OPT_UID ? EFFECT_UID : 0;
    effect.mask |= request->options & KV_OPT_GID ? EFFECT_GID : 0;
    effect.mask |= request->options & (KV_OPT_ATIME | KV_OPT_ATIME_NOW) ? EFFECT_ATIME : 0;
    effect.mask |= request->options & (KV_OPT_MTIME | KV_OPT_MTIME_NOW) ? EFFECT_MTIME : 0;
    return effect;
}

/* Changes the size, mode, owner and times that the options name, in one record. Replies with the new attributes. */
int exec_SETATTR(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *inode;
    int rc = exec_find_inode(exec, &request->inode, &inode);
    if (rc < 0)
        return rc;
    bool was_writable = inode->mode & 0222;

    /* Only a new size needs admission, so chmod, chown and touch work in a full store. */
    bool sets_size = request->options & KV_OPT_SIZE;
    if (sets_size && inode_is_file(inode) && request->size > inode_size(inode))
        exec_charge_value(exec, inode, request->size, 0);
    if (sets_size)
        rc = exec_admit(exec, tree_truncate_cost(inode, request->size));

    /* These effects come first, so that the request's own mode and times override what they change. */
    if (rc == 0 && request->options & KV_OWNER_OPTIONS)
        rc = exec_make_permanent(exec, inode);
    if (rc == 0)
        rc = exec_drop_setid(exec, &inode);
    if (rc == 0 && sets_size)
        rc = truncate_to(exec, &inode, request->size);
    if (rc == 0 && request->options & KV_OPT_MODE)
        rc = exec_chmod_acl(exec, &inode, request->mode);
    if (rc < 0)
        return rc;

    struct effect effect = attr_effect(exec, inode);
    if (effect.mask || !sets_size) { /* a chown(2) that changes nothing updates the ctime */
        rc = exec_apply(exec, &effect);
        if (rc < 0)
            return rc;
        inode = effect.ret_inode;
    }

    /* A program that makes its new directory read-only has finished writing it (entries.h). */
    if (was_writable && !(inode->mode & 0222))
        entries_publish(exec, inode);
    exec_reply_attr(exec, inode);
    return 0;
}

/* --- extended attributes --- */

static int reply_number(struct exec *exec, unsigned long long number)
{
    struct buf *text = &exec->store->scratch[1];
    text->len = 0;
    int rc = buf_printf(text, "%llu", number);
    return rc < 0 ? rc : exec_reply_bytes(exec, buf_bytes(text));
}

static bool is_entry(const struct exec *exec, const struct inode *inode)
{
    const struct inode *unit;
    if (!dir_policy_is_entry(exec->tree, inode) || entries_classify(exec->store, inode) != LAYOUT_PACKAGE)
        return false;

    /* A dump copies a stored mark, also from where it has no effect. */
    bool applies = entries_are_used(exec->store) && dir_policy_scope(exec->tree, inode, &unit) == SCOPE_DEFAULT;
    return applies || inode_get_xattr(inode, bytes_of(XATTR_DIR_FLAGS), &(struct bytes){0});
}

/* Replies with a virtual xattr. Returns -ENODATA if the name is unknown, or does not apply to this inode. */
static int get_virtual(struct exec *exec, const struct inode *inode, struct bytes name)
{
    if (bytes_equal(name, bytes_of(XATTR_VERSION)))
        return reply_number(exec, inode->version);
    if (bytes_equal(name, bytes_of(XATTR_SLOT)))
        return reply_number(exec, tree_slot_of(exec->tree, inode));
    if (bytes_equal(name, bytes_of(XATTR_TRANSIENT)))
        return inode_is_dir(inode) && dir_policy_flags(inode) & DIR_TRANSIENT ? reply_number(exec, 1) : -ENODATA;
    if (bytes_equal(name, bytes_of(XATTR_ENTRY)))
        return is_entry(exec, inode) ? reply_number(exec, 1) : -ENODATA;

    struct bytes value;
    if (bytes_equal(name, bytes_of(XATTR_MAPPED)))
        return inode_get_xattr(inode, name, &value) ? exec_reply_bytes(exec, value) : -ENODATA;

    /* The usage depends on every write below the directory. Of a spread directory, this shard knows only a part. */
    if (bytes_equal(name, bytes_of(XATTR_USAGE))) {
        exec_record_read_all(exec);
        file_counts_apply_deferred(exec->tree);
        bool is_local = inode_is_dir(inode) && !(exec->store->state.ownership.map && tree_spread_of(exec->tree, inode));
        return is_local ? reply_number(exec, file_counts_bytes(exec->tree, inode)) : -ENODATA;
    }

    /* The time to live is in seconds, rounded up, so that an inode that still exists never shows 0. */
    int64_t expires_ns = bytes_equal(name, bytes_of(XATTR_TTL)) ? exec_expires_ns(exec, inode) : INT64_MAX;
    if (expires_ns == INT64_MAX)
        return -ENODATA;
    return reply_number(exec, (unsigned long long)((expires_ns - exec->expiry_now_ns + 999999999) / 1000000000));
}

static int set_flags(struct exec *exec, struct inode *inode, const char *name, struct bytes value, unsigned flags)
{
    if (!inode_is_dir(inode) || inode->id == ROOT_ID || !bytes_equal(value, bytes_of("1")))
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: %s takes 1, on a directory below the root", name);
    exec_add_dir_flags(exec, inode, flags);
    return (dir_policy_flags(inode) & flags) == flags ? 0 : -ENOMEM;
}

/* A full store accepts these attributes too, because it still accepts the writes that they protect. */
static int set_mark(struct exec *exec, uint64_t id, const char *name, struct bytes value)
{
    struct inode *inode = tree_find(exec->tree, id);
    struct bytes old;
    if (inode_get_xattr(inode, bytes_of(name), &old) && bytes_equal(old, value))
        return 0;
    struct effect effect = exec_inode_effect(exec, EFFECT_SET_XATTR, inode);
    effect.name = bytes_of(name);
    effect.value = value;
    return exec_apply(exec, &effect);
}

/* Sets whether sessions take turns at locking the file (locks.h). With the option `nx`, returns -EEXIST if the
 * attribute exists, so that a mount cannot override a user's 0. */
static int set_mapped(struct exec *exec, struct inode *inode, struct bytes value)
{
    bool is_on = bytes_equal(value, bytes_of("1"));
    if (!S_ISREG(inode->mode) || (!is_on && !bytes_equal(value, bytes_of("0"))))
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: " XATTR_MAPPED " takes 0 or 1, on a regular file");

    /* A mount never replaces the attribute, so a request that may do so is a user's. */
    bool is_by_user = !(exec->request->options & KV_OPT_NX);
    struct bytes old;
    if (!is_by_user && inode_get_xattr(inode, bytes_of(XATTR_MAPPED), &old))
        return -EEXIST;

    uint64_t id = inode->id;
    int rc = set_mark(exec, id, XATTR_MAPPED, value);

    /* A user's 1 makes hosts take turns even at a shared index, so it is recorded separately. */
    if (rc == 0 && is_on && is_by_user)
        rc = set_mark(exec, id, XATTR_MAPPED_BY_USER, value);

    if (rc == 0 && !is_on)
        locks_end_turns(&exec->store->locks, id);
    return rc;
}

/* Only XATTR_TTL, a decimal number of seconds, XATTR_MAPPED, XATTR_TRANSIENT and XATTR_ENTRY are writable. */
static int set_virtual(struct exec *exec, struct inode *inode, struct bytes name, struct bytes value)
{
    if (bytes_equal(name, bytes_of(XATTR_MAPPED)))
        return set_mapped(exec, inode, value);
    if (bytes_equal(name, bytes_of(XATTR_TRANSIENT)))
        return set_flags(exec, inode, XATTR_TRANSIENT, value, DIR_IMPLICIT | DIR_TRANSIENT);
    if (bytes_equal(name, bytes_of(XATTR_ENTRY)))
        return set_flags(exec, inode, XATTR_ENTRY, value, DIR_PUBLISHED);
    if (!bytes_equal(name, bytes_of(XATTR_TTL)))
        return kv_reply_fail(exec->reply, -EPERM, "setxattr: '%.*s' cannot be set", (int)name.len, name.data);
    int64_t seconds;
    if (exec_parse_integer(value, &seconds) < 0)
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: " XATTR_TTL " takes a number of seconds");
    if (ckd_mul(&seconds, seconds, 1000))
        return kv_reply_fail(exec->reply, -EINVAL, "setxattr: " XATTR_TTL ": the time is out of range");
    int rc = exec_check_keeps_limits(exec, inode);
    return rc < 0 ? rc : exec_set_ttl(exec, inode, seconds);
}

static bool is_protected_limit(const struct kv_request *request)
{
    return request->options & KV_OPT_KEEP_LIMITS && bytes_equal(request->name, bytes_of(XATTR_LIMIT));
}

static int check_xattr_name(struct bytes name)
{
    if (name.len == 0 || memchr(name.data, '\0', name.len))
        return -EINVAL;
    return name.len > XATTR_NAME_BYTES_MAX ? -ERANGE : 0;
}

int exec_GETXATTR(struct exec *exec)
{
    struct inode *inode;
    struct bytes value, name = exec->request->name;
    int rc = check_xattr_name(name);
    if (rc == 0)
        rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;
    if (!shown_xattrs_allows(name, exec->authz.is_traverse_only))
        return -ENODATA;
    if (shown_xattrs_is_virtual(name))
        return get_virtual(exec, inode, name);
    const struct inode_ext *ext = inode_ext(inode);
    if (!ext || !xattrs_get(ext->xattrs, dir_policy_stored_name(inode, name), &value))
        return -ENODATA;
    return exec_reply_bytes(exec, value);
}

/* Returns whether the inode is a copy of the root or of a spread directory whose name another shard owns. */
static bool is_secondary_copy(const struct exec *exec, const struct inode *inode)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct spread_dir *dir = ownership->map ? tree_spread_of(exec->tree, inode) : NULL;
    return dir && !slot_ownership_has_name(ownership, dir);
}

/* Removes the forms of user.kv.evict (dir_policy.h) other than `kept`. */
static int remove_evict(struct exec *exec, uint64_t id, struct bytes kept)
{
    const struct bytes names[] = {bytes_of(XATTR_EVICT_ENTRIES), bytes_of(XATTR_EVICT)};
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < 2; i++) {
        struct inode *dir = tree_find(exec->tree, id);
        struct effect effect = exec_inode_effect(exec, EFFECT_REMOVE_XATTR, dir);
        struct bytes value;
        effect.name = names[i];
        if (!bytes_equal(names[i], kept) && inode_get_xattr(dir, names[i], &value))
            rc = exec_apply(exec, &effect);
    }
    return rc;
}

/* Charges and admits the request's xattr. The sizes include its name, and old_bytes is 0 for a new xattr. */
static int admit_xattr(struct exec *exec, const struct inode *inode, uint64_t old_bytes, uint64_t new_bytes)
{
    struct bytes name = exec->request->name;

    /* An operator must be able to change the settings inside a directory that is full. */
    if (new_bytes > old_bytes && !dir_policy_is_setting(name))
        exec_charge_names(exec, inode, new_bytes - old_bytes);

    uint64_t cost = inode_ext_cost(inode) + new_bytes;
    if (bytes_equal(name, bytes_of(XATTR_LIMIT)))
        cost += dir_limit_cost(exec->tree, inode);

    /* If a full shard rejected what the owner of the name has accepted, the copies would differ. The memory that this
     * takes is limited by SPREAD_DIRS_MAX and XATTR_TOTAL_BYTES_MAX. */
    return is_secondary_copy(exec, inode) ? 0 : exec_admit(exec, cost);
}

/* Stores an admitted xattr that is neither virtual nor an ACL. */
static int apply_xattr(struct exec *exec, struct inode *inode, struct bytes name, struct bytes value)
{
    /* Release 0.3.0 would read the value "entries" as "never", so that value is stored under another name. */
    struct effect effect = exec_inode_effect(exec, EFFECT_SET_XATTR, inode);
    bool is_evict = bytes_equal(name, bytes_of(XATTR_EVICT));
    effect.name = is_evict && bytes_equal(value, bytes_of("entries")) ? bytes_of(XATTR_EVICT_ENTRIES) : name;
    effect.value = value;
    int rc = exec_apply(exec, &effect);
    if (rc < 0)
        return rc;

    if (dir_policy_is_setting(name))
        entries_after_setting(exec, tree_find(exec->tree, effect.id));
    return is_evict ? remove_evict(exec, effect.id, effect.name) : 0;
}

/* Sets a virtual xattr, a directory's setting, an ACL or an ordinary xattr. As in setxattr(2), a stored xattr gives
 * -EEXIST with the option `nx`, and a missing one gives -ENODATA with `xx`. */
int exec_SETXATTR(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct inode *inode;
    int rc = check_xattr_name(request->name);
    if (rc == 0)
        rc = exec_find_inode(exec, &request->inode, &inode);
    if (rc < 0)
        return rc;
    if (request->value.len > XATTR_VALUE_BYTES_MAX)
        return -E2BIG;

    if (shown_xattrs_is_virtual(request->name))
        return set_virtual(exec, inode, request->name, request->value);

    /* A setting is stored without the white space around it. */
    struct bytes value = request->value;
    if (dir_policy_is_setting(request->name) && (rc = exec_check_setting(exec, inode, request->name, &value)) < 0)
        return rc;

    struct bytes old;
    const struct inode_ext *ext = inode_ext(inode);
    bool exists = ext && xattrs_get(ext->xattrs, dir_policy_stored_name(inode, request->name), &old);
    if (request->options & KV_OPT_NX && exists)
        return -EEXIST;
    if (request->options & KV_OPT_XX && !exists)
        return -ENODATA;
    if (is_protected_limit(request))
        return exec_reject_limit_change(exec);

    rc = admit_xattr(exec, inode, exists ? request->name.len + old.len : 0, request->name.len + value.len);

    /* A transient directory is removed when it is empty, and would lose the xattr, so it becomes permanent. */
    if (rc == 0)
        rc = exec_make_permanent(exec, inode);
    if (rc < 0)
        return rc;

    if (exec_is_acl(request->name))
        return exec_set_acl(exec, inode, request->name, request->value);
    return apply_xattr(exec, inode, request->name, value);
}

int exec_LISTXATTR(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;
    const struct xattrs *xattrs = inode_ext(inode) ? inode_ext(inode)->xattrs : NULL;
    struct bytes name, value;
    size_t count = 0, at = 0;
    while (xattrs_next(xattrs, &at, &name, &value))
        count++;
    struct kv_entry *entries = exec_entries(exec, count);
    if (!entries)
        return -ENOMEM;
    for (count = at = 0; shown_xattrs_next(inode, exec->authz.is_traverse_only, &at, &name, &value);)
        entries[count++] = (struct kv_entry){.name = name};
    exec->reply->kind = KV_REPLY_ENTRIES;
    exec->reply->shape = KV_ENTRY_NAME;
    exec->reply->entries = entries;
    exec->reply->count = count;
    return 0;
}

int exec_XATTRS(struct exec *exec)
{
    struct inode *inode;
    int rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;

    struct buf *set = &exec->store->scratch[1];
    rc = shown_xattrs_encode(inode, exec->authz.is_traverse_only, set);
    if (rc == -E2BIG)
        return kv_reply_fail(exec->reply, rc, "xattrs: the xattrs exceed %d bytes; use listxattr and getxattr",
                             XATTR_SET_BYTES_MAX);
    return rc < 0 ? rc : exec_reply_bytes(exec, buf_bytes(set));
}

/* Only two virtual xattrs can be removed. XATTR_ENTRY dissolves the entry, and XATTR_TTL clears the expiry. */
static int remove_virtual(struct exec *exec, struct inode *inode, struct bytes name)
{
    if (bytes_equal(name, bytes_of(XATTR_ENTRY))) {
        bool may_be_entry = dir_policy_may_be_entry(inode) && dir_policy_is_below_top_level(exec->tree, inode);
        return may_be_entry ? entries_dissolve(exec, inode) : -ENODATA;
    }
    if (bytes_equal(name, bytes_of(XATTR_TTL)))
        return inode->flags & INODE_EXPIRES ? exec_set_expiry(exec, &inode, INT64_MAX) : -ENODATA;
    return -EPERM;
}

int exec_REMOVEXATTR(struct exec *exec)
{
    struct inode *inode;
    int rc = check_xattr_name(exec->request->name);
    if (rc == 0)
        rc = exec_find_inode(exec, &exec->request->inode, &inode);
    if (rc < 0)
        return rc;

    if (is_protected_limit(exec->request)) {
        struct bytes limit;
        return inode_get_xattr(inode, exec->request->name, &limit) ? exec_reject_limit_change(exec) : -ENODATA;
    }
    if (shown_xattrs_is_virtual(exec->request->name))
        return remove_virtual(exec, inode, exec->request->name);

    struct effect effect = exec_inode_effect(exec, EFFECT_REMOVE_XATTR, inode);
    effect.name = dir_policy_stored_name(inode, exec->request->name);
    rc = exec_apply(exec, &effect);

    /* If the directory also has the other form of user.kv.evict, that would now take effect (dir_policy.h). */
    return rc == 0 && bytes_equal(effect.name, bytes_of(XATTR_EVICT)) ? remove_evict(exec, effect.id, effect.name) : rc;
}
