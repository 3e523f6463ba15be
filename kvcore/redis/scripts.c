/* The part of the script commands that uses the host's cache (script_cache.h). The store compiles and runs scripts. */
#include "kvcore/redis/redis_internal.h"
#include "kvcore/redis/script_cache.h"

#include <stdlib.h>

static struct script_cache *cache_of(const struct redis_command *command)
{
    return command->redis->host->scripts(command->redis);
}

static bool add_script(const struct redis_command *command, struct bytes source)
{
    if (source.len > RESP_SCRIPT_BYTES_MAX)
        return true; /* the store rejects it */
    enum script_origin origin = command->spec->id == RESP_CMD_SCRIPT_LOAD ? SCRIPT_FROM_LOAD : SCRIPT_FROM_EVAL;
    command->writer->failed |= script_cache_add(cache_of(command), source, origin) < 0;
    return !command->writer->failed;
}

bool redis_prepare_script(struct redis_command *command, struct bytes **ret_args)
{
    enum resp_id id = command->spec->id;
    struct bytes source;
    if (id != RESP_CMD_EVALSHA && id != RESP_CMD_EVALSHA_RO)
        return add_script(command, command->args[id == RESP_CMD_SCRIPT_LOAD ? 2 : 1]);
    if (!script_cache_find(cache_of(command), command->args[1], &source)) {
        resp_write_error(command->writer, "NOSCRIPT No matching script. Please use EVAL.");
        return false;
    }
    struct bytes *args = malloc(command->count * sizeof *args);
    if (!args) {
        command->writer->failed = true;
        return false;
    }
    memcpy(args, command->args, command->count * sizeof *args);
    command->spec = &resp_specs[id == RESP_CMD_EVALSHA ? RESP_CMD_EVAL : RESP_CMD_EVAL_RO];
    args[0] = bytes_of(command->spec->name);
    args[1] = source;
    command->args = *ret_args = args;
    return true;
}

void redis_script_exists(const struct redis_command *command)
{
    struct bytes source;
    resp_write_array(command->writer, command->count - 2);
    for (size_t i = 2; i < command->count; i++)
        resp_write_int(command->writer, script_cache_find(cache_of(command), command->args[i], &source));
}

void redis_script_flush(const struct redis_command *command)
{
    if (command->count > 3 ||
        (command->count == 3 && !resp_arg_is(command->args[2], "sync") && !resp_arg_is(command->args[2], "async"))) {
        resp_write_error(command->writer, "ERR SCRIPT FLUSH only support SYNC|ASYNC option");
        return;
    }
    script_cache_clear(cache_of(command));
    resp_write_ok(command->writer);
}
