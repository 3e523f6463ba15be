/* Pipelines the writes of an import from Redis to the store.
 *
 * Values are set and removed with the operation `resp`, so that the store treats them as a Redis client's keys: it
 * resolves a key that is also a directory, and removes a directory with its last key. Every write can be repeated.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/copy/redis_internal.h"
#include "kvcore/os/clock.h"
#include "kvcore/resp/writer.h"

#include <inttypes.h>
#include <stdio.h>

enum { RETRY_MS = 500 };

static void encode_set(struct import_write *write, struct bytes path, struct bytes value)
{
    struct resp_writer writer = {.out = &write->command};
    resp_write_array(&writer, write->expires_ms ? 5 : 3);
    resp_write_bulk(&writer, bytes_of("SET"));
    resp_write_bulk(&writer, path);
    resp_write_bulk(&writer, value);
    if (write->expires_ms) {
        resp_write_bulk(&writer, bytes_of("PX"));
        write->ttl_offset = write->command.len;
    }
    CHECK(!writer.failed);
}

/* Runs before each attempt, so that waiting for the store does not extend the time to live. A key that has expired
 * since it was read is stored for one millisecond, so that it still replaces an older value. */
static void encode_ttl(struct import_write *write)
{
    struct resp_writer writer = {.out = &write->command};
    int64_t remaining_ms = write->expires_ms - clock_now_ms();
    char text[24];
    snprintf(text, sizeof text, "%" PRId64, remaining_ms > 0 ? remaining_ms : 1);
    write->command.len = write->ttl_offset;
    resp_write_bulk(&writer, bytes_of(text));
    CHECK(!writer.failed);
}

void redis_sink_add(struct import_job *job, enum import_op op, struct bytes path, struct bytes value,
                    int64_t expires_ms)
{
    struct redis_import *import = job->import;
    if (import->write_count == IMPORT_ROUND_KEYS || import->write_bytes + value.len > IMPORT_GROUP_BYTES)
        redis_sink_flush(import);
    struct import_write *write = &import->writes[import->write_count++];
    *write = (struct import_write){.op = op, .job = job, .expires_ms = expires_ms};
    struct resp_writer writer = {.out = &write->command};
    if (op == IMPORT_SET)
        encode_set(write, path, value);
    else if (op == IMPORT_DEL)
        resp_write_command(&writer, (struct bytes[]){bytes_of("DEL"), path}, 2);
    CHECK(!writer.failed && buf_append(&write->path, path.data, path.len) == 0);
    import->write_bytes += value.len;
}

static void submit_write(struct redis_import *import, size_t index)
{
    struct import_write *write = &import->writes[index];
    struct kv_ref ref = kv_ref_key(buf_bytes(&write->path));
    if (write->ttl_offset)
        encode_ttl(write);
    struct kv_request request = {
        .op = KV_OP_RESP, .value = buf_bytes(&write->command), .inodes = &ref, .inode_count = 1};
    if (write->op == IMPORT_PERSIST)
        request = (struct kv_request){.op = KV_OP_PERSIST, .inode = ref};
    batch_submit(&import->batch, index, &request);
}

static bool is_outage(int error)
{
    return error == -ETIMEDOUT || error == -ECONNREFUSED || error == -ECONNRESET || error == KV_UNCERTAIN ||
           error == KV_BUSY || error == KV_LOADING;
}

static bool concerns_only_key(int error)
{
    return error == -EACCES || error == -EPERM || error == -ENAMETOOLONG || error == -ELOOP || error == -ENOTDIR ||
           error == -EISDIR || error == -EFBIG || error == -EXDEV;
}

/* Handles a reply. Returns false if the write must be sent again. */
static bool handle_reply(struct redis_import *import, const struct import_write *write, const struct kv_reply *reply)
{
    int error = reply->error;
    const char *text = reply->text[0] ? reply->text : error_text(error);
    if (is_outage(error) && redis_import_retries(import))
        return false;
    if (is_outage(error)) {
        redis_import_fail(import, EXIT_UNREACHABLE, "%s; the copy is incomplete", text);
    } else if (write->op == IMPORT_PERSIST) {
        return true; /* the directory is usually missing */
    } else if (error == -ENOSYS) {
        redis_import_fail(import, EXIT_FAILED,
                          "a node or proxy of the store is too old for Redis keys; upgrade all of them first");
    } else if (error == -ENOSPC || error == -ENOMEM) {
        redis_import_fail(import, EXIT_FAILED, "the store is full, so the copy is incomplete: %s", text);
    } else if (concerns_only_key(error)) {
        redis_job_skip(write->job, "%s", text);
    } else if (error) {
        redis_import_fail(import, EXIT_FAILED, "%s (%s); the copy is incomplete", text, error_name(error));
    } else {
        struct bytes encoded = kv_reply_bytes(reply);
        struct resp_item item;
        if (resp_reply_next(&encoded, &item) && item.type == RESP_TYPE_ERROR)
            redis_job_skip(write->job, "the store rejects it: %.*s", (int)item.text.len, item.text.data);
    }
    return true;
}

/* Sends the writes that are not done. Returns the index of one that must be sent again, or write_count. */
static size_t send_writes(struct redis_import *import)
{
    size_t failed = import->write_count;
    for (size_t i = 0; i < import->write_count; i++)
        if (!import->writes[i].is_done)
            submit_write(import, i);
    batch_wait(&import->batch);
    for (size_t i = 0; i < import->write_count; i++) {
        struct import_write *write = &import->writes[i];
        write->is_done = write->is_done || handle_reply(import, write, batch_reply(&import->batch, i));
        failed = write->is_done ? failed : i;
    }
    return failed;
}

static void discard_writes(struct redis_import *import)
{
    for (size_t i = 0; i < import->write_count; i++) {
        buf_close(&import->writes[i].path);
        buf_close(&import->writes[i].command);
    }
    import->write_count = import->write_bytes = 0;
}

void redis_sink_flush(struct redis_import *import)
{
    struct cli *cli = import->copy->cli;
    bool has_warned = false;
    for (size_t failed; import->exit_code == EXIT_OK && (failed = send_writes(import)) < import->write_count;) {
        progress_clear(&import->copy->progress);
        if (!has_warned)
            cli_error(cli, "waiting for the store: %s", batch_reply(&import->batch, failed)->text);
        has_warned = true;
        for (int64_t until_ms = clock_now_ms() + RETRY_MS; clock_now_ms() < until_ms;)
            cli_wait(cli); /* the import's timer ends each wait */
    }
    discard_writes(import);
}

void redis_sink_close(struct redis_import *import)
{
    discard_writes(import);
    batch_close(&import->batch);
}
