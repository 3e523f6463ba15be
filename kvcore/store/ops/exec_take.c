/* The target's side of a rename between shards (rename_source.h). */
#include "kvcore/base/error.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/lock_handoff.h"
#include "kvcore/store/migrate/migrate_msg.h"
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/ops/exec_carry.h"
#include "kvcore/store/ops/warden.h"
#include "kvcore/store/session/session_auth.h"
#include "kvcore/store/state/inode_stream.h"

enum { STALLED_MS = 30000 }; /* without a piece; then a long file is refused */

/* Two renames that want each other's files would wait for ever. So only the one from the lower shard waits. */
static int meet_intent(const struct carry *carry, struct carried *carried)
{
    return carry->from < carry->to ? carry_later(carried, "the new name is itself on its way to another shard")
                                   : KV_BUSY;
}

/* The source cannot judge the new name: it does not know the key of a directory here, nor where a symlink leads. */
static int find_place(struct exec *exec, const struct carry *carry, struct lookup_result *ret_lookup)
{
    const struct user *user = carry->user.len ? session_auth_non_admin(exec->store, carry->user) : NULL;
    int rc = user ? warden_judge_new_name(exec, user, &carry->target) : 0;
    return rc < 0 ? rc : exec_lookup(exec, &carry->target, false, ret_lookup);
}

/* May the file have this name? 0, CARRY_LATER, CARRY_EVICTED (check again), or the error to refuse it with. */
static int check(struct exec *exec, const struct carry *carry, uint64_t id, struct lookup_result *lookup,
                 struct carried *carried)
{
    int slot;
    enum gate gate = gate_judge(exec->store, &carry->target, &slot);
    if (gate == GATE_ELSEWHERE)
        return slot < 0 ? -ESTALE : KV_MOVED;
    if (gate == GATE_WAITS)
        return carry_later(carried, "the slot of the new name is moving");
    if (carry->position == 0 && tree_find(exec->tree, id))
        return carry_later(carried, "it has not yet removed the file from when it had it before");
    int rc = find_place(exec, carry, lookup);
    if (rc < 0)
        return rc == KV_DETOUR ? -EXDEV : rc;
    const struct inode *old = lookup->inode ? lookup->inode : lookup->expired;
    if (old && slot_ownership_intent_for(&exec->store->state.ownership, old->id))
        return meet_intent(carry, carried);
    if (!lookup->dir)
        return -EINVAL;
    if (lookup->inode && (carry->noreplace || inode_is_dir(lookup->inode)))
        return carry->noreplace ? -EEXIST : -EISDIR;
    rc = exec_check_parent(lookup);
    if (rc == 0)
        rc = exec_check_key(exec, lookup);
    return rc < 0 ? rc : carry_admit(exec, carry);
}

