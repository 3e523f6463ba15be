/* MULTI, EXEC, DISCARD and WATCH. The store keeps no state for them: WATCH fetches a token for each key, and EXEC sends
 * the tokens and the queued commands in one request. The exception is a very large removal (removal.c).
 *
 * The store does not execute commands such as PING or INFO. If a transaction has any, they run after the store's part,
 * and the elements of EXEC's reply are then sent one by one, each like the reply to a command of its own.
 *
 * As in Redis, a command that the host would reject now gets its error instead of QUEUED, and EXEC then replies
 * EXECABORT. Some clients, such as phpredis 5.3, hang on an error that only EXEC reports.
 *
 * The queued commands and watched keys count toward the input limit of the server's connections.
 */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/base/liveness.h"
#include "kvcore/resp/reply.h"

#include <sys/param.h>

/* SELECT is executed by both: it applies to the store's later commands, and then to the connection. */
enum executor { BY_STORE = 1, BY_CONNECTION = 2 };

static struct redis_transaction *transaction_of(struct redis_conn *redis) { return &redis->state->transaction; }

static size_t watched_count(const struct redis_transaction *transaction)
{
    return transaction->tokens.len / KV_WATCH_TOKEN_BYTES;
}

static struct bytes rest_of(const struct buf *buf, size_t offset)
{
    return bytes_make(buf->data + offset, buf->len - offset);
}

/* --- memory --- */

static void count_memory(struct redis_conn *redis)
{
    struct redis_transaction *transaction = transaction_of(redis);
    uint64_t bytes = transaction->paths.refs.capacity + transaction->paths.text.capacity +
                     transaction->tokens.capacity + transaction->executors.capacity +
                     transaction->store_commands.capacity + transaction->local_commands.capacity;
    redis->conn->group->input_bytes += bytes - transaction->counted_bytes;
    transaction->counted_bytes = bytes;
}

/* Returns false after writing an error reply if the server's input limit is exceeded. */
static bool check_memory(const struct redis_command *command)
{
    const struct conn_group *group = command->redis->conn->group;
    count_memory(command->redis);
    if (group->input_bytes > group->input_bytes_max)
        resp_write_error(command->writer, "TRYAGAIN the server holds too much input from its clients; try again");
    return group->input_bytes <= group->input_bytes_max;
}

void transaction_reset(struct redis_conn *redis)
{
    struct redis_transaction *transaction = transaction_of(redis);
    redis_paths_close(&transaction->paths);
    buf_close(&transaction->tokens);
    buf_close(&transaction->executors);
    buf_close(&transaction->store_commands);
    buf_close(&transaction->local_commands);
    count_memory(redis);
    *transaction = (struct redis_transaction){.task = transaction->task};
}

void redis_conn_fail_transaction(struct redis_conn *redis)
{
    struct redis_transaction *transaction = transaction_of(redis);
    if (!transaction->is_open)
        return;
    uint32_t database = transaction->database;
    transaction_reset(redis);
    transaction->is_open = transaction->has_failed = true;
    transaction->database = database;
}

/* The task is embedded in the transaction. */
static void free_task(struct redis_task *task) { (void)task; }

/* --- WATCH --- */

static int step_watch(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                      struct kv_request *ret_request, struct buf *out)
{
    struct redis_transaction *transaction = transaction_of(redis);
    size_t watched = watched_count(transaction);
    (void)task;
    if (reply)
        return redis_encode_store_reply(out, reply);
    redis_request_init(ret_request, false, buf_bytes(&transaction->store_commands), redis->database, redis->is_resp3);
    ret_request->inodes = redis_paths_refs(&transaction->paths) + watched;
    ret_request->inode_count = redis_paths_count(&transaction->paths) - watched;
    return 1;
}

/* Keeps the keys of the last WATCH only if they have tokens. */
static void drop_unwatched(struct redis_conn *redis)
{
    struct redis_transaction *transaction = transaction_of(redis);
    redis_paths_truncate(&transaction->paths, watched_count(transaction));
    buf_close(&transaction->store_commands);
    if (!transaction->tokens.len)
        transaction_reset(redis);
    count_memory(redis);
}

