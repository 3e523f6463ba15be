#include "kvcore/store/exec/open_inodes.h"

#include "kvcore/base/buf_array.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/permission.h"
#include "kvcore/tree/dir_limit.h"

#include <sys/param.h>

enum {
    QUERY_INTERVAL_MS = 100,
    REFRESH_INTERVAL_MS = 2000,
    IDLE_INTERVAL_MS_MAX = 5000, /* transient_dirs.c waits twice as long for a report */
    LIMIT_QUERY_SHARE = 16,      /* a directory's limit causes a query each time that 1/16 of it has been written */
    BURST_BYTES = 64 << 20,      /* clients may write this much before a report arrives */
};

static void query_session(struct store *store, struct session *session)
{
    if (store->holder && store->holder->session == session)
        store->holder->query_open_inodes(store->holder);
    else if (session->lease_client.joined)
        coherence_query_open_inodes(store->coherence, &session->lease_client);
}

static void query_if_due(struct store *store, int64_t interval_ms)
{
    struct open_inodes *open = &store->open_inodes;
    struct open_report *report;
    if (LIST_EMPTY(&open->reports))
        return;
    int64_t now_ms = clock_mono_ms(store->options.clock);
    if (open->has_queried && now_ms - open->queried_ms < interval_ms)
        return;
    open->has_queried = true;
    open->queried_ms = now_ms;
    bool includes_idle = !store->coherence || now_ms >= open->next_idle_query_ms;
    if (store->coherence && includes_idle)
        open->next_idle_query_ms = now_ms + MIN((int64_t)store->coherence->client_count, IDLE_INTERVAL_MS_MAX);
    LIST_FOREACH(report, &open->reports, list) {
        if (includes_idle || report->is_active)
            query_session(store, container_of(report, struct session, open_report));
        report->is_active = false;
    }
}

void open_inodes_query(struct store *store) { query_if_due(store, QUERY_INTERVAL_MS); }

void open_inodes_query_for_limits(struct store *store)
{
    const struct tree *tree = store->state.tree;
    BUF_FOREACH(const struct limit_charge, sum, &store->eviction.limit_charges) {
        struct dir_limit *limit = radix_find(&tree->limits, sum->limit_id);
        limit->unqueried_bytes += sum->bytes;
        if (limit->unqueried_bytes < limit->max_bytes / LIMIT_QUERY_SHARE ||
            dir_limit_used(tree, limit) + sum->bytes <= limit->max_bytes / 2)
            continue;
        limit->unqueried_bytes = 0;
        open_inodes_query(store);
    }
}

void open_inodes_refresh(struct store *store)
{
    uint64_t max = store->tier ? store_limit(store) : store->options.memory_bytes_max;
    bool may_evict_soon =
        store->evict.policy != EVICT_NONE && (store->state.tree->limits.count || store_used(store) + BURST_BYTES > max);
    if (may_evict_soon || store_used(store) > max - max / 8)
        query_if_due(store, REFRESH_INTERVAL_MS);
}

bool open_inodes_has(const struct store *store, uint64_t id)
{
    if (store->open_inodes.counts.count && radix_find(&store->open_inodes.counts, id))
        return true;
    if (!store->open_inodes.awaited || !store->state.sessions.awaiting_reclaim)
        return false;
    const struct inode *inode = tree_find(store->state.tree, id);
    return inode && inode_is_dir(inode) && inode_btime_ns(inode) <= store->open_inodes.awaited_since_ns;
}

bool open_inodes_are_newer(const struct store *store, int64_t since_ms)
{
    const struct open_report *report;
    LIST_FOREACH(report, &store->open_inodes.reports, list)
        if (report->received_ms <= since_ms)
            return false;
    return true;
}

static void set_awaited(struct open_inodes *open, struct open_report *report, bool awaited)
{
    open->awaited = open->awaited - report->awaited + awaited;
    report->awaited = awaited;
}

void open_inodes_await(struct store *store, struct session *session)
{
    set_awaited(&store->open_inodes, &session->open_report, true);
    store->open_inodes.awaited_since_ns = MAX(store->state.last_time_ns, clock_real_ns(store->options.clock));
}

