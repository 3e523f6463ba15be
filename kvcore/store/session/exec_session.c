/* Sessions: how they begin, are resumed, lose what they held, and end (sessions.h has the picture). Also the handlers
 * of hello and bye. */
#include "kvcore/store/session/exec_session.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/os/host_id.h"
#include "kvcore/os/random.h"
#include "kvcore/store/session/cleanup.h"
#include "kvcore/store/session/elsewhere.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/session/fencing.h"
#include "kvcore/store/session/logins.h"
#include "kvcore/store/session/role.h"

/* --- how sessions end --- */

void store_session_begin(struct store *store, struct session *session)
{
    *session = (struct session){.id = ++store->next_session};
    session->authenticated = !store->options.needs_login;
    session->begun_ms = session->heard_ms = clock_mono_ms(store->options.clock);
    TAILQ_INSERT_TAIL(&store->all_sessions, session, all);
    store->session_count++;
}

/* Adds the session's event to the record of the running request. If the log has no room for that, a restarted store
 * knows nothing of the session, or still knows one that has ended. */
static void tell(struct exec *exec, enum session_event event, const struct lasting *lasting)
{
    struct store *store = exec->store;
    if (!store->backing || store->follows || !store_may_shrink(store, 0))
        return;
    store->note = (struct store_note){.session = lasting->session.id, .event = event, .lasting = lasting};
    exec->changed = true;
}

void store_log_session(struct store *store, const struct lasting *lasting)
{
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    tell(&exec, SESSION_BEGINS, lasting);
    exec_end(&exec);
}

/* Without the primary's lease, keeps the unlinked inodes of a session that ends, since releasing them is a record.
 * Also if they are too many to release at once. */
static void postpone_release(struct store *store, struct session *session)
{
    if (session->held.count && (session->held.count > cleanup_limit(store) || !store_may_log(store)) &&
        buf_append(&store->ended_holds, &session->held, sizeof session->held) == 0)
        session->held = (struct radix){0};
}

/* Moves the last of store->ended_holds to *ret_held. False: there is none. */
static bool pop_ended_holds(struct store *store, struct radix *ret_held)
{
    if (store->ended_holds.len == 0) {
        buf_close(&store->ended_holds);
        return false;
    }
    store->ended_holds.len -= sizeof *ret_held;
    memcpy(ret_held, store->ended_holds.data + store->ended_holds.len, sizeof *ret_held);
    return true;
}

void store_drop_ended_holds(struct store *store)
{
    for (struct radix held; pop_ended_holds(store, &held);)
        radix_close(&held, &store->state.tree->mem);
}

static void drop_deferred(struct store *store, struct session *session)
{
    locks_withdraw_all(&store->locks, &session->locker);
    deferred_list_drop(&session->deferred);
}

/* Takes everything that the session holds. */
static void let_go(struct store *store, struct session *session, enum session_event event)
{
    bool had_locks = session->locker.count || (session->lasting && session->lasting->expected);
    drop_deferred(store, session);
    eviction_end_reservation(&store->eviction, session->id);
    if (event == SESSION_LAPSES && session->lasting)
        fencing_expire_locks(store, session, cleanup_limit(store));
    else
        fencing_end_locks(store, session);
    hash_set_free(&session->lost);
    open_inodes_end_session(store, session);
    if (store->coherence)
        coherence_end_session(store->coherence, &session->member);
    struct exec exec = exec_begin(store, session, NULL, NULL);
    exec_stamp(&exec);
    if (session->lasting)
        tell(&exec, event, session->lasting);
    postpone_release(store, session);
    exec_release_session(&exec, session);
    exec_end(&exec);
    if (had_locks && exec.changed)
        store->revoked_index = exec.index;
    cleanup_schedule(store);
}

void store_session_end(struct store *store, struct session *session)
{
    let_go(store, session, SESSION_ENDS);
    CHECK(store->session_count > 0);
    TAILQ_REMOVE(&store->all_sessions, session, all);
    store->session_count--;
}

