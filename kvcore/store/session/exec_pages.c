#include "kvcore/store/session/exec_pages.h"

#include "kvcore/store/session/fencing.h"

/* Sessions are named by their keys, so an owner keeps its pages across a reconnect and a restart of its daemon. */
static struct resumable_session *find_session(struct page_owners *owners, uint64_t key)
{
    return sessions_find(&container_of(owners, struct store, page_owners)->state.sessions, key);
}

/* A mount pings several times in each cache lease. */
static bool is_responsive(struct page_owners *owners, uint64_t key)
{
    const struct store *store = container_of(owners, struct store, page_owners);
    const struct resumable_session *resumable = find_session(owners, key);
    if (!resumable || !resumable->session.lease_client.joined)
        return false;

    const struct lease_client *client = &resumable->session.lease_client;
    int64_t timeout_ms = client->cache_lease_ms ? client->cache_lease_ms : store_lease_ms(store);
    return clock_mono_ms(store->options.clock) - client->renewed_ms < timeout_ms;
}

static void notify(struct page_owners *owners, uint64_t key, const struct kv_invalidation *change)
{
    struct resumable_session *resumable = find_session(owners, key);
    if (resumable && resumable->session.supports_pages)
        coherence_notify(container_of(owners, struct store, page_owners)->coherence, &resumable->session.lease_client,
                         change);
}

void store_init_page_owners(struct store *store)
{
    page_owners_init(&store->page_owners);
    store->page_owners.is_responsive = is_responsive;
    store->page_owners.notify = notify;
}

static bool is_exempt(const struct exec *exec, const struct inode *file)
{
    const struct session *session = exec->session;
    if (!session->resumable || !session->lease_client.joined)
        return true; /* it could not be asked for the pages */
    if (session->non_admin && !fencing_may_lock(exec->store, session, file->id, false))
        return true; /* a user who can only read must not delay the writers */

    struct bytes mark;
    return inode_get_xattr(file, bytes_of(XATTR_MAPPED), &mark) && bytes_equal(mark, bytes_of("0"));
}

/* A new primary knows no owners until their mounts have reconnected. A dead one delays claims by one cache lease. */
static bool awaits_reclaims(const struct store *store, int64_t now_ms)
{
    const struct sessions *sessions = &store->state.sessions;
    int64_t timeout_ms = store->coherence->cache_lease_ms ? store->coherence->cache_lease_ms : store_lease_ms(store);
    return sessions->awaiting_reclaim && now_ms - sessions->grace_start_ms < timeout_ms;
}

int exec_pages_action(struct exec *exec, const struct inode *file)
{
    struct store *store = exec->store;
    enum pages_action action = exec->request->mode;
    const char *name = kv_op_info(exec->request->op)->name;
    if (action < PAGES_CLAIM || action > PAGES_RELEASE || (action == PAGES_WRITE) != (exec->request->op == KV_OP_WRITE))
        return kv_reply_fail(exec->reply, -EINVAL, "%s: pages is 3 for a write, and 1, 2 or 4 to 6 for a read", name);
    if (is_exempt(exec, file))
        return 0;

    int64_t now_ms = clock_mono_ms(store->options.clock);
    if (action == PAGES_CLAIM && awaits_reclaims(store, now_ms))
        return kv_reply_fail(exec->reply, -EBUSY, "%s: other mounts may still reclaim the file's pages", name);
    if (page_owners_step(&store->page_owners, file->id, exec->session->resumable->key, action, now_ms) < 0)
        return kv_reply_fail(exec->reply, -EBUSY, "%s: the file's pages must be handed over first", name);
    return 0;
}
