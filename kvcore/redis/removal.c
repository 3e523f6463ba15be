/* Removes more keys than fit in one request. Libraries clear a cache with one DEL, or with a transaction that has a DEL
 * for each key. This task sends such commands in steps, so that other clients and heartbeats are served in between.
 *
 * Each step is atomic, but the whole removal is not, like FLUSHDB. No other oversized command is split: a removal that
 * has stopped halfway leaves only keys that were there before, and the client can repeat it.
 */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/base/liveness.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/resp/reply.h"

#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>

/* Keys that have been validated are at most as long as their paths. */
static_assert(REMOVAL_STEP_KEYS * (2ull * KEY_BYTES_MAX + 64) < MESSAGE_BYTES_MAX, "a step is one request");

enum { STEP_BYTES = 256 << 10 }; /* of keys; a step ends after the key that exceeds this */

struct removal {
    struct redis_task task;   /* must be first */
    struct buf commands;      /* RESP arrays */
    size_t transaction_count; /* of the commands; 0 for a single command outside a transaction */
    struct bytes unsent;      /* the rest of `commands` */
    size_t unsent_keys;       /* of the command that the current step has sent only in part */
    struct buf step;          /* the current request's commands, which may be parts of the client's */
    struct redis_paths paths; /* of the keys in `step` */
    struct buf step_reply;
    struct buf replies;   /* to the commands that are complete */
    int64_t command_keys; /* removed by the incomplete command */
    int64_t total_keys;   /* removed by all steps */
    bool has_run_step;
};

bool redis_is_removal(const struct resp_spec *spec) { return spec->id == RESP_CMD_DEL || spec->id == RESP_CMD_UNLINK; }

bool redis_check_removal(const struct redis_command *command)
{
    char space[KEY_BYTES_MAX];
    struct bytes path;
    for (size_t i = 1; i < command->count; i++) {
        if (resp_key_to_path(command->args[i], command->redis->database, space, &path) < 0) {
            resp_write_error(command->writer, "ERR key too long");
            return false;
        }
        liveness_report(LIVENESS_COMPONENT_BYTES + path.len);
    }
    return true;
}

static void free_removal(struct redis_task *task)
{
    struct removal *removal = (struct removal *)task;
    buf_close(&removal->commands);
    buf_close(&removal->step);
    redis_paths_close(&removal->paths);
    buf_close(&removal->step_reply);
    buf_close(&removal->replies);
    free(removal);
}

static struct resp_item next_item(struct bytes *input)
{
    struct resp_item item = {0};
    resp_reply_next(input, &item);
    return item;
}

/* Returns how many of the next `max` keys fit in the step, and at least one. */
static size_t count_fitting(const struct removal *removal, size_t max)
{
    struct bytes rest = removal->unsent;
    size_t count = 0;
    for (size_t bytes = removal->step.len; count < max && (!count || bytes < STEP_BYTES); count++)
        bytes += next_item(&rest).text.len;
    return count;
}

/* Fills `step` and `paths` with the next keys. Returns 0 or -ENOMEM. */
static int prepare_step(struct removal *removal, uint32_t database)
{
    struct resp_writer encoder = {.out = &removal->step};
    removal->step.len = 0;
    redis_paths_truncate(&removal->paths, 0);
    for (size_t room = REMOVAL_STEP_KEYS; room && removal->unsent.len && removal->step.len < STEP_BYTES;) {
        if (!removal->unsent_keys) {
            removal->unsent_keys = next_item(&removal->unsent).count - 1;
            next_item(&removal->unsent); /* DEL and UNLINK do the same */
        }
        size_t count = count_fitting(removal, MIN(room, removal->unsent_keys));
        resp_write_array(&encoder, 1 + count);
        resp_write_text(&encoder, "DEL");
        for (size_t i = 0; i < count; i++) {
            const struct bytes args[] = {bytes_of("DEL"), next_item(&removal->unsent).text};
            resp_write_bulk(&encoder, args[1]);
            if (!redis_paths_add(&removal->paths, &resp_specs[RESP_CMD_DEL], args, 2, database, 0, &encoder))
                return -ENOMEM;
        }
        room -= count;
        removal->unsent_keys -= count;
    }
    return encoder.failed ? -ENOMEM : 0;
}

/* The error of the first step is passed on, because the client may have to follow a redirection. */
static void write_failure(const struct removal *removal, struct bytes error, struct resp_writer *writer)
{
    if (removal->has_run_step)
        resp_write_error(writer, "ERR stopped after removing %" PRId64 " keys: %.*s", removal->total_keys,
                         (int)error.len, error.data);
    else
        resp_write_error(writer, "%.*s", (int)error.len, error.data);
}

/* Adds the counts in `step_reply`. Returns false after writing the client's reply if the step has failed. */
static bool add_counts(struct removal *removal, struct resp_writer *writer)
{
    struct resp_writer replies = {.out = &removal->replies};
    struct bytes rest = buf_bytes(&removal->step_reply), error = {0};
    for (struct resp_item item; resp_reply_next(&rest, &item);) {
        if (item.type == RESP_TYPE_ERROR)
            error = item.text;
        if (item.type != RESP_TYPE_INT)
            continue;
        removal->has_run_step = true;
        removal->total_keys += item.integer;
        removal->command_keys += item.integer;
        if (rest.len || !removal->unsent_keys) {
            resp_write_int(&replies, removal->command_keys);
            removal->command_keys = 0;
        }
    }
    writer->failed |= replies.failed;
    if (error.len)
        write_failure(removal, error, writer);
    return !error.len && !writer->failed;
}

static void write_result(const struct removal *removal, struct resp_writer *writer)
{
    if (removal->transaction_count)
        resp_write_array(writer, removal->transaction_count);
    resp_write_raw(writer, buf_bytes(&removal->replies));
}

static int step(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                struct kv_request *ret_request, struct buf *out)
{
    struct removal *removal = (struct removal *)task;
    struct resp_writer writer = redis_writer(redis, out);
    removal->step_reply.len = 0;
    if (reply && redis_encode_store_reply(&removal->step_reply, reply) < 0)
        return -ENOMEM;
    bool has_succeeded = add_counts(removal, &writer);
    if (has_succeeded && !removal->unsent.len)
        write_result(removal, &writer);
    if (!has_succeeded || !removal->unsent.len)
        return writer.failed ? -ENOMEM : 0;
    if (prepare_step(removal, redis->database) < 0)
        return -ENOMEM;
    redis_request_init(ret_request, true, buf_bytes(&removal->step), redis->database, redis->is_resp3);
    ret_request->resp_flags |= removal->transaction_count ? KV_RESP_EXEC : 0;
    ret_request->inodes = redis_paths_refs(&removal->paths);
    ret_request->inode_count = redis_paths_count(&removal->paths);
    return 1;
}

void redis_start_removal(const struct redis_command *command, struct buf *commands, size_t transaction_count)
{
    struct removal *removal = malloc(sizeof *removal);
    if (!removal) {
        command->writer->failed = true;
        return;
    }
    *removal = (struct removal){.task = {step, free_removal},
                                .commands = *commands,
                                .transaction_count = transaction_count,
                                .unsent = buf_bytes(commands)};
    *commands = (struct buf){0};
    redis_count_task_input(command->redis, removal->commands.len);
    redis_conn_start_task(command->redis, &removal->task);
}
