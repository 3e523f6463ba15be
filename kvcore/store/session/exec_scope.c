/* Scopes keep a mount that failed together with the primary from blocking unrelated clients.
 *
 * State: a session has two scopes (kvcore/coherence/lease_scope.h), `lease_scope` and `lock_scope`. They are in the log
 * and in snapshots, so they survive a replica's restart.
 *
 * Invariant: when a reply that grants a lease or lock is sent, the inode is in the session's scope, and the record that
 * added it is committed. Every member that can become primary without data loss therefore has that record.
 *
 *   first access below a name ──> the scope grows ──> record ──> committed ──> the reply is sent
 *   later accesses                already in scope; the reply waits only if that record is not yet committed
 *   once per lease duration       the scope is replaced by the session's remaining leases, if they differ
 *
 * A scope may shrink without waiting: a lease counts until its recall is acknowledged, and a member that lacks the
 * record merely waits for more than necessary. If a scope cannot grow, the reply carries no lease and a lock is
 * rejected. A review therefore leaves `lock_scope` unchanged unless it covers everything, so that a session can always
 * lock again where it has locked before.
 *
 * Below min-in-sync: a scope record is session-only (exec.c) and needs only the members that are in sync, so readers
 * can keep locking. But the log commits in order, so no scope can grow after a record that waits for more members. Nor
 * can it grow if the log has failed or has used up its reserve for deletes.
 *
 * Failover: a crash, a hang and a switchover look the same to the next primary (role.c). It waits one lease duration
 * for each session, according to the scopes in its log. The old primary cannot extend them, because it commits nothing
 * more. A session's scopes stay unchanged until it has reconnected and reclaimed, so they also hold through a second
 * failover.
 *
 * Unbounded scopes: a scope covers everything, and nothing is logged, where it cannot be trusted or would be too large:
 * without replicas; after an epoch that started with data loss or under an older kvfs (kvcore/engine/apply.c); and
 * beyond SCOPE_ENTRIES_MAX entries. With replicas, the next review shrinks such a scope again.
 *
 * Limits: a scope takes 8 bytes for each entry. Between two reviews an entry costs at most one record.
 */
#include "kvcore/store/session/exec_scope.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec/exec.h"

/* Returns the scope entry that covers a lease on this inode. */
static uint64_t lease_entry(const struct tree *tree, uint64_t id)
{
    const struct inode *inode = tree_find(tree, id);
    const struct dentry *dentry = inode ? inode_first_dentry(inode) : NULL;
    return id == ROOT_ID || (dentry && dentry->dir->id == ROOT_ID) ? id : lease_scope_slot_entry(id);
}

static void add_lease(struct lease_scope *scope, const struct tree *tree, uint64_t id)
{
    if (!lease_scope_has(scope, id))
        lease_scope_add(scope, lease_entry(tree, id));
}

uint64_t store_session_only_end(const struct store *store)
{
    bool adjoins = store->session_only_run.after <= store->committed && store->committed < store->session_only_run.last;
    return adjoins ? store->session_only_run.last : store->committed;
}

/* Returns whether this record cannot commit until more members are in sync. */
static bool is_stalled(const struct store *store, uint64_t index)
{
    return store->role.readonly_reason && index > store_session_only_end(store);
}

static bool can_log_scopes(struct store *store)
{
    return !is_stalled(store, store->state.index) && store_has_log_space(store, SESSION_SCOPES_BYTES_MAX);
}

/* Logs that the session's scopes have grown by these entries, or were replaced by them. Returns the record's index. */
static uint64_t log_scopes(struct store *store, const struct resumable_session *resumable,
                           const struct lease_scope *lease_scope, const struct lease_scope *lock_scope, bool replaces)
{
    char event[SESSION_SCOPES_BYTES_MAX];
    struct exec exec = exec_begin_internal(store);
    store->session_entry = (struct session_entry){
        .session = resumable->session.id, .result = session_scopes_encode(event, lease_scope, lock_scope, replaces)};
    exec.changed = true;
    exec_end(&exec);
    return exec.index;
}

/* Extends one of the session's scopes. Returns false, changing nothing, if that cannot be logged now. There is no check
 * of store->is_replicated: without replicas `hello` resets the scopes to everything, so they never need to grow. A
 * session that started with replicas still logs, which is harmless. */
static bool grow_scope(struct store *store, struct resumable_session *resumable, struct lease_scope *scope,
                       const struct lease_scope *more)
{
    const struct lease_scope nothing = LEASE_SCOPE_EMPTY;
    if (!can_log_scopes(store))
        return false;
    sessions_before_change(&store->state.sessions, resumable);
    lease_scope_add_all(scope, more);
    const struct lease_scope *logged = scope->bounded ? more : scope;
    bool is_lease_scope = scope == &resumable->lease_scope;
    resumable->scope_index =
        log_scopes(store, resumable, is_lease_scope ? logged : &nothing, is_lease_scope ? &nothing : logged, false);
    return true;
}

static void await_scopes(const struct store *store, const struct resumable_session *resumable,
                         struct durability_wait *wait)
{
    if (wait->index < resumable->scope_index)
        wait->index = resumable->scope_index;
    *wait = store_wait_least(store, *wait);
}

void store_scope_add_leases(struct store *store, struct resumable_session *resumable, const struct kv_request *request,
                            struct kv_reply *reply, struct durability_wait *wait)
{
    const struct grants *grants = &store->coherence->grants;
    if (!resumable->lease_scope.bounded && !resumable->scope_index)
        return; /* the scope covers everything, and there is no record to wait for */

