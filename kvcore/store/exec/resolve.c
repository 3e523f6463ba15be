/* Resolves a request's keys, names and ids to inodes, and creates inodes with their missing parents. Each lookup also
 * records the version that it has read, for the reply's durability wait, and a use of the inode, for eviction. exec.h
 * declares these functions. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/tree/dir_policy.h"

static int reject_name(struct exec *exec, const char *what, struct bytes name, int rc, const char *reason)
{
    int shown = name.len < 64 ? (int)name.len : 64;
    return kv_reply_fail(exec->reply, rc, "%s: the %s '%.*s%s' %s", kv_op_info(exec->request->op)->name, what, shown,
                         name.data ? name.data : "", name.len > 64 ? "..." : "", reason);
}

/* Records the version that a lookup has read. If there is no inode, the version of the expired inode or of the
 * directory bounds when it disappeared. A symlink on the path may be newer than the inode, so in that case all writes
 * so far count. */
static void record_read(struct exec *exec, const struct lookup_result *lookup)
{
    const struct inode *inode = lookup->inode ? lookup->inode : lookup->expired ? lookup->expired : lookup->dir;
    const char *name = lookup->name.data;
    if (name >= lookup->path && name < lookup->path + sizeof lookup->path)
        exec_record_read_all(exec);
    else
        exec_record_read(exec, inode->version);
}

/* Returns whether reading the attributes is the only way to use the inode, as for a directory or an empty marker file.
 * Inside a unit that would keep the other files too. */
static bool is_used_by_stat(const struct exec *exec, const struct inode *inode)
{
    const struct inode *unit;
    if (exec->store->evict.lrulfu.kind == LRULFU_NONE || (inode_is_file(inode) && inode_size(inode)))
        return false;
    return entries_scope(exec->store, inode, &unit) == SCOPE_DEFAULT;
}

/* Returns whether the request is no use of the inode for eviction, so that listing a cache does not keep it all. A
 * mount reports reads from its caches with `exists` or a `stat` without `peek`, but never by key. */
static bool only_observes(const struct exec *exec, const struct inode *inode)
{
    const struct kv_request *request = exec->request;
    switch (request->op) {
    case KV_OP_DU:
    case KV_OP_LOCKS:
    case KV_OP_TTL:
        return true;

    case KV_OP_STAT:
        return request->inode.kind == KV_REF_KEY || (request->options & KV_OPT_PEEK && !is_used_by_stat(exec, inode));

    case KV_OP_LS:
    case KV_OP_READDIR:
    case KV_OP_DIRKEY:
    case KV_OP_GETXATTR:
    case KV_OP_XATTRS:
    case KV_OP_LISTXATTR:
        return request->inode.kind == KV_REF_KEY || !is_used_by_stat(exec, inode);

    case KV_OP_READLINK: /* find(1) and backups read every symlink */
        return !is_used_by_stat(exec, inode);

    case KV_OP_EXISTS:
        return request->inodes[0].kind == KV_REF_KEY;

    default:
        return request->options & KV_OPT_PEEK || exec->only_inspects;
    }
}

static bool is_dir_of_unit(const struct tree *tree, const struct inode *inode)
{
    const struct inode *unit;
    enum evict_scope scope = inode_is_dir(inode) ? dir_policy_scope(tree, inode, &unit) : SCOPE_DEFAULT;
    return scope == SCOPE_UNIT || scope == SCOPE_UNIT_MEMBER;
}

/* Returns whether LFU counts the request towards the inode's frequency. */
static bool counts_for_lfu(const struct tree *tree, const struct inode *inode, bool by_id, bool writes)
{
    if (by_id && writes)
        return false; /* a mount sends several requests for one write */
    if (!dir_policy_is_entry(tree, inode) && !is_dir_of_unit(tree, inode))
        return true;
    /* An entry or a unit is as hot as its hottest file. The creation of each file would otherwise count as a use. */
    return !writes && !inode_dir_part(inode)->below.files;
}

