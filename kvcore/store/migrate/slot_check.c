#include "kvcore/store/migrate/slot_check.h"

#include "kvcore/base/error.h"
#include "kvcore/store/migrate/rename_source.h"
#include "kvcore/store/state/effective_perm.h"

enum { PASSES = 0, PARKS = 1 }; /* or a negative error */

static const struct slot_ownership *placement_of(const struct exec *exec) { return &exec->store->state.ownership; }

static const char *op_name(const struct exec *exec) { return kv_op_info(exec->request->op)->name; }

static bool is_root(const struct kv_ref *ref)
{
    return ref->kind == KV_REF_KEY ? ref->name.len == 0 : ref->kind == KV_REF_ID && ref->id == ROOT_ID;
}

static enum gate judge_slot(const struct slot_ownership *ownership, unsigned slot)
{
    if (slot_set_has(&ownership->open, slot))
        return GATE_OPEN;
    return slot_set_has(&ownership->waiting, slot) ? GATE_WAITS : GATE_ELSEWHERE;
}

enum gate gate_judge(const struct store *store, const struct kv_ref *ref, int *ret_slot)
{
    *ret_slot = -1;
    if (is_root(ref))
        return GATE_OPEN;
    if (ref->kind == KV_REF_KEY || ref->id == ROOT_ID) {
        *ret_slot = (int)key_slot(ref->name);
        return judge_slot(&store->state.ownership, (unsigned)*ret_slot);
    }
    const struct inode *inode = tree_find(store->state.tree, ref->id);
    if (!inode || (inode_nlink(inode) == 0 && slot_ownership_is_incoming(&store->state.ownership, inode->id)))
        return GATE_ELSEWHERE;
    int slot = tree_inode_slot(store->state.tree, inode);
    enum gate gate = slot < 0 ? GATE_OPEN : judge_slot(&store->state.ownership, (unsigned)slot);
    *ret_slot = gate == GATE_ELSEWHERE ? -1 : slot;
    return gate;
}

/* --- refusals --- */

uint64_t gate_stale_stamp(const struct store *store)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    return ownership->map && !ownership->is_only_shard ? ownership->renames_received + 1 : 0;
}

static int stamp(struct exec *exec)
{
    exec->reply->stamp = placement_of(exec)->map->version;
    return exec->reply->error;
}

static int name_owner(struct exec *exec, uint32_t number)
{
    const struct map_shard *owner = slot_map_shard(placement_of(exec)->map, number);
    exec->reply->primary = owner ? map_shard_primary(owner) : (struct bytes){0};
    return stamp(exec);
}

/* `slot`: as gate_judge has told it. */
static int send_away(struct exec *exec, int slot)
{
    const struct slot_map *map = placement_of(exec)->map;
    if (slot < 0) {
        kv_reply_fail(exec->reply, -ESTALE, "%s: no node of this shard has that id", op_name(exec));
        exec->reply->stamp = gate_stale_stamp(exec->store);
        return -ESTALE;
    }
    struct bytes address = map_shard_primary(slot_map_shard(map, map->owners[slot]));
    kv_reply_fail(exec->reply, KV_MOVED, "%s: slot %d belongs to shard %u, at %.*s", op_name(exec), slot,
                  map->owners[slot], (int)address.len, address.data);
    return name_owner(exec, map->owners[slot]);
}

static int refuse_part(struct exec *exec)
{
    const struct slot_ownership *ownership = placement_of(exec);
    kv_reply_fail(
        exec->reply, KV_MOVED,
        "%s: this shard has only a part of the cluster; ask all with the option map, now %llu, or use kvproxy",
        op_name(exec), (unsigned long long)ownership->map->version);
    return name_owner(exec, ownership->number);
}

static int refuse_across(struct exec *exec, const char *why)
{
    return kv_reply_fail(exec->reply, -EXDEV, "%s: %s", op_name(exec), why);
}

/* --- requests --- */

/* After a failover a session claims its locks, wherever they were when the slots stopped. */
static bool claims_lock(const struct exec *exec)
{
    return exec->request->op == KV_OP_LOCK && exec->session->resumable && exec->session->resumable->awaiting_reclaim;
}

static bool is_within(const struct inode *dir, const struct inode *above)
{
    while (dir && dir != above) {
        const struct dentry *name = inode_first_dentry(dir);
        dir = name ? name->dir : NULL;
    }
    return dir;
}

/* Could the ref be this name, whose directory has expired? The directory's key may be gone, so only the last component
 * is compared. */
