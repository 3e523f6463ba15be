/* Keeps unlinked inodes alive while they are in use.
 *
 * In the tree and the log, such an inode has holds (EFFECT_HOLD, EFFECT_RELEASE), which record only that it is in use.
 * The holders are known only in memory. `holder_counts` counts them for each id: the sessions that hold the inode, and
 * the store itself while it queries the mounts about the inode (inuse_queries.h). When the last holder leaves, all
 * holds in the tree are released. Adding a holder therefore does not change the tree.
 *
 * After a restart, a client cannot reclaim an inode that it holds through a reply that it never received. The store
 * cannot distinguish such a reply from one whose inode the client has since released. It therefore reserves the inodes
 * of all cached replies for the session, and turns a reservation into a hold when the session resends the request. A
 * client resends its requests as soon as it connects, so the remaining reservations end one lease duration later.
 *
 * A mount's daemon may crash before it receives such a reply, and its successor resends nothing. So when a session
 * resumes, the store repeats the in-use query for the inodes of its cached replies. The successor releases those that
 * its kernel does not reference. The store never ends such a hold itself, because the file may be open.
 *
 * In the grace period, the holders of an inode from before the restart are not all known yet. So with its first
 * holder, the store holds it too. Otherwise one session could reclaim and release an inode before another reclaims it.
 *
 * If a connection breaks during the reclaim, `hello` reports the restart again, and a mount then discards its pending
 * releases. So the holds of the first attempt end when a later attempt completes without them. They stay if the grace
 * period ends first, because the files may be open.
 *
 * If the log has no space for a release, the inode stays until the next start, which finds it without a holder.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/permission.h"
#include "kvcore/store/exec/transient_dirs.h"
#include "kvcore/store/state/effective_perm.h"
#include "kvcore/tree/dir_policy.h"

/* For admission: the approximate memory of an inode without its value, and the size of a release record. */
enum { INODE_BYTES = 256, RELEASE_RECORD_BYTES = 64 };

static int count_up(struct exec *exec, struct radix *counts, uint64_t id)
{
    uintptr_t times = (uintptr_t)radix_find(counts, id);
    return radix_set(counts, &exec->tree->mem, id, (void *)(times + 1));
}

/* Decrements the count. Returns whether it is now zero. */
static bool count_down(struct exec *exec, struct radix *counts, uint64_t id)
{
    uintptr_t times = (uintptr_t)radix_find(counts, id);
    if (times > 1)
        radix_set(counts, &exec->tree->mem, id, (void *)(times - 1));
    else
        radix_remove(counts, &exec->tree->mem, id);
    return times <= 1;
}

static uint32_t holds_of(const struct inode *inode) { return inode && inode_ext(inode) ? inode_ext(inode)->holds : 0; }

void exec_release(struct exec *exec, uint64_t id)
{
    struct effect effect = exec_effect(exec, EFFECT_RELEASE);
    effect.id = id;
    for (uint32_t holds = holds_of(tree_find(exec->tree, id)); holds > 0; holds--)
        exec_apply(exec, &effect);
}

void exec_drop_hold(struct exec *exec, uint64_t id)
{
    if (count_down(exec, &exec->store->holder_counts, id))
        exec_release(exec, id);
}

static void release_if_unheld(struct exec *exec, uint64_t id)
{
    if (!radix_find(&exec->store->holder_counts, id))
        exec_release(exec, id);
}

int exec_hold(struct exec *exec, struct session *session, uint64_t id)
{
    struct radix *holder_counts = &exec->store->holder_counts;
    int rc = count_up(exec, holder_counts, id);
    if (rc == 0 && session && (rc = count_up(exec, &session->held, id)) < 0)
        count_down(exec, holder_counts, id);
    if (rc < 0)
        release_if_unheld(exec, id);
    return rc;
}

bool exec_is_orphan(const struct exec *exec, const struct inode *inode)
{
    return holds_of(inode) && !radix_find(&exec->store->holder_counts, inode->id) &&
           !slot_ownership_is_incoming(&exec->store->state.ownership, inode->id);
}

/* Returns whether a session other than this one, which may be NULL, has yet to reclaim its inodes. */
static bool awaits_other_reclaims(const struct store *store, const struct session *session)
{
    return store->state.sessions.awaiting_reclaim >
           (session && session->resumable && session->resumable->awaiting_reclaim);
}

