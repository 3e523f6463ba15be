#include "kvcore/store/open_inodes.h"

#include "kvcore/base/error.h"
#include "kvcore/store/warden.h"

enum { QUERY_INTERVAL_MS = 100, REFRESH_INTERVAL_MS = 2000 };

static void query_session(struct store *store, struct session *session)
{
    if (store->keeper && store->keeper->session == session)
        store->keeper->query_open_inodes(store->keeper);
    else if (session->member.joined)
        coherence_query_open_inodes(store->coherence, &session->member);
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
    LIST_FOREACH(report, &open->reports, list)
        query_session(store, (struct session *)((char *)report - offsetof(struct session, open_report)));
}

void open_inodes_query(struct store *store) { query_if_due(store, QUERY_INTERVAL_MS); }

void open_inodes_refresh(struct store *store)
{
    uint64_t max = store->options.memory_bytes_max;
    if (store_used(store) > max - max / 8)
        query_if_due(store, REFRESH_INTERVAL_MS);
}

bool open_inodes_has(const struct store *store, uint64_t id) { return radix_find(&store->open_inodes.counts, id); }

static int add_id(struct open_inodes *open, struct open_report *report, uint64_t id)
{
    uintptr_t count = (uintptr_t)radix_find(&open->counts, id);
    int rc = buf_reserve(&report->ids, sizeof id);
    if (rc == 0)
        rc = radix_set(&open->counts, &open->mem, id, (void *)(count + 1));
    if (rc < 0)
        return rc;
    open->total++;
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
}

void open_inodes_end_session(struct store *store, struct session *session)
{
    struct open_report *report = &session->open_report;
    if (!report->received)
        return;
    clear_ids(&store->open_inodes, report);
    LIST_REMOVE(report, list);
    report->received = false;
}

/* A restricted user must not protect what it could not have opened. The other sessions may name inodes of other shards,
 * which are then already protected if their slot migrates here. */
static bool may_report(const struct exec *exec, uint64_t id)
{
    if (!exec->user)
        return true;
    const struct node *inode = tree_find(exec->tree, id);
    enum right needed = inode && node_is_dir(inode) ? RIGHT_PASS : RIGHT_WRITE;
    return warden_right(exec->store, exec->session, inode, needed) >= needed;
}

int exec_INUSE(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct store *store = exec->store;
    struct session *session = exec->session;
    struct open_inodes *open = &store->open_inodes;
    struct open_report *report = &session->open_report;
    if (!session->member.joined && !(store->keeper && store->keeper->session == session))
        return kv_reply_fail(exec->reply, -EINVAL, "inuse: only a session with leases can report; see hello");
    if (request->node_count > OPEN_INODES_MAX)
        return kv_reply_fail(exec->reply, -E2BIG, "inuse: a report has at most %u ids", OPEN_INODES_MAX);
    if (!report->received)
        LIST_INSERT_HEAD(&open->reports, report, list);
    report->received = true;
    clear_ids(open, report);
    for (size_t i = 0; i < request->node_count && open->total < OPEN_INODES_TOTAL_MAX; i++) {
        const struct kv_ref *ref = &request->nodes[i];
        int rc = ref->kind == KV_REF_ID && may_report(exec, ref->id) ? add_id(open, report, ref->id) : 0;
        if (rc < 0)
            return rc;
    }
    return 0;
}
