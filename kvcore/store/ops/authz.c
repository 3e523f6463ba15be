#include "kvcore/store/ops/authz.h"

#include "kvcore/base/error.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/containers/key.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/permission.h"
#include "kvcore/store/migrate/rename_source.h"
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/state/effective_perm.h"

/* --- the table --- */

enum rule_flag {
    ANYBODY = 1,     /* it names no node, or its handler looks only at what the session may know */
    BY_NAME = 2,     /* it makes or removes the name, so better rights for other names of the file do not count */
    HAS_MODE = 4,    /* the option `mode` becomes a file's */
    REWRITES = 8,    /* it changes the contents, owner or permissions of its last node */
    ON_THE_WAY = 16, /* also allowed for a directory above a prefix that the user may write */
};

struct rule {
    enum right node, target; /* `node` holds for each of many nodes, too */
    unsigned flags;
};

/* An operation whose entry is missing, or empty, needs admin=/. */
static const struct rule rules[KV_OP_COUNT] = {
    [KV_OP_HELLO] = {.flags = ANYBODY},
    [KV_OP_BYE] = {.flags = ANYBODY},
    [KV_OP_WHOAMI] = {.flags = ANYBODY},
    [KV_OP_CLAIM] = {.flags = ANYBODY},
    [KV_OP_PING] = {.flags = ANYBODY},
    [KV_OP_RECALLED] = {.flags = ANYBODY},
    [KV_OP_CANCEL] = {.flags = ANYBODY},
    [KV_OP_INFO] = {.flags = ANYBODY},
    [KV_OP_WATCH] = {.flags = ANYBODY},
    [KV_OP_KEEP] = {.flags = ANYBODY},
    [KV_OP_INUSE] = {.flags = ANYBODY},
    [KV_OP_RELEASE] = {.flags = ANYBODY},
    [KV_OP_STATFS] = {.flags = ANYBODY},
    [KV_OP_SLOT_MAP] = {.flags = ANYBODY},
    [KV_OP_SLOT_LIST] = {.flags = ANYBODY},

    [KV_OP_EXISTS] = {.node = RIGHT_PASS},
    [KV_OP_LS] = {.node = RIGHT_PASS},
    [KV_OP_STAT] = {.node = RIGHT_PASS},
    [KV_OP_READDIR] = {.node = RIGHT_PASS},
    [KV_OP_SYNC] = {.node = RIGHT_PASS},
    [KV_OP_GETXATTR] = {.node = RIGHT_PASS},
    [KV_OP_LISTXATTR] = {.node = RIGHT_PASS},

    [KV_OP_GET] = {.node = RIGHT_READ},
    [KV_OP_GETRANGE] = {.node = RIGHT_READ},
    [KV_OP_MGET] = {.node = RIGHT_READ},
    [KV_OP_TTL] = {.node = RIGHT_READ},
    [KV_OP_READLINK] = {.node = RIGHT_READ},
    [KV_OP_READ] = {.node = RIGHT_READ},
    [KV_OP_SEEK] = {.node = RIGHT_READ},
    [KV_OP_LOCK] = {.node = RIGHT_READ}, /* if it is shared */
    [KV_OP_UNLOCK] = {.node = RIGHT_READ},
    [KV_OP_GETLOCK] = {.node = RIGHT_READ},

    [KV_OP_SET] = {.node = RIGHT_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_APPEND] = {.node = RIGHT_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_INCR] = {.node = RIGHT_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_SETRANGE] = {.node = RIGHT_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_MSET] = {.node = RIGHT_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_SETATTR] = {.node = RIGHT_WRITE, .flags = HAS_MODE | REWRITES},
    [KV_OP_WRITE] = {.node = RIGHT_WRITE, .flags = REWRITES},
    [KV_OP_FALLOCATE] = {.node = RIGHT_WRITE, .flags = REWRITES},
    [KV_OP_COPY] = {.node = RIGHT_READ, .target = RIGHT_WRITE, .flags = REWRITES},
    [KV_OP_SETXATTR] = {.node = RIGHT_WRITE},
    [KV_OP_REMOVEXATTR] = {.node = RIGHT_WRITE},
    [KV_OP_EXPIRE] = {.node = RIGHT_WRITE},
    [KV_OP_PERSIST] = {.node = RIGHT_WRITE},

    [KV_OP_CREATE] = {.node = RIGHT_WRITE, .flags = HAS_MODE},
    [KV_OP_MKNOD] = {.node = RIGHT_WRITE, .flags = HAS_MODE},
    [KV_OP_TMPFILE] = {.node = RIGHT_WRITE, .flags = HAS_MODE | ON_THE_WAY},
    [KV_OP_MKDIR] = {.node = RIGHT_WRITE, .flags = ON_THE_WAY},
    [KV_OP_SYMLINK] = {.node = RIGHT_WRITE},
    [KV_OP_LINK] = {.node = RIGHT_WRITE, .target = RIGHT_WRITE},
    [KV_OP_DEL] = {.node = RIGHT_WRITE, .flags = BY_NAME},
    [KV_OP_UNLINK] = {.node = RIGHT_WRITE, .flags = BY_NAME},
    [KV_OP_RMDIR] = {.node = RIGHT_WRITE, .flags = BY_NAME},
    [KV_OP_RENAME] = {.node = RIGHT_WRITE, .target = RIGHT_WRITE, .flags = BY_NAME},

    [KV_OP_LOCKS] = {.node = RIGHT_ADMIN},
};

