#include "kvcore/store/ops/authz.h"

#include "kvcore/auth/observation.h"
#include "kvcore/base/error.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/key.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/permission.h"
#include "kvcore/store/migrate/rename_source.h"
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/session/fencing.h"
#include "kvcore/store/state/effective_perm.h"

/* --- required permissions --- */

enum rule_flag {
    ANY_USER = 1,        /* the operation names no inode, or its handler filters what the session may see */
    BY_NAME = 2,         /* it creates or removes the name, so permissions for the file's other names do not count */
    HAS_MODE = 4,        /* the option `mode` sets a file's mode */
    REWRITES = 8,        /* it changes the contents, owner or mode of its last inode */
    ABOVE_WRITABLE = 16, /* also allowed for a directory above a prefix that the user may write */
};

struct authz_rule {
    enum permission node, target; /* `node` also applies to each key of a multi-key request */
    unsigned flags;
};

/* An operation whose entry is missing, or empty, needs admin=/, or `monitor` if it is an observation. */
static const struct authz_rule rules[KV_OP_COUNT] = {
    [KV_OP_HELLO] = {.flags = ANY_USER},
    [KV_OP_BYE] = {.flags = ANY_USER},
    [KV_OP_WHOAMI] = {.flags = ANY_USER},
    [KV_OP_CLAIM] = {.flags = ANY_USER},
    [KV_OP_PING] = {.flags = ANY_USER},
    [KV_OP_READY] = {.flags = ANY_USER},
    [KV_OP_RECALLED] = {.flags = ANY_USER},
    [KV_OP_RETURN] = {.flags = ANY_USER},
    [KV_OP_MOUNTED] = {.flags = ANY_USER},
    [KV_OP_SUPPORTS] = {.flags = ANY_USER},
    [KV_OP_CANCEL] = {.flags = ANY_USER},
    [KV_OP_INFO] = {.flags = ANY_USER},
    [KV_OP_WATCH] = {.flags = ANY_USER},
    [KV_OP_KEEP] = {.flags = ANY_USER},
    [KV_OP_INUSE] = {.flags = ANY_USER},
    [KV_OP_RELEASE] = {.flags = ANY_USER},
    [KV_OP_STATFS] = {.flags = ANY_USER},
    [KV_OP_SLOT_MAP] = {.flags = ANY_USER},
    [KV_OP_SLOT_LIST] = {.flags = ANY_USER},
    [KV_OP_DUMP] = {.flags = ANY_USER}, /* the handler requires read=/ */

    [KV_OP_EXISTS] = {.node = PERM_TRAVERSE},
    [KV_OP_LS] = {.node = PERM_TRAVERSE},
    [KV_OP_DU] = {.node = PERM_TRAVERSE},
    [KV_OP_STAT] = {.node = PERM_TRAVERSE},
    [KV_OP_DIRKEY] = {.node = PERM_TRAVERSE},
    [KV_OP_READDIR] = {.node = PERM_TRAVERSE},
    [KV_OP_SYNC] = {.node = PERM_TRAVERSE},
    [KV_OP_GETXATTR] = {.node = PERM_TRAVERSE},
    [KV_OP_XATTRS] = {.node = PERM_TRAVERSE},
    [KV_OP_LISTXATTR] = {.node = PERM_TRAVERSE},

    [KV_OP_GET] = {.node = PERM_READ},
    [KV_OP_GETRANGE] = {.node = PERM_READ},
    [KV_OP_MGET] = {.node = PERM_READ},
    [KV_OP_TTL] = {.node = PERM_READ},
    [KV_OP_READLINK] = {.node = PERM_READ},
    [KV_OP_READ] = {.node = PERM_READ},
    [KV_OP_SEEK] = {.node = PERM_READ},
    [KV_OP_LOCK] = {.node = PERM_READ}, /* for a shared lock; an exclusive lock needs write permission */
    [KV_OP_UNLOCK] = {.node = PERM_READ},
    [KV_OP_GETLOCK] = {.node = PERM_READ},

    [KV_OP_SET] = {.node = PERM_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_APPEND] = {.node = PERM_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_INCR] = {.node = PERM_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_SETRANGE] = {.node = PERM_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_MSET] = {.node = PERM_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_SETATTR] = {.node = PERM_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_WRITE] = {.node = PERM_WRITE, .flags = REWRITES},
    [KV_OP_FALLOCATE] = {.node = PERM_WRITE, .flags = REWRITES},
    [KV_OP_COPY] = {.node = PERM_READ, .target = PERM_WRITE, .flags = REWRITES},
    [KV_OP_CLOSE] = {.node = PERM_WRITE},
    [KV_OP_SETXATTR] = {.node = PERM_WRITE},
    [KV_OP_REMOVEXATTR] = {.node = PERM_WRITE},
    [KV_OP_EXPIRE] = {.node = PERM_WRITE},
    [KV_OP_PERSIST] = {.node = PERM_WRITE},

    [KV_OP_CREATE] = {.node = PERM_WRITE, .flags = HAS_MODE},
    [KV_OP_MKNOD] = {.node = PERM_WRITE, .flags = HAS_MODE},
    [KV_OP_TMPFILE] = {.node = PERM_WRITE, .flags = HAS_MODE | ABOVE_WRITABLE},
    [KV_OP_MKDIR] = {.node = PERM_WRITE, .flags = ABOVE_WRITABLE},
    [KV_OP_SYMLINK] = {.node = PERM_WRITE},
    [KV_OP_LINK] = {.node = PERM_WRITE, .target = PERM_WRITE},
    [KV_OP_DEL] = {.node = PERM_WRITE, .flags = BY_NAME},
    [KV_OP_UNLINK] = {.node = PERM_WRITE, .flags = BY_NAME},
    [KV_OP_RMDIR] = {.node = PERM_WRITE, .flags = BY_NAME},
    [KV_OP_RENAME] = {.node = PERM_WRITE, .target = PERM_WRITE, .flags = BY_NAME},

    [KV_OP_RESP] = {.node = PERM_READ}, /* the handler checks the keys that a command writes */
    [KV_OP_RESP_READ] = {.node = PERM_READ},

    [KV_OP_LOCKS] = {.node = PERM_ADMIN},
};

