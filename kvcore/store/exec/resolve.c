#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/tree/dir_policy.h"

static int bad_name(struct exec *exec, const char *what, struct bytes name, int rc, const char *why)
{
    int shown = name.len < 64 ? (int)name.len : 64;
    return kv_reply_fail(exec->reply, rc, "%s: the %s '%.*s%s' %s", kv_op_info(exec->request->op)->name, what, shown,
                         name.data ? name.data : "", name.len > 64 ? "..." : "", why);
}

/* Notes what the request has read at a place. If there is no node, the expired node's or the directory's version
 * tells since when. If the way led through a symlink, the symlink may be newer than the node: then all changes so
 * far count. */
static void saw_place(struct exec *exec, const struct lookup_result *place)
{
    const struct inode *inode = place->inode ? place->inode : place->expired ? place->expired : place->dir;
    const char *name = place->name.data;
    if (name >= place->path && name < place->path + sizeof place->path)
        exec_saw_all(exec);
    else
        exec_saw(exec, inode->version);
}

/* A mount sends several requests for one write, so under LFU they must not count as several uses. */
static void use(struct exec *exec, struct inode *inode, bool by_id)
{
    struct evict *evict = &exec->store->evict;
    bool writes = kv_op_info(exec->request->op)->flags & KV_OP_W;
    if (writes) /* without memory for this, the inode may be evicted just before the write */
        (void)buf_append(&exec->store->eviction.subjects, &inode->id, sizeof inode->id);
    if (!(evict->policy == EVICT_LFU && by_id && writes))
        evict_record_access(evict, exec->tree, inode);
}

/* Notes that the inode at a place was read and used, or else the directory that lacks it. */
static void found(struct exec *exec, struct lookup_result *place)
{
    if (place->expired && !place->rest.len &&
        exec_outlives_ttl(exec, place->expired)) { /* the timer is about to prolong it */
        place->inode = place->expired;
        place->expired = NULL;
    }
    saw_place(exec, place);
    use(exec, place->inode ? place->inode : place->dir, false);
}

/* Finds expired nodes too: a program may still have one open, which it goes on using like a removed file. */
static int find_id(struct exec *exec, uint64_t id, struct inode **ret_inode)
{
    struct inode *inode = tree_find(exec->tree, id);
    if (!inode) {
        exec_saw_all(exec);
        return -ESTALE;
    }
    exec_saw(exec, inode->version);
    use(exec, inode, true);
    *ret_inode = inode;
    return 0;
}

static void place_at(const struct exec *exec, struct inode *dir, struct bytes name, struct lookup_result *ret_place)
{
    struct inode *inode = tree_lookup(dir, name);
    bool has_expired = inode && inode_has_expired(inode, exec->timeline_ns);
    ret_place->dir = dir;
    ret_place->name = name;
    ret_place->rest = (struct bytes){0};
    ret_place->inode = has_expired ? NULL : inode;
    ret_place->expired = has_expired ? inode : NULL;
}

static int place_in_dir(struct exec *exec, const struct kv_ref *ref, struct lookup_result *ret_place)
{
    const char *why;
    struct inode *dir;
    int rc = name_check(ref->name, &why);
    if (rc < 0)
        return bad_name(exec, "name", ref->name, rc, why);
    rc = find_id(exec, ref->id, &dir);
    if (rc < 0)
        return rc;
    if (!inode_is_dir(dir))
        return -ENOTDIR;
    if (exec_is_gone(exec, dir))
        return -ENOENT;
    place_at(exec, dir, ref->name, ret_place);
    found(exec, ret_place);
    return 0;
}

static int walk_key(struct exec *exec, struct bytes key, bool follow, struct lookup_result *ret_place)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct slot_set *slots = ownership->map ? &ownership->open : NULL;
    struct walk_cache *cache = &exec->store->walk_cache;
    if (exec->request->node_count <= 1)
        return tree_walk_within(exec->tree, slots, key, follow, exec->timeline_ns, ret_place);
    if (!exec->walk_generation || exec->walk_generation != cache->generation) {
        walk_cache_reset(cache, slots, exec->timeline_ns);
        exec->walk_generation = cache->generation;
    }
    return tree_walk_cached(exec->tree, cache, key, follow, ret_place);
}