static bool may_be_lapsed_name(struct exec *exec, const struct kv_ref *ref, const struct dentry *name)
{
    const char *slash = ref->name.len ? memrchr(ref->name.data, '/', ref->name.len) : NULL;
    size_t skipped = slash ? (size_t)(slash + 1 - ref->name.data) : 0;
    if (ref->kind == KV_REF_ID || (ref->kind == KV_REF_NAME && ref->id != name->dir->id))
        return false;
    return ref->name.len &&
           bytes_equal(bytes_make(ref->name.data + skipped, ref->name.len - skipped), dentry_name(name)) &&
           exec_is_dir_removed(exec, name->dir);
}

/* Does the request meet a file that is on its way to another shard? */
static bool meets_transfer(struct exec *exec, const struct kv_ref *ref)
{
    const struct slot_ownership *ownership = placement_of(exec);
    enum kv_op op = exec->request->op;
    bool follows = kv_op_info(op)->flags & KV_OP_F || exec->request->options & KV_OPT_FOLLOW;
    bool sees_entries = op == KV_OP_LS || op == KV_OP_READDIR || op == KV_OP_RMDIR || op == KV_OP_RENAME;
    bool only_reads = !(kv_op_info(op)->flags & KV_OP_W) && op != KV_OP_LOCK && op != KV_OP_UNLOCK;
    struct lookup_result lookup;
    int rc = exec_lookup(exec, ref, follows, &lookup);
    exec->reply->error = 0;
    const struct inode *inode = rc < 0 ? NULL : lookup.inode ? lookup.inode : lookup.expired;
    bool went_astray =
        ref->kind == KV_REF_KEY &&
        (rc < 0 || (lookup.name.data >= lookup.path && lookup.name.data < lookup.path + sizeof lookup.path));
    for (uint32_t i = 0; i < ownership->intent_count; i++) {
        if (only_reads && transfer_is_readable(exec->store, &ownership->intents[i]))
            continue;
        const struct inode *file = tree_find(exec->tree, ownership->intents[i].id);
        const struct dentry *name = file ? inode_first_dentry(file) : NULL;
        if (name && exec->user && effective_perm_of_inode(exec->user, file, RIGHT_READ) == RIGHT_NONE)
            continue; /* no request of this user's can meet it */
        if (file && (file == inode || (name && sees_entries && name->dir == inode)))
            return true;
        if (name && (rc < 0 || !lookup.inode) && may_be_lapsed_name(exec, ref, name))
            return true;
        if (name && op == KV_OP_RENAME && is_within(name->dir, inode)) /* the old name must stay what it is */
            return true;
        if (name && went_astray && (S_ISLNK(file->mode) || rc == -ENOTDIR)) /* perhaps the way has led through it */
            return true;
    }
    return false;
}

static int judge_one(struct exec *exec, const struct kv_ref *ref)
{
    int slot;
    enum gate gate = gate_judge(exec->store, ref, &slot);
    if (gate == GATE_ELSEWHERE)
        return slot < 0 && placement_of(exec)->is_only_shard && !slot_ownership_is_incoming(placement_of(exec), ref->id)
                   ? PASSES
                   : send_away(exec, slot);
    if (gate == GATE_OPEN && !(placement_of(exec)->intent_count && meets_transfer(exec, ref)))
        return PASSES;
    return claims_lock(exec) ? PASSES : PARKS;
}

static bool has_one_owner(const struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const uint16_t *owners = placement_of(exec)->map->owners;
    for (size_t i = 1; i < request->node_count; i++)
        if (owners[key_slot(request->nodes[i].name)] != owners[key_slot(request->nodes[0].name)])
            return false;
    return true;
}

static int judge_many(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    int rc = PASSES;
    for (size_t i = 0; rc == PASSES && i < request->node_count; i++)
        rc = judge_one(exec, &request->nodes[i]);
    if (rc == KV_MOVED && !has_one_owner(exec)) {
        kv_reply_fail(exec->reply, KV_CROSSSLOT,
                      "%s: the keys lie on different shards; those with the same first component, or the same {tag} in "
                      "it, are always on one",
                      op_name(exec));
        return stamp(exec);
    }
    /* `del` must not stop half way for a reason that lets the client send it again. */
    for (size_t i = 0; rc == PASSES && request->op == KV_OP_DEL && request->node_count > 1 && i < request->node_count;
         i++) {
        struct lookup_result lookup;
        if (exec_lookup(exec, &request->nodes[i], false, &lookup) == KV_DETOUR)
            return KV_DETOUR;
        exec->reply->error = 0;
    }
    return rc;
}

/* Is the client's map one by which the shard has the slots that it has now? */
static bool knows_part(const struct exec *exec)
{
    const struct slot_ownership *ownership = placement_of(exec);
    if (exec->request->options & KV_OPT_MAP)
        return exec->request->map_version >= ownership->since;
    return slot_set_count(&ownership->owned) == SLOTS;
}