/* --- resolving a reference --- */

/* The state of checking one reference. */
struct ref_check {
    struct tree_walk_hook guard; /* must be first */
    struct exec *exec;
    const struct user *user;
    enum permission perm;      /* permission for the resolved name, or for the inode if the reference is an id */
    const struct inode *inode; /* NULL if there is none, or the reference does not resolve */
    struct key_builder path;   /* key of that name or directory */
};

enum {
    IS_UNKNOWN = 1, /* the id is unknown on this shard, or belongs to a hidden inode */
    IS_HARMLESS,    /* the request will fail or be redirected, regardless of this shard's contents */
};

static int on_step(struct tree_walk_hook *guard, enum tree_step step, struct bytes name)
{
    struct ref_check *check = (struct ref_check *)guard;
    if (step == TREE_STEP_DOWN) {
        key_builder_push(&check->path, name);
    } else if (step == TREE_STEP_LINK && check->perm < PERM_READ) {
        return -EACCES;
    } else {
        check->exec->authz.needs_recheck = true;
        key_builder_pop(&check->path);
    }
    check->perm = permissions_for_key(&check->user->permissions, key_builder_key(&check->path));
    return check->perm == PERM_NONE ? -EACCES : 0;
}

static void descend(struct ref_check *check, struct bytes key)
{
    struct bytes name;
    while (key_next(&key, &name))
        key_builder_push(&check->path, name);
    check->perm = permissions_for_key(&check->user->permissions, key_builder_key(&check->path));
}

static bool is_remote(const struct exec *exec, const struct kv_ref *ref)
{
    return exec->store->state.ownership.map && slot_check_is_remote(exec->store, ref);
}

/* Fills `check` for a key and returns 0, even if the user has no permission. Returns IS_HARMLESS if the request will
 * fail or be redirected anyway.
 *
 * Symlinks are followed only where the user may read. A key whose literal text has less than read permission is
 * therefore decided without the tree, unless it names a traverse-only directory. If a walk fails, the permission is
 * that of the point where it stopped. */
