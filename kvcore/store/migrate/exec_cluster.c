/* Handlers of the operations `join`, `pin`, `map`, `slots` and `ties`, and the steps that apply a new slot map. */
#include "kvcore/store/migrate/exec_cluster.h"

#include "kvcore/base/error.h"
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/session/watches.h"

enum { TIES_INODES_MAX = 16384 /* inodes examined for one reply: about a millisecond */ };

int exec_apply_ownership(struct exec *exec, int rc, struct buf *record)
{
    struct effect effect = exec_effect(exec, EFFECT_SLOT_OWNERSHIP);
    effect.value = buf_bytes(record);
    if (rc == 0)
        rc = exec_apply(exec, &effect);
    buf_close(record);
    return rc;
}

void store_wake_parked(struct store *store)
{
    store->state.ownership.generation++;
    store->disk_wait = 0;
    if (store->deferred.on_ready)
        store->deferred.on_ready(&store->deferred);
}

/* --- a new map --- */

/* Returns the lowest sequence number among the ids of the spread directories. */
static uint64_t lowest_sequence(const struct spread_table *table)
{
    uint64_t lowest = UINT64_MAX;
    for (uint32_t i = 0; i < table->count; i++)
        lowest = id_sequence(table->dirs[i].id) < lowest ? id_sequence(table->dirs[i].id) : lowest;
    return lowest;
}

static int create_copy(struct exec *exec, const struct spread_dir *dir)
{
    const struct spread_table *table = exec->tree->spreads;
    struct effect align = exec_effect(exec, EFFECT_ALIGN), create = exec_effect(exec, EFFECT_CREATE);
    const struct inode *parent = tree_find(exec->tree, spread_above(table, dir->key, &create.name)->id);
    if (!parent)
        return -ENOENT;
    align.offset = exec->tree->hash_seed;
    align.length = lowest_sequence(table);
    create.flags = EFFECT_MIGRATING | EFFECT_QUIET;
    create.id = dir->id;
    create.dir = parent->id;
    create.mode = parent->mode;
    create.uid = inode_owner(parent).uid;
    create.gid = inode_owner(parent).gid;
    /* If all shards were lost, no migration has given this one the cluster's base sequence. */
    int rc = align.length < exec->tree->base_sequence ? exec_apply(exec, &align) : 0;
    return rc < 0 ? rc : exec_apply(exec, &create);
}

/* Migrations bring the copies of spread directories, but a lost shard's replacement gets its slots without one. */
static int create_missing_copies(struct exec *exec)
{
    const struct spread_table *table = exec->tree->spreads;
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && table && i < table->count; i++)
        if (exec->store->state.ownership.parts[i].is_held && !tree_find(exec->tree, table->dirs[i].id))
            rc = create_copy(exec, &table->dirs[i]);
    return rc;
}

/* Logs the map, and updates the unlogged state that depends on the shard's slots. With an empty `map`, the shard leaves
 * its cluster. Returns 0 or a negative error. If only create_missing_copies fails, the new map stays in effect. */
static int apply_map(struct exec *exec, uint32_t number, struct bytes map)
{
    struct store *store = exec->store;
    struct shard_runtime *runtime = &store->runtime;
    const struct slot_ownership *ownership = &store->state.ownership;
    uint64_t since = ownership->since, version = state_version(&store->state, store->state.index);
    enum migration_stage stage = ownership->stage;
    uint64_t spread_changes = ownership->spread_changes;

    struct buf record = {0};
    int rc = exec_apply_ownership(exec, slot_ownership_put_map(&record, number, version, map), &record);
    if (rc < 0)
        return rc;

    bool slots_changed = ownership->since != since;
    bool stage_changed = ownership->stage != stage;
    bool spreads_changed = ownership->spread_changes != spread_changes;

    /* A finished migration leaves unowned inodes at the source, and a cancelled one at the target. The purge's
     * cursor is an index into the spread directories, so it also starts over if those change. */
    if (slots_changed || stage_changed)
        runtime->is_purged = false;
    if (slots_changed || stage_changed || spreads_changed)
        runtime->purge = (struct purge_cursor){0};

    /* The recall of the root makes each client with leases read the new map. Watchers must send new requests. */
    if (slots_changed && store->coherence)
        coherence_recall_root(store->coherence, exec->tree->spreads);
    if (slots_changed && store->watches)
        watches_wake_all(store->watches);
    return create_missing_copies(exec);
}