void redis_watch(const struct redis_command *command)
{
    struct redis_conn *redis = command->redis;
    struct redis_transaction *transaction = transaction_of(redis);
    if (transaction->is_open) {
        resp_write_error(command->writer, "ERR WATCH inside MULTI is not allowed");
        return;
    }
    if (redis_append_command(&transaction->store_commands, command, (struct bytes){0}) &&
        redis_paths_add(&transaction->paths, command->spec, command->args, command->count, redis->database,
                        transaction->store_commands.len, command->writer) &&
        check_memory(command)) {
        transaction->task = (struct redis_task){step_watch, free_task};
        redis_conn_start_task(redis, &transaction->task);
    } else {
        drop_unwatched(redis);
    }
}

/* `reply` is an error, or a bulk string with the tokens. */
static int end_watch(struct redis_conn *redis, struct bytes reply)
{
    struct redis_transaction *transaction = transaction_of(redis);
    size_t bytes = (redis_paths_count(&transaction->paths) - watched_count(transaction)) * KV_WATCH_TOKEN_BYTES;
    int rc = 0;
    if (reply.len > bytes + 2 && reply.data[0] == '$') {
        rc = buf_append(&transaction->tokens, reply.data + reply.len - 2 - bytes, bytes);
        reply = bytes_of("+OK\r\n");
    }
    drop_unwatched(redis);
    return rc < 0 ? rc : redis_conn_send(redis, redis->last_id, reply);
}

/* --- queuing --- */

void redis_multi(const struct redis_command *command)
{
    struct redis_transaction *transaction = transaction_of(command->redis);
    if (transaction->is_open) {
        resp_write_error(command->writer, "ERR MULTI calls can not be nested");
        return;
    }
    transaction->is_open = true;
    transaction->database = command->redis->database;
    resp_write_ok(command->writer);
}

void redis_discard(const struct redis_command *command)
{
    if (!transaction_of(command->redis)->is_open) {
        resp_write_error(command->writer, "ERR DISCARD without MULTI");
        return;
    }
    transaction_reset(command->redis);
    resp_write_ok(command->writer);
}

/* Lets the host check a command whose paths start at `first_path`, and whose encoding starts at `offset` in
 * store_commands. Returns false after writing an error reply. */
static bool check_with_host(const struct redis_command *command, size_t first_path, size_t offset)
{
    struct redis_conn *redis = command->redis;
    struct redis_transaction *transaction = transaction_of(redis);
    struct kv_request request;
    if (command->spec->executor != RESP_BY_STORE || !redis->host->check_queued)
        return true;
    redis_request_init(&request, command->spec->flags & RESP_WRITE, rest_of(&transaction->store_commands, offset),
                       transaction->database, redis->is_resp3);
    request.inodes = redis_paths_refs_from(&transaction->paths, first_path);
    request.inode_count = redis_paths_count(&transaction->paths) - first_path;
    request.command = &(struct kv_command){command->spec, command->args, command->count};
    const struct redis_queued queued = {&request, redis_paths_first(&transaction->paths), transaction->tokens.len > 0};
    int rc = redis->host->check_queued(redis, &queued, command->writer->out);
    command->writer->failed |= rc < 0;
    return rc == 0;
}

/* Lets the host check a part of the keys at a time, and keeps only the transaction's first path. */
static bool check_large_removal(const struct redis_command *command, size_t offset)
{
    struct redis_state *state = command->redis->state;
    struct redis_paths *paths = &state->transaction.paths;
    for (size_t at = 0; at + 1 < command->count && !state->is_reply_postponed; at += REMOVAL_STEP_KEYS) {
        struct redis_command part = *command; /* the key before the part stands for the name, which nothing reads */
        size_t first_path = MIN(redis_paths_count(paths), 1);
        part.args += at;
        part.count = MIN(command->count - at, 1 + REMOVAL_STEP_KEYS);
        redis_paths_truncate(paths, first_path);
        if (!redis_paths_add(paths, part.spec, part.args, part.count, state->transaction.database, 0, part.writer) ||
            !check_with_host(&part, first_path, offset))
            return false;
        liveness_report(LIVENESS_ITEM_BYTES * (part.count - 1));
    }
    return true;
}