static int follow_key(struct ref_check *check, const struct kv_ref *ref, bool follow)
{
    struct exec *exec = check->exec;
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct lookup_result lookup;
    if (key_check(ref->name, NULL) < 0)
        return IS_HARMLESS;

    check->perm = permissions_for_key(&check->user->permissions, ref->name);
    if (check->perm == PERM_NONE)
        return 0;

    /* This shard cannot walk another shard's key. If the user may read the key, the request is redirected. */
    if (is_remote(exec, ref)) {
        descend(check, ref->name);
        return check->perm >= PERM_READ ? IS_HARMLESS : 0;
    }

    exec->authz.used_tree = true;
    int rc = tree_walk_hooked(exec->tree, ownership->map ? &ownership->open : NULL, &check->guard, ref->name, follow,
                              exec->expiry_now_ns, &lookup);
    if (rc == KV_DETOUR)
        return IS_HARMLESS;

    /* Traverse permission applies only to directories, so the walk's error must not reveal a file there. */
    if (rc < 0 && check->perm == PERM_TRAVERSE)
        check->perm = PERM_NONE;
    if (rc < 0)
        return 0;

    /* The walk has stopped at the first missing parent, but the permission is that of the whole key. */
    if (lookup.rest.len)
        descend(check, lookup.rest);
    check->inode = lookup.inode;
    check->perm = effective_perm_for_type(check->perm, lookup.inode);
    return 0;
}

/* Fills `check` for an inode and returns 0. Stops searching the inode's names once the permission reaches `enough`.
 * Returns IS_UNKNOWN for a missing inode and for a hidden one alike, so that the user cannot probe for ids. Returns
 * IS_HARMLESS for a spread directory on another shard. */
static int follow_id(struct ref_check *check, uint64_t id, enum permission enough)
{
    struct exec *exec = check->exec;
    const struct kv_ref ref = kv_ref_id(id);
    const struct inode *inode = is_remote(exec, &ref) ? NULL : tree_find(exec->tree, id);
    if (!inode && exec->tree->spreads && spread_by_id(exec->tree->spreads, id))
        return IS_HARMLESS; /* the slot map, which every user may read, tells where to redirect the request */

    exec->authz.used_tree |= id != ROOT_ID;

    /* The user of a cross-shard rename is not that of the session, so only the inode's current names count. */
    if (check->user == exec->user)
        check->perm = permission_on_inode(exec->store, exec->session, inode, enough);
    else
        check->perm = inode && inode_nlink(inode) ? effective_perm_of_inode(check->user, inode, enough) : PERM_NONE;
    if (check->perm == PERM_NONE)
        return IS_UNKNOWN;

    /* If the permission for this id was revoked, the user has now regained it. */
    if (exec->session->revoked_ids)
        hash_set_remove(&exec->session->revoked_ids, session_revoked_hash(id));

    check->inode = inode;
    if (inode_is_dir(inode))
        (void)key_builder_init_at(&check->path, inode); /* cannot fail: a directory with a permission has a key */
    return 0;
}

static int follow_name(struct ref_check *check, const struct kv_ref *ref)
{
    struct exec *exec = check->exec;
    int rc = follow_id(check, ref->id, PERM_TRAVERSE);
    if (rc != 0)
        return rc;
    const struct inode *dir = check->inode;
    check->inode = NULL;
    if (!inode_is_dir(dir) || name_check(ref->name, NULL) < 0)
        return IS_HARMLESS;
    descend(check, ref->name);
    if (check->perm == PERM_NONE)
        return 0;
    if (is_remote(exec, ref)) /* only that shard knows the file's other names, which may grant more */
        return check->perm >= PERM_READ ? IS_HARMLESS : 0;
    exec->authz.used_tree = true;
    const struct inode *inode = tree_lookup(dir, ref->name);
    check->inode = inode && !inode_has_expired(inode, exec->expiry_now_ns) ? inode : NULL;
    check->perm = effective_perm_for_type(check->perm, check->inode);
    return 0;
}

static int follow_ref(struct ref_check *check, const struct kv_ref *ref, bool follow)
{
    check->guard.on_step = on_step;
    check->inode = NULL;
    key_builder_init(&check->path);
    if (ref->kind == KV_REF_KEY)
        return follow_key(check, ref, follow);
    if (ref->kind == KV_REF_NAME)
        return follow_name(check, ref);
    return follow_id(check, ref->id, PERM_WRITE);
}

/* --- privilege escalation on the hosts that mount the store --- */

static bool has_prefix(struct bytes name, const char *prefix)
{
    return name.len >= strlen(prefix) && memcmp(name.data, prefix, strlen(prefix)) == 0;
}

static bool is_device(uint32_t mode) { return S_ISCHR(mode) || S_ISBLK(mode); }