/* Finds the place without a walk if the key has the same parent as the previous one. False: the key must be walked. */
static bool place_in_last_parent(struct exec *exec, struct bytes key, bool follow, struct lookup_result *place)
{
    struct last_parent *last = &exec->last_parent;
    struct bytes name, parent = key_parent(key, &name);
    if (!parent.len || !bytes_equal(parent, last->key)) {
        *last = (struct last_parent){.key = parent};
        return false;
    }
    if (key.len > KEY_BYTES_MAX || name_check(name, NULL) < 0)
        return false;
    if (!last->dir) {
        if (key_check(parent, NULL) < 0 || walk_key(exec, parent, true, place) < 0 || !place->inode ||
            !inode_is_dir(place->inode) || place->inode == exec->tree->root)
            return false;
        if (place->name.data + place->name.len != parent.data + parent.len) /* through a symlink: see saw_place */
            exec_saw_all(exec);
        last->dir = place->inode;
    }
    place_at(exec, last->dir, name, place);
    return !(follow && place->inode && S_ISLNK(place->inode->mode));
}

/* Writes the key that is left of a walk. False: there is none, since the way goes up again. */
static bool write_detour(struct buf *key, const struct lookup_result *place)
{
    struct bytes rest = place->rest, name;
    key->len = 0;
    bool fits = buf_append(key, place->name.data, place->name.len) == 0;
    while (fits && key_next(&rest, &name))
        if (name.len && !bytes_equal(name, bytes_of(".")))
            fits = buf_append(key, "/", 1) == 0 && buf_append(key, name.data, name.len) == 0;
    return fits && key_check(buf_bytes(key), NULL) == 0;
}

/* Refuses a request whose key has led to this place by a symlink (tree_walk_within). */
static int reject_detour(struct exec *exec, const struct lookup_result *place)
{
    const struct kv_request *request = exec->request;
    const char *op_name = kv_op_info(request->op)->name;
    struct buf *key = &exec->store->scratch[1];
    if (strchr(kv_op_info(request->op)->args, 't') || (request->op == KV_OP_MSET && request->node_count > 1) ||
        !write_detour(key, place))
        return kv_reply_fail(exec->reply, -EXDEV,
                             "%s: a symlink on the way leads to another shard; name the key that it leads to", op_name);
    kv_reply_fail(exec->reply, KV_DETOUR, "%s: a symlink leads to '%.*s', which is another shard's", op_name,
                  key->len < 200 ? (int)key->len : 200, key->data);
    exec->reply->primary = buf_bytes(key);
    exec->reply->stamp = exec->store->state.ownership.map->version;
    return exec->reply->error;
}

static int place_of_key(struct exec *exec, struct bytes key, bool follow, struct lookup_result *ret_place)
{
    const char *why;
    if (exec->request->node_count > 1 && place_in_last_parent(exec, key, follow, ret_place)) {
        found(exec, ret_place);
        return 0;
    }
    int rc = key.len ? key_check(key, &why) : 0;
    if (rc < 0)
        return bad_name(exec, "key", key, rc, why);
    rc = walk_key(exec, key, follow, ret_place);
    if (rc < 0)
        exec_saw_all(exec);
    if (rc == KV_DETOUR)
        return reject_detour(exec, ret_place);
    if (rc == -EXDEV)
        return bad_name(exec, "key", key, rc, "leads through a symlink that points out of the store");
    if (rc == 0)
        found(exec, ret_place);
    return rc;
}

int exec_place(struct exec *exec, const struct kv_ref *ref, bool follow, struct lookup_result *ret_place)
{
    liveness_report(LIVENESS_ITEM_BYTES);
    switch (ref->kind) {
    case KV_REF_KEY:
        return place_of_key(exec, ref->name, follow, ret_place);
    case KV_REF_NAME:
        return place_in_dir(exec, ref, ret_place);
    case KV_REF_ID:
        break;
    }
    ret_place->dir = NULL;
    ret_place->expired = NULL;
    ret_place->name = ret_place->rest = (struct bytes){0};
    return find_id(exec, ref->id, &ret_place->inode);
}