static void record_use(struct exec *exec, struct inode *inode, bool by_id)
{
    struct evict *evict = &exec->store->evict;
    bool writes = kv_op_info(exec->request->op)->flags & KV_OP_W;
    if (writes) /* if memory runs out here, the inode may be evicted just before the write */
        (void)buf_append(&exec->store->eviction.request_ids, &inode->id, sizeof inode->id);
    if (evict->policy == EVICT_LFU && !counts_for_lfu(exec->tree, inode, by_id, writes))
        return;
    if (!only_observes(exec, inode))
        evict_record_access(evict, exec->tree, inode);
}

/* A mount serves many misses from its cache, and looks up names that no program needs. So its evidence of a miss is
 * that a program creates the file again. A write by key is no evidence, because it needs no old value. */
static bool shows_miss(const struct kv_request *request)
{
    const struct kv_ref *ref = request->op == KV_OP_LINK ? &request->target : &request->inode;
    return (kv_op_info(request->op)->flags & KV_OP_W ? KV_REF_NAME : KV_REF_KEY) == ref->kind;
}

/* Records a read and a use of the inode that was found, or otherwise of its directory. */
static void record_lookup(struct exec *exec, struct lookup_result *lookup)
{
    /* A locked file below user.kv.default-ttl stays visible: the expiry timer is about to extend its time to live. */
    if (lookup->expired && !lookup->rest.len && exec_outlives_ttl(exec, lookup->expired)) {
        lookup->inode = lookup->expired;
        lookup->expired = NULL;
    }

    record_read(exec, lookup);

    /* A stat by name comes from a mount, whose program is about to read the entry. */
    if (exec->tree->has_entries && lookup->inode && exec->request->op == KV_OP_STAT &&
        exec->request->inode.kind == KV_REF_NAME)
        entries_record_stat(exec, lookup->inode);
    record_use(exec, lookup->inode ? lookup->inode : lookup->dir, false);

    /* More memory would not have prevented the miss of an expired key. */
    if (!lookup->inode && !lookup->expired && shows_miss(exec->request))
        ghosts_record_miss(&exec->store->ghosts, exec->tree, lookup);
}

/* Also finds expired inodes: a program that has one open keeps using it, like a removed file. */
static int find_id(struct exec *exec, uint64_t id, struct inode **ret_inode)
{
    struct inode *inode = tree_find(exec->tree, id);
    if (!inode) {
        exec_record_read_all(exec);
        return -ESTALE;
    }
    exec_record_read(exec, inode->version);
    if (exec->tree->has_entries && exec->request->op == KV_OP_STAT)
        entries_record_stat(exec, inode);
    record_use(exec, inode, true);
    *ret_inode = inode;
    return 0;
}

static void lookup_at(const struct exec *exec, struct inode *dir, struct bytes name, struct lookup_result *ret_lookup)
{
    struct inode *inode = tree_lookup(dir, name);
    bool has_expired = inode && inode_has_expired(inode, exec->expiry_now_ns);
    ret_lookup->dir = dir;
    ret_lookup->name = name;
    ret_lookup->rest = (struct bytes){0};
    ret_lookup->inode = has_expired ? NULL : inode;
    ret_lookup->expired = has_expired ? inode : NULL;
}

static int lookup_in_dir(struct exec *exec, const struct kv_ref *ref, struct lookup_result *ret_lookup)
{
    const char *reason;
    struct inode *dir;
    int rc = name_check(ref->name, &reason);
    if (rc < 0)
        return reject_name(exec, "name", ref->name, rc, reason);
    rc = find_id(exec, ref->id, &dir);
    if (rc < 0)
        return rc;
    if (!inode_is_dir(dir))
        return -ENOTDIR;
    if (exec_is_dir_removed(exec, dir))
        return -ENOENT;
    lookup_at(exec, dir, ref->name, ret_lookup);
    record_lookup(exec, ret_lookup);
    return 0;
}