/* --- where a ref leads --- */

/* A ref while it is judged. */
struct trial {
    struct tree_walk_hook guard; /* first */
    struct exec *exec;
    const struct user *user;
    enum right right;         /* for the name that the ref leads to; if it is an id, for the node */
    const struct inode *node; /* NULL: there is none, or the ref leads to no place */
    struct key_builder way;   /* the key of that name, or of that directory */
};

enum {
    IS_UNKNOWN = 1, /* the ref has an id that no node has here, or a hidden node has */
    IS_HARMLESS,    /* the request will fail, or be sent to another shard, whatever this one has */
};

static int on_step(struct tree_walk_hook *guard, enum tree_step step, struct bytes name)
{
    struct trial *trial = (struct trial *)guard;
    if (step == TREE_STEP_DOWN) {
        key_builder_push(&trial->way, name);
    } else if (step == TREE_STEP_LINK && trial->right < RIGHT_READ) {
        return -EACCES;
    } else {
        trial->exec->authz.needs_recheck = true;
        key_builder_pop(&trial->way);
    }
    trial->right = rights_at(&trial->user->rights, key_builder_key(&trial->way));
    return trial->right == RIGHT_NONE ? -EACCES : 0;
}

static void go_down(struct trial *trial, struct bytes key)
{
    struct bytes name;
    while (key_next(&key, &name))
        key_builder_push(&trial->way, name);
    trial->right = rights_at(&trial->user->rights, key_builder_key(&trial->way));
}

static bool is_elsewhere(const struct exec *exec, const struct kv_ref *ref)
{
    int slot;
    return exec->store->state.ownership.map && slot_check_ref(exec->store, ref, &slot) == SLOT_REMOTE;
}

/* Symlinks are followed only where the user may read. So a key with less than that right as it is written is decided
 * without the tree, unless it names a passage. If a walk fails, the right is that of where it has stopped. */
static int follow_key(struct trial *trial, const struct kv_ref *ref, bool follow)
{
    struct exec *exec = trial->exec;
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct lookup_result lookup;
    if (key_check(ref->name, NULL) < 0)
        return IS_HARMLESS;
    trial->right = rights_at(&trial->user->rights, ref->name);
    if (trial->right == RIGHT_NONE)
        return 0;
    if (is_elsewhere(exec, ref)) {
        go_down(trial, ref->name);
        return trial->right >= RIGHT_READ ? IS_HARMLESS : 0;
    }
    exec->authz.used_tree = true;
    int rc = tree_walk_hooked(exec->tree, ownership->map ? &ownership->open : NULL, &trial->guard, ref->name, follow,
                              exec->expiry_now_ns, &lookup);
    if (rc == KV_DETOUR)
        return IS_HARMLESS;
    if (rc < 0 && trial->right == RIGHT_PASS)
        trial->right = RIGHT_NONE;
    if (rc < 0)
        return 0;
    if (lookup.rest.len)
        go_down(trial, lookup.rest);
    trial->node = lookup.inode;
    trial->right = effective_perm_for_type(trial->right, lookup.inode);
    return 0;
}

