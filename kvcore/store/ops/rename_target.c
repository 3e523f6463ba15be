/* The target side of a cross-shard rename. rename_source.h describes the protocol. */
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/lock_handoff.h"
#include "kvcore/store/migrate/migrate_msg.h"
#include "kvcore/store/migrate/rename_tree.h"
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/ops/authz.h"
#include "kvcore/store/ops/migrate_target.h"
#include "kvcore/store/session/session_auth.h"
#include "kvcore/store/state/inode_stream.h"

#include <sys/param.h>

enum { STALLED_MS = 30000 }; /* a large file is rejected after this long without a piece */
enum { EVICTIONS_MAX = 2 };  /* one for the limits above the new name, and one for maxmemory */

/* Two renames that target each other's inodes would deadlock, so only the one from the lower-numbered shard waits. */
static int resolve_conflict(const struct migrate_request *msg, struct migrate_reply *reply)
{
    return msg->from < msg->to ? migrate_target_retry(reply, "the new name is itself being renamed to another shard")
                               : KV_BUSY;
}

/* The source cannot authorize the new name: it knows neither the keys of this shard's directories nor where a symlink
 * leads. */
static int lookup_target(struct exec *exec, const struct migrate_request *msg, struct lookup_result *ret_lookup)
{
    const struct user *user = msg->user.len ? session_auth_non_admin(exec->store, msg->user) : NULL;
    int rc = user ? authz_check_new_name(exec, user, &msg->target) : 0;
    return rc < 0 ? rc : exec_lookup(exec, &msg->target, false, ret_lookup);
}

/* Returns whether a file or directory is being renamed out of this directory, which may thereby become empty. */
static bool is_losing_entry(const struct exec *exec, const struct inode *dir)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    for (uint32_t i = 0; i < ownership->intent_count; i++) {
        const struct inode *inode = tree_find(exec->tree, ownership->intents[i].id);
        const struct dentry *name = inode ? inode_first_dentry(inode) : NULL;
        if (name && name->dir == dir)
            return true;
    }
    return false;
}

/* Checks the rules of rename(2) for an inode that has the new name. */
static int check_replaced(struct exec *exec, const struct migrate_request *msg, const struct inode *old)
{
    if (msg->noreplace)
        return -EEXIST;
    if (inode_is_dir(old) != msg->is_tree)
        return msg->is_tree ? -ENOTDIR : -EISDIR;
    if (store_is_pinned(exec->store, old))
        return exec_reject_pinned(exec, old);
    int rc = msg->is_tree && dir_count(inode_dir(old)) ? exec_check_children_expired(exec, old) : 0;
    if (rc == 0 && msg->keeps_limits && dir_limit_is_in_subtree(old))
        return exec_reject_limit_change(exec);
    return rc;
}

/* Returns the most that the tree charges for an inode of the message, with the pieces that have already arrived. */
static uint64_t inode_charge(const struct tree *tree, const struct migrate_request *msg, uint64_t id)
{
    const struct inode *received = tree_find(tree, id);
    uint64_t size = received ? inode_size(received) : 0, stored = received ? inode_stored_bytes(received) : 0;
    uint64_t bytes = NAME_CHARGE_BYTES + (received ? file_counts_xattr_bytes(received) : 0);
    struct effect effect;
    for (size_t at = 0; at < msg->effects.len && inode_stream_next(msg->effects, &at, &effect) == 0;) {
        if (effect.id != id || effect.kind == EFFECT_LINK)
            continue;
        if (effect.kind == EFFECT_SET_XATTR) {
            bytes += effect.name.len + effect.value.len;
        } else {
            size = MAX(size, effect.offset + effect.value.len);
            stored += effect.value.len;
        }
    }
    return bytes + MIN(size, stored + CHUNK_BYTES);
}

/* Charges the new name when the last piece arrives. Until then the file is unlinked. */
static void charge_target(struct exec *exec, const struct migrate_request *msg, const struct lookup_result *lookup)
{
    if (msg->next || !dir_limit_above(exec->tree, lookup->dir))
        return;
    uint64_t bytes = msg->is_tree ? 0 : inode_charge(exec->tree, msg, msg->id);
    struct effect effect;
    for (size_t at = 0; msg->is_tree && at < msg->effects.len && inode_stream_next(msg->effects, &at, &effect) == 0;) {
        if (effect.kind == EFFECT_LINK)
            bytes += inode_charge(exec->tree, msg, effect.id);
        else
            bytes += effect.value.len + (effect.kind == EFFECT_CREATE ? NAME_CHARGE_BYTES : effect.name.len);
    }
    exec_charge(exec, lookup->dir, NULL, bytes - MIN(bytes, lookup->inode ? file_counts_charge(lookup->inode) : 0));
}