static bool is_between_owners(const struct slot_ownership *ownership)
{
    return ownership->stage == STAGE_FROZEN || ownership->stage == STAGE_IMPORTED;
}

/* A symlink such as "a/up" -> ".." leads to the root, too. */
static bool lists_root(struct exec *exec)
{
    const struct kv_ref *ref = &exec->request->node;
    struct lookup_result lookup;
    if (is_root(ref) || ref->kind != KV_REF_KEY)
        return is_root(ref);
    bool is = exec_lookup(exec, ref, true, &lookup) == 0 && lookup.inode == exec->tree->root;
    exec->reply->error = 0;
    return is;
}

static int judge_listing(struct exec *exec)
{
    int rc = judge_one(exec, &exec->request->node);
    if (rc != PASSES || !lists_root(exec))
        return rc;
    if (!is_root(&exec->request->node) && !placement_of(exec)->is_only_shard) {
        kv_reply_fail(exec->reply, KV_DETOUR, "%s: a symlink leads to the root, which is on all shards", op_name(exec));
        exec->reply->primary = bytes_of("");
        return stamp(exec);
    }
    if (is_between_owners(placement_of(exec)))
        return PARKS;
    return knows_part(exec) ? PASSES : refuse_part(exec);
}

static int judge_watch(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    if (knows_part(exec) || (request->options & KV_OPT_MAP && request->options & KV_OPT_SINCE))
        return PASSES; /* marks tell of what has moved */
    if (request->options & KV_OPT_MAP || request->node_count == 0)
        return refuse_part(exec);
    for (size_t i = 0; i < request->node_count; i++) {
        unsigned slot = key_slot(request->nodes[i].name);
        if (is_root(&request->nodes[i]))
            return refuse_part(exec);
        if (!slot_set_has(&placement_of(exec)->owned, slot))
            return send_away(exec, (int)slot);
    }
    return PASSES;
}

/* What must have one place although it concerns the root belongs to slot 0. */
static int judge_at_zero(struct exec *exec)
{
    const struct kv_ref *ref = &exec->request->node;
    if (!is_root(ref))
        return judge_one(exec, ref);
    enum gate gate = judge_slot(placement_of(exec), 0);
    return gate == GATE_ELSEWHERE ? send_away(exec, 0) : gate == GATE_WAITS && !claims_lock(exec) ? PARKS : PASSES;
}

/* The id of the new file must be of a slot whose ids this shard gives. */
static int judge_tmpfile(struct exec *exec)
{
    struct lookup_result lookup;
    int rc = judge_at_zero(exec);
    if (rc != PASSES || exec_lookup(exec, &exec->request->node, false, &lookup) < 0 || !lookup.inode) {
        exec->reply->error = rc < 0 ? rc : 0;
        return rc;
    }
    return slot_set_has(&placement_of(exec)->open, tree_slot_of(exec->tree, lookup.inode))
               ? PASSES
               : kv_reply_fail(exec->reply, -ENOENT, "tmpfile: the directory has been removed");
}

/* Would the request join a moving slot and one that stays, by more than a file that changes sides? */
static bool ties_move(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const struct slot_ownership *ownership = placement_of(exec);
    struct lookup_result from, to;
    if (!ownership->migration || ownership->migration->from != ownership->number || request->op == KV_OP_COPY)
        return false;
    bool found = exec_lookup(exec, &request->node, false, &from) == 0 && from.inode &&
                 exec_lookup(exec, &request->target, false, &to) == 0 && to.dir;
    exec->reply->error = 0;
    int here = found ? tree_inode_slot(exec->tree, from.inode) : -1,
        there = found ? tree_entry_slot(exec->tree, to.dir, to.name) : -1;
    if (here < 0 || there < 0 ||
        slot_set_has(&ownership->migration->slots, (unsigned)here) ==
            slot_set_has(&ownership->migration->slots, (unsigned)there))
        return false;
    return request->op == KV_OP_LINK || request->options & KV_OPT_EXCHANGE || inode_is_dir(from.inode) ||
           inode_nlink(from.inode) > 1;
}

/* The shard of a target that is not here; 0: nothing says where it is. */
static uint32_t shard_of_target(const struct exec *exec, int slot)
{
    const struct kv_request *request = exec->request;
    const struct slot_ownership *ownership = placement_of(exec);
    uint32_t to = ownership->map->owners[slot < 0 ? id_slot(request->target.id) : (unsigned)slot];
    if (slot < 0 && request->options & KV_OPT_SHARD)
        to = request->shard;
    return to != ownership->number && slot_map_shard(ownership->map, to) ? to : 0;
}

