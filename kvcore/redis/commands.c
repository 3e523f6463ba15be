/* Checks a command in the order in which Redis does, and then queues it, passes it to the store, or executes it. */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "kvcore/redis/admin.h"
#include "kvcore/redis/unknown_commands.h"
#include "kvcore/resp/describe.h"

#include <stdlib.h>

/* --- commands that need no store --- */

bool redis_parse_database(struct bytes text, struct resp_writer *errors, uint32_t *ret_database)
{
    int64_t number;
    const char *error = NULL;
    if (!resp_parse_int(text, &number))
        error = "value is not an integer or out of range";
    else if (number < INT32_MIN || number > INT32_MAX)
        error = "value is out of range, value must between -2147483648 and 2147483647";
    else if (number < 0 || number >= RESP_DATABASES)
        error = "DB index is out of range";
    else
        *ret_database = (uint32_t)number;
    if (error && errors)
        resp_write_error(errors, "ERR %s", error);
    return !error;
}

static void ping(const struct redis_command *command)
{
    if (command->count > 2)
        resp_write_arity_error(command->writer, command->spec);
    else if (command->count == 2)
        resp_write_bulk(command->writer, command->args[1]);
    else
        resp_write_simple(command->writer, "PONG");
}

static void reset(const struct redis_command *command)
{
    struct redis_conn *redis = command->redis;
    transaction_reset(redis);
    redis_conn_set_name(redis, (struct bytes){0});
    redis->database = 0;
    redis->is_resp3 = redis->accepts_replica = false;
    auth_logout(redis->auth);
    resp_write_simple(command->writer, "RESET");
}

static void echo(const struct redis_command *command) { resp_write_bulk(command->writer, command->args[1]); }

static void select_database(const struct redis_command *command)
{
    if (redis_parse_database(command->args[1], command->writer, &command->redis->database))
        resp_write_ok(command->writer);
}

static void quit(const struct redis_command *command)
{
    resp_write_ok(command->writer);
    redis_finish(command->redis, 0);
}

static void unwatch(const struct redis_command *command)
{
    if (!command->redis->state->transaction.is_replying) /* EXEC drops the watched keys anyway */
        transaction_reset(command->redis);
    resp_write_ok(command->writer);
}

static void (*const local_handlers[RESP_CMD_COUNT])(const struct redis_command *command) = {
    [RESP_CMD_PING] = ping,
    [RESP_CMD_ECHO] = echo,
    [RESP_CMD_SELECT] = select_database,
    [RESP_CMD_AUTH] = redis_auth,
    [RESP_CMD_HELLO] = redis_hello,
    [RESP_CMD_RESET] = reset,
    [RESP_CMD_QUIT] = quit,
    [RESP_CMD_MULTI] = redis_multi,
    [RESP_CMD_EXEC] = redis_exec,
    [RESP_CMD_DISCARD] = redis_discard,
    [RESP_CMD_WATCH] = redis_watch,
    [RESP_CMD_UNWATCH] = unwatch,
    [RESP_CMD_SCRIPT_EXISTS] = redis_script_exists,
    [RESP_CMD_SCRIPT_FLUSH] = redis_script_flush,
};

static void execute_local(const struct redis_command *command)
{
    struct redis_conn *redis = command->redis;
    const struct resp_spec *spec = command->spec;
    struct resp_writer *writer = command->writer;
    if (local_handlers[spec->id])
        local_handlers[spec->id](command);
    else if (!redis_admin_execute(redis, spec, command->args, command->count, writer) &&
             !resp_describe(writer, spec, command->args, command->count, redis->host->kind == REDIS_HOST_SENTINEL))
        resp_write_unknown_command(writer, command->args, command->count);
}

/* --- commands for the store --- */

/* Takes over a removal that redis_paths_add has rejected with an error at `reply_start`. */
static void start_large_removal(const struct redis_command *command, struct bytes encoded, size_t reply_start)
{
    struct buf copy = {0};
    command->writer->out->len = reply_start;
    if (redis_check_removal(command) && redis_append_command(&copy, command, encoded))
        redis_start_removal(command, &copy, 0);
    buf_close(&copy);
}

static void submit_to_store(const struct redis_command *command, struct bytes encoded)
{
    struct redis_conn *redis = command->redis;
    struct redis_paths paths = {0};
    struct buf array = {0};
    size_t reply_start = command->writer->out->len;
    if (!encoded.len && redis_append_command(&array, command, encoded))
        encoded = buf_bytes(&array);
    if (!command->writer->failed && redis_paths_add(&paths, command->spec, command->args, command->count,
                                                    redis->database, encoded.len, command->writer)) {
        struct kv_request request;
        redis_request_init(&request, command->spec->flags & RESP_WRITE, encoded, redis->database, redis->is_resp3);
        request.inodes = redis_paths_refs(&paths);
        request.inode_count = redis_paths_count(&paths);
        request.command = &(struct kv_command){command->spec, command->args, command->count};
        redis_submit(redis, &request);
    } else if (redis_is_removal(command->spec)) {
        start_large_removal(command, encoded, reply_start);
    }
    redis_paths_close(&paths);
    buf_close(&array);
}

static void submit_script(struct redis_command command, struct bytes encoded)
{
    struct bytes *args = NULL;
    bool is_prepared = redis_prepare_script(&command, &args);
    encoded = args ? (struct bytes){0} : encoded; /* EVALSHA has become EVAL */
    if (!is_prepared)
        redis_conn_fail_transaction(command.redis);
    else if (command.redis->state->transaction.is_open)
        transaction_queue(&command, encoded);
    else
        submit_to_store(&command, encoded);
    free(args);
}

