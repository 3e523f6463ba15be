/* The operation `carry`, and the target side of a slot migration (replica/migrate/migrator.h).
 *
 * The target applies the source's stream to its own tree, where clients cannot see it (shard_runtime.h), and replies
 * once that is committed, as for any write. It accepts one stream for each migration, from the first attempt that
 * reaches it, and keeps its position in memory. An effect that fails to apply aborts the migration, which leaves the
 * source unchanged.
 */
#include "kvcore/store/ops/migrate_target.h"

#include "kvcore/base/error.h"
#include "kvcore/store/migrate/attr_handoff.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/lock_handoff.h"
#include "kvcore/store/migrate/migrate_msg.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/state/inode_stream.h"

uint64_t migrate_target_version_offset(const struct exec *exec, const struct migrate_request *msg)
{
    uint64_t index = exec->store->state.index;
    return msg->version > index ? msg->version - index : 0;
}

int migrate_target_retry(struct migrate_reply *reply, const char *reason)
{
    reply->status = MIGRATE_REPLY_RETRY;
    reply->text = bytes_of(reason);
    return MIGRATE_RETRY;
}

struct bytes migrate_target_reason(const struct exec *exec, int error)
{
    static const char prefix[] = "carry: ";
    const char *text = exec->reply->error ? exec->reply->text : error_text(error);
    return bytes_of(strncmp(text, prefix, sizeof prefix - 1) == 0 ? text + sizeof prefix - 1 : text);
}

/* Removals in the batch are not subtracted, and overwrites count in full. */
static uint64_t effects_cost(const struct migrate_request *msg)
{
    struct effect effect;
    uint64_t bytes = 0;
    for (size_t at = 0; at < msg->effects.len && inode_stream_next(msg->effects, &at, &effect) == 0;) {
        if (effect.kind == EFFECT_CREATE)
            bytes += inode_cost(effect.mode, effect.name.len, effect.value.len, false);
        else if (effect.kind == EFFECT_LINK)
            bytes += inode_link_cost(effect.name.len);
        else if (effect.kind == EFFECT_EXPIRE || effect.kind == EFFECT_SET_XATTR)
            bytes += inode_ext_cost(NULL) + effect.name.len + effect.value.len;
        else
            bytes += rope_cost(effect.value.len);
    }
    return bytes;
}

int migrate_target_admit(struct exec *exec, const struct migrate_request *msg)
{
    uint64_t cost = effects_cost(msg), importing = msg->kind == MIGRATE_FILE ? 0 : cost;
    exec->need.growing_id = msg->kind == MIGRATE_FILE ? msg->id : 0;
    exec->store->runtime.import.bytes += importing; /* for store_limit; import_batch adds the actual amount */
    int rc = exec_admit(exec, cost);
    if (rc == -ENOSPC) {
        rc = exec_evict(exec);
        if (rc != -EINPROGRESS)
            rc = rc < 0 ? exec_reject_full(exec, rc) : MIGRATE_EVICTED;
        exec->need.bytes = 0; /* keeps store_execute from running `carry` again */
    }
    exec->store->runtime.import.bytes -= importing;
    return rc;
}

/* --- the stream --- */

static bool is_importing(const struct exec *exec, int slot)
{
    return slot >= 0 && slot_set_has(&exec->store->state.ownership.migration->slots, (unsigned)slot);
}

static bool is_importing_name(const struct exec *exec, uint64_t dir_id, struct bytes name)
{
    const struct inode *dir = tree_find(exec->tree, dir_id);
    return dir && inode_is_dir(dir) && is_importing(exec, tree_entry_slot(exec->tree, dir, name)) &&
           !spread_by_name(&exec->store->state.ownership.map->spreads, dir_id, name);
}

static bool is_importing_inode(const struct exec *exec, uint64_t id)
{
    const struct inode *inode = tree_find(exec->tree, id);
    return inode && !tree_spread_of(exec->tree, inode) && is_importing(exec, tree_inode_slot(exec->tree, inode));
}