int store_adopt_map(struct store *store, struct bytes bytes)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    struct slot_map *map;
    int rc = slot_map_decode(bytes, &map);
    if (rc < 0)
        return rc;
    bool is_later = ownership->map && map->cluster == ownership->map->cluster && map->version > ownership->map->version;
    slot_map_free(map);
    if (!is_later)
        return 0;
    if (!store_has_log_space(store, bytes.len))
        return -ENOSPC;
    struct exec exec = exec_begin_internal(store);
    rc = apply_map(&exec, ownership->number, bytes);
    exec_end(&exec);
    return rc;
}

int store_freeze(struct store *store)
{
    struct buf record = {0};
    if (!store_has_log_space(store, 0))
        return -ENOSPC;
    struct exec exec = exec_begin_internal(store);
    int rc = exec_apply_ownership(&exec, slot_ownership_put_stage(&record, STAGE_FROZEN, 0), &record);
    exec_end(&exec);
    return rc;
}

/* --- join --- */

static int leave_cluster(struct exec *exec)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    unsigned slots = slot_set_count(&ownership->owned);
    if (!ownership->map)
        return 0;
    if ((slots && slots < SLOTS) || ownership->migration || ownership->intent_count)
        return kv_reply_fail(
            exec->reply, -EBUSY,
            "join: shard %u has %u of the %d slots, or is migrating slots; `kv cluster remove` moves them away",
            ownership->number, slots, SLOTS);
    if (!exec->store->runtime.is_purged)
        return kv_reply_fail(exec->reply, -EBUSY,
                             "join: the shard is still purging slots that have migrated away; try again");
    return apply_map(exec, 0, (struct bytes){0});
}

static int check_new_shard(struct exec *exec, const struct slot_map *map)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    uint32_t number = exec->request->shard;
    struct slot_set slots;
    slot_map_slots_of(map, number, &slots);
    if (ownership->map && (slot_map_shard(map, ownership->number) || map->version <= ownership->map->version))
        return kv_reply_fail(exec->reply, -EEXIST, "join: the node already belongs to shard %u of this cluster",
                             ownership->number);
    if (!slot_map_shard(map, number))
        return kv_reply_fail(exec->reply, -EINVAL, "join: the map has no shard %u", number);
    if (slot_set_count(&slots) < SLOTS && exec->tree->inode_count > 1)
        return kv_reply_fail(
            exec->reply, -ENOTEMPTY,
            "join: the node has data, which only a cluster's first shard may have; empty it, or name it first");
    return 0;
}

static int join(struct exec *exec, const struct slot_map *map)
{
    const struct kv_request *request = exec->request;
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    bool is_new = request->options & KV_OPT_SHARD && request->shard != ownership->number;
    if (!map->cluster)
        return kv_reply_fail(exec->reply, -EINVAL, "join: the slot map has no cluster id");
    if (ownership->map && ownership->map->cluster != map->cluster)
        return kv_reply_fail(exec->reply, -EEXIST,
                             "join: the node belongs to another cluster; `kv cluster remove` there frees it");
    if (!ownership->map && !is_new)
        return kv_reply_fail(exec->reply, -EINVAL, "join: the node is in no cluster; `kv cluster add` adds it");
    if (!is_new)
        return map->version > ownership->map->version ? apply_map(exec, ownership->number, request->value) : 0;
    int rc = check_new_shard(exec, map);
    return rc < 0 ? rc : apply_map(exec, request->shard, request->value);
}

int exec_JOIN(struct exec *exec)
{
    const struct store_options *options = &exec->store->options;
    struct slot_map *map;
    if (options->standalone_reason)
        return kv_reply_fail(exec->reply, -ENOTSUP, "join: %s", options->standalone_reason);
    if (exec->request->value.len == 0)
        return leave_cluster(exec);
    int rc = slot_map_decode(exec->request->value, &map);
    if (rc < 0)
        return rc == -ENOMEM ? rc
                             : kv_reply_fail(exec->reply, -EINVAL,
                                             "join: the slot map is invalid, or from another version of kvfs");
    rc = join(exec, map);
    slot_map_free(map);
    return rc;
}

/* --- pin --- */