/* Checks that the file may have the new name, and admits the message. Returns 0 and fills `lookup`, or returns
 * MIGRATE_RETRY, MIGRATE_EVICTED (check again), -EINPROGRESS if the request must yield, or the error with which to
 * reject the rename. */
static int check_target(struct exec *exec, const struct migrate_request *msg, uint64_t id, struct lookup_result *lookup,
                        struct migrate_reply *reply)
{
    int slot;
    enum slot_access access = slot_check_ref(exec->store, &msg->target, &slot);
    if (access == SLOT_REMOTE)
        return slot < 0 ? -ESTALE : KV_MOVED; /* an id that is unknown here has no slot to redirect to */
    if (access == SLOT_WAITING)
        return migrate_target_retry(reply, "the slot of the new name is migrating");

    /* A file keeps its id on every shard, so one that returns must wait until its old copy here is freed. */
    if (msg->position == 0 && (tree_find(exec->tree, id) || rename_tree_has_copy(exec->tree, msg)))
        return migrate_target_retry(reply, "the target has not yet removed its earlier copy of the file");

    /* The result of the lookup, even an error, is not final if it depends on a directory that is being sent away. */
    int rc = lookup_target(exec, msg, lookup);
    if (rename_tree_covers(exec, &msg->target, rc, lookup)) {
        exec->reply->error = 0;
        return resolve_conflict(msg, reply);
    }
    if (rc < 0)
        return rc == KV_DETOUR ? -EXDEV : rc; /* a rename is never redirected through a symlink */

    /* Another rename may be about to move the replaced inode away, or to empty the replaced directory. */
    const struct inode *old = lookup->inode ? lookup->inode : lookup->expired;
    if (old && (slot_ownership_intent_for(&exec->store->state.ownership, old->id) ||
                (msg->is_tree && is_losing_entry(exec, old))))
        return resolve_conflict(msg, reply);

    if (!lookup->dir) /* the root, or a reference by id, has no name to replace */
        return -EINVAL;
    rc = lookup->inode ? check_replaced(exec, msg, lookup->inode) : exec_check_parent(lookup);
    if (rc == 0)
        rc = exec_check_key(exec, lookup);
    if (rc < 0)
        return rc;

    charge_target(exec, msg, lookup);
    return migrate_target_admit(exec, msg);
}

/* Creates the file as an unlinked inode, or adds a piece to it. Returns -EPROTO for an effect that does anything else.
 * After an error, the effects before it remain applied. */
static int unpack(struct exec *exec, const struct migrate_request *msg, uint64_t id)
{
    int rc = 0;
    for (size_t at = 0; rc == 0 && at < msg->effects.len;) {
        struct effect effect;
        bool is_first = at == 0 && msg->position == 0;
        rc = inode_stream_next(msg->effects, &at, &effect);
        if (rc < 0)
            return rc;

        /* The file must stay invisible until link_file, so no effect may add a name or change another inode. */
        bool creates_unlinked = effect.kind == EFFECT_CREATE && effect.flags & EFFECT_HOLD;
        bool fills_file = effect.kind == EFFECT_TRUNCATE || effect.kind == EFFECT_WRITE ||
                          effect.kind == EFFECT_SET_XATTR || effect.kind == EFFECT_RESTORE_TIMES;
        bool is_expected = is_first ? creates_unlinked : fills_file;
        if (!is_expected || effect.id != id)
            return -EPROTO;

        effect.flags |= EFFECT_MIGRATING;
        rc = exec_apply(exec, &effect);
    }
    return rc;
}

/* Links the file under the new name, replacing any inode there. */
static int link_file(struct exec *exec, uint64_t id, struct lookup_result *lookup)
{
    char name[NAME_BYTES_MAX];
    struct effect effect = exec_effect(exec, EFFECT_UNLINK);
    struct session *session = exec->session;
    effect.dir = lookup->dir->id;
    effect.name = bytes_make(memcpy(name, lookup->name.data, lookup->name.len), lookup->name.len);
    struct effect link = effect;
    link.kind = EFFECT_LINK;
    link.flags = EFFECT_MOVED;
    link.id = id;
    exec->session = NULL;
    int rc = lookup->inode ? exec_remove(exec, &effect) : exec_remove_expired(exec, lookup);
    exec->session = session;
    return rc < 0 ? rc : exec_apply(exec, &link);
}