/* Validates a removal that has been appended at `offset` in store_commands, and does not fit in one request. */
static bool accept_large_removal(struct redis_transaction *transaction, const struct redis_command *command,
                                 size_t offset)
{
    transaction->is_large_removal = true;
    if (transaction->store_commands.len > REDIS_REMOVAL_BYTES_MAX) {
        resp_write_error(command->writer,
                         "ERR a transaction of DEL and UNLINK may have at most %u MiB; send less at a time",
                         REDIS_REMOVAL_BYTES_MAX >> 20);
        return false;
    }
    return redis_check_removal(command) && check_memory(command) && check_large_removal(command, offset);
}

/* Returns false after writing an error reply. */
static bool enqueue(struct redis_transaction *transaction, const struct redis_command *command, struct bytes encoded)
{
    const struct resp_spec *spec = command->spec;
    uint8_t executor = spec->executor == RESP_BY_STORE ? BY_STORE : BY_CONNECTION;
    size_t first_path = redis_paths_count(&transaction->paths), offset = transaction->store_commands.len;
    size_t reply_start = command->writer->out->len;
    transaction->has_non_removal |= !redis_is_removal(spec);
    bool may_be_large = !transaction->has_non_removal && !transaction->tokens.len;
    if (!may_be_large && transaction->is_large_removal) {
        resp_write_error(command->writer,
                         "ERR a transaction above %d keys or about %u MiB may contain only DEL and UNLINK", REFS_MAX,
                         MESSAGE_BYTES_MAX / 2 >> 20);
        return false;
    }
    if (!may_be_large && transaction->executors.len == REDIS_MULTI_COMMANDS_MAX) {
        resp_write_error(command->writer, "ERR a transaction may have at most %d commands; send fewer at a time",
                         REDIS_MULTI_COMMANDS_MAX);
        return false;
    }
    if (spec->id == RESP_CMD_SELECT && redis_parse_database(command->args[1], NULL, &transaction->database))
        executor |= BY_STORE;
    transaction->has_write |= executor & BY_STORE && spec->flags & RESP_WRITE;
    command->writer->failed |= buf_append(&transaction->executors, &executor, 1) < 0;
    if ((executor & BY_STORE && !redis_append_command(&transaction->store_commands, command, encoded)) ||
        (executor & BY_CONNECTION && !redis_append_command(&transaction->local_commands, command, encoded)))
        return false;
    if (!transaction->is_large_removal &&
        redis_paths_add(&transaction->paths, spec, command->args, command->count, transaction->database,
                        transaction->tokens.len + transaction->store_commands.len + transaction->local_commands.len,
                        command->writer))
        return check_memory(command) && check_with_host(command, first_path, offset);
    if (!may_be_large)
        return false;
    command->writer->out->len = reply_start; /* drops the error of redis_paths_add */
    return accept_large_removal(transaction, command, offset);
}

/* A transaction that has failed still checks each command, and then drops it. */
void transaction_queue(const struct redis_command *command, struct bytes encoded)
{
    struct redis_transaction *transaction = transaction_of(command->redis);
    bool is_queued = enqueue(transaction, command, encoded);
    if (is_queued && !command->redis->state->is_reply_postponed)
        resp_write_simple(command->writer, "QUEUED");
    if (!is_queued || transaction->has_failed)
        redis_conn_fail_transaction(command->redis);
}

/* --- EXEC --- */

static struct kv_request exec_request(struct redis_conn *redis)
{
    struct redis_transaction *transaction = transaction_of(redis);
    struct kv_request request;
    redis_request_init(&request, transaction->has_write, buf_bytes(&transaction->store_commands), redis->database,
                       redis->is_resp3);
    request.resp_flags |= KV_RESP_EXEC;
    request.name = buf_bytes(&transaction->tokens);
    request.inodes = redis_paths_refs(&transaction->paths);
    request.inode_count = redis_paths_count(&transaction->paths);
    return request;
}