static int check_pin_request(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    if (!ownership->map)
        return kv_reply_fail(exec->reply, -ENOTSUP, "pin: the node is in no cluster; `kv cluster create` makes one");
    if (request->inode.kind != KV_REF_KEY || !request->inode.name.len || !(request->options & KV_OPT_MAP))
        return kv_reply_fail(exec->reply, -EINVAL,
                             "pin: give the key of a directory below the root, and the option map");
    if (request->inode.name.len > SPREAD_KEY_BYTES_MAX)
        return kv_reply_fail(exec->reply, -ENAMETOOLONG, "pin: the key of a spread directory has at most %d bytes",
                             SPREAD_KEY_BYTES_MAX);
    if (request->map_version != ownership->map->version)
        return slot_check_reject_map(exec, "the shard has another version of the slot map");
    if (ownership->migration)
        return kv_reply_fail(exec->reply, -EBUSY, "pin: shard %u is migrating slots; try again when that has ended",
                             ownership->number);
    return 0;
}

static int check_pinnable(struct exec *exec, const struct inode *dir)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    char key[KEY_BYTES_MAX];
    int len = tree_key_of(dir, key);
    if (!inode_is_dir(dir) || len < 0 || !bytes_equal(bytes_make(key, (size_t)len), exec->request->inode.name))
        return kv_reply_fail(exec->reply, -ENOTDIR, "pin: the key is not a directory, or leads through a symlink");
    if (dir->flags & INODE_EXPIRES)
        return kv_reply_fail(exec->reply, -EINVAL,
                             "pin: the directory has a time to live, but a spread one cannot expire; `kv persist` "
                             "removes it");
    if (dir_limit_above(exec->tree, dir))
        return kv_reply_fail(exec->reply, -EINVAL,
                             "pin: the directory or one above it has a limit, which needs all files on one shard; "
                             "remove the limit with `kv policy`, or spread another directory");
    if (!slot_ownership_is_pinned(ownership, inode_dir_dentry(dir)->dir->id))
        return kv_reply_fail(exec->reply, -EINVAL, "pin: the parent directory must be spread or pinned first");
    if (ownership->pin_count == SPREAD_DIRS_MAX)
        return kv_reply_fail(exec->reply, -EBUSY, "pin: %d directories are already pinned; try again in %d s",
                             SPREAD_DIRS_MAX, SPREAD_PIN_MS / 1000);
    return 0;
}

int exec_PIN(struct exec *exec)
{
    struct inode *dir;
    struct buf record = {0};
    int rc = check_pin_request(exec);
    if (rc == 0)
        rc = exec_find_inode(exec, &exec->request->inode, &dir);
    if (rc == 0)
        rc = check_pinnable(exec, dir);
    if (rc < 0)
        return rc;
    exec->reply->kind = KV_REPLY_UINT;
    exec->reply->uint = dir->id;
    if (slot_ownership_is_pinned(&exec->store->state.ownership, dir->id))
        return 0;
    return exec_apply_ownership(exec, slot_ownership_put_pin(&record, dir->id), &record);
}

/* --- reporting --- */

static int check_loaded(struct exec *exec)
{
    if (!exec->store->role.is_loading)
        return 0;
    return kv_reply_fail(exec->reply, KV_LOADING, "%s: the node is loading its data; try again soon",
                         kv_op_info(exec->request->op)->name);
}

int exec_SLOT_MAP(struct exec *exec)
{
    const struct slot_map *map = exec->store->state.ownership.map;
    struct buf *bytes = &exec->store->scratch[1];
    int rc = check_loaded(exec);
    bytes->len = 0;
    if (exec->session->knows_cluster) /* otherwise a proxy only forwards the request of a client */
        exec->session->predates_map = false;
    if (rc == 0 && map)
        rc = slot_map_encode(bytes, map);
    return rc < 0 ? rc : exec_reply_bytes(exec, map ? buf_bytes(bytes) : bytes_of(""));
}

int exec_SLOT_LIST(struct exec *exec)
{
    const struct slot_map *map = exec->store->state.ownership.map;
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
    for (uint32_t i = 0; map && i < map->spreads.count; i++) {
        const struct spread_dir *dir = &map->spreads.dirs[i];
        fields_row(&fields);
        fields_bytes(&fields, "directory", dir->key);
        fields_number(&fields, "id", dir->id);
        fields_number(&fields, "base", dir->first);
        fields_number(&fields, "count", dir->count);
        fields_number(&fields, "map", map->version);
    }
    return fields_finish_rows(&fields, exec->reply);
}