static int add_id(struct store *store, struct open_report *report, uint64_t id)
{
    struct open_inodes *open = &store->open_inodes;
    bool is_local = tree_find(store->state.tree, id);
    uintptr_t count = (uintptr_t)radix_find(&open->counts, id);
    int rc = buf_reserve(&report->ids, sizeof id);
    if (rc == 0)
        rc = radix_set(&open->counts, &open->mem, id, (void *)(count + 1));
    if (rc < 0)
        return rc;
    open->total++;
    open->local += is_local;
    report->local += is_local;
    return buf_append(&report->ids, &id, sizeof id);
}

static void clear_ids(struct open_inodes *open, struct open_report *report)
{
    uint64_t id;
    for (size_t at = 0; at < report->ids.len; at += sizeof id) {
        memcpy(&id, report->ids.data + at, sizeof id);
        uintptr_t count = (uintptr_t)radix_find(&open->counts, id);
        if (count > 1)
            (void)radix_set(&open->counts, &open->mem, id, (void *)(count - 1));
        else
            radix_remove(&open->counts, &open->mem, id);
        open->total--;
    }
    buf_close(&report->ids);
    open->local -= report->local;
    report->local = 0;
}

void open_inodes_end_session(struct store *store, struct session *session)
{
    struct open_report *report = &session->open_report;
    set_awaited(&store->open_inodes, report, false);
    if (!report->received)
        return;
    clear_ids(&store->open_inodes, report);
    LIST_REMOVE(report, list);
    report->received = false;
}

/* A non-admin user must not protect an inode that the user could not have opened. Other sessions may name inodes of
 * other shards, which are then already protected if their slot migrates here. */
static bool may_report(const struct exec *exec, uint64_t id)
{
    if (!exec->user)
        return true;
    const struct inode *inode = tree_find(exec->tree, id);
    enum permission needed = inode && inode_is_dir(inode) ? PERM_TRAVERSE : PERM_WRITE;
    return permission_on_inode(exec->store, exec->session, inode, needed) >= needed;
}

/* Returns the id that an entry of a report refers to, or 0. A key must name a directory, without symlinks. */
static uint64_t id_of(const struct exec *exec, const struct kv_ref *ref)
{
    if (ref->kind != KV_REF_KEY)
        return ref->kind == KV_REF_ID ? ref->id : 0;
    const struct inode *dir = exec->tree->root;
    struct bytes rest = ref->name, name;
    if (key_check(rest, NULL) < 0)
        return 0;
    while (key_next(&rest, &name))
        if (!(dir = tree_lookup(dir, name)) || !inode_is_dir(dir))
            return 0;
    return dir->id;
}

/* Replaces the session's report of the inodes that its programs use. */
int exec_INUSE(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct store *store = exec->store;
    struct session *session = exec->session;
    struct open_inodes *open = &store->open_inodes;
    struct open_report *report = &session->open_report;
    if (!session->lease_client.joined && !(store->holder && store->holder->session == session))
        return kv_reply_fail(exec->reply, -EINVAL, "inuse: only a session with leases can report; see hello");
    if (request->inode_count > OPEN_INODES_MAX)
        return kv_reply_fail(exec->reply, -E2BIG, "inuse: a report has at most %u inodes", OPEN_INODES_MAX);

    /* Even an empty report ends the wait for this session, and shows that it understands queries. */
    if (!report->received)
        LIST_INSERT_HEAD(&open->reports, report, list);
    report->received = true;
    report->received_ms = clock_mono_ms(store->options.clock);
    set_awaited(open, report, false);

    /* Inodes beyond the limit for all sessions are ignored, and so stay unprotected. */
    clear_ids(open, report);
    for (size_t i = 0; i < request->inode_count && open->total < OPEN_INODES_TOTAL_MAX; i++) {
        liveness_report(LIVENESS_ITEM_BYTES);
        uint64_t id = id_of(exec, &request->inodes[i]);
        int rc = id && may_report(exec, id) ? add_id(store, report, id) : 0;
        if (rc < 0)
            return rc;
    }
    return 0;
}