    /* If some of the new leases are unknown, only an unbounded scope is sure to cover them. */
    struct lease_scope more = grants->incomplete ? (struct lease_scope){0} : LEASE_SCOPE_EMPTY;
    for (size_t at = 0; at < grants->out_of_scope.len; at += sizeof(uint64_t)) {
        uint64_t id;
        memcpy(&id, grants->out_of_scope.data + at, sizeof id);
        add_lease(&more, store->state.tree, id);
    }

    bool has_nothing_new = more.bounded && more.count == 0;
    bool is_in_scope = has_nothing_new || grow_scope(store, resumable, &resumable->lease_scope, &more);
    lease_scope_close(&more);

    /* The record of an earlier request may be uncommitted too, so the reply waits even if the scope has not grown. */
    if (is_in_scope && !is_stalled(store, resumable->scope_index)) {
        await_scopes(store, resumable, wait);
        return;
    }

    /* The next primary might not know of these leases, so the client must not use them. Its kernel caches the result
     * of its own rename regardless of the reply. */
    coherence_hide_leases(reply);
    if (request->op == KV_OP_RENAME && !reply->error)
        coherence_recall_renamed(store->coherence, &resumable->session.lease_client, request);
}

int exec_scope_add_lock(struct exec *exec, uint64_t id, struct durability_wait *wait)
{
    struct store *store = exec->store;
    struct resumable_session *resumable = exec->session->resumable;
    uint64_t entry = lease_scope_slot_entry(id);
    const struct lease_scope more = {.entries = &entry, .count = 1, .bounded = true};
    if (!resumable)
        return 0;
    if (!lease_scope_has(&resumable->lock_scope, id) && !grow_scope(store, resumable, &resumable->lock_scope, &more))
        return kv_reply_fail(exec->reply, -ENOLCK, "lock: cannot notify the replicas of the lock: %s",
                             store->role.readonly_reason ? store->role.readonly_reason
                                                         : "the log accepts no records; see `kv info persistence`");
    if (resumable->scope_index)
        await_scopes(store, resumable, wait);
    return 0;
}

/* --- reviews --- */

struct scope_review {
    const struct tree *tree;
    struct lease_scope lease_scope, lock_scope;
};

static void on_leased(void *user, uint64_t id)
{
    struct scope_review *review = user;
    add_lease(&review->lease_scope, review->tree, id);
}

static void on_locked(void *user, uint64_t id)
{
    lease_scope_add(&((struct scope_review *)user)->lock_scope, lease_scope_slot_entry(id));
}

static void swap(struct lease_scope *a, struct lease_scope *b)
{
    struct lease_scope kept = *a;
    *a = *b;
    *b = kept;
}

/* Replaces the session's scopes by its current leases and locks. Returns the number of leases and locks examined. */
static size_t review_scopes(struct store *store, struct resumable_session *resumable)
{
    const struct session *session = &resumable->session;
    struct scope_review review = {store->state.tree, LEASE_SCOPE_EMPTY, LEASE_SCOPE_EMPTY};
    size_t leases = session->lease_client.joined ? session->lease_client.holder.count : 0;
    size_t locks = session->locker.count;

    /* Too many leases would take too long to examine, and the old scope still covers all that the client uses. */
    if (leases > SCOPE_REVIEW_MAX)
        lease_scope_add_all(&review.lease_scope, &resumable->lease_scope);
    else if (session->lease_client.joined)
        leases_each_inode(&store->coherence->leases, &session->lease_client.holder, on_leased, &review);

    /* A bounded lock scope is kept, so that the session can lock there again when no scope can grow. Requests that
     * wait for the grace period are not in the lock table yet. */
    if (resumable->lock_scope.bounded || locks > SCOPE_REVIEW_MAX || !TAILQ_EMPTY(&store->grace_lock_requests))
        lease_scope_add_all(&review.lock_scope, &resumable->lock_scope);
    else
        locker_each_inode(&session->locker, on_locked, &review);

    bool differs = !lease_scope_equal(&review.lease_scope, &resumable->lease_scope) ||
                   !lease_scope_equal(&review.lock_scope, &resumable->lock_scope);
    if (differs && can_log_scopes(store)) {
        sessions_before_change(&store->state.sessions, resumable);
        swap(&review.lease_scope, &resumable->lease_scope);
        swap(&review.lock_scope, &resumable->lock_scope);
        /* A lease that was removed from its reply may add a new entry here, on which later replies rely. */
        resumable->scope_index = log_scopes(store, resumable, &resumable->lease_scope, &resumable->lock_scope, true);
    }

    lease_scope_close(&review.lease_scope);
    lease_scope_close(&review.lock_scope);
    return (leases > SCOPE_REVIEW_MAX ? 0 : leases) + (locks > SCOPE_REVIEW_MAX ? 0 : locks);
}

void store_review_scopes(struct store *store)
{
    struct resumable_session *resumable;
    size_t seen = 0;
    if (!store->is_replicated || store->role.is_replica || !store_may_log(store))
        return;
    int64_t now_ms = clock_mono_ms(store->options.clock);
    TAILQ_FOREACH(resumable, &store->state.sessions.connected, list) {
        if (resumable->awaiting_reclaim || resumable->expired || now_ms < resumable->review_ms)
            continue;
        resumable->review_ms = now_ms + store_lease_ms(store);
        seen += review_scopes(store, resumable);
        if (seen >= SCOPE_REVIEW_MAX)
            return;
    }
}
