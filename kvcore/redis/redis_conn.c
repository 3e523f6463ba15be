/* The input of a Redis connection: decodes commands, passes requests to the host, and runs tasks.
 *
 * Consecutive store commands with keys take a short path. Up to CONN_LOOKAHEAD of them are decoded together, so that
 * the host can prefetch their keys, and their requests point into the input without any allocation. Every other command
 * goes through redis_dispatch.
 */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "kvcore/resp/keymap.h"

#include <stdlib.h>

enum {
    BATCH_KEYS_MAX = 256,
    BATCH_COMMAND_BYTES_MAX = MESSAGE_BYTES_MAX / 2, /* a longer command needs the check in redis_paths_add */
};

/* Store commands that have been decoded but not yet submitted. */
struct batch {
    size_t count, key_count, space_used;
    bool has_previewed_space; /* the host remembers keys in `space`, until its next on_lookahead */
    struct resp_command commands[CONN_LOOKAHEAD];
    struct kv_command decoded[CONN_LOOKAHEAD];
    struct message messages[CONN_LOOKAHEAD];
    struct kv_ref keys[BATCH_KEYS_MAX];
    char space[3 * KEY_BYTES_MAX]; /* the paths that differ from their keys */
};

/* --- tasks --- */

/* Gives the other connections their turn after TIME_SLICE_MS of one loop iteration. A node's own time slices cover
 * only the commands that become requests. */
static void yield_if_slice_is_used(struct redis_conn *redis)
{
    struct redis_state *state = redis->state;
    uint64_t loop_ms = uv_now(redis->conn->group->loop);
    int64_t now_ms = clock_now_ms();
    if (state->slice_loop_ms != loop_ms) {
        state->slice_loop_ms = loop_ms;
        state->slice_start_ms = now_ms;
    }
    if (now_ms - state->slice_start_ms >= TIME_SLICE_MS && conn_is_active(redis->conn))
        conn_yield(redis->conn);
}

static int end_task(struct redis_conn *redis)
{
    struct redis_state *state = redis->state;
    struct redis_task *task = state->task;
    state->task = NULL;
    int rc = task == &state->transaction.task ? transaction_end_task(redis, &state->task_reply)
                                              : redis_conn_send(redis, redis->last_id, buf_bytes(&state->task_reply));
    task->free(task);
    redis_count_task_input(redis, 0);
    if (rc == 0 && state->pushes.len)
        redis_conn_push(redis, buf_bytes(&state->pushes));
    buf_close(&state->task_reply);
    buf_close(&state->pushes);
    return rc;
}

static void submit_task_request(struct redis_conn *redis)
{
    redis->state->has_task_request = false;
    redis->is_awaiting = true;
    redis_submit(redis, &redis->state->task_request);
    redis_update_pause(redis);
    if (conn_is_active(redis->conn) && redis->state->has_task_request) /* serve other connections before the next one */
        conn_yield(redis->conn);
}

/* Continues the command that has not completed, if any. Returns whether the next command may be handled. */
static bool complete_command(struct redis_conn *redis)
{
    const struct redis_state *state = redis->state;
    while (conn_is_active(redis->conn) && (state->task || state->transaction.is_replying)) {
        int rc = 0;
        if (state->has_task_request)
            submit_task_request(redis);
        else
            rc = state->task ? end_task(redis) : transaction_reply_next(redis);
        if (rc < 0)
            conn_close(redis->conn, rc);
        conn_limit_output(redis->conn);
        yield_if_slice_is_used(redis);
    }
    return conn_is_active(redis->conn);
}

/* --- batches of store commands --- */

/* A pipeline usually repeats one command, which is then looked up only once. A subcommand never matches, because
 * its name in the table is longer than its first argument. */
static const struct resp_spec *batch_resolve(const struct batch *batch, const struct resp_command *command)
{
    const struct kv_command *previous = batch->count ? &batch->decoded[batch->count - 1] : NULL;
    if (previous && previous->argc == command->count && previous->argv[0].len == command->args[0].len &&
        resp_spec_is_named(previous->info, command->args[0]))
        return previous->info;
    return resp_spec_resolve(command->args, command->count, false, NULL);
}