static int log_commit(struct exec *exec, const struct migrate_request *msg, int error)
{
    struct buf record = {0};
    const struct commit_record commit = {msg->from, msg->number, error, false};
    return exec_apply_ownership(
        exec,
        slot_ownership_put_commit(&record, &commit, msg->attempt, error ? 0 : migrate_target_version_offset(exec, msg)),
        &record);
}

/* Takes over the sessions and locks, and starts the record that installs the inodes. */
static int begin_install(struct exec *exec, const struct migrate_request *msg)
{
    struct buf record = {0};
    int rc = lock_handoff_receive(exec->store, msg->handoff);
    exec_refresh(exec);
    if (rc == 0) /* raise the version offset before any effect assigns a version */
        rc = exec_apply_ownership(exec,
                                  slot_ownership_put_stage(&record, exec->store->state.ownership.stage,
                                                           migrate_target_version_offset(exec, msg)),
                                  &record);
    return rc;
}

static int install_tree(struct exec *exec, const struct migrate_request *msg, struct lookup_result *lookup)
{
    int rc = begin_install(exec, msg);
    if (rc == 0) /* importing sessions may have released inodes, so look up again */
        rc = lookup_target(exec, msg, lookup);
    if (rc == 0) /* time has passed, too */
        rc = lookup->inode ? check_replaced(exec, msg, lookup->inode) : exec_check_parent(lookup);
    if (rc == 0)
        rc = rename_tree_install(exec, msg, lookup);
    if (rc < 0)
        rename_tree_drop_locks(exec->store, msg);
    else
        entries_publish(exec, tree_find(exec->tree, msg->id));
    return rc;
}

static int install_file(struct exec *exec, const struct migrate_request *msg, uint64_t id, struct lookup_result *lookup)
{
    int rc = begin_install(exec, msg);
    if (rc == 0)
        rc = unpack(exec, msg, id);
    if (rc == 0) /* importing sessions may have released inodes, so look up again */
        rc = lookup_target(exec, msg, lookup);
    if (rc == 0)
        rc = link_file(exec, id, lookup);
    struct inode *inode = tree_find(exec->tree, id);
    if (rc == 0)
        exec_clear_creator(exec, inode);
    if (rc == 0 && msg->expires_ns != INT64_MAX)
        (void)exec_set_expiry(exec, &inode, migrate_request_expiry(msg, exec->expiry_now_ns, msg->expires_ns));
    if (rc == 0)
        exec_inherit_ttl(exec, &inode, NULL);
    if (rc < 0)
        lock_handoff_drop_locks(exec->store, id);
    exec_release(exec, id);
    return rc;
}

/* --- large files --- */

static int request_more(struct migrate_reply *reply, uint64_t position)
{
    *reply = (struct migrate_reply){.status = MIGRATE_REPLY_MORE, .position = position};
    return MIGRATE_RETRY;
}

/* Returns whether the file already has its name, which happens if there was no memory for the commit record. */
static bool is_installed(const struct tree *tree, const struct incoming_file *incoming)
{
    const struct inode *inode = incoming ? tree_find(tree, incoming->id) : NULL;
    return inode && inode_nlink(inode) > 0;
}

/* Removes the pieces received so far. */
static void drop_pieces(struct exec *exec, const struct incoming_file *incoming)
{
    const struct inode *inode = incoming ? tree_find(exec->tree, incoming->id) : NULL;
    if (inode && inode_nlink(inode) == 0)
        exec_release(exec, inode->id);
}

/* Returns how much of the file has arrived. A new primary does not know that, and starts over. */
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

static int receive_piece(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct incoming_file first = {.from = msg->from, .number = msg->number, .id = msg->id};
    struct buf record = {0};
    int rc = migrate_target_admit(exec, msg);
    rc = rc == MIGRATE_EVICTED ? 0 : rc;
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
    return request_more(reply, msg->next);
}

/* Rejecting is always safe: a source that is still alive gets KV_BUSY, and starts over. */
static int abort_incoming(struct store *store, const struct incoming_file *incoming)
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

bool rename_target_abort_stalled(struct store *store, int64_t now_ms)
{
    struct slot_ownership *ownership = &store->state.ownership;
    for (size_t i = ownership->incoming_count; i-- > 0;) {
        struct incoming_file *incoming = &ownership->incomings[i];
        if (!incoming->deadline_ms)
            incoming->deadline_ms = now_ms + STALLED_MS;
        else if (now_ms >= incoming->deadline_ms && abort_incoming(store, incoming) < 0)
            break;
    }
    return ownership->incoming_count > 0;
}

