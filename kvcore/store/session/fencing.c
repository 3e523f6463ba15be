#include "kvcore/store/session/fencing.h"

#include "kvcore/base/error.h"
#include "kvcore/store/session/cleanup.h"
#include "kvcore/store/session/name_lock.h"
#include "kvcore/store/state/effective_perm.h"

/* --- requests under a lock --- */

static int fail_as_lost(struct exec *exec)
{
    return kv_reply_fail(exec->reply, KV_LOCKLOST, "%s: %s", kv_op_info(exec->request->op)->name,
                         error_text(KV_LOCKLOST));
}

static const struct kv_ref *locked_ref(const struct kv_request *request)
{
    return request->op == KV_OP_COPY ? &request->target : &request->inode;
}

static int check_id(struct exec *exec, uint64_t id)
{
    return locks_is_held_by(&exec->store->locks, id, &exec->session->locker) ? 0 : fail_as_lost(exec);
}

bool fencing_tests_freed_inode(const struct exec *exec)
{
    const struct kv_request *request = exec->request;
    return request->options & KV_OPT_LOCKED && request->options & KV_OPT_RECLAIM && request->inode.kind == KV_REF_ID &&
           !tree_find(exec->tree, request->inode.id) &&
           locks_is_held_by(&exec->store->locks, request->inode.id, &exec->session->locker);
}

int fencing_check(struct exec *exec)
{
    struct inode *inode;
    if (fencing_tests_freed_inode(exec)) {
        exec_record_read_all(exec); /* a failover could undo an uncommitted deletion */
        return kv_reply_fail(exec->reply, -ENOENT, "lock: the locked file has been deleted");
    }
    int rc = exec_find_inode(exec, locked_ref(exec->request), &inode);
    return rc < 0 ? rc : check_id(exec, inode->id);
}

/* A key is not looked up, because the result would reveal whether it exists. */
void fencing_explain_denial(struct exec *exec)
{
    const struct kv_ref *ref = locked_ref(exec->request);
    if (ref->kind == KV_REF_ID)
        (void)check_id(exec, ref->id);
}

/* --- grants --- */

void fencing_record_grant(struct store *store, uint64_t id, const struct lock_spec *spec)
{
    const struct lock_spec *expired, whole = {.locker = spec->locker, .last = UINT64_MAX, .kind = LOCK_POSIX};
    if (spec->kind != LOCK_FLOCK)
        released_turns_remove(&store->fencing.released_turns, id);
    /* Where hosts take turns, the pages of an earlier holder are outdated whatever it has locked. */
    if (store->fencing.expired_locks.held && locks_takes_turns(&store->locks, id, spec))
        spec = &whole;
    while ((expired = locks_test(&store->fencing.expired_locks, id, spec)))
        locks_drop_on_inode(&store->fencing.expired_locks, id, expired->locker);
}

int fencing_acquire(struct store *store, uint64_t id, const struct lock_spec *spec, struct lock_wait *wait)
{
    int rc = locks_acquire(&store->locks, id, spec, wait);
    if (rc == 0)
        fencing_record_grant(store, id, spec);
    return rc;
}

void fencing_delay_grant(const struct store *store, struct durability_wait *wait)
{
    enum durability level = store->options.durability;
    if (store_reads_wait(store, level) && wait->index < store->fencing.revoked_index)
        *wait = store_wait_least(store, (struct durability_wait){store->fencing.revoked_index, level, true});
}

/* --- reclaims --- */

/* A session loses all its locks on a file or none, so one failure also rejects its later reclaims on that file. */
static int reclaim_in_grace_period(struct exec *exec, uint64_t id, const struct lock_spec *spec)
{
    struct store *store = exec->store;
    struct resumable_session *resumable = exec->session->resumable;
    bool is_rejected = resumable->rejects_reclaims || radix_find(&resumable->failed_reclaims, id);
    int rc = is_rejected ? -EAGAIN : fencing_acquire(store, id, spec, NULL);
    if (rc == 0)
        return 0;
    locks_drop_on_inode(&store->locks, id, &exec->session->locker);
    if (radix_set(&resumable->failed_reclaims, &store->state.sessions.mem, id, resumable) < 0)
        resumable->rejects_reclaims = true;
    return rc == -EAGAIN ? fail_as_lost(exec) : rc;
}

int fencing_reclaim(struct exec *exec, uint64_t id, const struct lock_spec *spec)
{
    struct store *store = exec->store;
    struct session *session = exec->session;
    if (session->resumable && session->resumable->awaiting_reclaim && !session->resumable->locks_unchecked)
        return reclaim_in_grace_period(exec, id, spec);
    if (locks_is_held_by(&store->fencing.expired_locks, id, &session->expired_locker)) {
        locks_move(&store->fencing.expired_locks, id, &session->expired_locker, &store->locks, &session->locker,
                   SIZE_MAX);
        if (session->non_admin)
            fencing_revoke_unauthorized(store, id);
    }
    return locks_has_own(&store->locks, id, spec) ? 0 : fail_as_lost(exec);
}

int fencing_clear_unchecked(struct exec *exec)
{
    struct resumable_session *resumable = exec->session->resumable;
    if (exec->request->inode_count)
        return kv_reply_fail(exec->reply, -EINVAL, "claim: the option checked takes no ids");
    /* In the grace period a reclaim that follows would be trusted. */
    if (!resumable || !resumable->locks_unchecked || resumable->must_reconnect || resumable->awaiting_reclaim)
        return 0;
    sessions_before_change(&exec->store->state.sessions, resumable);
    resumable->locks_unchecked = false;
    store_log_session(exec->store, resumable);
    return 0;
}

