/* The target's side of a rename between shards (rename_source.h). */
#include "kvcore/base/error.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/lock_handoff.h"
#include "kvcore/store/migrate/migrate_msg.h"
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/ops/authz.h"
#include "kvcore/store/ops/migrate_target.h"
#include "kvcore/store/session/session_auth.h"
#include "kvcore/store/state/inode_stream.h"

enum { STALLED_MS = 30000 }; /* without a piece; then a long file is refused */

/* Two renames that want each other's files would wait for ever. So only the one from the lower shard waits. */
static int meet_intent(const struct migrate_request *msg, struct migrate_reply *reply)
{
    return msg->from < msg->to ? carry_later(reply, "the new name is itself on its way to another shard") : KV_BUSY;
}

/* The source cannot judge the new name: it does not know the key of a directory here, nor where a symlink leads. */
static int find_place(struct exec *exec, const struct migrate_request *msg, struct lookup_result *ret_lookup)
{
    const struct user *user = msg->user.len ? session_auth_non_admin(exec->store, msg->user) : NULL;
    int rc = user ? warden_judge_new_name(exec, user, &msg->target) : 0;
    return rc < 0 ? rc : exec_lookup(exec, &msg->target, false, ret_lookup);
}

/* May the file have this name? 0, CARRY_LATER, CARRY_EVICTED (check again), or the error to refuse it with. */
static int check(struct exec *exec, const struct migrate_request *msg, uint64_t id, struct lookup_result *lookup,
                 struct migrate_reply *reply)
{
    int slot;
    enum slot_access access = slot_check_ref(exec->store, &msg->target, &slot);
    if (access == SLOT_REMOTE)
        return slot < 0 ? -ESTALE : KV_MOVED;
    if (access == SLOT_WAITING)
        return carry_later(reply, "the slot of the new name is moving");
    if (msg->position == 0 && tree_find(exec->tree, id))
        return carry_later(reply, "it has not yet removed the file from when it had it before");
    int rc = find_place(exec, msg, lookup);
    if (rc < 0)
        return rc == KV_DETOUR ? -EXDEV : rc;
    const struct inode *old = lookup->inode ? lookup->inode : lookup->expired;
    if (old && slot_ownership_intent_for(&exec->store->state.ownership, old->id))
        return meet_intent(msg, reply);
    if (!lookup->dir)
        return -EINVAL;
    if (lookup->inode && (msg->noreplace || inode_is_dir(lookup->inode)))
        return msg->noreplace ? -EEXIST : -EISDIR;
    rc = exec_check_parent(lookup);
    if (rc == 0)
        rc = exec_check_key(exec, lookup);
    return rc < 0 ? rc : carry_admit(exec, msg);
}

/* Makes the file without a name, or adds a piece to it. */
static int unpack(struct exec *exec, const struct migrate_request *msg, uint64_t id)
{
    int rc = 0;
    for (size_t at = 0; rc == 0 && at < msg->effects.len;) {
        struct effect effect;
        bool is_first = at == 0 && msg->position == 0;
        rc = inode_stream_next(msg->effects, &at, &effect);
        if (rc < 0)
            return rc;
        bool fits = is_first ? effect.kind == EFFECT_CREATE && effect.flags & EFFECT_HOLD
                             : effect.kind == EFFECT_TRUNCATE || effect.kind == EFFECT_WRITE ||
                                   effect.kind == EFFECT_SET_XATTR || effect.kind == EFFECT_RESTORE_TIMES;
        effect.flags |= EFFECT_MIGRATING;
        rc = fits && effect.id == id ? exec_apply(exec, &effect) : -EPROTO;
    }
    return rc;
}