static int follow_id(struct trial *trial, uint64_t id, enum right enough)
{
    struct exec *exec = trial->exec;
    const struct kv_ref ref = kv_ref_id(id);
    const struct inode *inode = is_elsewhere(exec, &ref) ? NULL : tree_find(exec->tree, id);
    exec->authz.used_tree |= id != ROOT_ID;
    if (trial->user == exec->user)
        trial->right = permission_on_inode(exec->store, exec->session, inode, enough);
    else
        trial->right = inode && inode_nlink(inode) ? effective_perm_of_inode(trial->user, inode, enough) : RIGHT_NONE;
    if (trial->right == RIGHT_NONE)
        return IS_UNKNOWN;
    if (exec->session->revoked_ids)
        hash_set_remove(&exec->session->revoked_ids, session_revoked_hash(id));
    trial->node = inode;
    if (inode_is_dir(inode))
        (void)key_builder_init_at(&trial->way, inode); /* it has a key, since it has a right */
    return 0;
}

static int follow_name(struct trial *trial, const struct kv_ref *ref)
{
    struct exec *exec = trial->exec;
    int rc = follow_id(trial, ref->id, RIGHT_PASS);
    if (rc != 0)
        return rc;
    const struct inode *dir = trial->node;
    trial->node = NULL;
    if (!inode_is_dir(dir) || name_check(ref->name, NULL) < 0)
        return IS_HARMLESS;
    go_down(trial, ref->name);
    if (trial->right == RIGHT_NONE)
        return 0;
    if (is_elsewhere(exec, ref)) /* only that shard knows the file's other names, which may have a better right */
        return trial->right >= RIGHT_READ ? IS_HARMLESS : 0;
    exec->authz.used_tree = true;
    const struct inode *inode = tree_lookup(dir, ref->name);
    trial->node = inode && !inode_has_expired(inode, exec->expiry_now_ns) ? inode : NULL;
    trial->right = effective_perm_for_type(trial->right, trial->node);
    return 0;
}

static int follow_ref(struct trial *trial, const struct kv_ref *ref, bool follow)
{
    trial->guard.on_step = on_step;
    trial->node = NULL;
    key_builder_init(&trial->way);
    if (ref->kind == KV_REF_KEY)
        return follow_key(trial, ref, follow);
    if (ref->kind == KV_REF_NAME)
        return follow_name(trial, ref);
    return follow_id(trial, ref->id, RIGHT_WRITE);
}

/* --- what gives power on the hosts that mount --- */

static bool begins_with(struct bytes name, const char *beginning)
{
    return name.len >= strlen(beginning) && memcmp(name.data, beginning, strlen(beginning)) == 0;
}

static bool is_device(uint32_t mode) { return S_ISCHR(mode) || S_ISBLK(mode); }

static bool has_setid(uint32_t mode) { return mode & (S_ISUID | S_ISGID); }

/* Would the node give power after the user has changed its contents, its owner or its permissions? */
static bool keeps_power(const struct kv_request *request, const struct inode *inode)
{
    struct bytes capability;
    uint32_t mode = request->op == KV_OP_SETATTR && request->options & KV_OPT_MODE ? request->mode : inode->mode;
    if (inode_is_dir(inode))
        return false;
    if (is_device(inode->mode) ||
        (inode_ext(inode) && xattrs_get(inode_ext(inode)->xattrs, bytes_of("security.capability"), &capability)))
        return true;
    /* What drop_setid leaves of S_ISGID has no effect, since the group may not execute. */
    return has_setid(mode) && !(request->options & KV_OPT_DROP_SETID);
}