static int find_node(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode)
{
    if (ref->kind == KV_REF_ID)
        return find_id(exec, ref->id, ret_inode);
    struct lookup_result place;
    bool follow = kv_op_info(exec->request->op)->flags & KV_OP_F || exec->request->options & KV_OPT_FOLLOW;
    int rc = exec_place(exec, ref, follow, &place);
    if (rc < 0)
        return rc;
    if (!place.inode)
        return -ENOENT;
    *ret_inode = place.inode;
    return 0;
}

int exec_node(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode)
{
    struct inode *inode;
    int rc = find_node(exec, ref, &inode);
    if (rc < 0)
        return rc;
    if (exec->request->options & KV_OPT_IF_OWNER && inode->uid != exec->request->if_owner)
        return -EPERM;
    *ret_inode = inode;
    return 0;
}

int exec_file(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode)
{
    int rc = exec_node(exec, ref, ret_inode);
    if (rc < 0)
        return rc;
    if (inode_is_dir(*ret_inode))
        return -EISDIR;
    return inode_is_file(*ret_inode) ? 0 : -EINVAL;
}

int exec_need_parent(const struct lookup_result *place) { return place->rest.len ? -ENOENT : 0; }

int exec_check_key(struct exec *exec, const struct lookup_result *place)
{
    if (place->dir->id == ROOT_ID && bytes_equal(place->name, bytes_of(OWN_NAME)))
        return kv_reply_fail(exec->reply, -EPERM, "%s: the key " OWN_NAME " is where mounts show their own files",
                             kv_op_info(exec->request->op)->name);
    if (tree_key_fits(exec->tree, place->dir, place->name))
        return 0;
    return kv_reply_fail(exec->reply, -ENAMETOOLONG, "%s: the key would be longer than %d bytes",
                         kv_op_info(exec->request->op)->name, KEY_BYTES_MAX);
}

int exec_clear(struct exec *exec, struct lookup_result *place)
{
    struct inode *expired = place->expired;
    place->expired = NULL;
    if (!expired || inode_is_dir(expired) || inode_nlink(expired) <= EXPIRED_NAMES_MAX)
        return expired ? exec_expire(exec, expired) : 0;
    struct session *session = exec->session;
    exec->session = NULL; /* as in exec_drop */
    int rc = exec_remove_name(exec, dir_find(inode_dir(place->dir), place->name), EFFECT_UNLINK, EFFECT_EXPIRED);
    exec->session = session;
    return rc;
}

uint64_t exec_parent_cost(const struct lookup_result *place, size_t name_len)
{
    return inode_cost(S_IFDIR, name_len, 0, false) + exec_inherited_cost(place->dir, S_IFDIR);
}

uint64_t exec_create_cost(const struct exec *exec, const struct lookup_result *place, uint32_t type, uint64_t value_len)
{
    struct bytes name = place->name, rest = place->rest;
    int64_t ttl_ms;
    bool expires = exec->request->options & KV_OPT_TTL || dir_policy_default_ttl(exec->tree, place->dir, &ttl_ms);
    uint64_t bytes = exec_inherited_cost(place->dir, type);
    for (; rest.len; key_next(&rest, &name))
        bytes += exec_parent_cost(place, name.len);
    return bytes + inode_cost(type, name.len, value_len, expires);
}