static int step_exec(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                     struct kv_request *ret_request, struct buf *out)
{
    const struct redis_transaction *transaction = transaction_of(redis);
    (void)task;
    if (reply)
        return redis_encode_store_reply(out, reply);
    if (!transaction->store_commands.len && !transaction->tokens.len)
        return buf_printf(out, "*0\r\n");
    *ret_request = exec_request(redis);
    return 1;
}

void redis_exec(const struct redis_command *command)
{
    struct redis_conn *redis = command->redis;
    struct redis_transaction *transaction = transaction_of(redis);
    if (!transaction->is_open) {
        resp_write_error(command->writer, "ERR EXEC without MULTI");
    } else if (transaction->has_failed) {
        resp_write_error(command->writer, "EXECABORT Transaction discarded because of previous errors.");
        transaction_reset(redis);
    } else if (transaction->is_large_removal) {
        redis_start_removal(command, &transaction->store_commands, transaction->executors.len);
        transaction_reset(redis);
    } else if (transaction->local_commands.len || !transaction->store_commands.len) {
        transaction->task = (struct redis_task){step_exec, free_task};
        redis_conn_start_task(redis, &transaction->task);
    } else {
        struct kv_request request = exec_request(redis);
        redis_submit(redis, &request);
        transaction_reset(redis);
    }
}

/* `reply` is an array if the store has executed its commands, and otherwise a null or an error. */
static int end_exec(struct redis_conn *redis, struct buf *reply)
{
    struct redis_transaction *transaction = transaction_of(redis);
    const char *header_end = reply->len ? memchr(reply->data, '\n', reply->len) : NULL;
    if (!header_end || reply->data[0] != '*' || reply->data[1] == '-') {
        transaction_reset(redis);
        return redis_conn_send(redis, redis->last_id, buf_bytes(reply));
    }
    transaction->is_open = false;
    transaction->is_replying = true;
    transaction->store_offset = (size_t)(header_end + 1 - reply->data);
    buf_close(&transaction->store_commands);
    transaction->store_commands = *reply;
    *reply = (struct buf){0};
    count_memory(redis);
    struct resp_writer writer = redis_writer(redis, redis_reply_begin(redis, redis->last_id));
    resp_write_array(&writer, transaction->executors.len);
    return writer.failed ? -ENOMEM : redis_reply_end(redis, redis->last_id, writer.out);
}

int transaction_end_task(struct redis_conn *redis, struct buf *reply)
{
    return transaction_of(redis)->is_open ? end_exec(redis, reply) : end_watch(redis, buf_bytes(reply));
}

/* Executes the next of the commands that the store does not. Returns 1, or 0 if it must wait, or -ENOMEM. */
static int execute_next_local(struct redis_conn *redis)
{
    struct redis_transaction *transaction = transaction_of(redis);
    struct resp_command command;
    ssize_t len =
        resp_decode(&(struct resp_decoder){0}, rest_of(&transaction->local_commands, transaction->local_offset),
                    MESSAGE_BYTES_MAX, &command);
    if (len <= 0)
        return -ENOMEM;
    bool is_executed = redis_dispatch(redis, &command, (struct bytes){0});
    resp_command_close(&command);
    transaction->local_offset += is_executed ? (size_t)len : 0;
    return is_executed;
}

int transaction_reply_next(struct redis_conn *redis)
{
    struct redis_transaction *transaction = transaction_of(redis);
    if (transaction->replied == transaction->executors.len) {
        transaction_reset(redis);
        return 0;
    }
    uint8_t executor = (uint8_t)transaction->executors.data[transaction->replied];
    int rc = executor & BY_CONNECTION ? execute_next_local(redis) : 1;
    if (rc <= 0)
        return rc;
    transaction->replied++;
    if (!(executor & BY_STORE))
        return 0;
    struct bytes rest = rest_of(&transaction->store_commands, transaction->store_offset), element;
    if (!resp_reply_take(&rest, &element))
        return -EPROTO;
    transaction->store_offset += element.len;
    return executor & BY_CONNECTION ? 0 : redis_conn_send(redis, ++redis->last_id, element);
}
