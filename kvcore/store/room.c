/* Makes room for a request: in memory, on the disk, and for its answer. A request without room is refused before
 * anything changes. */
#include "kvcore/base/error.h"
#include "kvcore/store/exec.h"
#include "kvcore/store/gate.h"

enum {
    EVICT_PER_REQUEST = 100000, /* a request that would need more evictions is refused */
    REAP_AT_ONCE = 100,
    EVICT_SLACK_BYTES = 1 << 16, /* beside a request's values: names, directories, growing indexes */
    /* About the most that a record takes: a fixed part, and a part for each byte of a key, which may name directories
     * that have to be made. */
    RECORD_BASE_BYTES = 4096,
    RECORD_KEY_FACTOR = 32,
};

/* Bytes of memory that a request may need, beside what every request may need. */
static uint64_t growth_of(const struct kv_request *request)
{
    uint64_t bytes = request->value.len;
    if (request->op == KV_OP_MSET)
        for (size_t i = 0; i < request->node_count; i++)
            bytes += request->values[i].len;
    if (request->op == KV_OP_COPY)
        bytes += request->length < COPY_MOVED_MAX ? request->length : COPY_MOVED_MAX;
    return bytes;
}

/* A short message from another shard may use the reserve, too: that shard has frozen something until it has an
 * answer. */
static bool shrinks(const struct kv_request *request)
{
    enum kv_op op = request->op;
    if (op == KV_OP_CARRY || op == KV_OP_JOIN)
        return request->value.len < RECORD_BASE_BYTES;
    return op == KV_OP_DEL || op == KV_OP_UNLINK || op == KV_OP_RMDIR || op == KV_OP_RELEASE || op == KV_OP_EXPIRE ||
           op == KV_OP_PERSIST || op == KV_OP_REMOVEXATTR;
}

/* How much a file is worth keeping: a kernel that has cached it uses it without telling us. */
static enum evict_mind mind_of(void *user, uint64_t id)
{
    const struct store *store = user;
    struct store_keeper *keeper = store->keeper;
    if ((keeper && keeper->wants(keeper, id)) ||
        (store->state.placement.map && !gate_is_open(store, tree_find(store->state.tree, id))))
        return EVICT_NEVER;
    return store->coherence && leases_has(&store->coherence->leases, id) ? EVICT_LAST : EVICT_GLADLY;
}

/* Most requests pay one comparison here, since a store is seldom just below its limit. */
void store_make_room(struct store *store, const struct kv_request *request)
{
    uint64_t need = growth_of(request) + EVICT_SLACK_BYTES, max = store->options.memory_bytes_max;
    if (need > max || store_used(store) <= max - need || shrinks(request) ||
        !store_may_shrink(store, EVICT_SLACK_BYTES))
        return;
    while (store_used(store) > max - need && (store_expire(store, REAP_AT_ONCE) || store_reap(store, REAP_AT_ONCE)))
        continue;
    if (store->evict.policy == EVICT_NONE)
        return;
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_stamp(&exec);
    for (int left = EVICT_PER_REQUEST; left > 0 && store_used(store) > max - need; left--) {
        uint64_t id = evict_next(&store->evict, store->state.tree, mind_of, store);
        if (!id || exec_drop(&exec, tree_find(store->state.tree, id), EFFECT_EVICTED) < 0)
            break;
        store->evicted++;
    }
    exec_end(&exec);
}

/* --- on the disk, and for the answer --- */

static uint64_t ref_bytes(const struct kv_ref *ref) { return RECORD_NAME_BYTES + ref->name.len * RECORD_KEY_FACTOR; }

/* The most that the request's record may take. */
static uint64_t record_bytes(const struct kv_request *request)
{
    uint64_t bytes = RECORD_BASE_BYTES + growth_of(request) + request->name.len + ref_bytes(&request->node) +
                     ref_bytes(&request->target);
    for (size_t i = 0; i < request->node_count; i++)
        bytes += ref_bytes(&request->nodes[i]);
    return bytes;
}

/* How much longer a copy makes the next snapshot, beside its record: the copy shares memory with the source, but a
 * snapshot contains it whole. Mounts name the source by its id. A copy that names it by key is not counted here. */
static uint64_t shared_bytes(const struct store *store, const struct kv_request *request)
{
    if (request->op != KV_OP_COPY || request->node.kind != KV_REF_ID)
        return 0;
    const struct node *source = tree_find(store->state.tree, request->node.id);
    uint64_t bytes = source && node_is_file(source) ? node_stored_bytes(source) : 0;
    return bytes < request->length ? bytes : request->length;
}

/* Makes room for one more answer by forgetting the sessions that have been away for longest. */
static int make_room_for_answer(struct store *store, struct session *session)
{
    int rc;
    while ((rc = lasting_prepare(&store->state.sessions, session->lasting, session->message)) == KV_BUSY)
        if (!store_forget_one(store))
            break;
    return rc;
}

int store_admit(struct store *store, struct session *session, const struct kv_request *request, struct kv_reply *reply)
{
    struct store_backing *backing = store->backing;
    int rc = exec_can_repeat(session) ? make_room_for_answer(store, session) : 0;
    if (rc < 0)
        return kv_reply_fail(reply, rc, "%s: no room to keep the answer: %s", kv_op_info(request->op)->name,
                             error_text(rc));
    if (store->refusal && request->op != KV_OP_RELEASE)
        return kv_reply_fail(reply, KV_READONLY, "%s: %s", kv_op_info(request->op)->name, store->refusal);
    if (!backing)
        return 0;
    uint64_t record = record_bytes(request);
    struct store_need need = {record, record + shared_bytes(store, request), shrinks(request)};
    rc = backing->admit(backing, &need, reply);
    if (rc < 0 && reply->error == 0)
        kv_reply_fail(reply, rc, "%s: %s", kv_op_info(request->op)->name, error_text(rc));
    return rc;
}