static int walk_key(struct exec *exec, struct bytes key, bool follow, struct lookup_result *ret_lookup)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct slot_set *slots = ownership->map ? &ownership->open : NULL;
    struct walk_cache *cache = &exec->store->walk_cache;
    if (exec->request->inode_count <= 1)
        return tree_walk_within(exec->tree, slots, key, follow, exec->expiry_now_ns, ret_lookup);
    if (!exec->walk_generation || exec->walk_generation != cache->generation) {
        walk_cache_reset(cache, slots, exec->expiry_now_ns);
        exec->walk_generation = cache->generation;
    }
    return tree_walk_cached(exec->tree, cache, key, follow, ret_lookup);
}

/* Avoids the walk if the key has the same parent as the previous one. Returns false if the key must be walked. */
static bool lookup_in_last_parent(struct exec *exec, struct bytes key, bool follow, struct lookup_result *lookup)
{
    struct last_parent *last = &exec->last_parent;
    struct bytes name, parent = key_parent(key, &name);
    if (!parent.len || !bytes_equal(parent, last->key)) {
        *last = (struct last_parent){.key = parent};
        return false;
    }
    if (key.len > KEY_BYTES_MAX || name_check(name, NULL) < 0)
        return false; /* lookup_key reports the error */

    /* The parent is looked up only for its second key, so that keys with different parents cost no extra walk. */
    if (!last->dir) {
        if (key_check(parent, NULL) < 0 || walk_key(exec, parent, true, lookup) < 0 || !lookup->inode ||
            !inode_is_dir(lookup->inode))
            return false;

        const struct spread_dir *spread = tree_spread_of(exec->tree, lookup->inode);
        if (spread && !bytes_equal(spread->key, parent)) /* reached through a symlink: no slot has been checked */
            return false;

        /* the path had a symlink: see record_read */
        if (lookup->name.data + lookup->name.len != parent.data + parent.len)
            exec_record_read_all(exec);
        last->dir = lookup->inode;
    }

    /* Only a walk can follow a symlink. */
    lookup_at(exec, last->dir, name, lookup);
    return !(follow && lookup->inode && S_ISLNK(lookup->inode->mode));
}

/* Writes the key for the rest of an interrupted walk. Returns false if that is not a valid key, because it contains
 * "..". */
static bool write_redirect_key(const struct tree *tree, struct buf *key, const struct lookup_result *lookup)
{
    struct bytes rest = lookup->rest, name;
    key->len = 0;
    struct bytes dir = tree_spread_of(tree, lookup->dir)->key;
    bool fits = (!dir.len || buf_printf(key, "%s/", dir.data) == 0) &&
                buf_append(key, lookup->name.data, lookup->name.len) == 0;
    while (fits && key_next(&rest, &name))
        if (name.len && !bytes_equal(name, bytes_of(".")))
            fits = buf_append(key, "/", 1) == 0 && buf_append(key, name.data, name.len) == 0;
    return fits && key_check(buf_bytes(key), NULL) == 0;
}

/* Rejects a request whose key leads through a symlink to another shard (tree_walk_within). Where possible, redirects
 * the client to the resolved key. */
static int redirect_symlink(struct exec *exec, const struct lookup_result *lookup)
{
    const struct kv_request *request = exec->request;
    const char *op_name = kv_op_info(request->op)->name;
    struct buf *key = &exec->store->scratch[1];
    if (strchr(kv_op_info(request->op)->args, 't') || (request->op == KV_OP_MSET && request->inode_count > 1) ||
        kv_op_is_resp(request->op) || !write_redirect_key(exec->tree, key, lookup))
        return kv_reply_fail(exec->reply, -EXDEV,
                             "%s: a symlink in the path leads to another shard; use the key that it points to",
                             op_name);
    kv_reply_fail(exec->reply, KV_DETOUR, "%s: a symlink leads to '%.*s', which is on another shard", op_name,
                  key->len < 200 ? (int)key->len : 200, key->data);
    exec->reply->primary = buf_bytes(key);
    exec->reply->routing_version = exec->store->state.ownership.map->version;
    return exec->reply->error;
}