static bool gives_power(const struct kv_request *request, unsigned flags, const struct inode *inode)
{
    bool is_xattr = request->op == KV_OP_SETXATTR || request->op == KV_OP_REMOVEXATTR;
    if (is_xattr && (begins_with(request->name, "trusted.") || begins_with(request->name, "security.")))
        return true;
    if (flags & HAS_MODE && request->options & KV_OPT_MODE) {
        if (has_setid(request->mode) && !(request->op == KV_OP_SETATTR && inode && inode_is_dir(inode)))
            return true;
        if (request->op == KV_OP_MKNOD && is_device(request->mode))
            return true;
    }
    return inode && (flags & REWRITES || (is_xattr && exec_is_acl(request->name))) && keeps_power(request, inode);
}

/* --- refusals --- */

static int refuse(const struct trial *trial, const struct kv_ref *ref, enum right perm)
{
    return permission_deny(trial->exec->reply, trial->exec->request->op, trial->user, perm, ref->name);
}

static int refuse_unknown(const struct trial *trial, const struct kv_ref *ref, enum right perm)
{
    struct exec *exec = trial->exec;
    uint64_t stamp = slot_check_stale_version(exec->store);
    bool may_have_moved = stamp && is_elsewhere(exec, &(struct kv_ref){.kind = KV_REF_ID, .id = ref->id});
    if (hash_set_has(exec->session->revoked_ids, session_revoked_hash(ref->id)) && !may_have_moved)
        return refuse(trial, ref, perm);
    kv_reply_fail(exec->reply, -ESTALE, "%s: %s", kv_op_info(exec->request->op)->name, error_text(-ESTALE));
    exec->reply->stamp = stamp;
    return -ESTALE;
}

/* --- requests --- */

static bool follows(const struct kv_request *request)
{
    return kv_op_info(request->op)->flags & KV_OP_F || request->options & (KV_OPT_FOLLOW | KV_OPT_PARENTS);
}

/* When a file expires, it loses all its names. */
static bool sets_expiry(const struct kv_request *request)
{
    return request->op == KV_OP_EXPIRE || (request->op == KV_OP_SET && request->options & KV_OPT_TTL) ||
           (request->op == KV_OP_SETXATTR && bytes_equal(request->name, bytes_of(XATTR_TTL)));
}

static bool has_right(const struct trial *trial, enum right perm, unsigned flags)
{
    if (trial->right >= perm)
        return true;
    return trial->right >= RIGHT_READ && trial->node && !(flags & BY_NAME) &&
           effective_perm_of_inode(trial->user, trial->node, perm) >= perm;
}

static bool is_on_the_way(const struct trial *trial)
{
    return trial->right != RIGHT_NONE && (!trial->node || inode_is_dir(trial->node)) &&
           rights_write_below(&trial->user->rights, key_builder_key(&trial->way));
}

static int judge_place(const struct trial *trial, const struct kv_ref *ref, enum right perm, unsigned flags)
{
    const struct kv_request *request = trial->exec->request;
    struct authz_result *authz = &trial->exec->authz;
    if (!has_right(trial, perm, flags)) {
        if (!(flags & ON_THE_WAY && is_on_the_way(trial)))
            return refuse(trial, ref, perm);
        authz->is_above_writable = true;
    }
    authz->is_traverse_only = trial->right == RIGHT_PASS;
    if (perm < RIGHT_WRITE)
        return 0;
    if (gives_power(request, flags, trial->node) && !has_right(trial, RIGHT_ADMIN, 0))
        return refuse(trial, ref, RIGHT_ADMIN);
    if (trial->node && sets_expiry(request) && !effective_perm_on_all_names(trial->user, trial->node, RIGHT_WRITE))
        return kv_reply_fail(trial->exec->reply, -EACCES,
                             "%s: the file has another name, for which user %s lacks the right 'write'; remove this "
                             "name instead",
                             kv_op_info(request->op)->name, trial->user->name);
    /* A file that is removed meanwhile, by expiry or eviction, takes the right of its other name along. */
    authz->needs_recheck |= trial->right < perm || gives_power(request, flags, NULL);
    return 0;
}

/* In a cluster an unknown target may be another shard's, which then judges it (warden_judge_new_name). The gate does
 * the same with a hidden one, so that the two cannot be told apart. */