static void forget(struct store *store, struct lasting *lasting)
{
    store_session_end(store, &lasting->session);
    sessions_forget(&store->state.sessions, lasting);
}

void store_end_postponed(struct store *store)
{
    if ((!store->has_postponed_ends && !store->ended_holds.len) || store->follows || !store_may_log(store))
        return;
    struct lasting *first = store->has_postponed_ends ? TAILQ_FIRST(&store->state.sessions.away) : NULL;
    store->has_postponed_ends = false;
    for (struct lasting *lasting = first, *next; lasting; lasting = next) {
        next = TAILQ_NEXT(lasting, list);
        if (lasting->leaves)
            forget(store, lasting);
    }
    size_t left = cleanup_limit(store);
    for (struct radix held; left > 0 && pop_ended_holds(store, &held);) {
        struct exec exec = exec_begin(store, NULL, NULL, NULL);
        exec_stamp(&exec);
        left -= exec_release_held(&exec, &held, left);
        exec_end(&exec);
        if (held.count)
            CHECK(buf_append(&store->ended_holds, &held, sizeof held) == 0); /* into the room that it has just left */
    }
}

/* Forgets the session that has been away for longest, except those with leases, whose kernels may still show cached
 * data. False: there is none to forget. */
static bool forget_oldest(struct store *store)
{
    struct lasting *lasting = TAILQ_FIRST(&store->state.sessions.away);
    while (lasting && lasting->session.member.joined)
        lasting = TAILQ_NEXT(lasting, list);
    if (lasting)
        forget(store, lasting);
    return lasting;
}

/* Makes room for one more answer by forgetting the sessions that have been away for longest. */
static int make_room_for_answer(struct store *store, struct session *session)
{
    int rc;
    while ((rc = lasting_prepare(&store->state.sessions, session->lasting, session->message)) == KV_BUSY)
        if (!forget_oldest(store))
            break;
    return rc;
}

int store_admit(struct store *store, struct session *session, const struct kv_request *request, struct kv_reply *reply)
{
    int rc = exec_can_repeat(session) ? make_room_for_answer(store, session) : 0;
    if (rc < 0)
        return kv_reply_fail(reply, rc, "%s: no room to keep the answer: %s", kv_op_info(request->op)->name,
                             error_text(rc));
    if (store->refusal && request->op != KV_OP_RELEASE)
        return kv_reply_fail(reply, KV_READONLY, "%s: %s", kv_op_info(request->op)->name, store->refusal);
    return store_admit_record(store, request, reply);
}

void store_drop_sessions(struct store *store)
{
    struct lasting *lasting;
    store_drop_ended_holds(store);
    while ((lasting = sessions_any(&store->state.sessions))) {
        drop_deferred(store, &lasting->session);
        fencing_end_locks(store, &lasting->session);
        if (store->coherence)
            coherence_end_session(store->coherence, &lasting->session.member);
        hash_set_free(&lasting->session.lost);
        open_inodes_end_session(store, &lasting->session);
        radix_close(&lasting->session.held, &store->state.tree->mem);
        radix_close(&lasting->session.reserved, &store->state.tree->mem);
        sessions_forget(&store->state.sessions, lasting);
    }
}

/* The client's kernel may not know yet that the connection is gone, and may show cached data. So the leases stay until
 * the client is back or a term has passed. A client on this host notices the broken connection when we do, so its
 * leases end sooner. */
void store_session_leave(struct store *store, struct session *session)
{
    struct lasting *lasting = session->lasting;
    session->connection = NULL;
    eviction_end_reservation(&store->eviction, session->id);
    drop_deferred(store, session); /* the client sends these requests again */
    if (!lasting) {
        store_session_end(store, session);
    } else if (store->follows) {
        store_retire(store, lasting);
    } else if (lasting->leaves && store_may_log(store)) {
        forget(store, lasting);
    } else {
        store->has_postponed_ends |= lasting->leaves;
        sessions_leave(&store->state.sessions, lasting, clock_mono_ms(store->options.clock));
        if (session->member.joined && lasting->same_host)
            coherence_hasten(store->coherence, &session->member, SESSION_NEARBY_MS);
    }
}

