/* KEYS, DBSIZE, FLUSHDB and FLUSHALL may visit every key, so the store executes them one page at a time (request.h).
 * This task requests the pages and joins their results. Other clients are served in between, also those that share
 * kvproxy's connection to the node.
 *
 * The keys that have been collected count as unsent output of the server.
 */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/base/error.h"
#include "kvcore/resp/reply.h"

#include <stdlib.h>

struct paging {
    struct redis_task task; /* must be first */
    const struct resp_spec *spec;
    struct conn_group *group;
    struct buf command;
    struct buf page; /* the last reply, which the next request's cursor points into */
    struct buf keys; /* bulk strings */
    uint64_t count;  /* of keys */
};

static void free_paging(struct redis_task *task)
{
    struct paging *paging = (struct paging *)task;
    paging->group->output_bytes -= paging->keys.len;
    buf_close(&paging->command);
    buf_close(&paging->page);
    buf_close(&paging->keys);
    free(paging);
}

static void write_result(const struct paging *paging, struct resp_writer *writer)
{
    if (paging->spec->id == RESP_CMD_KEYS) {
        resp_write_array(writer, paging->count);
        resp_write_raw(writer, buf_bytes(&paging->keys));
    } else if (paging->spec->id == RESP_CMD_DBSIZE) {
        resp_write_int(writer, (int64_t)paging->count);
    } else {
        resp_write_ok(writer);
    }
}

/* Leaves half of the server's output limit to other replies, because exceeding it closes connections. A short result is
 * always allowed, like any connection's output below CONN_OUTPUT_PAUSE_BYTES. */
static bool has_room(const struct paging *paging, size_t bytes)
{
    return paging->keys.len + bytes <= CONN_OUTPUT_PAUSE_BYTES ||
           paging->group->output_bytes + bytes <= paging->group->output_bytes_max / 2;
}

/* Adds the result in paging->page. Returns the next cursor, or no bytes after writing the command's reply. */
static struct bytes add_page(struct paging *paging, struct resp_writer *writer)
{
    struct bytes rest = buf_bytes(&paging->page);
    struct resp_item header, cursor, result;
    if (!resp_reply_next(&rest, &header) || header.type != RESP_TYPE_ARRAY || !resp_reply_next(&rest, &cursor) ||
        !resp_reply_next(&rest, &result)) {
        resp_write_raw(writer, buf_bytes(&paging->page)); /* an error */
        return (struct bytes){0};
    }
    if (paging->keys.len + rest.len > READ_BYTES_MAX) {
        resp_write_error(writer, "ERR the matching keys exceed %u MiB; use SCAN", MESSAGE_BYTES_MAX >> 20);
        return (struct bytes){0};
    }
    if (!has_room(paging, rest.len)) {
        resp_write_error(writer, "TRYAGAIN the server holds too much output for its clients; try again, or use SCAN");
        return (struct bytes){0};
    }
    paging->count += result.type == RESP_TYPE_INT     ? (uint64_t)result.integer
                     : result.type == RESP_TYPE_ARRAY ? result.count
                                                      : 0;
    if (buf_append(&paging->keys, rest.data, rest.len) < 0)
        writer->failed = true;
    else
        paging->group->output_bytes += rest.len;
    if (!cursor.text.len)
        write_result(paging, writer);
    return cursor.text;
}

static int step(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                struct kv_request *ret_request, struct buf *out)
{
    struct paging *paging = (struct paging *)task;
    struct resp_writer writer = redis_writer(redis, out);
    struct bytes cursor = bytes_of("");
    if (reply) {
        paging->page.len = 0;
        if (redis_encode_store_reply(&paging->page, reply) < 0)
            return -ENOMEM;
        cursor = add_page(paging, &writer);
        if (writer.failed || !cursor.len)
            return writer.failed ? -ENOMEM : 0;
    }
    redis_request_init(ret_request, paging->spec->flags & RESP_WRITE, buf_bytes(&paging->command), redis->database,
                       redis->is_resp3);
    ret_request->options |= KV_OPT_CURSOR;
    ret_request->after = cursor;
    return 1;
}

bool redis_is_paged(const struct resp_spec *spec)
{
    return spec->id == RESP_CMD_KEYS || spec->id == RESP_CMD_DBSIZE || spec->id == RESP_CMD_FLUSHDB ||
           spec->id == RESP_CMD_FLUSHALL;
}

void redis_start_paging(const struct redis_command *command)
{
    struct paging *paging = calloc(1, sizeof *paging);
    if (!paging) {
        command->writer->failed = true;
        return;
    }
    paging->task = (struct redis_task){step, free_paging};
    paging->spec = command->spec;
    paging->group = command->redis->conn->group;
    if (!redis_append_command(&paging->command, command, (struct bytes){0})) {
        free_paging(&paging->task);
        return;
    }
    redis_count_task_input(command->redis, paging->command.len);
    redis_conn_start_task(command->redis, &paging->task);
}