/* Makes the file without a name, or adds a piece to it. */
static int unpack(struct exec *exec, const struct carry *carry, uint64_t id)
{
    int rc = 0;
    for (size_t at = 0; rc == 0 && at < carry->effects.len;) {
        struct effect effect;
        bool is_first = at == 0 && carry->position == 0;
        rc = inode_stream_next(carry->effects, &at, &effect);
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

static int note_receipt(struct exec *exec, const struct carry *carry, int error)
{
    struct buf note = {0};
    const struct commit_record commit = {carry->from, carry->number, error, false};
    return exec_note(exec, slot_ownership_put_commit(&note, &commit, carry->run, error ? 0 : carry_lead(exec, carry)),
                     &note);
}

static int install(struct exec *exec, const struct carry *carry, uint64_t id, struct lookup_result *lookup)
{
    struct buf note = {0};
    int rc = companions_receive(exec->store, carry->companions);
    exec_refresh(exec);
    if (rc == 0) /* before the effects that give versions */
        rc = exec_note(
            exec, slot_ownership_put_stage(&note, exec->store->state.ownership.stage, carry_lead(exec, carry)), &note);
    if (rc == 0)
        rc = unpack(exec, carry, id);
    if (rc == 0) /* the sessions may have let go of nodes */
        rc = find_place(exec, carry, lookup);
    if (rc == 0)
        rc = name_file(exec, id, lookup);
    struct inode *inode = tree_find(exec->tree, id);
    if (rc == 0)
        exec_clear_creator(exec, inode);
    if (rc == 0 && carry->expires_ns != INT64_MAX)
        (void)exec_set_expiry(exec, &inode, carry_expiry(exec, carry, carry->expires_ns));
    if (rc == 0)
        exec_inherit_ttl(exec, &inode, NULL);
    if (rc < 0)
        companions_forget(exec->store, id);
    exec_release(exec, id);
    return rc;
}

/* --- long files --- */

static int ask_from(struct carried *carried, uint64_t position)
{
    *carried = (struct carried){.status = CARRIED_MORE, .position = position};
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
static uint64_t position_of(struct exec *exec, const struct carry *carry)
{
    struct incoming_file *incoming = slot_ownership_incoming(&exec->store->state.ownership, carry->from, carry->number);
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

static int take_piece(struct exec *exec, const struct carry *carry, struct carried *carried)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct incoming_file first = {.from = carry->from, .number = carry->number, .id = carry->id};
    struct buf note = {0};
    int rc = carry_admit(exec, carry);
    rc = rc == CARRY_EVICTED ? 0 : rc;
    if (rc == 0 && !slot_ownership_incoming(ownership, carry->from, carry->number))
        rc = exec_note(exec, slot_ownership_put_incoming(&note, &first), &note);
    if (rc == 0)
        rc = unpack(exec, carry, carry->id);
    if (rc < 0)
        return rc;
    struct incoming_file *incoming = slot_ownership_incoming(ownership, carry->from, carry->number);
    incoming->promotion = exec->store->runtime.promotions;
    incoming->position = carry->next;
    incoming->deadline_ms = 0;
    return ask_from(carried, carry->next);
}

/* To refuse is always safe. A source that is still there hears KV_BUSY, and begins anew. */
static int give_up(struct store *store, const struct incoming_file *incoming)
{
    if (!store_has_log_space(store, RECORD_NAME_BYTES))
        return -ENOSPC;
    struct buf note = {0};
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    const struct commit_record commit = {incoming->from, incoming->number,
                                         is_installed(exec.tree, incoming) ? 0 : KV_BUSY, false};
    exec_set_time(&exec);
    drop_pieces(&exec, incoming);
    int rc = exec_note(&exec, slot_ownership_put_commit(&note, &commit, 0, 0), &note);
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
static int decide(struct exec *exec, const struct carry *carry, struct carried *carried)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct incoming_file *incoming = slot_ownership_incoming(ownership, carry->from, carry->number);
    struct lookup_result lookup;
    if (ownership->commit_count + ownership->incoming_count >= RECEIPTS_MAX && !incoming)
        return carry_later(carried, "it remembers too many renames");
    if (is_installed(exec->tree, incoming))
        return 0;
    if (!carry->id)
        return carry->position == CARRIED_DECIDED ? KV_BUSY : -ENOENT;
    if ((incoming && incoming->id != carry->id) || (carry->position == 0 && carry->effects.len == 0))
        return -EPROTO;
    uint64_t position = position_of(exec, carry);
    if (carry->position != position)
        return ask_from(carried, position);
    int rc = position == 0 || !carry->next ? check(exec, carry, carry->id, &lookup, carried) : 0;
    if (rc == CARRY_EVICTED)
        rc = check(exec, carry, carry->id, &lookup, carried);
    if (rc != 0)
        return rc;
    return carry->next ? take_piece(exec, carry, carried) : install(exec, carry, carry->id, &lookup);
}

int exec_take(struct exec *exec, const struct carry *carry, struct carried *ret_carried)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct coherence *coherence = exec->store->coherence;
    const struct commit_record *commit = slot_ownership_commit(ownership, carry->from, carry->number);
    if (carry->number == 0)
        return -EPROTO;
    /* A repetition waits for all that the first answer did: the recalls, and by a record of its own for the disk. */
    if (commit && !commit->error && coherence)
        coherence_await_all_and_reclaims(coherence);
    int error = commit ? commit->error : decide(exec, carry, ret_carried);
    if (error == CARRY_LATER)
        return 0;
    *ret_carried = (struct carried){.status = error ? CARRIED_NO : CARRIED_YES, .error = error};
    if (error) {
        ret_carried->text = carry_reason(exec, error);
        drop_pieces(exec, slot_ownership_incoming(ownership, carry->from, carry->number));
    }
    if (carry->next) /* this answer does not wait for the disk, so the source must not act on it */
        (void)ask_from(ret_carried, CARRIED_DECIDED);
    return note_receipt(exec, carry, error);
}