/* Implements exec_lookup for a key. It validates and walks the key only if no earlier result applies. */
static int lookup_key(struct exec *exec, struct bytes key, bool follow, struct lookup_result *ret_lookup)
{
    /* The batch has the keys of pipelined requests with one key each, or those of a Redis command. */
    bool has_many = exec->request->inode_count > 1;
    bool may_be_in_batch = !has_many || kv_op_is_resp(exec->request->op);
    bool is_found = may_be_in_batch && walk_batch_find(&exec->tree->batch, key, exec->expiry_now_ns, ret_lookup);
    if (is_found || (has_many && lookup_in_last_parent(exec, key, follow, ret_lookup))) {
        record_lookup(exec, ret_lookup);
        return 0;
    }

    const char *reason;
    int rc = key.len ? key_check(key, &reason) : 0; /* the empty key is the root */
    if (rc < 0)
        return reject_name(exec, "key", key, rc, reason);

    rc = walk_key(exec, key, follow, ret_lookup);
    if (rc < 0) /* no inode's version bounds the write that has caused the error */
        exec_record_read_all(exec);
    if (rc == KV_DETOUR)
        return redirect_symlink(exec, ret_lookup);
    if (rc == -EXDEV)
        return reject_name(exec, "key", key, rc, "leads through a symlink that points out of the store");
    if (rc == 0)
        record_lookup(exec, ret_lookup);
    return rc;
}

int exec_lookup(struct exec *exec, const struct kv_ref *ref, bool follow, struct lookup_result *ret_lookup)
{
    liveness_report(LIVENESS_ITEM_BYTES);
    switch (ref->kind) {
    case KV_REF_KEY:
        return lookup_key(exec, ref->name, follow, ret_lookup);
    case KV_REF_NAME:
        return lookup_in_dir(exec, ref, ret_lookup);
    case KV_REF_ID:
        break;
    }
    ret_lookup->dir = NULL;
    ret_lookup->expired = NULL;
    ret_lookup->name = ret_lookup->rest = (struct bytes){0};
    return find_id(exec, ref->id, &ret_lookup->inode);
}

static int find_inode(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode)
{
    if (ref->kind == KV_REF_ID) {
        liveness_report(LIVENESS_ITEM_BYTES); /* as exec_lookup does */
        return find_id(exec, ref->id, ret_inode);
    }
    struct lookup_result lookup;
    bool follow = kv_op_info(exec->request->op)->flags & KV_OP_F || exec->request->options & KV_OPT_FOLLOW;
    int rc = exec_lookup(exec, ref, follow, &lookup);
    if (rc < 0)
        return rc;
    if (!lookup.inode)
        return -ENOENT;
    *ret_inode = lookup.inode;
    return 0;
}

int exec_find_inode(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode)
{
    struct inode *inode;
    int rc = find_inode(exec, ref, &inode);
    if (rc < 0)
        return rc;
    if (exec->request->options & KV_OPT_IF_OWNER && inode_owner(inode).uid != exec->request->if_owner)
        return -EPERM;
    *ret_inode = inode;
    return 0;
}

int exec_find_file(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode)
{
    int rc = exec_find_inode(exec, ref, ret_inode);
    if (rc < 0)
        return rc;
    if (inode_is_dir(*ret_inode))
        return -EISDIR;
    return inode_is_file(*ret_inode) ? 0 : -EINVAL;
}

int exec_check_kind(struct exec *exec, const struct inode *source)
{
    if (!(exec->request->options & KV_OPT_KIND))
        return 0;
    if (!bytes_equal(exec->request->name, bytes_of("file")))
        return kv_reply_fail(exec->reply, -EINVAL, "rename: the option kind must be \"file\"");
    return inode_is_dir(source) ? -EISDIR : 0;
}

int exec_check_parent(const struct lookup_result *lookup) { return lookup->rest.len ? -ENOENT : 0; }