static struct session *lapse(struct store *store, struct session *session)
{
    let_go(store, session, SESSION_LAPSES);
    if (session->lasting) {
        sessions_before_change(&store->state.sessions, session->lasting);
        session->lasting->lapsed = true;
        lasting_reset_covers(session->lasting, false);
        store->state.sessions.lapsed++;
        sessions_give_up(&store->state.sessions, session->lasting);
    }
    return session;
}

/* The next session that has been silent for too long. If a session is away, changes wait only for its leases, which end
 * here. It keeps everything else for the whole term, since the client may be on its way back. */
static struct session *next_silent(struct store *store)
{
    struct lease_client *member;
    while (store->coherence && (member = coherence_next_lost(store->coherence))) {
        struct session *session = container_of(member, struct session, member);
        if (!session->lasting || !session->lasting->away)
            return session;
        coherence_leave(store->coherence, member);
        cleanup_schedule(store);
    }
    return NULL;
}

struct session *store_next_lost(struct store *store)
{
    if (store->follows || !store_may_log(store)) /* the primary decides that */
        return NULL;
    fencing_log_revocations(store);
    struct session *silent = next_silent(store);
    if (silent)
        return lapse(store, silent);
    int64_t now_ms = clock_mono_ms(store->options.clock);
    struct lasting *lasting;
    while ((lasting = sessions_next_over(&store->state.sessions, now_ms, store_term_ms(store)))) {
        if (!lasting->lapsed)
            return lapse(store, &lasting->session);
        forget(store, lasting);
    }
    store_end_reservations(store, now_ms);
    return fencing_next_to_disconnect(store);
}

/* --- hello and bye --- */

static int authenticate(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    if (exec->session->authenticated)
        return 0;
    return kv_reply_fail(exec->reply, KV_NOAUTH, "hello: %s",
                         request->options & KV_OPT_PASSWORD ? "the password is wrong" : "a password is required");
}

/* Returns whether the session had another name. */
static bool set_client(struct session *session, struct bytes name)
{
    char before[sizeof session->client];
    memcpy(before, session->client, sizeof before);
    size_t len = name.len < sizeof session->client - 1 ? name.len : sizeof session->client - 1;
    for (size_t i = 0; i < len; i++) /* the name is written to logs */
        session->client[i] = name.data[i] == ' ' ? '-' : name.data[i] > ' ' && name.data[i] < 127 ? name.data[i] : '?';
    session->client[len] = '\0';
    return strcmp(before, session->client) != 0;
}

/* `key`: the one to use if it is free; 0: any. */
static int lasting_new(struct store *store, uint64_t key, struct lasting **ret_lasting)
{
    while (key == 0 || radix_find(&store->state.sessions.by_key, key))
        key = random_nonzero();
    if (store->state.sessions.by_key.count >= store->state.sessions.max)
        forget_oldest(store);
    int64_t now_ms = clock_mono_ms(store->options.clock);
    int rc = sessions_begin(&store->state.sessions, key, store->next_session + 1, now_ms, ret_lasting);
    if (rc < 0)
        return rc;
    store_session_begin(store, &(*ret_lasting)->session);
    (*ret_lasting)->session.lasting = *ret_lasting;
    return 0;
}

/* Resumes or begins the lasting session of this connection. Its client has dropped all caches, so the session has no
 * leases left, and no change waits for it. */
