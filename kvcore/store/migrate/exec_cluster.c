/* How a shard learns its slot map and tells of it: the operations join, map, slots and ties. */
#include "kvcore/store/migrate/exec_cluster.h"

#include "kvcore/base/error.h"
#include "kvcore/store/migrate/gate.h"
#include "kvcore/store/session/watches.h"

enum { TIES_NODES = 16384 /* looked at for one answer: about a millisecond */ };

int exec_note(struct exec *exec, int rc, struct buf *note)
{
    struct effect effect = exec_effect(exec, EFFECT_SLOT_OWNERSHIP);
    effect.value = buf_bytes(note);
    if (rc == 0)
        rc = exec_apply(exec, &effect);
    buf_close(note);
    return rc;
}

void store_wake(struct store *store)
{
    store->state.placement.changes++;
    if (store->deferred.on_ready)
        store->deferred.on_ready(&store->deferred);
}

/* --- a new map --- */

static int adopt(struct exec *exec, uint32_t number, struct bytes map)
{
    struct store *store = exec->store;
    struct cluster *cluster = &store->cluster;
    const struct placement *placement = &store->state.placement;
    uint64_t since = placement->since, version = state_version(&store->state, store->state.index);
    enum stage stage = placement->stage;
    struct buf note = {0};
    int rc = exec_note(exec, placement_note_map(&note, number, version, map), &note);
    if (rc < 0)
        return rc;
    if (placement->since != since || placement->stage != stage) {
        cluster->is_swept = false;
        cluster->swept_cookie = cluster->swept_dir = 0;
    }
    if (placement->since != since && store->coherence)
        coherence_recall_root(store->coherence);
    if (placement->since != since && store->watches)
        watches_go_on(store->watches);
    return 0;
}

int store_adopt_map(struct store *store, struct bytes bytes)
{
    const struct placement *placement = &store->state.placement;
    struct slot_map *map;
    int rc = slot_map_decode(bytes, &map);
    if (rc < 0)
        return rc;
    bool is_later = placement->map && map->cluster == placement->map->cluster && map->version > placement->map->version;
    slot_map_free(map);
    if (!is_later)
        return 0;
    if (!store_may_shrink(store, bytes.len))
        return -ENOSPC;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    rc = adopt(&exec, placement->number, bytes);
    exec_end(&exec);
    return rc;
}

int store_freeze(struct store *store)
{
    struct buf note = {0};
    if (!store_may_shrink(store, 0))
        return -ENOSPC;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    int rc = exec_note(&exec, placement_note_stage(&note, STAGE_FROZEN, 0), &note);
    exec_end(&exec);
    return rc;
}

/* --- join --- */

static int leave(struct exec *exec)
{
    const struct placement *placement = &exec->store->state.placement;
    unsigned slots = slot_set_count(&placement->owned);
    if (!placement->map)
        return 0;
    if ((slots && slots < SLOTS) || placement->move || placement->intent_count)
        return kv_reply_fail(
            exec->reply, -EBUSY,
            "join: shard %u has %u of the %d slots, or is in a move; `kv cluster remove` moves them away",
            placement->number, slots, SLOTS);
    if (!exec->store->cluster.is_swept)
        return kv_reply_fail(exec->reply, -EBUSY, "join: the shard is still removing what has moved away; try again");
    return adopt(exec, 0, (struct bytes){0});
}

static int check_newcomer(struct exec *exec, const struct slot_map *map)
{
    const struct placement *placement = &exec->store->state.placement;
    uint32_t number = exec->request->shard;
    struct slot_set slots;
    slot_map_slots_of(map, number, &slots);
    if (placement->map && (slot_map_shard(map, placement->number) || map->version <= placement->map->version))
        return kv_reply_fail(exec->reply, -EEXIST, "join: the node belongs to shard %u of this cluster already",
                             placement->number);
    if (!slot_map_shard(map, number))
        return kv_reply_fail(exec->reply, -EINVAL, "join: the map has no shard %u", number);
    if (slot_set_count(&slots) < SLOTS && exec->tree->inode_count > 1)
        return kv_reply_fail(
            exec->reply, -ENOTEMPTY,
            "join: the node has data, and only a cluster's first shard may; empty it, or name it first");
    return 0;
}

static int join(struct exec *exec, const struct slot_map *map)
{
    const struct kv_request *request = exec->request;
    const struct placement *placement = &exec->store->state.placement;
    bool is_new = request->options & KV_OPT_SHARD && request->shard != placement->number;
    if (!map->cluster)
        return kv_reply_fail(exec->reply, -EINVAL, "join: that is the map of no cluster");
    if (placement->map && placement->map->cluster != map->cluster)
        return kv_reply_fail(exec->reply, -EEXIST,
                             "join: the node belongs to another cluster; `kv cluster remove` there frees it");
    if (!placement->map && !is_new)
        return kv_reply_fail(exec->reply, -EINVAL, "join: the node is in no cluster; `kv cluster add` adds it");
    if (!is_new)
        return map->version > placement->map->version ? adopt(exec, placement->number, request->value) : 0;
    int rc = check_newcomer(exec, map);
    return rc < 0 ? rc : adopt(exec, request->shard, request->value);
}