/* For a target at a shard that the map does not have. One that is newer than the map may well have the directory. */
static int refuse_target(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const struct slot_ownership *ownership = placement_of(exec);
    if (!(request->options & KV_OPT_SHARD) || request->shard < ownership->map->next_number)
        return send_away(exec, -1);
    exec->store->runtime.map_is_stale = true;
    kv_reply_fail(exec->reply, KV_MOVED, "%s: this shard has not heard of shard %u yet; try again", op_name(exec),
                  request->shard);
    return name_owner(exec, ownership->number);
}

/* As gate_judge. An id that is hidden from the user counts as one that is not here. */
static bool is_target_elsewhere(const struct exec *exec, int *ret_slot)
{
    const struct kv_ref *target = &exec->request->target;
    *ret_slot = -1;
    if (exec->user && target->kind != KV_REF_KEY && !exec_is_visible(exec, tree_find(exec->tree, target->id)))
        return true;
    return gate_judge(exec->store, target, ret_slot) == GATE_ELSEWHERE;
}

static int judge_two(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    int slot, rc = transfer_verdict(exec);
    if (rc != TRANSFER_UNKNOWN)
        return rc;
    rc = judge_one(exec, &request->node);
    if (rc != PASSES)
        return rc;
    if (!is_target_elsewhere(exec, &slot) || placement_of(exec)->is_only_shard) {
        rc = judge_one(exec, &request->target);
        return rc == PASSES && ties_move(exec)
                   ? refuse_across(exec, "one of the two names is on its way to another shard")
                   : rc;
    }
    uint32_t to = shard_of_target(exec, slot);
    if (!to)
        return refuse_target(exec);
    if (request->op == KV_OP_COPY)
        return refuse_across(exec, "the two files lie on different shards; read the one and write the other");
    rc = transfer_begin(exec, to);
    if (rc < 0 && !exec->reply->error)
        kv_reply_fail(exec->reply, rc, "%s: %s", op_name(exec), error_text(rc));
    return rc < 0 ? rc : PARKS;
}

static int judge(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    switch (request->op) {
    case KV_OP_DEL:
    case KV_OP_EXISTS:
    case KV_OP_MGET:
    case KV_OP_MSET:
        return judge_many(exec);
    case KV_OP_RENAME:
    case KV_OP_LINK:
    case KV_OP_COPY:
        return judge_two(exec);
    case KV_OP_LS:
    case KV_OP_READDIR:
        return judge_listing(exec);
    case KV_OP_WATCH:
        return judge_watch(exec);
    case KV_OP_TMPFILE:
        return judge_tmpfile(exec);
    case KV_OP_UNLOCK: /* also of a node that is gone */
        if (request->node.kind == KV_REF_ID && !tree_find(exec->tree, request->node.id) &&
            locks_has(&exec->store->locks, request->node.id))
            return PASSES;
        return judge_at_zero(exec);
    case KV_OP_LOCK:
    case KV_OP_GETLOCK:
        return judge_at_zero(exec);
    case KV_OP_STAT: /* who seeks a node must know all shards that this one may have given it to */
        if (request->options & KV_OPT_MAP && request->map_version < placement_of(exec)->map->version)
            return refuse_part(exec);
        return judge_one(exec, &request->node);
    default:
        return strchr(kv_op_info(request->op)->args, 'n') ? judge_one(exec, &request->node) : PASSES;
    }
}

bool gate_passes(struct store *store, struct session *session, const struct kv_request *request, struct kv_reply *reply,
                 struct store_outcome *outcome)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    enum kv_op op = request->op;
    if ((op == KV_OP_GET || op == KV_OP_SET) && request->node.kind == KV_REF_KEY && !ownership->intent_count &&
        slot_set_has(&ownership->open, key_slot(request->node.name)))
        return true; /* the commonest case, at the least cost */
    struct exec exec = exec_begin(store, session, request, reply);
    if (expiry_count(&exec.tree->expiry))
        exec_set_time(&exec);
    bool is_under_way = (op == KV_OP_RENAME || op == KV_OP_LINK) && transfer_is_open(&exec);
    int rc = is_under_way ? PARKS : judge(&exec);
    if (rc == PASSES)
        reply->text[0] = '\0';
    outcome->parks = rc == PARKS && (is_under_way || !store->runtime.is_parking_full);
    if (rc == PARKS)
        kv_reply_fail(reply, KV_BUSY, "%s: that is on its way to another shard; try again", op_name(&exec));
    return rc == PASSES;
}