/* Returns whether the effect changes only the slots being imported, so that it cannot harm data that clients see. A
 * spread directory also holds other slots, so it is never inside; import_effect checks it separately. */
static bool stays_inside(const struct exec *exec, const struct effect *effect)
{
    switch (effect->kind) {
    case EFFECT_RENAME:
        return is_importing_name(exec, effect->dir, effect->name) &&
               is_importing_name(exec, effect->to_dir, effect->to_name);

    case EFFECT_LINK:
        return is_importing_name(exec, effect->dir, effect->name) && is_importing_inode(exec, effect->id);

    case EFFECT_CREATE:
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        return is_importing_name(exec, effect->dir, effect->name);

    case EFFECT_ALIGN:
        return true; /* it only prepares the tree for the import */

    case EFFECT_COPY:
    case EFFECT_RELEASE:
    case EFFECT_SLOT_OWNERSHIP:
    case EFFECT_UPLOADED:
    case EFFECT_DOWNLOADED:
        return false; /* the source never sends these (export.c) */

    default:
        return is_importing_inode(exec, effect->id);
    }
}

/* Returns the root or spread directory that the effect creates or whose attributes it changes. Returns NULL for any
 * other effect, which must then pass stays_inside. */
static const struct spread_dir *copy_changed_by(const struct exec *exec, const struct effect *effect)
{
    const struct spread_table *table = &exec->store->state.ownership.map->spreads;
    const struct spread_dir *dir = spread_by_id(table, effect->id);
    if (!dir || effect->kind == EFFECT_ATTR || effect->kind == EFFECT_SET_XATTR)
        return dir;

    /* The id of a spread directory is valid only for a directory with the name that the slot map gives it. */
    if (effect->kind == EFFECT_CREATE)
        return S_ISDIR(effect->mode) && dir == spread_by_name(table, effect->dir, effect->name) ? dir : NULL;

    /* A spread directory cannot expire, so an EXPIRE may only clear the time. Of the root, the source sends only the
     * mode, the owner and the xattrs (inode_stream_put_attrs). */
    bool is_attr = effect->kind == EFFECT_REMOVE_XATTR || effect->kind == EFFECT_RESTORE_TIMES ||
                   (effect->kind == EFFECT_EXPIRE && effect->expires_ns == INT64_MAX);
    return is_attr && dir != &spread_root ? dir : NULL;
}

static int64_t later(int64_t a, int64_t b) { return a > b ? a : b; }

/* A copy that is in use gets its attributes from clients or from attr_handoff.h. From the stream it takes only times
 * that are later than its own. Without them the directory's mtime would go back when the source drops its copy. */
static int merge_into_copy(struct exec *exec, struct effect *effect)
{
    const struct inode *copy = tree_find(exec->tree, effect->id);
    if (effect->kind != EFFECT_RESTORE_TIMES || !copy)
        return 0;
    effect->flags |= EFFECT_MIGRATING;
    effect->version = copy->version;
    effect->btime_ns = inode_btime_ns(copy);
    effect->atime_ns = inode_atime_ns(copy);
    effect->mtime_ns = later(effect->mtime_ns, copy->mtime_ns);
    effect->time_ns = later(effect->time_ns, inode_ctime_ns(copy));
    return exec_apply(exec, effect);
}

/* Applies one effect of the stream. Returns 0, MIGRATE_RETRY if the source must resend it later, or an error that
 * aborts the migration. The error is -EPROTO if the effect would change anything outside the migration. */