int exec_JOIN(struct exec *exec)
{
    const struct store_options *options = &exec->store->options;
    struct slot_map *map;
    if (options->stays_alone)
        return kv_reply_fail(exec->reply, -ENOTSUP, "join: %s", options->stays_alone);
    if (exec->request->value.len == 0)
        return leave(exec);
    int rc = slot_map_decode(exec->request->value, &map);
    if (rc < 0)
        return rc == -ENOMEM ? rc
                             : kv_reply_fail(exec->reply, -EINVAL, "join: that is no slot map of this version of kvfs");
    rc = join(exec, map);
    slot_map_free(map);
    return rc;
}

/* --- telling --- */

static int check_loaded(struct exec *exec)
{
    if (!exec->store->loading)
        return 0;
    return kv_reply_fail(exec->reply, KV_LOADING, "%s: the node is loading its data; try again soon",
                         kv_op_info(exec->request->op)->name);
}

int exec_SLOT_MAP(struct exec *exec)
{
    const struct slot_map *map = exec->store->state.placement.map;
    struct buf *bytes = &exec->store->scratch[1];
    int rc = check_loaded(exec);
    bytes->len = 0;
    if (rc == 0 && map)
        rc = slot_map_encode(bytes, map);
    return rc < 0 ? rc : exec_reply_bytes(exec, map ? buf_bytes(bytes) : bytes_of(""));
}

int exec_SLOT_LIST(struct exec *exec)
{
    const struct slot_map *map = exec->store->state.placement.map;
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    if (check_loaded(exec) < 0)
        return KV_LOADING;
    for (unsigned first = 0, end; map && first < SLOTS; first = end) {
        for (end = first + 1; end < SLOTS && map->owners[end] == map->owners[first];)
            end++;
        fields_row(&fields);
        fields_number(&fields, "first", first);
        fields_number(&fields, "last", end - 1);
        fields_number(&fields, "shard", map->owners[first]);
        fields_bytes(&fields, "addresses", bytes_of(slot_map_shard(map, map->owners[first])->addresses));
        fields_number(&fields, "map", map->version);
    }
    return fields_finish_rows(&fields, exec->reply);
}

static void add_ties(const struct store *store, const struct node *node, struct kv_fields *fields)
{
    char key[KEY_BYTES_MAX];
    int slot = tree_inode_slot(store->state.tree, node), told = slot;
    if (slot < 0 || (store->state.placement.map && !slot_set_has(&store->state.placement.owned, (unsigned)slot)))
        return;
    for (const struct dentry *name = node_first_dentry(node); name; name = node_next_dentry(name)) {
        int other = tree_entry_slot(store->state.tree, name->dir, dentry_name(name));
        if (other < 0 || other == slot || other == told)
            continue;
        int len = tree_key_of(node, key);
        told = other;
        fields_row(fields);
        fields_number(fields, "slot", (uint64_t)slot);
        fields_number(fields, "other", (uint64_t)other);
        fields_bytes(fields, "key", bytes_make(key, len < 0 ? 0 : (size_t)len));
    }
}

/* The cookie is the id to go on with. */
int exec_TIES(struct exec *exec)
{
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    unsigned slot = id_slot(exec->request->cookie);
    uint64_t at = id_sequence(exec->request->cookie);
    for (size_t left = TIES_NODES; slot < SLOTS && left && fields.rows->len < LISTING_MAX * sizeof(struct kv_field);
         left--) {
        const struct node *node = tree_next(exec->tree, slot, at, &at);
        if (node && !node_is_dir(node) && node_nlink(node) > 1)
            add_ties(exec->store, node, &fields);
        slot += !node;
        at = node ? at + 1 : 0;
        left += !node;
    }
    fields_row(&fields);
    fields_number(&fields, "cookie", slot < SLOTS ? id_make(slot, at) : 0);
    return fields_finish_rows(&fields, exec->reply);
}

void cluster_info(const struct store *store, struct kv_fields *fields)
{
    static const char *const stages[] = {"none", "frozen", "arriving", "arrived"};
    const struct placement *placement = &store->state.placement;
    const struct cluster *cluster = &store->cluster;
    if (!placement->map)
        return;
    bool sends = placement->stage == STAGE_NONE && placement->move && placement->move->from == placement->number;
    fields_number(fields, "cluster.id", placement->map->cluster);
    fields_number(fields, "cluster.number", placement->number);
    fields_number(fields, "cluster.map", placement->map->version);
    fields_number(fields, "cluster.slots", slot_set_count(&placement->open));
    fields_number(fields, "cluster.move", placement->move ? placement->move->number : 0);
    fields_text(fields, "cluster.stage", "%s", sends ? "sending" : stages[placement->stage]);
    fields_number(fields, "cluster.sent_nodes", cluster->sent_nodes);
    fields_number(fields, "cluster.sent_bytes", cluster->sent_bytes);
    fields_number(fields, "cluster.failed_move", cluster->failed_move);
    fields_text(fields, "cluster.failure", "%s", cluster->failure);
    fields_number(fields, "cluster.sweeping", !cluster->is_swept && !store->follows);
    fields_number(fields, "cluster.transfers", placement->intent_count);
    fields_text(fields, "cluster.trouble", "%s", placement->intent_count ? cluster->trouble : "");
    fields_number(fields, "cluster.parked", cluster->parked);
}