/* Adds the command that was just decoded. Returns false if it must go through redis_dispatch. */
static bool batch_add(struct batch *batch, const struct redis_conn *redis, struct bytes encoded)
{
    const struct resp_command *command = &batch->commands[batch->count];
    if (command->count < 2 || encoded.data[0] != '*' || encoded.len > BATCH_COMMAND_BYTES_MAX)
        return false;
    const struct resp_spec *spec = batch_resolve(batch, command);
    if (!spec || spec->executor != RESP_BY_STORE || !spec->first_key || spec->flags & RESP_SCRIPT)
        return false;
    size_t key_count = resp_spec_key_count(spec, command->args, command->count);
    if (key_count > BATCH_KEYS_MAX - batch->key_count)
        return false;
    struct kv_ref *keys = &batch->keys[batch->key_count];
    for (size_t i = 0; i < key_count; i++) {
        struct bytes key = command->args[spec->first_key + i * spec->key_step], path;
        if (sizeof batch->space - batch->space_used < KEY_BYTES_MAX ||
            resp_key_to_path(key, redis->database, batch->space + batch->space_used, &path) < 0)
            return false;
        batch->space_used += path.data == key.data ? 0 : path.len;
        keys[i] = kv_ref_key(path);
    }
    struct message *message = &batch->messages[batch->count];
    batch->decoded[batch->count] = (struct kv_command){spec, command->args, command->count};
    redis_init_message(message);
    redis_request_init(&message->request, spec->flags & RESP_WRITE, encoded, redis->database, redis->is_resp3);
    message->request.inodes = keys;
    message->request.inode_count = key_count;
    message->request.command = &batch->decoded[batch->count];
    batch->key_count += key_count;
    batch->count++;
    return true;
}

/* Submits the commands until the connection pauses. Returns the length of those that were submitted. */
static size_t batch_submit(struct batch *batch, struct redis_conn *redis)
{
    struct conn *conn = redis->conn;
    size_t bytes = 0;
    if (conn->handler->on_lookahead && (batch->count > 1 || batch->has_previewed_space)) {
        conn->handler->on_lookahead(conn, batch->messages, batch->count);
        batch->has_previewed_space = batch->space_used > 0;
    }
    for (size_t i = 0; i < batch->count; i++) {
        if (conn_is_active(conn) && redis_add_pending(redis, batch->decoded[i].info)) {
            batch->messages[i].id = ++redis->last_id;
            bytes += batch->messages[i].request.value.len;
            conn->handler->on_message(conn, &batch->messages[i]);
            conn_limit_output(conn);
        }
        if (batch->commands[i].heap)
            resp_command_close(&batch->commands[i]);
    }
    return bytes;
}

/* --- input --- */

static void reject_input(struct redis_conn *redis, int error)
{
    if (error == -EMSGSIZE)
        redis_count_refusal(redis, REFUSAL_LIMIT, NULL, bytes_of("the command has too many bytes or arguments"));
    struct buf *out = redis_reply_begin(redis, ++redis->last_id);
    int rc = redis_encode_error(out, -EPROTO, redis->state->decoder.error);
    if (rc == 0)
        rc = redis_reply_end(redis, redis->last_id, out);
    if (rc < 0)
        conn_close(redis->conn, rc);
    else
        redis_finish(redis, error == -EMSGSIZE ? -E2BIG : error);
}

static bool accepts_batches(const struct redis_conn *redis)
{
    return redis->auth->is_authenticated && !auth_is_limited(redis->auth) && !redis->state->transaction.is_open &&
           redis->host->kind != REDIS_HOST_SENTINEL;
}

/* Handles the store commands at the start of *input, and the one command after them. Advances *input past the handled
 * commands. Returns false if the rest of the input is an incomplete command. */