int exec_check_key(struct exec *exec, const struct lookup_result *lookup)
{
    if (lookup->dir->id == ROOT_ID && bytes_equal(lookup->name, bytes_of(CONTROL_DIR_NAME)))
        return kv_reply_fail(exec->reply, -EPERM,
                             "%s: the key " CONTROL_DIR_NAME " is reserved for the mounts' control files",
                             kv_op_info(exec->request->op)->name);
    if (tree_key_fits(exec->tree, lookup->dir, lookup->name))
        return 0;
    if (exec->request->options & KV_OPT_LONG) /* a load restores a key that a rename had made too long */
        return 0;
    return kv_reply_fail(exec->reply, -ENAMETOOLONG, "%s: the key would be longer than %d bytes",
                         kv_op_info(exec->request->op)->name, KEY_BYTES_MAX);
}

int exec_remove_expired(struct exec *exec, struct lookup_result *lookup)
{
    struct inode *expired = lookup->expired;
    lookup->expired = NULL;
    if (!expired || inode_is_dir(expired) || inode_nlink(expired) <= EXPIRED_NAMES_MAX)
        return expired ? exec_expire(exec, expired) : 0;
    struct session *session = exec->session;
    exec->session = NULL; /* as in exec_drop */
    int rc = exec_remove_name(exec, dir_find(inode_dir(lookup->dir), lookup->name), EFFECT_UNLINK, EFFECT_EXPIRED);
    exec->session = session;
    return rc;
}

uint64_t exec_parent_cost(const struct lookup_result *lookup, size_t name_len)
{
    return inode_cost(S_IFDIR, name_len, 0, false) + exec_inherited_cost(lookup->dir, S_IFDIR);
}

uint64_t exec_create_cost(const struct exec *exec, const struct lookup_result *lookup, uint32_t type,
                          uint64_t value_len)
{
    struct bytes name = lookup->name, rest = lookup->rest;
    int64_t ttl_ms;
    bool expires = exec->sets_expiry || exec->request->options & KV_OPT_TTL ||
                   dir_policy_default_ttl(exec->tree, lookup->dir, &ttl_ms);
    uint64_t bytes = exec_inherited_cost(lookup->dir, type);
    for (; rest.len; key_next(&rest, &name))
        bytes += exec_parent_cost(lookup, name.len);
    return bytes + inode_cost(type, name.len, value_len, expires);
}

int exec_make_parent(struct exec *exec, struct lookup_result *lookup)
{
    CHECK(!lookup->inode);
    struct inode *dir;
    struct inode_owner owner = inode_owner(lookup->dir);
    struct effect effect;
    exec_effect_init(&effect, exec, EFFECT_CREATE);
    effect.dir = lookup->dir->id;
    effect.cached_dir = lookup->dir;
    effect.name = lookup->name;
    effect.id = tree_next_id(exec->tree, lookup->dir, lookup->name);
    effect.mode = S_IFDIR | 0755 | (lookup->dir->mode & S_ISGID);
    effect.uid = owner.uid;
    effect.gid = owner.gid;
    int rc = exec_admit(exec, 0);
    if (rc == 0 && exec_inherits_acl(lookup->dir, S_IFDIR))
        rc = exec_create_inheriting(exec, lookup->dir, &effect, &dir);
    else if (rc == 0 && (rc = exec_apply(exec, &effect)) == 0)
        dir = effect.ret_inode;
    if (rc < 0)
        return rc;
    if (exec->request->op != KV_OP_MKDIR)
        exec_add_dir_flags(exec, dir, DIR_IMPLICIT | (exec->request->op == KV_OP_RESP ? DIR_TRANSIENT : 0));
    else if (lookup->rest.len <= NAME_BYTES_MAX * 2) /* each call walks to the root */
        entries_after_mkdir(exec, dir);
    lookup->dir = dir;
    key_next(&lookup->rest, &lookup->name);
    return exec_check_key(exec, lookup);
}

/* Builds the effect that creates an inode in this directory. Owner and mode come from the request or the directory;
 * the umask is applied later. */
