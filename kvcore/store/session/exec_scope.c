/* Tells the replicas where each lasting session may have leases and locks. So a new primary holds back only the changes
 * and locks that concern a session which is not back yet, and a mount that died with the primary stops nobody else.
 *
 * STATE. A session has two covers (kvcore/coherence/lease_scope.h): `cached` and `locked`. They are in the log and in
 * snapshots, so a replica that has restarted knows them too.
 *
 * INVARIANT. When an answer that grants a lease or a lock leaves, the node is in the session's cover, and the record
 * that put it there is committed. So every member that may become the primary without a loss has that record.
 *
 *   first look below a name ──> the cover grows ──> record ──> committed ──> the answer leaves
 *   later looks                 the cover has it; the answer waits only if that record is not committed yet
 *   once a term                 the cover is replaced by the leases that the session still has, if those differ
 *
 * A cover may shrink without a wait: a lease counts until its recall is acknowledged, and a member that lacks the
 * record only waits for more. If the cover cannot grow, the answer is not leased, and a lock is refused. So a review
 * leaves `locked` as it is, unless it covers everything: a session can always lock again where it has locked before.
 *
 * FEWER MEMBERS IN SYNC THAN min-in-sync. A cover record is minor (exec.c): it needs only those that are, so readers go
 * on locking. But the log is committed in order: behind a record that waits for more members no cover can grow, nor
 * when the log is broken, or has used up its reserve for deletes.
 *
 * THE PRIMARY FAILS, STANDS STILL OR HANDS OVER. All three are the same to the next one (role.c): it expects each
 * session for a term, by the covers in its log. The old primary cannot add to them, since it commits nothing more. A
 * session's covers stay as they are until it is back and has claimed, so they hold through a second failover too.
 *
 * EVERYTHING is covered, and nothing is recorded, where covers cannot be trusted or would be too large: without
 * replicas; after an epoch that began with a loss, or under an older kvfs (kvcore/engine/apply.c); beyond
 * COVER_AREAS_MAX. In a shard the next review makes such a cover small again.
 *
 * BOUNDS. A cover takes 8 bytes for each area. Between two reviews an area costs at most one record.
 */
#include "kvcore/store/session/exec_scope.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec/exec.h"

/* The area by which a lease of this node is covered. */
static uint64_t lease_area(const struct tree *tree, uint64_t id)
{
    const struct inode *inode = tree_find(tree, id);
    const struct dentry *dentry = inode ? inode_first_dentry(inode) : NULL;
    return id == ROOT_ID || (dentry && dentry->dir->id == ROOT_ID) ? id : lease_scope_slot_entry(id);
}

static void add_lease(struct lease_scope *cover, const struct tree *tree, uint64_t id)
{
    if (!lease_scope_has(cover, id))
        lease_scope_add(cover, lease_area(tree, id));
}

uint64_t store_minor_end(const struct store *store)
{
    bool adjoins = store->session_only_run.after <= store->committed && store->committed < store->session_only_run.last;
    return adjoins ? store->session_only_run.last : store->committed;
}

/* Would an answer that waits for this record wait until more members are in sync? */
static bool is_stalled(const struct store *store, uint64_t index)
{
    return store->readonly_reason && index > store_minor_end(store);
}

static bool may_record(struct store *store)
{
    return !is_stalled(store, store->state.index) && store_has_log_space(store, SESSION_SCOPES_BYTES_MAX);
}

/* Records that the session's covers have grown by these, or were replaced by them. */
static uint64_t record(struct store *store, const struct resumable_session *resumable, const struct lease_scope *cached,
                       const struct lease_scope *locked, bool replaces)
{
    char event[SESSION_SCOPES_BYTES_MAX];
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_set_time(&exec);
    store->session_entry = (struct session_entry){.session = resumable->session.id,
                                                  .result = session_scopes_encode(event, cached, locked, replaces)};
    exec.changed = true;
    exec_end(&exec);
    return exec.index;
}

/* Adds to one of the session's covers. False: that cannot be recorded now, and nothing has changed.
 * It does not ask for store->shared: without replicas hello has reset the covers to everything, so they lack nothing.
 * A session from a time with replicas still records, which does no harm. */
static bool grow(struct store *store, struct resumable_session *resumable, struct lease_scope *cover,
                 const struct lease_scope *more)
{
    const struct lease_scope nothing = LEASE_SCOPE_EMPTY;
    if (!may_record(store))
        return false;
    sessions_before_change(&store->state.sessions, resumable);
    lease_scope_add_all(cover, more);
    const struct lease_scope *told = cover->bounded ? more : cover;
    bool is_cached = cover == &resumable->lease_scope;
    resumable->scope_index = record(store, resumable, is_cached ? told : &nothing, is_cached ? &nothing : told, false);
    return true;
}

static void await_covers(const struct store *store, const struct resumable_session *resumable, struct store_wait *wait)
{
    if (wait->index < resumable->scope_index)
        wait->index = resumable->scope_index;
    *wait = store_wait_least(store, *wait);
}