static bool is_passed_on(const struct exec *exec, const struct kv_ref *ref)
{
    if (ref != &exec->request->target || !slot_check_stale_version(exec->store) || exec->authz.is_recheck)
        return false;
    return is_elsewhere(exec, ref) || !hash_set_has(exec->session->revoked_ids, session_revoked_hash(ref->id));
}

static int judge_ref(struct exec *exec, const struct kv_ref *ref, enum right perm, unsigned flags)
{
    struct trial trial;
    trial.exec = exec;
    trial.user = exec->user;
    int rc = follow_ref(&trial, ref, follows(exec->request));
    if (rc == 0)
        return judge_place(&trial, ref, perm, flags);
    if (rc == IS_UNKNOWN && !is_passed_on(exec, ref))
        return refuse_unknown(&trial, ref, perm);
    exec->authz.needs_recheck = true;
    return 0;
}

int warden_judge_new_name(struct exec *exec, const struct user *user, const struct kv_ref *ref)
{
    struct trial trial;
    trial.exec = exec;
    trial.user = user;
    int rc = follow_ref(&trial, ref, false);
    if (rc == IS_UNKNOWN)
        return -ESTALE;
    return rc == IS_HARMLESS || trial.right >= RIGHT_WRITE ? 0 : refuse(&trial, ref, RIGHT_WRITE);
}

struct lock_search {
    uint64_t id;
    bool found;
};

static void on_locked_node(void *user, uint64_t id)
{
    struct lock_search *search = user;
    search->found |= id == search->id;
}

/* Locks can be given back whatever has become of their node. */
static bool is_own_lock(const struct exec *exec)
{
    struct lock_search search = {.id = exec->request->node.id};
    if (exec->request->node.kind != KV_REF_ID ||
        permission_on_inode(exec->store, exec->session, tree_find(exec->tree, search.id), RIGHT_READ) >= RIGHT_READ)
        return false;
    locker_each_inode(&exec->session->locker, on_locked_node, &search);
    return search.found;
}

/* Will the gate answer without a look at the request's nodes? A rename to another shard was judged when it began. */
static bool is_for_gate(const struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const struct slot_map *map = exec->store->state.ownership.map;
    if (!map || exec->authz.is_recheck)
        return false;
    if (request->op == KV_OP_STAT)
        return request->options & KV_OPT_MAP && request->map_version < map->version;
    return (request->op == KV_OP_RENAME || request->op == KV_OP_LINK) &&
           (rename_source_is_open(exec) || rename_source_has_result(exec));
}

static bool lists_all_locks(const struct exec *exec)
{
    const struct kv_ref *ref = &exec->request->node;
    const struct rights *rights = &exec->user->rights;
    for (size_t i = 0; ref->kind == KV_REF_KEY && ref->name.len == 0 && i < rights->count; i++)
        if (rights->grants[i].right == RIGHT_ADMIN)
            return true;
    return false;
}

int warden_judge(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const struct kv_op_info *info = kv_op_info(request->op);
    struct rule rule = rules[request->op];
    if (rule.flags & ANYBODY || info->flags & KV_OP_S) /* a node answers to these only that it is no sentinel */
        return 0;
    if (rule.node == RIGHT_NONE)
        return kv_reply_fail(exec->reply, -EACCES, "%s: that needs the right admin=/", info->name);
    if ((request->op == KV_OP_UNLOCK && is_own_lock(exec)) || (request->op == KV_OP_LOCKS && lists_all_locks(exec)))
        return 0;
    if (is_for_gate(exec)) {
        exec->authz.needs_recheck = true;
        return 0;
    }
    if (request->op == KV_OP_LOCK && !(request->options & KV_OPT_SHARED))
        rule.node = RIGHT_WRITE;
    int rc = 0;
    if (!strchr(info->args, 'n')) {
        for (size_t i = 0; rc == 0 && i < request->node_count; i++)
            rc = judge_ref(exec, &request->nodes[i], rule.node, rule.flags);
        return rc;
    }
    rc = judge_ref(exec, &request->node, rule.node, rule.flags);
    return rc == 0 && rule.target ? judge_ref(exec, &request->target, rule.target, rule.flags) : rc;
}