/* --- losses --- */

static void set_expiring(struct store *store, struct session *session, bool is_expiring)
{
    if (is_expiring && !session->is_expiring)
        LIST_INSERT_HEAD(&store->fencing.expiring_sessions, session, expiring);
    else if (!is_expiring && session->is_expiring)
        LIST_REMOVE(session, expiring);
    session->is_expiring = is_expiring;
    if (!is_expiring)
        session->expiring_inode = 0;
}

/* A session can reclaim all its locks on a file or none. So if a slice ends within a file, and either part of those
 * locks is lost before the next slice, the other part is dropped too. */
void fencing_expire_locks(struct store *store, struct session *session, size_t max)
{
    struct locker *held = &session->locker, *expired = &session->expired_locker;
    if (session->expiring_inode && !locks_is_held_by(&store->locks, session->expiring_inode, held))
        locks_drop_on_inode(&store->fencing.expired_locks, session->expiring_inode, expired);
    while (held->count && max > 0) {
        uint64_t id = locker_any_inode(held);
        if (id == session->expiring_inode && !locks_is_held_by(&store->fencing.expired_locks, id, expired))
            max -= locks_drop_some_on_inode(&store->locks, id, held, max);
        else
            max -= locks_move(&store->locks, id, held, &store->fencing.expired_locks, expired, max);
        session->expiring_inode = locks_is_held_by(&store->locks, id, held) ? id : 0;
    }
    set_expiring(store, session, held->count);
}

void fencing_end_locks(struct store *store, struct session *session)
{
    set_expiring(store, session, false);
    locks_abandon(&store->locks, &session->locker, cleanup_limit(store));
    fencing_end_expired_locks(store, session);
}

void fencing_end_expired_locks(struct store *store, struct session *session)
{
    locks_abandon(&store->fencing.expired_locks, &session->expired_locker, cleanup_limit(store));
    cleanup_schedule(store);
}

void fencing_record_revocation(struct store *store, struct session *session)
{
    struct resumable_session *resumable = session->resumable;
    if (!resumable)
        return;
    resumable->must_reconnect = resumable->lease_ms != 0;
    if (resumable->locks_unchecked)
        return;
    sessions_before_change(&store->state.sessions, resumable);
    resumable->locks_unchecked = resumable->revocation_unlogged = store->fencing.has_unlogged_revocations = true;
}

bool fencing_may_lock(const struct store *store, const struct session *session, uint64_t id, bool shared)
{
    enum permission perm = shared ? PERM_READ : PERM_WRITE;
    const struct inode *inode = tree_find(store->state.tree, id);
    return !inode || effective_perm_of_inode(session->non_admin, inode, perm) >= perm;
}

struct held_lock {
    uint64_t id;
    struct lock_spec spec;
};

struct unauthorized_locks {
    const struct store *store;
    struct buf locks; /* array of struct held_lock */
    int rc;
};

static bool on_held(void *user, uint64_t id, const struct lock_spec *spec, bool waits)
{
    struct unauthorized_locks *found = user;
    const struct held_lock lock = {id, *spec};
    if (name_lock_matches(id)) /* its key is not stored */
        return true;
    if (!waits && fencing_holder_of(spec)->non_admin &&
        !fencing_may_lock(found->store, fencing_holder_of(spec), id, spec->shared))
        found->rc = buf_append(&found->locks, &lock, sizeof lock);
    return found->rc == 0;
}

/* If memory for the list runs out, the remaining locks stay until their holders release them. */
void fencing_revoke_unauthorized(struct store *store, uint64_t only)
{
    struct unauthorized_locks found = {.store = store};
    struct held_lock lock;
    if (store->locks.held)
        locks_each(&store->locks, only, on_held, &found);
    for (size_t at = 0; at < found.locks.len; at += sizeof lock) {
        memcpy(&lock, found.locks.data + at, sizeof lock);
        struct session *holder = fencing_holder_of(&lock.spec);
        if (holder->resumable && holder->resumable->lease_ms) /* a mount loses all its locks on a file, or none */
            locks_drop_on_inode(&store->locks, lock.id, &holder->locker);
        else
            (void)locks_release(&store->locks, lock.id, &lock.spec); /* releases a whole lock, so no split can fail */
        fencing_record_revocation(store, holder);
    }
    buf_close(&found.locks);
}

void fencing_log_revocations(struct store *store)
{
    struct session *session;
    if (!store->fencing.has_unlogged_revocations)
        return;
    store->fencing.has_unlogged_revocations = false;
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        if (!session->resumable || !session->resumable->revocation_unlogged)
            continue;
        session->resumable->revocation_unlogged = false;
        store_log_session(store, session->resumable);
        store->fencing.revoked_index = store->state.index;
    }
}

struct session *fencing_next_to_disconnect(struct store *store)
{
    struct resumable_session *resumable;
    TAILQ_FOREACH(resumable, &store->state.sessions.connected, list) {
        if (!resumable->must_reconnect)
            continue;
        resumable->must_reconnect = false;
        return &resumable->session;
    }
    return NULL;
}