/* Makes the missing parent directories of the place, as mkdir -p does. */
static int make_parents(struct exec *exec, struct lookup_result *place)
{
    while (place->rest.len) {
        CHECK(!place->inode);
        struct inode *dir;
        struct effect effect = exec_effect(exec, EFFECT_CREATE);
        effect.dir = place->dir->id;
        effect.name = place->name;
        effect.id = tree_next_id(exec->tree, place->dir, place->name);
        effect.mode = S_IFDIR | 0755 | (place->dir->mode & S_ISGID);
        effect.uid = place->dir->uid;
        effect.gid = place->dir->gid;
        int rc = exec_admit(exec, 0);
        if (rc == 0 && exec_inherits(place->dir, S_IFDIR))
            rc = exec_create_inheriting(exec, place->dir, &effect, &dir);
        else if (rc == 0 && (rc = exec_apply(exec, &effect)) == 0)
            dir = effect.ret_inode;
        if (rc < 0)
            return rc;
        if (exec->request->op != KV_OP_MKDIR)
            exec_mark_dir(exec, dir, DIR_IMPLICIT);
        place->dir = dir;
        key_next(&place->rest, &place->name);
        if ((rc = exec_check_key(exec, place)) < 0)
            return rc;
    }
    return 0;
}

/* The effect that makes a new node in this directory. Owner and mode come from the request or the directory; the umask
 * is applied later. */
static struct effect creation(const struct exec *exec, const struct inode *dir, struct bytes name, uint32_t type,
                              uint32_t default_mode)
{
    const struct kv_request *request = exec->request;
    struct effect effect = exec_effect(exec, EFFECT_CREATE);
    effect.dir = dir->id;
    effect.name = name;
    effect.id = tree_next_id(exec->tree, dir, name);
    effect.mode = type | ((request->options & KV_OPT_MODE ? request->mode : default_mode) & 07777);
    effect.uid = request->options & KV_OPT_UID ? request->uid : dir->uid;
    effect.gid = request->options & KV_OPT_GID ? request->gid : dir->gid;
    if (exec->clearance.is_on_the_way && type == S_IFDIR) { /* others' keys will lie in it, too */
        effect.mode = dir->mode;
        effect.uid = dir->uid;
        effect.gid = dir->gid;
    }
    if (dir->mode & S_ISGID) { /* inode(7): a new node belongs to the directory's group */
        effect.gid = dir->gid;
        effect.mode |= type == S_IFDIR ? S_ISGID : 0;
    }
    return effect;
}

static int create(struct exec *exec, const struct inode *dir, struct effect *effect, struct inode **ret_inode)
{
    int rc;
    if (exec_inherits(dir, effect->mode & S_IFMT)) {
        rc = exec_create_inheriting(exec, dir, effect, ret_inode);
    } else {
        if (exec->request->options & KV_OPT_UMASK && !(exec->clearance.is_on_the_way && S_ISDIR(effect->mode)))
            effect->mode &= ~(exec->request->umask & 0777);
        rc = exec_apply(exec, effect);
        if (rc == 0)
            *ret_inode = effect->ret_inode;
    }
    return rc;
}

int exec_create(struct exec *exec, struct lookup_result *place, uint32_t type, uint32_t default_mode,
                struct bytes value, uint64_t rdev, struct inode **ret_inode)
{
    if (!place->dir) /* a ref by id, or the root: the node exists */
        return -EEXIST;
    int rc = exec_check_key(exec, place);
    if (rc == 0)
        rc = exec_admit(exec, exec->is_admitted ? 0 : exec_create_cost(exec, place, type, value.len));
    if (rc == 0)
        rc = exec_clear(exec, place);
    if (rc == 0)
        rc = make_parents(exec, place);
    if (rc < 0)
        return rc;
    struct effect effect = creation(exec, place->dir, place->name, type, default_mode);
    effect.value = value;
    effect.rdev = rdev;
    rc = create(exec, place->dir, &effect, ret_inode);
    return rc < 0 || exec->request->options & KV_OPT_TTL ? rc : exec_renew_ttl(exec, ret_inode);
}

int exec_create_unnamed(struct exec *exec, struct inode *dir, struct inode **ret_inode)
{
    int rc =
        exec_admit(exec, inode_cost(S_IFREG, 0, 0, false) + inode_ext_cost(NULL) + exec_inherited_cost(dir, S_IFREG));
    if (rc < 0)
        return rc;
    struct effect effect = creation(exec, dir, (struct bytes){0}, S_IFREG, 0644);
    effect.flags = EFFECT_HOLD;
    return create(exec, dir, &effect, ret_inode);
}