static int take_lasting(struct exec *exec, bool *ret_resumed, bool *ret_lapsed)
{
    struct store *store = exec->store;
    uint64_t key = exec->request->session;
    struct lasting *lasting = key ? sessions_find(&store->state.sessions, key) : NULL;
    if (exec->session->lasting)
        return kv_reply_fail(exec->reply, -EINVAL, "hello: this connection has a lasting session already");
    if (lasting && lasting->session.user_is_known && lasting->session.user != exec->session->user)
        lasting = NULL; /* another user's: its locks, nodes and answers are not for this one */
    *ret_resumed = lasting;
    *ret_lapsed = lasting && lasting->lapsed;
    if (lasting) {
        drop_deferred(store, &lasting->session);
        if (store->coherence)
            coherence_leave(store->coherence, &lasting->session.member);
        if (lasting->session.is_expiring)
            fencing_expire_locks(store, &lasting->session, SIZE_MAX);
        cleanup_schedule(store);
        sessions_return(&store->state.sessions, lasting, clock_mono_ms(store->options.clock));
        if (lasting->expected && lasting->lease_ms)
            exec_reserve_answered(exec, lasting);
    } else {
        int rc = lasting_new(store, store->state.placement.map ? key : 0, &lasting);
        if (rc < 0)
            return rc;
    }
    store_session_login(store, &lasting->session, exec->session->user);
    lasting->must_reconnect = false;
    exec->outcome->session = lasting;
    return 0;
}

int store_session_await(struct store *store, uint64_t key, uint32_t lease_ms, struct bytes client)
{
    struct sessions *sessions = &store->state.sessions;
    struct lasting *lasting = radix_find(&sessions->by_key, key);
    int64_t now_ms = clock_mono_ms(store->options.clock);
    if (lasting && (!lasting->lapsed || !lasting->away))
        return 0;
    bool is_known = lasting;
    int rc = is_known ? 0 : lasting_new(store, key, &lasting);
    if (rc < 0)
        return rc;
    if (lasting->session.is_expiring)
        fencing_expire_locks(store, &lasting->session, SIZE_MAX);
    sessions_before_change(sessions, lasting);
    lasting->was_lapsed = is_known;
    lasting->locks_unchecked |= is_known;
    lasting->was_unknown |= !is_known;
    sessions_leave(sessions, lasting, now_ms);
    lasting_reset_covers(lasting, store->shared);
    set_client(&lasting->session, client);
    lasting->lapsed = lasting->same_host = false;
    lasting->lease_ms = lease_ms;
    if (lease_ms && store->coherence)
        farewells_join(&store->coherence->farewells, &lasting->session.member.farewell);
    store_log_session(store, lasting);
    return 0;
}

/* What the answer to `hello` tells about the node and its shard. */
static void add_shard(struct kv_fields *fields, const struct store *store)
{
    if (store->node_id)
        fields_number(fields, "node", store->node_id);
    if (store->state.placement.map) {
        fields_number(fields, "cluster", store->state.placement.map->cluster);
        fields_number(fields, "number", store->state.placement.number);
        fields_number(fields, "map", store->state.placement.map->version);
    }
    if (!store->members)
        return;
    fields_number(fields, "shard", store->shard_id);
    fields_number(fields, "epoch", store->shard_epoch);
    fields_text(fields, "role", "%s", store->follows ? "replica" : "primary");
    fields_bytes(fields, "members", bytes_of(store->members));
    if (store->hindrance)
        fields_bytes(fields, "waits", bytes_of(store->hindrance));
    if (!store_may_log(store))
        fields_number(fields, "no_lease", 1);
}

/* Logs what a restarted store must know of the session, unless the log knows it already. */
static void describe(struct exec *exec, struct lasting *lasting, bool is_known, uint32_t lease_ms)
{
    const struct kv_request *request = exec->request;
    bool same_host =
        request->options & KV_OPT_HOST && request->host.len && bytes_equal(request->host, bytes_of(host_boot_id()));
    if (is_known && lasting->same_host == same_host && lasting->lease_ms == lease_ms)
        return;
    lasting->same_host = same_host;
    lasting->lease_ms = lease_ms;
    exec_renew(exec); /* a session may have been forgotten for this one, which was a record */
    tell(exec, SESSION_BEGINS, lasting);
}

/* While writes are rejected, a new session would wait with them. A client that needs no leases does without one. */
static bool wants_lasting(const struct store *store, const struct kv_request *hello)
{
    bool leases = store->coherence && hello->options & KV_OPT_LEASE;
    return hello->options & KV_OPT_SESSION && !store->follows && (!store->refusal || leases || hello->session);
}