/* --- checks --- */

/* Replies to a result of auth_filter_command that ends the connection. */
static void reject_client(const struct redis_command *command, int error)
{
    if (error == KV_BUSY)
        resp_write_error(command->writer, "ERR max number of clients reached");
    else if (error == KV_TLS)
        resp_write_error(command->writer, "ERR this server accepts only connections with TLS: use rediss:// or --tls");
    else
        resp_write_error(command->writer, "NOAUTH Authentication required.");
    redis_finish(command->redis, 0);
}

static void count_unknown(const struct redis_command *command)
{
    struct redis_conn *redis = command->redis;
    if (!redis->host->unknown_commands)
        return;
    const char *name =
        unknown_commands_add(redis->host->unknown_commands(redis), command->args, command->count, clock_now_ms());
    if (name)
        log_line(unknown_command_is_optional(name) ? LOG_LEVEL_INFO : LOG_LEVEL_WARNING,
                 "rejected the unknown Redis command '%s' from %s (name '%s', library '%s'); further ones are only "
                 "counted, in `kv info unknown_commands`",
                 name, redis->auth->peer, redis->name ? redis->name : "", redis->library);
}

/* Replies to an unknown command, or one with a wrong number of arguments. */
static void reject_invalid(const struct redis_command *command, bool is_authenticated)
{
    struct redis_conn *redis = command->redis;
    bool is_sentinel = redis->host->kind == REDIS_HOST_SENTINEL;
    if (!is_sentinel && resp_arg_is(command->args[0], "exec")) {
        resp_write_error(command->writer,
                         "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command");
        transaction_reset(redis);
        return;
    }
    resp_spec_resolve(command->args, command->count, is_sentinel, command->writer);
    redis_conn_fail_transaction(redis);
    if (is_authenticated)
        count_unknown(command);
}

/* Returns whether the host has taken the command. */
static bool offer_to_host(const struct redis_command *command)
{
    struct redis_conn *redis = command->redis;
    if (!redis->host->on_command || (command->spec && command->spec->first_key))
        return false;
    int rc = redis->host->on_command(redis, command->args, command->count, command->writer->out);
    command->writer->failed |= rc < 0;
    return rc != 0;
}

static bool is_queued(const struct redis_conn *redis, const struct resp_spec *spec)
{
    return redis->state->transaction.is_open && spec->id != RESP_CMD_MULTI && spec->id != RESP_CMD_EXEC &&
           spec->id != RESP_CMD_DISCARD && spec->id != RESP_CMD_WATCH && spec->id != RESP_CMD_QUIT &&
           spec->id != RESP_CMD_RESET;
}

/* Store commands get this error from the store. Scripts poll with PING until the data is loaded. */
static bool is_unavailable(struct redis_conn *redis, const struct resp_spec *spec)
{
    return spec->executor != RESP_BY_STORE && !(spec->flags & RESP_LOADING) && redis->host->is_loading &&
           redis->host->is_loading(redis);
}

static void check_and_execute(const struct redis_command *command, struct bytes encoded)
{
    struct redis_conn *redis = command->redis;
    const struct resp_spec *spec = command->spec;
    int rc = auth_filter_command(redis->auth);
    if (rc < 0 && rc != KV_NOAUTH)
        reject_client(command, rc);
    else if (rc == 0 && !redis->state->transaction.is_open && offer_to_host(command))
        return;
    else if (!spec)
        reject_invalid(command, rc == 0);
    else if (rc < 0 && !(spec->flags & RESP_NO_AUTH))
        resp_write_error(command->writer, "NOAUTH Authentication required.");
    else if (spec->flags & RESP_SCRIPT)
        submit_script(*command, encoded);
    else if (is_queued(redis, spec))
        transaction_queue(command, encoded);
    else if (is_unavailable(redis, spec))
        resp_write_error(command->writer, "LOADING Redis is loading the dataset in memory");
    else if (redis_is_paged(spec))
        redis_start_paging(command);
    else if (spec->executor == RESP_BY_STORE)
        submit_to_store(command, encoded);
    else
        execute_local(command);
}

/* A proxy forwards requests as the connection's user, so the user must not change while any is in flight. */
static bool may_change_user(const struct resp_spec *spec)
{
    return spec && (spec->id == RESP_CMD_AUTH || spec->id == RESP_CMD_HELLO || spec->id == RESP_CMD_RESET);
}

bool redis_dispatch(struct redis_conn *redis, const struct resp_command *command, struct bytes encoded)
{
    struct redis_state *state = redis->state;
    const struct resp_spec *spec =
        resp_spec_resolve(command->args, command->count, redis->host->kind == REDIS_HOST_SENTINEL, NULL);
    if (may_change_user(spec) && redis->sent_id != redis->last_id) {
        state->waits_for_replies = true;
        redis_update_pause(redis);
        return false;
    }
    if (spec && !redis_add_pending(redis, spec))
        return true;
    uint32_t id = ++redis->last_id;
    struct resp_writer writer = redis_writer(redis, redis_reply_begin(redis, id));
    size_t start = writer.out->len;
    state->is_reply_postponed = false;
    check_and_execute(&(struct redis_command){redis, spec, command->args, command->count, &writer}, encoded);
    if (spec && !state->is_reply_postponed)
        redis_check_reply(redis, id, NULL, writer.out, start);
    if (writer.failed || (!state->is_reply_postponed && redis_reply_end(redis, id, writer.out) < 0))
        conn_close(redis->conn, -ENOMEM);
    return true;
}