int exec_reclaim_hold(struct exec *exec, struct session *session, const struct inode *inode)
{
    struct store *store = exec->store;
    uint64_t id = inode->id;
    bool is_first = exec_is_orphan(exec, inode) && awaits_other_reclaims(store, session);
    int rc = exec_hold(exec, session, id);
    /* If memory runs out, only the sessions hold the inode. */
    if (rc == 0 && is_first && count_up(exec, &store->grace_holds, id) == 0)
        (void)exec_hold(exec, NULL, id); /* only increments a count */
    return rc;
}

/* --- reservations --- */

static void reserve_cached_holds(struct exec *exec, struct resumable_session *resumable)
{
    struct radix *reserved = &resumable->session.reserved;
    for (uint32_t i = 0; i < resumable->slot_count; i++) {
        const struct cached_reply *cached = resumable->slots[i];
        const struct inode *inode = cached && cached->message ? tree_find(exec->tree, cached->held) : NULL;
        if (!inode || inode_nlink(inode) || radix_find(reserved, inode->id) || exec_reclaim_hold(exec, NULL, inode) < 0)
            continue;
        if (radix_set(reserved, &exec->tree->mem, cached->held, resumable) < 0)
            exec_drop_hold(exec, cached->held);
    }
}

/* If memory runs out, a hold may last until the session ends. */
void exec_begin_reclaim(struct exec *exec, struct resumable_session *resumable)
{
    struct session *session = &resumable->session;
    for (uint64_t id = 0; radix_next(&session->held, id, &id); id++)
        (void)radix_set(&session->unconfirmed, &exec->tree->mem, id, session);
    reserve_cached_holds(exec, resumable);
}

/* The store takes the holds over until the grace period ends, because another session may still reclaim the inodes. */
void exec_complete_reclaim(struct exec *exec, struct session *session)
{
    for (uint64_t id = 0; radix_next(&session->unconfirmed, id, &id); id++)
        if (radix_find(&session->held, id) && count_up(exec, &exec->store->grace_holds, id) == 0)
            count_down(exec, &session->held, id);
    radix_close(&session->unconfirmed, &exec->tree->mem);
}

static void end_reservation(struct exec *exec, struct session *session, uint64_t id)
{
    if (radix_remove(&session->reserved, &exec->tree->mem, id))
        exec_drop_hold(exec, id);
}

void store_take_reserved(struct store *store, struct session *session, const struct kv_request *request, uint64_t id)
{
    if (!radix_find(&session->reserved, id) || !(request->op == KV_OP_TMPFILE || request->options & KV_OPT_HOLD))
        return;
    struct exec exec = exec_begin(store, session, NULL, NULL);
    radix_remove(&session->unconfirmed, &exec.tree->mem, id);
    if (radix_find(&session->held, id) || exec_hold(&exec, session, id) == 0)
        end_reservation(&exec, session, id); /* the session holds the inode, so the tree does not change */
}

static void release_reserved(struct exec *exec, struct session *session)
{
    struct store *store = exec->store;
    uint64_t id;
    bool can_log =
        session->reserved.count && store_has_log_space(store, session->reserved.count * RELEASE_RECORD_BYTES);
    for (uint64_t from = 0; radix_next(&session->reserved, from, &id); from = id + 1)
        if (count_down(exec, &store->holder_counts, id) && can_log)
            exec_release(exec, id);
    radix_close(&session->reserved, &exec->tree->mem);
}

void store_end_reservations(struct store *store, int64_t now_ms)
{
    struct resumable_session *resumable;
    TAILQ_FOREACH(resumable, &store->state.sessions.connected, list) {
        if (!resumable->session.reserved.count || now_ms - resumable->since_ms < store_lease_ms(store))
            continue;
        struct exec exec = exec_begin_internal(store);
        release_reserved(&exec, &resumable->session);
        exec_end(&exec);
    }
}

/* --- the last key (effective_perm.h) --- */

bool exec_is_visible(const struct exec *exec, const struct inode *inode)
{
    return !exec->user || permission_on_inode(exec->store, exec->session, inode, PERM_TRAVERSE) != PERM_NONE;
}

/* If this fails, non-admin users lose access to the inode. */
static void apply_last_key(struct exec *exec, enum effect_kind kind, uint64_t id, struct bytes value)
{
    struct effect effect = exec_effect(exec, kind);
    effect.flags = EFFECT_QUIET;
    effect.id = id;
    effect.name = bytes_of(XATTR_LAST_KEY);
    effect.value = value;
    (void)exec_apply(exec, &effect);
}