bool store_needs_lease(const struct store *store, const struct session *session, const struct kv_request *request)
{
    unsigned flags = kv_op_info(request->op)->flags;
    if (request->op == KV_OP_HELLO && wants_lasting(store, request)) { /* resuming a session logs nothing */
        const struct lasting *lasting = sessions_find(&store->state.sessions, request->session);
        return !lasting || lasting->lapsed ||
               (lasting->session.user_is_known && lasting->session.user != session->user);
    }
    bool is_rejected = store->refusal && flags & KV_OP_W && request->op != KV_OP_RELEASE; /* by store_admit */
    return !(flags & KV_OP_L) && !is_rejected;
}

int exec_HELLO(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct store *store = exec->store;
    struct coherence *coherence = store->coherence;
    /* On a replica a session begins and ends with its connection, and has no leases. */
    bool leases = coherence && request->options & KV_OPT_LEASE && !store->follows;
    bool lasts = wants_lasting(store, request);
    bool resumed = false, lapsed = false;
    int rc = request->options & KV_OPT_MONITOR ? exec_no_sentinel(exec) : authenticate(exec);
    if (rc == 0)
        rc = store_check_role(store, request->options & KV_OPT_REPLICA, KV_OP_HELLO, exec->reply);
    /* While loading, the sessions of the last run are not known yet. */
    if (rc == 0 && lasts && !store->loading)
        rc = take_lasting(exec, &resumed, &lapsed);
    if (rc < 0)
        return rc;
    struct lasting *lasting = exec->outcome->session;
    struct session *session = lasting ? &lasting->session : exec->session;
    if (lasting)
        sessions_before_change(&store->state.sessions, lasting);
    session->reads_replica = request->options & KV_OPT_REPLICA;
    bool renamed = request->options & KV_OPT_CLIENT && set_client(session, request->name);
    rc = leases ? coherence_join(coherence, &session->member) : 0;
    if (rc < 0)
        return rc;
    /* An older client does not know the question `gone`, and would break the connection. */
    if (leases && session->lasting)
        farewells_join(&coherence->farewells, &session->member.farewell);
    if (lasting && (!resumed || lapsed)) {
        lasting->locks_unchecked = lapsed;
        lasting_reset_covers(lasting, store->shared);
        lasting->review_ms = store->shared ? clock_mono_ms(store->options.clock) + store_term_ms(store) : 0;
    }
    if (lasting && leases)
        session->member.cover = &lasting->cached;
    if (lasting && (lasting->was_lapsed || lasting->was_unknown)) {
        resumed = !lasting->was_unknown;
        lapsed |= lasting->was_lapsed;
        lasting->was_lapsed = lasting->was_unknown = false;
    }
    if (lasting)
        describe(exec, lasting, resumed && !lapsed && !renamed, leases ? (uint32_t)coherence->term_ms : 0);
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    fields_text(&fields, "server", "kvcored");
    fields_text(&fields, "version", "%s", KVFS_VERSION);
    fields_number(&fields, "protocol", 1);
    fields_number(&fields, "session", session->lasting ? session->lasting->key : session->id);
    if (lasts)
        fields_number(&fields, "resumed", resumed);
    if (lasts)
        fields_number(&fields, "rounds", 1);
    if (lasts)
        fields_number(&fields, "fencing", 1);
    if (lapsed || session->expired_locker.count || (session->lasting && session->lasting->expected))
        fields_number(&fields, "restarted", 1);
    if (store->loading)
        fields_number(&fields, "loading", store->loaded_percent);
    if (leases)
        fields_number(&fields, "lease_ms", (uint64_t)coherence->term_ms);
    if (leases)
        fields_number(&fields, "traverse", 1);
    add_shard(&fields, store);
    return fields_finish(&fields, exec->reply);
}

int exec_BYE(struct exec *exec)
{
    if (exec->session->lasting)
        exec->session->lasting->leaves = true;
    return 0;
}

