/* Sends the requests from whose replies a command of admin.h builds its own, and reads those replies. */
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/redis/admin_internal.h"
#include "kvcore/redis/redis_internal.h"

#include <stdlib.h>

struct query {
    struct redis_task task;
    enum resp_id id;
    admin_formatter *format;
    size_t request_count, reply_count;
    struct kv_request requests[ADMIN_REQUESTS_MAX];
    struct reply_copy replies[ADMIN_REQUESTS_MAX];
    size_t count;
    struct bytes args[]; /* a copy of the command; the arguments' bytes follow */
};

static int step_query(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                      struct kv_request *ret_request, struct buf *out)
{
    struct query *query = container_of(task, struct query, task);
    if (reply && reply_copy_set(&query->replies[query->reply_count++], reply) < 0)
        return -ENOMEM;
    /* After a timeout, the remaining requests would wait for the same shard. */
    if (query->reply_count < query->request_count && !(reply && reply->error == -ETIMEDOUT)) {
        *ret_request = query->requests[query->reply_count];
        return 1;
    }
    struct resp_writer writer = redis_writer(redis, out);
    query->format(
        &(struct admin_call){redis, query->id, query->args, query->count, &writer, query->replies, query->reply_count});
    return writer.failed ? -ENOMEM : 0;
}

static void free_query(struct redis_task *task)
{
    struct query *query = container_of(task, struct query, task);
    for (size_t i = 0; i < query->reply_count; i++)
        reply_copy_close(&query->replies[i]);
    free(query);
}

void admin_query(const struct admin_call *call, const struct kv_request *requests, size_t count,
                 admin_formatter *format)
{
    size_t size = sizeof(struct query) + call->count * sizeof(struct bytes);
    CHECK(count <= ADMIN_REQUESTS_MAX);
    for (size_t i = 0; i < call->count; i++)
        size += call->args[i].len;
    struct query *query = malloc(size);
    if (!query) {
        call->writer->failed = true;
        return;
    }
    *query = (struct query){.task = {.step = step_query, .free = free_query},
                            .id = call->id,
                            .format = format,
                            .request_count = count,
                            .count = call->count};
    memcpy(query->requests, requests, count * sizeof *requests);
    char *space = (char *)(query->args + call->count);
    for (size_t i = 0; i < call->count; i++) {
        query->args[i] = bytes_make(memcpy(space, call->args[i].data, call->args[i].len), call->args[i].len);
        space += call->args[i].len;
    }
    call->redis->is_info_optional = call->id != RESP_CMD_WAIT;
    redis_count_task_input(call->redis, size);
    redis_conn_start_task(call->redis, &query->task);
}

const struct kv_field *admin_field(const struct admin_call *call, const char *name)
{
    const struct kv_field *field = NULL;
    for (size_t i = 0; !field && i < call->reply_count; i++)
        if (!call->replies[i].reply.error && call->replies[i].reply.kind == KV_REPLY_MAP)
            field = kv_reply_field(&call->replies[i].reply, name);
    return field;
}

bool admin_forward_error(struct resp_writer *writer, const struct kv_reply *reply)
{
    if (reply->error && redis_encode_failure(writer->out, reply) < 0)
        writer->failed = true;
    return reply->error;
}

bool admin_next_row(const struct kv_reply *rows, size_t *at, struct kv_reply *ret_row)
{
    size_t first = *at;
    if (rows->error || first >= rows->count)
        return false;
    do
        ++*at;
    while (*at < rows->count && !rows->fields[*at].starts_row);
    *ret_row = (struct kv_reply){.kind = KV_REPLY_MAP, .fields = rows->fields + first, .count = *at - first};
    return true;
}
