/* How a restart and a role change affect the sessions:
 *
 *   store_adopt            loads sessions from log and snapshots ─┐   replica: no session is connected, and none ends
 *   store_become_replica   keeps only their logged state ─────────┴─>    │
 *                                                                        └─ store_become_primary ─> grace period
 *
 * Both paths lead to the same state, so a demoted store behaves like one that was restarted.
 */
#include "kvcore/store/session/role_change.h"

#include "kvcore/os/random.h"
#include "kvcore/store/session/cleanup.h"
#include "kvcore/store/session/close_watchers.h"
#include "kvcore/store/session/fencing.h"

/* --- starting the grace period --- */

/* Assigns new ids to the sessions that started while the store was loading or a replica. Sessions of the previous run
 * may have the same ids, and the log identifies them by those. */
static void renumber(struct store *store, struct session_list *early)
{
    struct session *session;
    TAILQ_FOREACH(session, early, all)
        session->id = ++store->next_session;
}

/* Registers a session from the log as a disconnected one, and makes writes wait for the leases that it may have. */
static void await_reclaim(struct store *store, struct resumable_session *resumable)
{
    struct session *session = &resumable->session;

    /* The earlier primary may have granted longer leases than this node does. A shorter cache lease ends the wait
     * sooner, because the client obeys it at every node. */
    int64_t lease_ms = resumable->lease_ms > store_lease_ms(store) ? resumable->lease_ms : store_lease_ms(store);
    if (resumable->cache_lease_ms && resumable->cache_lease_ms < lease_ms)
        lease_ms = resumable->cache_lease_ms;

    session->resumable = resumable;
    session->authenticated = true;
    session->started_ms = session->last_recv_ms = clock_mono_ms(store->options.clock);
    TAILQ_INSERT_TAIL(&store->all_sessions, session, all);
    store->session_count++;

    /* The inherited scopes are committed with the first record of this node's epoch. */
    resumable->scope_index = resumable->lease_scope.bounded || resumable->lock_scope.bounded ? store->state.index : 0;

    /* The log identifies sessions by id, so a new session must not get this one. */
    store->next_session = session->id > store->next_session ? session->id : store->next_session;

    if (resumable->watches_closes)
        close_watchers_inherit(store, session);

    if (!resumable->awaiting_reclaim || !resumable->lease_ms)
        return; /* the session has expired or had no leases, so its client caches nothing */

    open_inodes_await(store, session);
    /* If memory runs out here, writes do not wait for the client's kernel. */
    if (store->coherence)
        (void)coherence_await_reclaim(store->coherence, &session->lease_client, &resumable->lease_scope, lease_ms);
}

/* In a cluster only the id distinguishes a session from a discarded one with the same key, and no log or snapshot keeps
 * the ids of discarded sessions. A random step makes it improbable that one of them is assigned again. It is small
 * enough that ids stay exact as JSON numbers through 100,000 failovers. */
static void skip_earlier_ids(struct store *store)
{
    enum { STEP_BITS = 36 };
    uint64_t step = 0;
    if (store->state.ownership.map)
        random_fill(&step, sizeof step);
    store->next_session += step >> (64 - STEP_BITS);
}

/* A node cannot tell that its disk was restored from an image, but a client with a later write can. */
static void record_start_version(struct store *store)
{
    if (store->has_been_primary)
        return;
    store->has_been_primary = true;
    store->start_version = state_version(&store->state, store->state.index);
}

static void start_grace_period(struct store *store)
{
    struct session_list early = TAILQ_HEAD_INITIALIZER(early);
    struct resumable_session *resumable;
    uint64_t id;
    TAILQ_CONCAT(&early, &store->all_sessions, all);
    sessions_start_grace(&store->state.sessions, clock_mono_ms(store->options.clock));
    for (uint64_t from = 0; (resumable = radix_next(&store->state.sessions.by_id, from, &id)); from = id + 1)
        await_reclaim(store, resumable);
    skip_earlier_ids(store);
    record_start_version(store);
    if (sessions_any(&store->state.sessions))
        renumber(store, &early);
    TAILQ_CONCAT(&store->all_sessions, &early, all);
}

void store_restore_sessions(struct store *store, struct sessions *sessions)
{
    sessions_move(&store->state.sessions, sessions);
    sessions_invalidate_scopes(&store->state.sessions); /* a node without replicas does not maintain the scopes */
    start_grace_period(store);
}

void store_become_primary(struct store *store)
{
    role_promote(&store->role);
    locks_purge(&store->locks, SIZE_MAX); /* abandoned locks would conflict with reclaims */
    shard_runtime_reset(&store->runtime);
    start_grace_period(store);
}

/* --- dropping unlogged state --- */

void store_drop_unlogged_state(struct store *store, struct session *session)
{
    close_watchers_remove(store, session, 0);
    fencing_end_locks(store, session);
    if (store->coherence)
        coherence_end_session(store->coherence, &session->lease_client);
    radix_close(&session->held, &store->state.tree->mem);
    radix_close(&session->reserved, &store->state.tree->mem);
    radix_close(&session->unconfirmed, &store->state.tree->mem);
    hash_set_free(&session->revoked_ids);
    open_inodes_end_session(store, session);
}

void store_strip_session(struct store *store, struct resumable_session *resumable)
{
    struct session *session = &resumable->session, bare = {.id = session->id};
    store_drop_unlogged_state(store, session);
    TAILQ_REMOVE(&store->all_sessions, session, all);
    store->session_count--;
    memcpy(bare.client, session->client, sizeof bare.client);
    *session = bare;
    sessions_end_reclaim(&store->state.sessions, resumable);
    resumable->is_closing = resumable->must_reconnect = resumable->revocation_unlogged = false;
    if (!resumable->disconnected)
        sessions_disconnect(&store->state.sessions, resumable, 0);
}

void store_become_replica(struct store *store, const char *primary)
{
    struct session *session, *next;
    if (!role_demote(&store->role, primary))
        return;
    store->fencing.revoked_index = 0;
    TAILQ_FOREACH(session, &store->all_sessions, all)
        /* before any lock is released, or it would be granted to a waiting request */
        deferred_list_drop(&session->deferred);
    for (session = TAILQ_FIRST(&store->all_sessions); session; session = next) {
        next = TAILQ_NEXT(session, all);
        if (session->resumable && !session->connection)
            store_strip_session(store, session->resumable);
        else
            store_drop_unlogged_state(store, session);
    }
    if (store->coherence)
        inuse_queries_close(&store->coherence->inuse_queries);
    cleanup_drop_holds(store);
    cleanup_schedule(store);
    radix_close(&store->holder_counts, &store->state.tree->mem);
    radix_close(&store->grace_holds, &store->state.tree->mem);
    radix_close(&store->queried_inodes, &store->eviction.mem);
    radix_close(&store->reaper.detached, &store->state.tree->mem);
    store->reaper = (struct store_reaper){0};
}