static bool has_setid(uint32_t mode) { return mode & (S_ISUID | S_ISGID); }

/* Returns whether the inode would still confer privileges after the user has changed its contents, owner or mode. */
static bool stays_privileged(const struct kv_request *request, const struct inode *inode)
{
    struct bytes capability;
    uint32_t mode = request->op == KV_OP_SETATTR && request->options & KV_OPT_MODE ? request->mode : inode->mode;
    if (inode_is_dir(inode))
        return false;
    if (is_device(inode->mode) ||
        (inode_ext(inode) && xattrs_get(inode_ext(inode)->xattrs, bytes_of("security.capability"), &capability)))
        return true;
    /* If drop_setid leaves S_ISGID set, the bit has no effect, because the group may not execute the file. */
    return has_setid(mode) && !(request->options & KV_OPT_DROP_SETID);
}

/* Returns whether the request would create or change something that confers privileges on the mounting hosts, and so
 * needs the permission `admin`. `inode` may be NULL. */
static bool grants_privilege(const struct kv_request *request, unsigned flags, const struct inode *inode)
{
    /* Linux reserves these namespaces for privileged processes (xattr(7)). For example, `security.capability` gives
     * capabilities to a program. */
    bool is_xattr = request->op == KV_OP_SETXATTR || request->op == KV_OP_REMOVEXATTR;
    if (is_xattr && (has_prefix(request->name, "trusted.") || has_prefix(request->name, "security.")))
        return true;

    if (flags & HAS_MODE && request->options & KV_OPT_MODE) {
        /* On a directory, S_ISUID has no effect, and S_ISGID only makes new inodes inherit its group. */
        bool is_chmod_of_dir = request->op == KV_OP_SETATTR && inode && inode_is_dir(inode);
        if (has_setid(request->mode) && !is_chmod_of_dir)
            return true;
        if (request->op == KV_OP_MKNOD && is_device(request->mode))
            return true;
    }

    /* Like a mode, an ACL decides who may use a privileged file. */
    return inode && (flags & REWRITES || (is_xattr && exec_is_acl(request->name))) && stays_privileged(request, inode);
}

/* --- denials --- */

static int deny(const struct ref_check *check, const struct kv_ref *ref, enum permission perm)
{
    return permission_deny(check->exec->reply, check->exec->request->op, check->user, perm, ref->name);
}

static int deny_unknown(const struct ref_check *check, const struct kv_ref *ref, enum permission perm)
{
    struct exec *exec = check->exec;
    uint64_t routing_version = slot_check_stale_version(exec->store);
    bool may_have_moved = routing_version && is_remote(exec, &(struct kv_ref){.kind = KV_REF_ID, .id = ref->id});
    if (hash_set_has(exec->session->revoked_ids, session_revoked_hash(ref->id)) && !may_have_moved)
        return deny(check, ref, perm);
    kv_reply_fail(exec->reply, -ESTALE, "%s: %s", kv_op_info(exec->request->op)->name, error_text(-ESTALE));
    exec->reply->routing_version = routing_version;
    return -ESTALE;
}

/* --- requests --- */

static bool follows_symlinks(const struct kv_request *request)
{
    return kv_op_info(request->op)->flags & KV_OP_F || request->options & (KV_OPT_FOLLOW | KV_OPT_PARENTS);
}

/* When a file expires, it loses all its names. */
static bool sets_expiry(const struct kv_request *request)
{
    return request->op == KV_OP_EXPIRE || (request->op == KV_OP_SET && request->options & KV_OPT_TTL) ||
           (request->op == KV_OP_SETXATTR && bytes_equal(request->name, bytes_of(XATTR_TTL)));
}

int authz_check_expiry(struct exec *exec, const struct inode *file)
{
    if (!exec->user || effective_perm_on_all_names(exec->user, file, PERM_WRITE))
        return 0;
    return kv_reply_fail(
        exec->reply, -EACCES,
        "%s: the file has another name, for which user %s lacks the permission 'write'; remove this name instead",
        kv_op_info(exec->request->op)->name, exec->user->name);
}

static bool has_perm(const struct ref_check *check, enum permission perm, unsigned flags)
{
    if (check->perm >= perm)
        return true;
    return check->perm >= PERM_READ && check->inode && !(flags & BY_NAME) &&
           effective_perm_of_inode(check->user, check->inode, perm) >= perm;
}

