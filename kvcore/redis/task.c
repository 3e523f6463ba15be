/* Lets a command get its reply from the host: through one request, or through a task that sends several. */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/rpc/any_key.h"

bool redis_append_command(struct buf *commands, const struct redis_command *command, struct bytes encoded)
{
    struct resp_writer encoder = {.out = commands};
    if (encoded.len)
        resp_write_raw(&encoder, encoded);
    else
        resp_write_command(&encoder, command->args, command->count);
    command->writer->failed |= encoder.failed;
    return !encoder.failed;
}

void redis_submit(struct redis_conn *redis, const struct kv_request *request)
{
    struct message message;
    redis_init_message(&message);
    message.id = redis->last_id;
    message.request = *request;
    if (redis->host->kind == REDIS_HOST_NODE && kv_op_is_resp(request->op))
        any_key_allow(&message.request); /* a node executes the commands of a connection in order */
    redis->state->is_reply_postponed = true;
    redis->conn->handler->on_message(redis->conn, &message);
}

int redis_step_task(struct redis_conn *redis, const struct kv_reply *reply, struct buf *out)
{
    struct redis_state *state = redis->state;
    state->task_request = (struct kv_request){0};
    size_t start = out->len;
    int rc = state->task->step(state->task, redis, reply, &state->task_request, out);
    if (rc == 0)
        redis_check_reply(redis, redis->last_id, reply, out, start);
    state->has_task_request = rc > 0;
    return rc < 0 ? rc : 0;
}

void redis_conn_start_task(struct redis_conn *redis, struct redis_task *task)
{
    redis->state->task = task;
    redis->state->is_reply_postponed = true;
    int rc = redis_step_task(redis, NULL, &redis->state->task_reply);
    if (rc < 0)
        conn_close(redis->conn, rc);
}

void redis_count_task_input(struct redis_conn *redis, uint64_t bytes)
{
    redis->conn->group->input_bytes += bytes - redis->state->task_input_bytes;
    redis->state->task_input_bytes = bytes;
}