/* Takes the name from the node that has it, and gives it to the file. */
static int name_file(struct exec *exec, uint64_t id, struct lookup_result *lookup)
{
    char name[NAME_BYTES_MAX];
    struct effect effect = exec_effect(exec, EFFECT_UNLINK);
    struct session *session = exec->session;
    effect.dir = lookup->dir->id;
    effect.name = bytes_make(memcpy(name, lookup->name.data, lookup->name.len), lookup->name.len);
    struct effect link = effect;
    link.kind = EFFECT_LINK;
    link.id = id;
    exec->session = NULL;
    int rc = lookup->inode ? exec_remove(exec, &effect) : exec_remove_expired(exec, lookup);
    exec->session = session;
    return rc < 0 ? rc : exec_apply(exec, &link);
}

static int note_receipt(struct exec *exec, const struct migrate_request *msg, int error)
{
    struct buf record = {0};
    const struct commit_record commit = {msg->from, msg->number, error, false};
    return exec_apply_ownership(
        exec, slot_ownership_put_commit(&record, &commit, msg->attempt, error ? 0 : carry_lead(exec, msg)), &record);
}

static int install(struct exec *exec, const struct migrate_request *msg, uint64_t id, struct lookup_result *lookup)
{
    struct buf record = {0};
    int rc = lock_handoff_receive(exec->store, msg->handoff);
    exec_refresh(exec);
    if (rc == 0) /* before the effects that give versions */
        rc = exec_apply_ownership(
            exec, slot_ownership_put_stage(&record, exec->store->state.ownership.stage, carry_lead(exec, msg)),
            &record);
    if (rc == 0)
        rc = unpack(exec, msg, id);
    if (rc == 0) /* the sessions may have let go of nodes */
        rc = find_place(exec, msg, lookup);
    if (rc == 0)
        rc = name_file(exec, id, lookup);
    struct inode *inode = tree_find(exec->tree, id);
    if (rc == 0)
        exec_clear_creator(exec, inode);
    if (rc == 0 && msg->expires_ns != INT64_MAX)
        (void)exec_set_expiry(exec, &inode, carry_expiry(exec, msg, msg->expires_ns));
    if (rc == 0)
        exec_inherit_ttl(exec, &inode, NULL);
    if (rc < 0)
        lock_handoff_drop_locks(exec->store, id);
    exec_release(exec, id);
    return rc;
}

/* --- long files --- */

static int ask_from(struct migrate_reply *reply, uint64_t position)
{
    *reply = (struct migrate_reply){.status = MIGRATE_REPLY_MORE, .position = position};
    return CARRY_LATER;
}

/* The file has got its name, and there was no memory for the receipt. */
static bool is_installed(const struct tree *tree, const struct incoming_file *incoming)
{
    const struct inode *inode = incoming ? tree_find(tree, incoming->id) : NULL;
    return inode && inode_nlink(inode) > 0;
}

/* Removes the pieces that have come. */
static void drop_pieces(struct exec *exec, const struct incoming_file *incoming)
{
    const struct inode *inode = incoming ? tree_find(exec->tree, incoming->id) : NULL;
    if (inode && inode_nlink(inode) == 0)
        exec_release(exec, inode->id);
}

/* How much of the file is here. A new primary does not know, and begins anew. */
static uint64_t position_of(struct exec *exec, const struct migrate_request *msg)
{
    struct incoming_file *incoming = slot_ownership_incoming(&exec->store->state.ownership, msg->from, msg->number);
    if (!incoming)
        return 0;
    if (incoming->promotion != exec->store->runtime.promotions || !tree_find(exec->tree, incoming->id))
        incoming->position = 0;
    if (incoming->position == 0) {
        drop_pieces(exec, incoming);
        exec_end(exec);
        exec->changed = false;
        exec_refresh(exec);
    }
    return incoming->position;
}

static int take_piece(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct incoming_file first = {.from = msg->from, .number = msg->number, .id = msg->id};
    struct buf record = {0};
    int rc = carry_admit(exec, msg);
    rc = rc == CARRY_EVICTED ? 0 : rc;
    if (rc == 0 && !slot_ownership_incoming(ownership, msg->from, msg->number))
        rc = exec_apply_ownership(exec, slot_ownership_put_incoming(&record, &first), &record);
    if (rc == 0)
        rc = unpack(exec, msg, msg->id);
    if (rc < 0)
        return rc;
    struct incoming_file *incoming = slot_ownership_incoming(ownership, msg->from, msg->number);
    incoming->promotion = exec->store->runtime.promotions;
    incoming->position = msg->next;
    incoming->deadline_ms = 0;
    return ask_from(reply, msg->next);
}