static bool is_above_writable(const struct ref_check *check)
{
    return check->perm != PERM_NONE && (!check->inode || inode_is_dir(check->inode)) &&
           permissions_can_write_below(&check->user->permissions, key_builder_key(&check->path));
}

/* Returns whether the request would change a limit, or end the key of a directory that has or contains one. A Redis
 * command changes only the value file in a directory. */
static bool affects_limit(const struct kv_request *request, unsigned flags, const struct inode *inode)
{
    if (request->op == KV_OP_SETXATTR || request->op == KV_OP_REMOVEXATTR)
        if (bytes_equal(request->name, bytes_of(XATTR_LIMIT)))
            return true;
    bool ends_key = (flags & BY_NAME && !kv_op_is_resp(request->op)) || sets_expiry(request);
    return ends_key && inode && dir_limit_is_in_subtree(inode);
}

static int deny_limit(const struct ref_check *check)
{
    return kv_reply_fail(
        check->exec->reply, -EACCES,
        "%s: user %s lacks the permission admin=/, which is needed to change a limit, and to remove or "
        "rename a directory that has or contains one",
        kv_op_info(check->exec->request->op)->name, check->user->name);
}

/* Checks that the user has `perm` for a resolved reference, and any further permission that the write needs. Returns 0,
 * or -EACCES with a message in the reply. */
static int check_resolved(const struct ref_check *check, const struct kv_ref *ref, enum permission perm, unsigned flags)
{
    const struct kv_request *request = check->exec->request;
    struct authz_result *authz = &check->exec->authz;

    /* The missing parents of a user's prefix are outside that prefix, but the user must be able to create them. */
    if (!has_perm(check, perm, flags)) {
        if (!(flags & ABOVE_WRITABLE && is_above_writable(check)))
            return deny(check, ref, perm);
        authz->is_above_writable = true;
    }
    authz->is_traverse_only = check->perm == PERM_TRAVERSE;
    if (perm < PERM_WRITE)
        return 0;

    /* Write permission does not cover limits, privileged files, or the other names that an expiry would remove. */
    if (affects_limit(request, flags, check->inode))
        return deny_limit(check);
    if (grants_privilege(request, flags, check->inode) && !has_perm(check, PERM_ADMIN, 0))
        return deny(check, ref, PERM_ADMIN);
    if (check->inode && sets_expiry(request) && authz_check_expiry(check->exec, check->inode) < 0)
        return -EACCES;

    /* If the file expires or is evicted before the handler runs, the permission from its other name no longer
     * applies. */
    authz->needs_recheck |= check->perm < perm || grants_privilege(request, flags, NULL);
    return 0;
}

/* In a cluster an unknown target may be on another shard, which then checks it (authz_check_new_name). The slot check
 * treats a hidden target the same way, so that the two are indistinguishable. */
static bool is_checked_by_target(const struct exec *exec, const struct kv_ref *ref)
{
    if (ref != &exec->request->target || !slot_check_stale_version(exec->store) || exec->authz.is_recheck)
        return false;
    return is_remote(exec, ref) || !hash_set_has(exec->session->revoked_ids, session_revoked_hash(ref->id));
}

static int check_ref(struct exec *exec, const struct kv_ref *ref, enum permission perm, unsigned flags)
{
    struct ref_check check;
    check.exec = exec;
    check.user = exec->user;
    int rc = follow_ref(&check, ref, follows_symlinks(exec->request));
    if (rc == 0)
        return check_resolved(&check, ref, perm, flags);
    if (rc == IS_UNKNOWN && !is_checked_by_target(exec, ref))
        return deny_unknown(&check, ref, perm);
    exec->authz.needs_recheck = true;
    return 0;
}

int authz_check_new_name(struct exec *exec, const struct user *user, const struct kv_ref *ref)
{
    struct ref_check check;
    check.exec = exec;
    check.user = user;
    int rc = follow_ref(&check, ref, false);
    if (rc == IS_UNKNOWN)
        return -ESTALE;
    if (rc == 0 && check.perm >= PERM_WRITE && check.inode && dir_limit_is_in_subtree(check.inode))
        return deny_limit(&check);
    return rc == IS_HARMLESS || check.perm >= PERM_WRITE ? 0 : deny(&check, ref, PERM_WRITE);
}