/* After a restart a client names the nameless nodes that it holds, since the log does not know who holds them. An empty
 * claim says that the list is complete. */
int exec_CLAIM(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct session *session = exec->session;
    if (request->options & KV_OPT_CHECKED)
        return fencing_note_checked(exec);
    if (!request->node_count)
        fencing_end_expired_locks(exec->store, session);
    if (!session->lasting || !session->lasting->expected)
        return 0; /* a repeated claim, or a session that has lost nothing */
    for (size_t i = 0; i < request->node_count; i++) {
        const struct kv_ref *ref = &request->nodes[i];
        const struct node *node = ref->kind == KV_REF_ID ? tree_find(exec->tree, ref->id) : NULL;
        bool is_held = node && node->flags & NODE_EXT && node_ext(node)->holds && exec_may_see(exec, node);
        int rc = is_held && !radix_find(&session->held, ref->id) ? exec_hold(exec, session, ref->id) : 0;
        if (rc < 0)
            return rc;
    }
    if (request->node_count)
        return 0;
    sessions_give_up(&exec->store->state.sessions, session->lasting);
    (void)store_end_claims_if_due(exec->store);
    return 0;
}

/* --- listing sessions --- */

int exec_CLIENTS(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    uint64_t since = request->options & KV_OPT_SINCE ? request->offset : 0;
    uint32_t left = request->options & KV_OPT_LIMIT && request->limit < LISTING_MAX ? request->limit : LISTING_MAX;
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    int64_t now_ms = clock_mono_ms(exec->store->options.clock);
    const struct session *session = TAILQ_FIRST(&exec->store->all_sessions);
    for (; session && left > 0; session = TAILQ_NEXT(session, all)) {
        const struct lasting *lasting = session->lasting;
        if (session->id <= since || (lasting && lasting->lapsed))
            continue;
        left--;
        fields_row(&fields);
        fields_number(&fields, "session", session->id);
        fields_text(&fields, "client", "%s", session->client);
        fields_text(&fields, "address", "%s", session->address);
        fields_text(&fields, "state", "%s", lasting && lasting->away ? "away" : "connected");
        fields_number(&fields, "age_s", (uint64_t)(now_ms - session->begun_ms) / 1000);
        fields_number(&fields, "idle_s", (uint64_t)(now_ms - session->heard_ms) / 1000);
        fields_number(&fields, "leases", session->member.joined ? session->member.lessee.count : 0);
        fields_number(&fields, "locks", session->locker.count);
        fields_number(&fields, "held", session->held.count);
        fields_text(&fields, "user", "%s", session->user ? session->user->name : "");
    }
    return fields_finish_rows(&fields, exec->reply);
}

int exec_KILL(struct exec *exec)
{
    struct store *store = exec->store;
    struct session *session = TAILQ_FIRST(&store->all_sessions);
    while (session && session->id != exec->request->ticket)
        session = TAILQ_NEXT(session, all);
    if (!session || (session->lasting && session->lasting->lapsed))
        return kv_reply_fail(exec->reply, -ENOENT, "kill: there is no session %llu; `kv clients` shows them",
                             (unsigned long long)exec->request->ticket);
    if (session->lasting)
        session->lasting->leaves = true;
    if (!session->connection && !session->lasting)
        return kv_reply_fail(exec->reply, -EPERM, "kill: that is the mount which runs this store; unmount it");
    exec->outcome->killed = session->connection;
    if (!session->connection)
        forget(store, session->lasting);
    return 0;
}

void sessions_info(const struct store *store, struct kv_fields *fields)
{
    const struct sessions *sessions = &store->state.sessions;
    fields_number(fields, "sessions.lasting", sessions->by_key.count);
    fields_number(fields, "sessions.expected", sessions->expected);
    fields_number(fields, "sessions.resumed", sessions->resumed);
    fields_number(fields, "sessions.lapsed", sessions->lapsed);
    fields_number(fields, "sessions.requests_repeated", sessions->repeated);
}