void exec_record_creator(struct exec *exec, const struct inode *file, const struct inode *dir)
{
    struct key_builder path;
    char value[sizeof path.key + 1 + USER_NAME_BYTES];
    const struct user *user = exec->session->user;
    if (!user || !key_builder_init_at(&path, dir))
        return;
    memcpy(value, path.key, path.len);
    value[path.len] = '\0';
    const char *end = stpcpy(value + path.len + 1, user->name);
    apply_last_key(exec, EFFECT_SET_XATTR, file->id, bytes_make(value, (size_t)(end - value)));
}

void exec_clear_creator(struct exec *exec, const struct inode *file)
{
    struct bytes value;
    if (inode_ext(file) && xattrs_get(inode_ext(file)->xattrs, bytes_of(XATTR_LAST_KEY), &value))
        apply_last_key(exec, EFFECT_REMOVE_XATTR, file->id, (struct bytes){0});
}

/* Applies an effect and, if that leaves an inode unlinked, stores the lost key in the inode. */
static int apply_saving_key(struct exec *exec, struct effect *effect)
{
    struct key_builder path;
    bool renames = effect->kind == EFFECT_RENAME;
    const struct inode *dir = tree_find(exec->tree, renames ? effect->to_dir : effect->dir);
    bool has_key = dir && inode_is_dir(dir) && key_builder_init_at(&path, dir);
    if (has_key)
        key_builder_push(&path, renames ? effect->to_name : effect->name);
    int rc = exec_apply(exec, effect);
    if (rc == 0 && has_key && effect->ret_held)
        apply_last_key(exec, EFFECT_SET_XATTR, effect->ret_held, key_builder_truncated(&path));
    return rc;
}

/* --- removing names --- */

/* Returns whether the embedded mount uses the inode whose last name this effect would remove. */
static bool holder_wants(const struct exec *exec, const struct effect *effect)
{
    struct store_holder *holder = exec->store->holder;
    bool renames = effect->kind == EFFECT_RENAME;
    if (!holder || holder->session == exec->session)
        return false; /* the mount's own requests have the option `hold` */
    if (effect->flags & EFFECT_EXCHANGE)
        return false; /* both inodes keep a name */

    /* A rename removes the name of the inode that it replaces. */
    struct inode *dir = tree_find(exec->tree, renames ? effect->to_dir : effect->dir);
    struct inode *inode = dir && inode_is_dir(dir) ? tree_lookup(dir, renames ? effect->to_name : effect->name) : NULL;
    return inode && (inode_is_dir(inode) || inode_nlink(inode) == 1) && holder->wants(holder, inode->id);
}

/* Returns whether another mount may have the file open. Returns false for an effect that removes no name. */
static bool may_be_open_elsewhere(const struct exec *exec, const struct effect *effect)
{
    const struct coherence *coherence = exec->store->coherence;
    if (!coherence || effect->flags & EFFECT_EXCHANGE)
        return false;
    bool holds_itself = effect->flags & EFFECT_HOLD && exec->session && exec->session->lease_client.inuse.joined;
    return coherence->inuse_queries.client_count > holds_itself;
}

/* Makes the store hold the inode until every mount has reported whether it is in use. */
static int add_to_query(struct exec *exec, const struct inode *inode)
{
    uint64_t id = inode->id, cold_bytes = inode_cold_bytes(inode);
    uint64_t bytes = inode_stored_bytes(inode) - cold_bytes + INODE_BYTES;
    int rc = exec_hold(exec, NULL, id);
    if (rc == 0 && (rc = coherence_add_unlinked(exec->store->coherence, id, bytes, cold_bytes)) < 0)
        exec_drop_hold(exec, id);
    return rc;
}

/* Until a mount replies, its user keeps access to the inode. If memory runs out, non-admin users lose that access. */
static void query_mounts(struct exec *exec, uint64_t id)
{
    struct store *store = exec->store;
    uintptr_t query_number = store->coherence->inuse_queries.last_sealed + 1;
    bool needs_record = store->users || store->evict.policy != EVICT_NONE;
    if (add_to_query(exec, tree_find(exec->tree, id)) == 0 && needs_record)
        (void)radix_set(&store->queried_inodes, &store->eviction.mem, id, (void *)query_number);
    if (inuse_queries_unsent_bytes(&store->coherence->inuse_queries) >= store_unlinked_allowance(store) / 4)
        coherence_send_inuse_queries(store->coherence); /* so that the replies arrive before writes must wait */
}