static bool handle_commands(struct redis_conn *redis, struct batch *batch, struct bytes *input)
{
    struct resp_decoder *decoder = &redis->state->decoder;
    size_t bytes_max = redis->conn->message_bytes_max ? redis->conn->message_bytes_max : MESSAGE_BYTES_MAX;
    bool is_batching = accepts_batches(redis);
    struct bytes rest = *input;
    ssize_t rc = 0;
    batch->count = batch->key_count = batch->space_used = 0;
    while (batch->count < CONN_LOOKAHEAD && rest.len) {
        rc = resp_decode(decoder, rest, bytes_max, &batch->commands[batch->count]);
        if (rc <= 0 || !is_batching || !batch_add(batch, redis, bytes_make(rest.data, (size_t)rc)))
            break;
        rest = bytes_make(rest.data + rc, rest.len - (size_t)rc);
        rc = 0;
    }
    size_t handled = batch->count ? batch_submit(batch, redis) : 0;
    struct resp_command *other = &batch->commands[batch->count];
    if (!conn_is_active(redis->conn)) {
        *decoder = (struct resp_decoder){0}; /* the rest is decoded again when the connection resumes */
    } else if (rc < 0) {
        reject_input(redis, (int)rc);
    } else if (rc > 0) {
        struct bytes encoded = bytes_make(rest.data, rest.data[0] == '*' ? (size_t)rc : 0);
        handled += !other->count || redis_dispatch(redis, other, encoded) ? (size_t)rc : 0;
        conn_limit_output(redis->conn);
    }
    if (rc > 0)
        resp_command_close(other);
    *input = bytes_make(input->data + handled, input->len - handled);
    return rc != 0 || batch->count == CONN_LOOKAHEAD || !rest.len;
}

static bool start(struct redis_conn *redis)
{
    if (!(redis->state = calloc(1, sizeof *redis->state)))
        conn_close(redis->conn, -ENOMEM);
    else if (redis->host->on_start)
        redis->host->on_start(redis);
    return redis->state;
}

static size_t on_input(struct conn_reader *reader, struct bytes input)
{
    struct redis_conn *redis = container_of(reader, struct redis_conn, reader);
    struct conn *conn = redis->conn;
    struct bytes rest = input;
    struct batch batch;
    if (!redis->state && !start(redis))
        return 0;
    batch.has_previewed_space = false;
    while (complete_command(redis) && rest.len && !redis->state->is_finishing) {
        if (!handle_commands(redis, &batch, &rest)) {
            conn_expect(conn, redis->state->decoder.needed);
            break;
        }
        if (rest.len)
            yield_if_slice_is_used(redis);
    }
    bool is_last_input = conn->has_eof || (redis->state->closes_after_input && !rest.len);
    if (is_last_input && conn_is_active(conn) && !redis->state->is_finishing)
        redis_finish(redis, 0);
    return redis->state->is_finishing ? input.len : input.len - rest.len;
}

/* --- lifecycle --- */

void redis_conn_init(struct redis_conn *redis, const struct redis_host *host, struct conn *conn, struct auth_conn *auth)
{
    *redis = (struct redis_conn){.reader.on_input = on_input, .host = host, .conn = conn, .auth = auth};
    conn_offer_redis(conn, &redis->reader);
}

void redis_conn_close(struct redis_conn *redis)
{
    struct redis_state *state = redis->state;
    if (!state)
        return;
    if (redis->conn->error == -ENOBUFS) {
        redis_count_refusal(redis, REFUSAL_LIMIT, NULL, bytes_of("the pipeline is too long"));
        log_warning("closed the connection of the Redis client %s: it has sent more than %u MiB of commands without "
                    "reading its replies; use shorter pipelines",
                    redis->auth->peer, CONN_BACKLOG_BYTES_MAX >> 20);
    }
    if (state->task)
        state->task->free(state->task);
    redis_count_task_input(redis, 0);
    transaction_reset(redis);
    redis_drop_held(redis);
    buf_close(&state->scratch);
    buf_close(&state->task_reply);
    buf_close(&state->pushes);
    buf_close(&state->login.name);
    free(state->pending.ids);
    free(state);
    free(redis->name);
    redis->state = NULL;
    redis->name = NULL;
    redis->is_awaiting = false;
}