int authz_check_redis_key(struct exec *exec, const struct kv_ref *path, enum permission perm)
{
    if (perm < PERM_WRITE)
        return check_ref(exec, path, perm, 0);
    struct ref_check check;
    check.exec = exec;
    check.user = exec->user;
    if (follow_ref(&check, path, false) == IS_HARMLESS)
        return 0;
    int rc = check_resolved(&check, path, perm, BY_NAME);
    return rc == 0 && check.inode && S_ISLNK(check.inode->mode) ? check_ref(exec, path, perm, BY_NAME) : rc;
}

int authz_check_rewrite(struct exec *exec, const struct kv_ref *path, const struct inode *file)
{
    if (!exec->user || !stays_privileged(exec->request, file) ||
        effective_perm_of_inode(exec->user, file, PERM_ADMIN) >= PERM_ADMIN)
        return 0;
    return permission_deny(exec->reply, exec->request->op, exec->user, PERM_ADMIN, path->name);
}

struct lock_search {
    uint64_t id;
    bool found;
};

static void on_locked_inode(void *user, uint64_t id)
{
    struct lock_search *search = user;
    search->found |= id == search->id;
}

/* A session may always release its own locks, whatever has happened to the inode. */
static bool is_own_lock(const struct exec *exec)
{
    struct lock_search search = {.id = exec->request->inode.id};
    if (exec->request->inode.kind != KV_REF_ID ||
        permission_on_inode(exec->store, exec->session, tree_find(exec->tree, search.id), PERM_READ) >= PERM_READ)
        return false;
    locker_each_inode(&exec->session->locker, on_locked_inode, &search);
    return search.found;
}

/* Returns whether the slot check will reply without examining the request's inodes. A cross-shard rename was authorized
 * when it started. */
static bool is_left_to_slot_check(const struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const struct slot_map *map = exec->store->state.ownership.map;
    if (!map || exec->authz.is_recheck)
        return false;
    if (slot_check_is_for_former_copy(exec->store, request))
        return true;
    if (request->op == KV_OP_STAT)
        return request->options & KV_OPT_MAP && request->map_version < map->version;
    return (request->op == KV_OP_RENAME || request->op == KV_OP_LINK) &&
           (rename_source_is_open(exec) || rename_source_has_result(exec));
}

static bool lists_all_locks(const struct exec *exec)
{
    const struct kv_ref *ref = &exec->request->inode;
    const struct permissions *rights = &exec->user->permissions;
    for (size_t i = 0; ref->kind == KV_REF_KEY && ref->name.len == 0 && i < rights->count; i++)
        if (rights->grants[i].permission == PERM_ADMIN)
            return true;
    return false;
}

int authz_check(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const struct kv_op_info *info = kv_op_info(request->op);
    struct authz_rule rule = rules[request->op];

    /* To a sentinel's operation, a store node replies only that it is not a sentinel. */
    if (rule.flags & ANY_USER || info->flags & KV_OP_S)
        return 0;
    if (exec->user->permissions.can_monitor && observation_matches(request))
        return 0;
    if (rule.node == PERM_NONE)
        return kv_reply_fail(exec->reply, -EACCES, "%s: this operation needs the permission %s", info->name,
                             observation_needed_permission(request));

    /* These requests need no permission for the inode. The handler of `locks` filters its list. */
    if (request->op == KV_OP_UNLOCK && is_own_lock(exec))
        return 0;
    if (request->op == KV_OP_LOCKS && lists_all_locks(exec))
        return 0;
    if (request->op == KV_OP_LOCK && fencing_tests_freed_inode(exec))
        return 0;

    /* If the slot check passes the request on after all, the recheck authorizes it before the handler runs. */
    if (is_left_to_slot_check(exec)) {
        exec->authz.needs_recheck = true;
        return 0;
    }

    if (request->op == KV_OP_LOCK && !(request->options & KV_OPT_SHARED))
        rule.node = PERM_WRITE;

    int rc = 0;
    bool has_inode_list = !strchr(info->args, 'n');
    if (has_inode_list) {
        for (size_t i = 0; rc == 0 && i < request->inode_count; i++) {
            liveness_report(LIVENESS_ITEM_BYTES);
            rc = check_ref(exec, &request->inodes[i], rule.node, rule.flags);
        }
        return rc;
    }

    rc = check_ref(exec, &request->inode, rule.node, rule.flags);
    return rc == 0 && rule.target ? check_ref(exec, &request->target, rule.target, rule.flags) : rc;
}