void store_cover_leases(struct store *store, struct resumable_session *resumable, const struct kv_request *request,
                        struct kv_reply *reply, struct store_wait *wait)
{
    const struct grants *grants = &store->coherence->grants;
    if (!resumable->lease_scope.bounded && !resumable->scope_index)
        return;
    struct lease_scope more = grants->incomplete ? (struct lease_scope){0} : LEASE_SCOPE_EMPTY;
    for (size_t at = 0; at < grants->out_of_scope.len; at += sizeof(uint64_t)) {
        uint64_t id;
        memcpy(&id, grants->out_of_scope.data + at, sizeof id);
        add_lease(&more, store->state.tree, id);
    }
    bool is_covered = (more.bounded && more.count == 0) || grow(store, resumable, &resumable->lease_scope, &more);
    lease_scope_close(&more);
    if (is_covered && !is_stalled(store, resumable->scope_index)) {
        await_covers(store, resumable, wait);
        return;
    }
    coherence_hide_leases(reply);
    if (request->op == KV_OP_RENAME && !reply->error)
        coherence_recall_renamed(store->coherence, &resumable->session.lease_client, request);
}

int exec_cover_lock(struct exec *exec, uint64_t id, struct store_wait *wait)
{
    struct store *store = exec->store;
    struct resumable_session *resumable = exec->session->resumable;
    uint64_t area = lease_scope_slot_entry(id);
    const struct lease_scope more = {.entries = &area, .count = 1, .bounded = true};
    if (!resumable)
        return 0;
    if (!lease_scope_has(&resumable->lock_scope, id) && !grow(store, resumable, &resumable->lock_scope, &more))
        return kv_reply_fail(exec->reply, -ENOLCK, "lock: the replicas cannot be told of it: %s",
                             store->readonly_reason ? store->readonly_reason
                                                    : "the log takes no record; see `kv info persistence`");
    if (resumable->scope_index)
        await_covers(store, resumable, wait);
    return 0;
}

/* --- reviews --- */

struct review {
    const struct tree *tree;
    struct lease_scope cached, locked;
};

static void on_leased(void *user, uint64_t id)
{
    struct review *review = user;
    add_lease(&review->cached, review->tree, id);
}

static void on_locked(void *user, uint64_t id)
{
    lease_scope_add(&((struct review *)user)->locked, lease_scope_slot_entry(id));
}

static void swap(struct lease_scope *a, struct lease_scope *b)
{
    struct lease_scope kept = *a;
    *a = *b;
    *b = kept;
}

/* Replaces the session's covers by what it has now. Returns how many leases and locks it has looked at. */
static size_t review_covers(struct store *store, struct resumable_session *resumable)
{
    const struct session *session = &resumable->session;
    struct review review = {store->state.tree, LEASE_SCOPE_EMPTY, LEASE_SCOPE_EMPTY};
    size_t leases = session->lease_client.joined ? session->lease_client.holder.count : 0,
           locks = session->locker.count;
    if (leases > COVER_REVIEW_MAX)
        lease_scope_add_all(&review.cached, &resumable->lease_scope);
    else if (session->lease_client.joined)
        leases_each_inode(&store->coherence->leases, &session->lease_client.holder, on_leased, &review);
    /* Early locks are not in the table of locks yet. */
    if (resumable->lock_scope.bounded || locks > COVER_REVIEW_MAX || !TAILQ_EMPTY(&store->grace_lock_requests))
        lease_scope_add_all(&review.locked, &resumable->lock_scope);
    else
        locker_each_inode(&session->locker, on_locked, &review);
    bool differs = !lease_scope_equal(&review.cached, &resumable->lease_scope) ||
                   !lease_scope_equal(&review.locked, &resumable->lock_scope);
    if (differs && may_record(store)) {
        sessions_before_change(&store->state.sessions, resumable);
        swap(&review.cached, &resumable->lease_scope);
        swap(&review.locked, &resumable->lock_scope);
        /* A lease that was hidden may bring a new area, which later answers rely on. */
        resumable->scope_index = record(store, resumable, &resumable->lease_scope, &resumable->lock_scope, true);
    }
    lease_scope_close(&review.cached);
    lease_scope_close(&review.locked);
    return (leases > COVER_REVIEW_MAX ? 0 : leases) + (locks > COVER_REVIEW_MAX ? 0 : locks);
}

void store_review_covers(struct store *store)
{
    struct resumable_session *resumable;
    size_t seen = 0;
    if (!store->is_replicated || store->is_replica || !store_may_log(store))
        return;
    int64_t now_ms = clock_mono_ms(store->options.clock);
    TAILQ_FOREACH(resumable, &store->state.sessions.connected, list) {
        if (resumable->awaiting_reclaim || resumable->expired || now_ms < resumable->review_ms)
            continue;
        resumable->review_ms = now_ms + store_lease_ms(store);
        seen += review_covers(store, resumable);
        if (seen >= COVER_REVIEW_MAX)
            return;
    }
}