/* --- the decision --- */

/* Decides a rename that has no commit record yet. Returns 0 if the file now has its name, MIGRATE_RETRY if the rename
 * is undecided, -EINPROGRESS if the request must yield, or the error with which to reject the rename. */
static int decide(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *reply)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct incoming_file *incoming = slot_ownership_incoming(ownership, msg->from, msg->number);
    struct lookup_result lookup;

    /* Every decision needs a commit record. A file that is arriving in pieces already counts as one. */
    if (ownership->commit_count + ownership->incoming_count >= COMMIT_RECORDS_MAX && !incoming)
        return migrate_target_retry(reply, "the target has too many commit records of renames");
    if (is_installed(exec->tree, incoming))
        return 0;

    /* Without an id, the source only queries the result, or no longer has the file. Both reject the rename. */
    if (!msg->id)
        return msg->position == MIGRATE_POSITION_QUERY ? KV_BUSY : -ENOENT;

    if (incoming && incoming->id != msg->id)
        return -EPROTO;
    if (msg->position == 0 && msg->effects.len == 0)
        return -EPROTO; /* the first piece must create the inode */
    if (msg->is_tree && (incoming || msg->position || msg->next))
        return -EPROTO; /* a directory arrives in one message */

    /* A piece may be resent or arrive late, so the target tells the source where to continue. */
    uint64_t position = position_of(exec, msg);
    if (msg->position != position)
        return request_more(reply, position);

    /* The first piece checks the new name, so that a rename fails early. The last one checks it again, because the tree
     * may have changed. An eviction invalidates the lookup, so the check then repeats. */
    int rc = position == 0 || !msg->next ? check_target(exec, msg, msg->id, &lookup, reply) : 0;
    for (int left = EVICTIONS_MAX; rc == MIGRATE_EVICTED; left--)
        rc = left ? check_target(exec, msg, msg->id, &lookup, reply)
                  : migrate_target_retry(reply, "the target is evicting");
    if (rc != 0)
        return rc;

    if (msg->is_tree)
        return install_tree(exec, msg, &lookup);
    return msg->next ? receive_piece(exec, msg, reply) : install_file(exec, msg, msg->id, &lookup);
}

/* Returns the key of a received directory, in scratch memory, or an empty string if it has none any more. */
static struct bytes new_key_of(struct exec *exec, const struct migrate_request *msg)
{
    const struct inode *top = tree_find(exec->tree, msg->id);
    struct buf *scratch = &exec->store->scratch[0];
    scratch->len = 0;
    int len = top && buf_reserve(scratch, KEY_BYTES_MAX) == 0 ? tree_key_of(top, scratch->data) : 0;
    return len > 0 ? bytes_make(scratch->data, (size_t)len) : (struct bytes){0};
}

int rename_target_receive(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *ret_reply)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct coherence *coherence = exec->store->coherence;
    const struct commit_record *commit = slot_ownership_commit(ownership, msg->from, msg->number);
    if (msg->number == 0) /* no rename intent has this number */
        return -EPROTO;

    /* The reply to a resent request waits for the same things as the first: the recalls and, through a new record, the
     * disk. */
    if (commit && !commit->error && coherence)
        coherence_await_all_and_reclaims(coherence);

    int error = commit ? commit->error : decide(exec, msg, ret_reply);
    if (error == -EINPROGRESS) /* the request yields, and continues to evict when it runs again */
        return error;
    if (error == MIGRATE_RETRY)
        return 0;

    *ret_reply = (struct migrate_reply){.status = error ? MIGRATE_REPLY_REJECTED : MIGRATE_REPLY_OK, .error = error};
    if (error) {
        ret_reply->text = migrate_target_reason(exec, error);
        drop_pieces(exec, slot_ownership_incoming(ownership, msg->from, msg->number));
    } else if (msg->is_tree) {
        ret_reply->text = new_key_of(exec, msg);
    }

    if (msg->next) /* this reply does not wait for the disk, so the source must not act on it */
        *ret_reply = (struct migrate_reply){
            .status = MIGRATE_REPLY_MORE, .position = MIGRATE_POSITION_QUERY, .text = ret_reply->text};

    /* A rejection is logged too, so that a delayed copy of the message cannot be accepted later. */
    return log_commit(exec, msg, error);
}
