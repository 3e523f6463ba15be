/* Sends replies to a downstream, and records their latency and errors. */
#include "kvcore/proxy/downstream.h"

#include "kvcore/os/clock.h"

#include <stdarg.h>
#include <stdio.h>

enum { FIRST_OUTPUT_BYTES = 1800 }; /* fits the short replies to a pipeline without growing the buffer */

/* Replies that are sent together share one reading of the clock. */
void downstream_record_latency(struct reply_target *target)
{
    struct proxy *proxy = target->downstream->proxy;
    if (!target->downstream->conn.out.len || proxy->replied_ns < target->start_ns ||
        proxy->replied_loop_ms != uv_now(proxy->loop)) {
        proxy->replied_ns = clock_now_ns();
        proxy->replied_loop_ms = uv_now(proxy->loop);
    }
    histogram_add(&proxy->ops.latency[target->op], (uint64_t)(proxy->replied_ns - target->start_ns));
    target->start_ns = 0;
}

size_t downstream_reply(struct reply_target target, const struct kv_reply *reply)
{
    struct conn *conn = &target.downstream->conn;
    if (target.start_ns)
        downstream_record_latency(&target);
    if (reply->error && target.op < KV_OP_COUNT)
        op_stats_count_error(&target.downstream->proxy->ops, target.op, reply->error);
    if (!target.wants_reply || target.downstream->closed)
        return 0;
    if (conn_is_redis(conn))
        return redis_conn_reply(&target.downstream->redis, target.id, reply);
    size_t before = conn->out.len;
    int rc = conn->out.data ? 0 : buf_reserve(&conn->out, FIRST_OUTPUT_BYTES);
    if (rc == 0)
        rc = encode_reply_for(&conn->out, target.id, reply, conn->reads_causes);
    if (rc == -E2BIG)
        downstream_reject(target, rc, "the reply exceeds the maximum message size (%u bytes); request less at a time",
                          MESSAGE_BYTES_MAX);
    else if (rc < 0)
        conn_close(conn, rc);
    conn_flush_soon(conn);
    return conn->out.len - before;
}

void downstream_relay_error(struct reply_target target, int code, enum error_cause cause, const char *text)
{
    struct kv_reply reply = {.error = code, .cause = cause};
    snprintf(reply.text, sizeof reply.text, "%s", text);
    downstream_reply(target, &reply);
}

void downstream_reject(struct reply_target target, int code, const char *format, ...)
{
    struct kv_reply reply = {.error = code};
    va_list args;
    va_start(args, format);
    vsnprintf(reply.text, sizeof reply.text, format, args);
    va_end(args);
    downstream_reply(target, &reply);
}