static int import_effect(struct exec *exec, const struct migrate_request *msg, struct effect *effect,
                         struct migrate_reply *reply)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;

    /* Clients already use this shard's copy of the directory if the shard owns one of its slots, so the stream must not
     * overwrite that copy. */
    const struct spread_dir *copy = copy_changed_by(exec, effect);
    if (copy && slot_ownership_part(ownership, copy).is_held)
        return merge_into_copy(exec, effect);

    if (effect->flags & EFFECT_HOLD)
        return -EPROTO; /* an unlinked inode stays at the source */
    bool is_in_migration = copy ? slot_ownership_part(ownership, copy).is_migrating : stays_inside(exec, effect);
    if (!is_in_migration)
        return -EPROTO;
    if (effect->kind == EFFECT_CREATE && tree_find(exec->tree, effect->id))
        return migrate_target_retry(reply, "the target still has a file that it has renamed to the source");

    effect->flags |= EFFECT_MIGRATING;
    effect->expires_ns = migrate_request_expiry(msg, exec->expiry_now_ns, effect->expires_ns);
    if (effect->kind != EFFECT_DETACH)
        return exec_apply(exec, effect);

    /* The bare effect would leave the directory's contents in memory. exec_detach also queues them for reaping. */
    struct inode *dir = tree_lookup(tree_find(exec->tree, effect->dir), effect->name);
    return dir && inode_is_dir(dir) ? exec_detach(exec, dir, EFFECT_MIGRATING | EFFECT_QUIET) : -EPROTO;
}

static int import_batch(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    uint64_t *position = &exec->store->runtime.import.position;
    if (msg->position > *position)
        return -EPROTO;
    uint64_t *imported = &exec->store->runtime.import.bytes, before = exec->tree->mem.used - exec->tree->mem.retained;
    int rc = 0;
    for (size_t at = (size_t)(*position - msg->position); rc == 0 && at < msg->effects.len;) {
        struct effect effect;
        rc = inode_stream_next(msg->effects, &at, &effect);
        if (rc == 0)
            rc = import_effect(exec, msg, &effect, reply);
        if (rc == 0)
            *position = msg->position + at;
    }
    uint64_t after = *imported + exec->tree->mem.used - exec->tree->mem.retained;
    *imported = after > before ? after - before : 0;
    return rc;
}

/* A resent request logs the stage again, so that its reply also waits for the disk. */
static int import_last(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    struct store *store = exec->store;
    struct buf record = {0};
    int rc = import_batch(exec, msg, reply);
    if (rc != 0)
        return rc;
    if (store_is_reaping(store))
        return migrate_target_retry(reply, "the target is still removing an expired directory");
    if ((rc = attr_handoff_receive(exec, msg->attrs)) < 0)
        return rc;
    exec_end(exec);
    exec->changed = false;
    if (store->state.ownership.stage != STAGE_IMPORTED)
        rc = lock_handoff_receive(store, msg->handoff);
    exec_refresh(exec);
    return rc < 0
               ? rc
               : exec_apply_ownership(
                     exec, slot_ownership_put_stage(&record, STAGE_IMPORTED, migrate_target_version_offset(exec, msg)),
                     &record);
}

static int begin_import(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    struct shard_runtime *runtime = &exec->store->runtime;
    struct buf record = {0};
    if (exec->store->state.ownership.stage != STAGE_NONE || msg->position)
        return kv_reply_fail(exec->reply, -ECANCELED,
                             "one of the two shards has changed its primary during the migration");
    if (!runtime->is_purged)
        return migrate_target_retry(reply, "the target is still purging slots that it no longer owns");
    int rc = exec_apply_ownership(exec, slot_ownership_put_stage(&record, STAGE_IMPORTING, 0), &record);
    if (rc < 0)
        return rc;
    runtime->import.migration = msg->number;
    runtime->import.attempt = msg->attempt;
    runtime->import.position = runtime->import.bytes = 0;
    return 0;
}

/* Returns whether the request belongs to the stream that is being imported. */
static bool is_bound(const struct shard_runtime *runtime, const struct migrate_request *msg)
{
    return runtime->import.migration == msg->number && runtime->import.attempt == msg->attempt;
}