/* A second hold is from a `keep`, so the mount knows the inode. Each further query would only add another hold. */
void exec_query_cached_holds(struct exec *exec, const struct resumable_session *resumable)
{
    for (uint32_t i = 0; i < resumable->slot_count; i++) {
        const struct cached_reply *cached = resumable->slots[i];
        const struct inode *inode = cached && cached->message ? tree_find(exec->tree, cached->held) : NULL;
        if (inode && !inode_nlink(inode) && (uintptr_t)radix_find(&resumable->session.held, inode->id) == 1)
            (void)add_to_query(exec, inode); /* if memory runs out, the hold may last until the session ends */
    }
}

/* A directory that a client has emptied lacks nothing. If that client is a mount, which sends the option `hold`, the
 * directory also stays, as on a local disk. */
static void clear_flags_if_empty(struct exec *exec, uint64_t dir_id)
{
    struct inode *dir = tree_find(exec->tree, dir_id);
    if (dir && !dir_count(inode_dir(dir)))
        (void)exec_remove_dir_flags(exec, dir, DIR_INCOMPLETE);
    if (exec->request->options & KV_OPT_HOLD)
        transient_dirs_keep_if_emptied(exec, dir_id);
}

int exec_remove(struct exec *exec, struct effect *effect)
{
    /* Without EFFECT_HOLD, the inode is freed with its last name, although a mount may have it open. */
    bool holds_for_embedded = holder_wants(exec, effect);
    bool queries_mounts = may_be_open_elsewhere(exec, effect);
    if (holds_for_embedded || queries_mounts)
        effect->flags |= EFFECT_HOLD;

    /* A user's permission on an unlinked inode follows from its last key. */
    bool may_outlive_name = effect->flags & EFFECT_HOLD || effect->kind == EFFECT_DETACH;
    bool saves_key = exec->store->users && !(effect->flags & EFFECT_MIGRATING) && may_outlive_name;
    int rc = saves_key ? apply_saving_key(exec, effect) : exec_apply(exec, effect);
    if (rc != 0)
        return rc;

    if (holds_for_embedded && effect->ret_held)
        (void)exec_hold(exec, exec->store->holder->session, effect->ret_held);
    if (queries_mounts && effect->ret_held)
        query_mounts(exec, effect->ret_held);

    bool is_by_client = exec->request && !(effect->flags & (EFFECT_EVICTED | EFFECT_EXPIRED | EFFECT_MIGRATING));
    if (is_by_client)
        clear_flags_if_empty(exec, effect->dir);
    return 0;
}

/* Copies the name, because the sinks read it after the dentry is freed. */
int exec_remove_name(struct exec *exec, const struct dentry *name, enum effect_kind kind, uint32_t flags)
{
    char copy[NAME_BYTES_MAX];
    struct effect effect;
    exec_effect_init(&effect, exec, kind);
    effect.flags = flags;
    effect.dir = name->dir->id;
    effect.cached_dentry = (struct dentry *)name;
    effect.name = bytes_make(memcpy(copy, name->name, name->name_len), name->name_len);
    return exec_remove(exec, &effect);
}

void store_release_unused(struct store *store)
{
    struct inuse_batch *batch;
    if (!store->coherence || !coherence_has_inuse_batch(store->coherence) || !store_may_log(store))
        return;
    struct exec exec = exec_begin_internal(store);
    while ((batch = coherence_next_inuse_batch(store->coherence))) {
        size_t count = inuse_batch_count(batch);
        bool can_log = store_has_log_space(store, count * RELEASE_RECORD_BYTES);
        for (size_t i = 0; i < count; i++) {
            uint64_t id;
            memcpy(&id, batch->ids.data + i * sizeof id, sizeof id);
            radix_remove(&store->queried_inodes, &store->eviction.mem, id);
            if (count_down(&exec, &store->holder_counts, id) && can_log)
                exec_release(&exec, id);
        }
        inuse_batch_free(batch);
    }
    exec_end(&exec);
}

/* Beyond the allowance, writes wait, so a lost mount would stop the cache for a lease duration. Healthy mounts have
 * replied to an overdue query, and hold their open files themselves. */
