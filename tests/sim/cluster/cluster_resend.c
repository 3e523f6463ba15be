/* Observes how the real client resumes its session and resends its requests, and injects bugs into that code. */
#include "kvcore/client/link/hello.h"
#include "kvcore/client/pending.h"
#include "tests/sim/cluster/cluster_internal.h"

WRAPPED(hello_encode);
WRAPPED(hello_session);
WRAPPED(pending_connection_lost);
WRAPPED(pending_session_lost);
WRAPPED(pending_complete);

int __wrap_hello_encode(struct buf *out, const struct hello *hello)
{
    struct hello sent = *hello;
    if (cluster.bug == CLUSTER_FORGETS_SESSION && !hello->wants_lease)
        sent.session = 0;
    return __real_hello_encode(out, &sent);
}

struct link_session __wrap_hello_session(const struct hello *hello, const struct hello_reply *reply,
                                         const struct link_session *previous)
{
    bool has_other_id = previous->id && reply->session.id != previous->id;
    if (reply->session.resumed && has_other_id)
        races_count(RACE_LOST_HELLO_REPLY);
    return __real_hello_session(hello, reply,
                                cluster.bug == CLUSTER_IGNORES_SESSION_ID ? &(struct link_session){0} : previous);
}

static void renumber(struct pending_request *pending)
{
    struct message message;
    struct buf frame = {0};
    pending->id += 1 << 16; /* the slot's next generation */
    CHECK(message_decode(cluster.decoder, buf_bytes(&pending->frame), &message) == 0);
    CHECK(encode_request(&frame, pending->id, &message.request) == 0);
    buf_close(&pending->frame);
    pending->frame = frame;
}

void __wrap_pending_connection_lost(struct pending_table *table, int resend_code, int64_t deadline_ms)
{
    __real_pending_connection_lost(table, resend_code, deadline_ms);
    for (struct pending_request *pending = TAILQ_FIRST(&table->waiting), *next; pending; pending = next) {
        next = TAILQ_NEXT(pending, queue);
        if (!pending->was_tried || !(kv_op_info(pending->op)->flags & KV_OP_W))
            continue;
        cluster.result.counts.resent++;
        if (cluster.bug == CLUSTER_RESENDS_WITH_NEW_ID)
            renumber(pending);
        if (cluster.bug == CLUSTER_NEVER_RESENDS)
            pending_mark_sent(table, pending);
    }
}

/* These writes would be idempotent if the store had only one client. */
static bool only_overwrites(enum kv_op op)
{
    return op == KV_OP_MSET || op == KV_OP_SETATTR || op == KV_OP_WRITE || op == KV_OP_COPY;
}

void __wrap_pending_session_lost(struct pending_table *table)
{
    struct pending_request *pending;
    TAILQ_FOREACH(pending, &table->waiting, queue) {
        if (pending->was_tried && (pending->op == KV_OP_MSET || pending->op == KV_OP_SETATTR))
            races_count(RACE_UNCERTAIN_OVERWRITE);
        if (cluster.bug == CLUSTER_RESENDS_OVERWRITES && only_overwrites(pending->op))
            pending->was_tried = false;
    }
    if (cluster.bug != CLUSTER_RESENDS_IN_NEW_SESSION)
        __real_pending_session_lost(table);
}

struct kv_call *__wrap_pending_complete(struct pending_table *table, struct pending_request *pending)
{
    uint32_t id = pending->id;
    struct kv_call *call = __real_pending_complete(table, pending);
    if (cluster.bug == CLUSTER_REUSES_RESENT_ID && pending->was_tried)
        pending->id = id;
    return call;
}