/* A batch that is resent after a lost reply needs memory only for the effects that were not applied. */
static int admit_batch(struct exec *exec, const struct migrate_request *msg)
{
    const struct shard_runtime *runtime = &exec->store->runtime;
    struct migrate_request rest = *msg;
    if (is_bound(runtime, msg) && runtime->import.position > msg->position) {
        uint64_t applied = runtime->import.position - msg->position;
        if (applied >= msg->effects.len)
            return 0;
        rest.effects = bytes_make(msg->effects.data + applied, msg->effects.len - (size_t)applied);
    }
    int rc = migrate_target_admit(exec, &rest);
    return rc == MIGRATE_EVICTED ? 0 : rc;
}

/* Imports one batch of a migration's stream, and fills the reply. Returns 0, or -EINPROGRESS if the request must
 * yield. */
static int receive_stream(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    const struct map_migration *migration = exec->store->state.ownership.migration;
    const struct shard_runtime *runtime = &exec->store->runtime;
    int rc = 0;
    if (!migration || migration->number != msg->number || migration->from != msg->from)
        rc = kv_reply_fail(exec->reply, -ECANCELED, "the target's slot map has no such migration");
    else if ((rc = admit_batch(exec, msg)) == -EINPROGRESS)
        return rc;

    /* Only the first attempt can bind the stream. begin_import rejects any other. */
    if (rc == 0 && !is_bound(runtime, msg))
        rc = begin_import(exec, msg, reply);
    if (rc == 0)
        rc = msg->kind == MIGRATE_LAST ? import_last(exec, msg, reply) : import_batch(exec, msg, reply);

    reply->position = is_bound(runtime, msg) ? runtime->import.position : 0;

    /* An error goes to the source as a rejection, which aborts the migration. */
    if (rc < 0)
        *reply = (struct migrate_reply){
            .status = MIGRATE_REPLY_REJECTED, .error = rc, .text = migrate_target_reason(exec, rc)};
    return 0;
}

/* --- the operation --- */

static int send_reply(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    const struct slot_map *map = exec->store->state.ownership.map;
    struct buf newer = {0}, *out = &exec->store->scratch[1];
    int rc = map->version > msg->map_version ? slot_map_encode(&newer, map) : 0;
    reply->map = buf_bytes(&newer);
    out->len = 0;
    if (rc == 0)
        rc = migrate_reply_encode(out, reply);
    buf_close(&newer);
    exec->reply->error = 0;
    return rc < 0 ? rc : exec_reply_bytes(exec, buf_bytes(out));
}

/* Handles a request from another shard's primary (migrate_msg.h), and replies with an encoded migrate_reply. A rejected
 * migration or rename is such a reply too. A negative result means that the source gets no decision. */
int exec_CARRY(struct exec *exec)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct migrate_reply reply = {.status = MIGRATE_REPLY_OK};
    struct migrate_request msg;
    if (migrate_request_decode(exec->request->value, &msg) < 0)
        return kv_reply_fail(exec->reply, -EPROTO, "carry: the message is invalid, or from another version of kvfs");
    if (!ownership->map || ownership->map->cluster != msg.cluster || ownership->number != msg.to)
        return kv_reply_fail(exec->reply, -ENXIO, "carry: this node is not a member of shard %u of that cluster",
                             msg.to);

    /* The request may refer to a newer slot map. Adopting that writes a record, so this request needs a new index. */
    int rc = msg.map.len ? store_adopt_map(exec->store, msg.map) : 0;
    exec_refresh(exec);

    if (rc == 0 && msg.kind == MIGRATE_FILE)
        rc = rename_target_receive(exec, &msg, &reply);
    else if (rc == 0 && msg.kind != MIGRATE_MAP)
        rc = receive_stream(exec, &msg, &reply);

    /* The source acts on the reply, which may depend on any write so far. */
    exec_record_read_all(exec);
    return rc < 0 ? rc : send_reply(exec, &msg, &reply);
}