static void init_create(struct effect *effect, const struct exec *exec, const struct inode *dir, struct bytes name,
                        uint32_t type, uint32_t default_mode)
{
    const struct kv_request *request = exec->request;
    struct inode_owner owner = inode_owner(dir);
    exec_effect_init(effect, exec, EFFECT_CREATE);
    effect->dir = dir->id;
    effect->name = name;
    effect->id = tree_next_id(exec->tree, dir, name);
    effect->mode = type | ((request->options & KV_OPT_MODE ? request->mode : default_mode) & 07777);
    effect->uid = request->options & KV_OPT_UID ? request->uid : owner.uid;
    effect->gid = request->options & KV_OPT_GID ? request->gid : owner.gid;
    /* other users' keys will be stored in this directory too */
    if (exec->authz.is_above_writable && type == S_IFDIR) {
        effect->mode = dir->mode;
        effect->uid = owner.uid;
        effect->gid = owner.gid;
    }
    if (dir->mode & S_ISGID) { /* inode(7): a new inode gets the directory's group */
        effect->gid = owner.gid;
        effect->mode |= type == S_IFDIR ? S_ISGID : 0;
    }
}

static int create(struct exec *exec, const struct inode *dir, struct effect *effect, struct inode **ret_inode)
{
    int rc;
    if (!effect->value.len && S_ISREG(effect->mode) && !(effect->flags & EFFECT_HOLD) && exec_completes_file(exec))
        effect->flags |= EFFECT_CLOSED;
    if (exec_inherits_acl(dir, effect->mode & S_IFMT)) {
        rc = exec_create_inheriting(exec, dir, effect, ret_inode);
    } else {
        if (exec->request->options & KV_OPT_UMASK && !(exec->authz.is_above_writable && S_ISDIR(effect->mode)))
            effect->mode &= ~(exec->request->umask & 0777);
        rc = exec_apply(exec, effect);
        if (rc == 0)
            *ret_inode = effect->ret_inode;
    }
    return rc;
}

int exec_create(struct exec *exec, struct lookup_result *lookup, uint32_t type, uint32_t default_mode,
                struct bytes value, uint64_t rdev, struct inode **ret_inode)
{
    if (!lookup->dir) /* a reference by id, or the root: the inode exists */
        return -EEXIST;

    /* Admission precedes the first effect, so that the handler can run again after an eviction. */
    int rc = exec_check_key(exec, lookup);
    if (rc == 0 && exec_is_charging(exec))
        exec_charge_create(exec, lookup, type, value.len);
    if (rc == 0)
        rc = exec_admit(exec, exec->is_admitted ? 0 : exec_create_cost(exec, lookup, type, value.len));
    if (rc != 0)
        return rc;

    /* An expired inode may still have the name, or that of the first missing parent. */
    rc = exec_remove_expired(exec, lookup);
    while (rc == 0 && lookup->rest.len)
        rc = exec_make_parent(exec, lookup);
    if (rc < 0)
        return rc;

    struct effect effect;
    init_create(&effect, exec, lookup->dir, lookup->name, type, default_mode);
    effect.value = value;
    effect.rdev = rdev;
    effect.cached_dir = lookup->dir;
    effect.will_expire = exec->sets_expiry || exec->request->options & KV_OPT_TTL;
    rc = create(exec, lookup->dir, &effect, ret_inode);
    if (rc < 0)
        return rc;

    if (type == S_IFDIR)
        entries_after_mkdir(exec, *ret_inode);
    if (exec->tree->has_entries)
        entries_after_add(exec, lookup->dir);

    /* The request's own time to live, which its handler sets, overrides the directory's default. */
    return exec->request->options & KV_OPT_TTL ? 0 : exec_renew_ttl(exec, ret_inode);
}

int exec_create_unnamed(struct exec *exec, struct inode *dir, struct inode **ret_inode)
{
    int rc =
        exec_admit(exec, inode_cost(S_IFREG, 0, 0, false) + inode_ext_cost(NULL) + exec_inherited_cost(dir, S_IFREG));
    if (rc < 0)
        return rc;
    struct effect effect;
    init_create(&effect, exec, dir, (struct bytes){0}, S_IFREG, 0644);
    effect.flags = EFFECT_HOLD;
    return create(exec, dir, &effect, ret_inode);
}