/* To refuse is always safe. A source that is still there hears KV_BUSY, and begins anew. */
static int give_up(struct store *store, const struct incoming_file *incoming)
{
    if (!store_has_log_space(store, RECORD_NAME_BYTES))
        return -ENOSPC;
    struct buf record = {0};
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    const struct commit_record commit = {incoming->from, incoming->number,
                                         is_installed(exec.tree, incoming) ? 0 : KV_BUSY, false};
    exec_set_time(&exec);
    drop_pieces(&exec, incoming);
    int rc = exec_apply_ownership(&exec, slot_ownership_put_commit(&record, &commit, 0, 0), &record);
    exec_end(&exec);
    return rc;
}

bool store_drop_stalled(struct store *store, int64_t now_ms)
{
    struct slot_ownership *ownership = &store->state.ownership;
    for (size_t i = ownership->incoming_count; i-- > 0;) {
        struct incoming_file *incoming = &ownership->incomings[i];
        if (!incoming->deadline_ms)
            incoming->deadline_ms = now_ms + STALLED_MS;
        else if (now_ms >= incoming->deadline_ms && give_up(store, incoming) < 0)
            break;
    }
    return ownership->incoming_count > 0;
}

/* --- the decision --- */

/* 0: the file has its name; CARRY_LATER: nothing is decided; or the error to refuse it with. */
static int decide(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct incoming_file *incoming = slot_ownership_incoming(ownership, msg->from, msg->number);
    struct lookup_result lookup;
    if (ownership->commit_count + ownership->incoming_count >= RECEIPTS_MAX && !incoming)
        return carry_later(reply, "it remembers too many renames");
    if (is_installed(exec->tree, incoming))
        return 0;
    if (!msg->id)
        return msg->position == MIGRATE_POSITION_QUERY ? KV_BUSY : -ENOENT;
    if ((incoming && incoming->id != msg->id) || (msg->position == 0 && msg->effects.len == 0))
        return -EPROTO;
    uint64_t position = position_of(exec, msg);
    if (msg->position != position)
        return ask_from(reply, position);
    int rc = position == 0 || !msg->next ? check(exec, msg, msg->id, &lookup, reply) : 0;
    if (rc == CARRY_EVICTED)
        rc = check(exec, msg, msg->id, &lookup, reply);
    if (rc != 0)
        return rc;
    return msg->next ? take_piece(exec, msg, reply) : install(exec, msg, msg->id, &lookup);
}

int exec_take(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *ret_reply)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct coherence *coherence = exec->store->coherence;
    const struct commit_record *commit = slot_ownership_commit(ownership, msg->from, msg->number);
    if (msg->number == 0)
        return -EPROTO;
    /* A repetition waits for all that the first answer did: the recalls, and by a record of its own for the disk. */
    if (commit && !commit->error && coherence)
        coherence_await_all_and_reclaims(coherence);
    int error = commit ? commit->error : decide(exec, msg, ret_reply);
    if (error == CARRY_LATER)
        return 0;
    *ret_reply = (struct migrate_reply){.status = error ? MIGRATE_REPLY_REJECTED : MIGRATE_REPLY_OK, .error = error};
    if (error) {
        ret_reply->text = carry_reason(exec, error);
        drop_pieces(exec, slot_ownership_incoming(ownership, msg->from, msg->number));
    }
    if (msg->next) /* this answer does not wait for the disk, so the source must not act on it */
        (void)ask_from(ret_reply, MIGRATE_POSITION_QUERY);
    return note_receipt(exec, msg, error);
}