void store_release_overdue(struct store *store)
{
    if (!store->coherence || store->evict.policy == EVICT_NONE)
        return;
    struct inuse_queries *queries = &store->coherence->inuse_queries;
    uint64_t goal_bytes = store_unlinked_allowance(store) / 4 * 3; /* leaves room for the next victims */
    if (queries->bytes <= goal_bytes)
        return;
    inuse_queries_abort_overdue(queries, clock_mono_ms(store->options.clock), goal_bytes);
    store_release_unused(store);
}

/* A partial keep has no query number, so its message id is recorded. Returns whether that id was recorded already.
 * An existing hold does not prove a resend: it may belong to a removal whose reply the mount will respond to with a
 * release. */
static bool record_partial_keep(struct exec *exec)
{
    struct session *session = exec->session;
    if (!exec_can_replay(session) ||
        session_reserve_reply(&exec->store->state.sessions, session->resumable, session->message) < 0)
        return false;
    struct cached_reply *slot = session_reply_slot(session->resumable, session->message);
    bool is_resent = slot->keep_message == session->message;
    slot->keep_message = session->message;
    return is_resent;
}

/* A mount's reply to an in-use query, listing the inodes that it still uses. Only an existing, unlinked inode can be
 * held. A request that is resent after a reconnect adds no second hold, which the mount would never release. */
int exec_KEEP(struct exec *exec)
{
    struct coherence *coherence = exec->store->coherence;
    const struct kv_request *request = exec->request;
    struct session *session = exec->session;
    if (!coherence || !session->lease_client.inuse.joined)
        return kv_reply_fail(exec->reply, -EINVAL,
                             "keep: only a resumable session with leases receives in-use queries; see hello");

    /* Only the last part of a reply has the query's number. The earlier parts have 0. */
    bool is_resent =
        request->ticket ? request->ticket <= session->lease_client.inuse.last_replied : record_partial_keep(exec);
    for (size_t i = 0; i < request->inode_count; i++) {
        liveness_report(LIVENESS_ITEM_BYTES);
        const struct kv_ref *ref = &request->inodes[i];
        if (is_resent && radix_find(&session->held, ref->id))
            continue;

        const struct inode *inode = ref->kind == KV_REF_ID ? tree_find(exec->tree, ref->id) : NULL;
        bool may_hold = holds_of(inode) && inode_nlink(inode) == 0 && exec_is_visible(exec, inode);
        int rc = may_hold ? exec_reclaim_hold(exec, session, inode) : 0;
        if (rc < 0)
            return rc;
    }

    /* The reply is recorded last, because the store may then drop its own holds. */
    if (inuse_queries_record_reply(&coherence->inuse_queries, &session->lease_client.inuse, request->ticket) < 0)
        return kv_reply_fail(exec->reply, -EINVAL, "keep: there is no in-use query with number %llu",
                             (unsigned long long)request->ticket);
    return 0;
}

int exec_RELEASE(struct exec *exec)
{
    struct radix *held = &exec->session->held;
    for (size_t i = 0; i < exec->request->inode_count; i++) {
        liveness_report(LIVENESS_ITEM_BYTES);
        const struct kv_ref *ref = &exec->request->inodes[i];
        if (ref->kind == KV_REF_ID)
            end_reservation(exec, exec->session, ref->id);
        if (ref->kind != KV_REF_ID || !radix_find(held, ref->id))
            continue; /* a resent request has nothing left to release */
        if (count_down(exec, held, ref->id))
            radix_remove(&exec->session->unconfirmed, &exec->tree->mem, ref->id);
        exec_drop_hold(exec, ref->id);
    }
    return 0;
}

/* --- ending sessions --- */

size_t exec_release_held(struct exec *exec, struct radix *held, size_t max)
{
    struct store *store = exec->store;
    size_t count = held->count < max ? held->count : max;
    bool can_log = count && store_has_log_space(store, count * RELEASE_RECORD_BYTES);
    for (uint64_t i = 0, id = 0; i < count && radix_next(held, id, &id); i++)
        for (uintptr_t left = (uintptr_t)radix_remove(held, &exec->tree->mem, id); left > 0; left--)
            if (count_down(exec, &store->holder_counts, id) && can_log)
                exec_release(exec, id);
    return count;
}

void exec_release_session(struct exec *exec, struct session *session)
{
    exec_release_held(exec, &session->held, SIZE_MAX);
    release_reserved(exec, session);
    radix_close(&session->unconfirmed, &exec->tree->mem);
}