static void add_cross_slot_links(const struct store *store, const struct inode *inode, struct kv_fields *fields)
{
    char key[KEY_BYTES_MAX];
    int slot = tree_inode_slot(store->state.tree, inode), reported = slot;
    if (slot < 0 || (store->state.ownership.map && !slot_set_has(&store->state.ownership.owned, (unsigned)slot)))
        return;
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name)) {
        int other = tree_entry_slot(store->state.tree, name->dir, dentry_name(name));
        if (other < 0 || other == slot || other == reported)
            continue;
        int len = tree_key_of(inode, key);
        reported = other;
        fields_row(fields);
        fields_number(fields, "slot", (uint64_t)slot);
        fields_number(fields, "other", (uint64_t)other);
        fields_bytes(fields, "key", bytes_make(key, len < 0 ? 0 : (size_t)len));
    }
}

/* Lists the hard links that join two slots. The cookie is the id at which to continue. */
int exec_TIES(struct exec *exec)
{
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    unsigned slot = id_slot(exec->request->cookie);
    uint64_t at = id_sequence(exec->request->cookie);
    for (size_t left = TIES_INODES_MAX;
         slot < SLOTS && left && fields.rows->len < LISTING_MAX * sizeof(struct kv_field); left--) {
        const struct inode *inode = tree_next(exec->tree, slot, at, &at);
        if (inode && !inode_is_dir(inode) && inode_nlink(inode) > 1)
            add_cross_slot_links(exec->store, inode, &fields);
        slot += !inode;
        at = inode ? at + 1 : 0;
        left += !inode;
    }
    fields_row(&fields);
    fields_number(&fields, "cookie", slot < SLOTS ? id_make(slot, at) : 0);
    return fields_finish_rows(&fields, exec->reply);
}

void cluster_info(const struct store *store, struct kv_fields *fields)
{
    static const char *const stages[] = {"none", "frozen", "arriving", "arrived"};
    const struct slot_ownership *ownership = &store->state.ownership;
    const struct shard_runtime *runtime = &store->runtime;
    if (!ownership->map)
        return;
    bool sends =
        ownership->stage == STAGE_NONE && ownership->migration && ownership->migration->from == ownership->number;
    fields_number(fields, "cluster.id", ownership->map->cluster);
    fields_gauge(fields, "cluster.number", ownership->number, "The shard's number.");
    fields_gauge(fields, "cluster.map", ownership->map->version, "The version of the slot map.");
    fields_gauge(fields, "cluster.slots", slot_set_count(&ownership->open), "Slots that the shard serves.");
    fields_gauge(fields, "cluster.move", ownership->migration ? ownership->migration->number : 0,
                 "The number of the slot migration in which the shard takes part, or 0.");
    fields_state(fields, "cluster.stage", sends ? "sending" : stages[ownership->stage],
                 "none sending frozen arriving arrived", "The stage of the slot migration.");
    fields_gauge(fields, "cluster.sent_nodes", runtime->sent_inodes, "Inodes sent in the shard's latest migration.");
    fields_export_as(fields, "cluster.sent_inodes");
    fields_gauge(fields, "cluster.sent_bytes", runtime->sent_bytes, "Bytes sent in the shard's latest migration.");
    fields_gauge(fields, "cluster.failed_move", runtime->failed_migration,
                 "The number of the last migration that the shard aborted.");
    fields_text(fields, "cluster.failure", "%s", runtime->failure);
    fields_gauge(fields, "cluster.sweeping", !runtime->is_purged && !store->role.is_replica,
                 "1 while the shard purges slots that it no longer owns.");
    fields_gauge(fields, "cluster.pins", ownership->pin_count, "Directories that are pinned in order to be spread.");
    fields_gauge(fields, "cluster.transfers", ownership->intent_count,
                 "Cross-shard renames in progress from this shard.");
    fields_gauge(fields, "cluster.stalled", ownership->intent_count && runtime->rename_error[0],
                 "1 while a cross-shard rename from this shard is stalled.");
    fields_text(fields, "cluster.trouble", "%s", ownership->intent_count ? runtime->rename_error : "");
    fields_gauge(fields, "cluster.parked", runtime->parked, "Requests blocked by a migration or a cross-shard rename.");
}
