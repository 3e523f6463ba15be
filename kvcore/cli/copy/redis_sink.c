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

enum { PAGE_ENTRIES = 10000, RETRY_MS = 500 };

/* A key that has expired since it was read is stored for one millisecond, so that it still replaces an older value. */
static int64_t remaining_ms(const struct import_job *job)
{
    int64_t ms = job->expires_ms - clock_now_ms();
    return ms > 0 ? ms : 1;
}

void redis_sink_add(struct import_job *job, enum import_op op, struct bytes path, struct bytes value)
{
    struct redis_import *import = job->import;
    if (import->write_count == IMPORT_ROUND_KEYS || import->write_bytes + value.len > IMPORT_GROUP_BYTES)
        redis_sink_flush(import);
    struct import_write *write = &import->writes[import->write_count++];
    *write = (struct import_write){.op = op, .job = job};
    struct resp_writer writer = {.out = &write->command};
    char ttl[24];
    snprintf(ttl, sizeof ttl, "%" PRId64, job->expires_ms ? remaining_ms(job) : 0);
    const struct bytes args[] = {bytes_of(op == IMPORT_SET ? "SET" : "DEL"), path, value, bytes_of("PX"),
                                 bytes_of(ttl)};
    if (op == IMPORT_SET || op == IMPORT_DEL)
        resp_write_command(&writer, args, op == IMPORT_DEL ? 2 : job->expires_ms ? 5 : 3);
    CHECK(!writer.failed && buf_append(&write->path, path.data, path.len) == 0);
    import->write_bytes += write->command.len;
}

/* The request borrows *ret_ref. */
static struct kv_request request_of(const struct import_write *write, struct kv_ref *ret_ref)
{
    *ret_ref = kv_ref_key(buf_bytes(&write->path));
    switch (write->op) {
    case IMPORT_PERSIST:
        return (struct kv_request){.op = KV_OP_PERSIST, .inode = *ret_ref};
    case IMPORT_EXPIRE:
        return (struct kv_request){.op = KV_OP_EXPIRE, .inode = *ret_ref, .ttl_ms = remaining_ms(write->job)};
    case IMPORT_COUNT_ENTRIES:
        return (struct kv_request){.op = KV_OP_LS, .inode = *ret_ref, .options = KV_OPT_LIMIT, .limit = PAGE_ENTRIES};
    default:
        return (struct kv_request){
            .op = KV_OP_RESP, .value = buf_bytes(&write->command), .inodes = ret_ref, .inode_count = 1};
    }
}

/* Counts the entries of a directory, from the reply with its first page. Returns UINT64_MAX on failure. */
static uint64_t count_entries(struct cli *cli, const struct import_write *write, const struct kv_reply *reply)
{
    struct kv_ref ref;
    struct kv_request next = request_of(write, &ref);
    char after[NAME_BYTES_MAX];
    uint64_t count = 0;
    next.options |= KV_OPT_AFTER;
    for (; !reply->error && reply->count == PAGE_ENTRIES; count += PAGE_ENTRIES) {
        struct bytes last = reply->entries[PAGE_ENTRIES - 1].name;
        size_t len = last.len < sizeof after ? last.len : sizeof after;
        next.after = bytes_make(memcpy(after, last.data, len), len);
        reply = cli_call(cli, &next);
    }
    return reply->error ? UINT64_MAX : count + reply->count;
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
    struct cli *cli = import->copy->cli;
    int error = reply->error;
    const char *text = reply->text[0] ? reply->text : error_text(error);
    if (is_outage(error) && redis_import_retries(import))
        return false;
    if (is_outage(error)) {
        redis_import_fail(import, EXIT_UNREACHABLE, "%s; the copy is incomplete", text);
    } else if (write->op == IMPORT_COUNT_ENTRIES) {
        write->job->entry_count = count_entries(cli, write, reply);
    } else if (write->op == IMPORT_PERSIST || write->op == IMPORT_EXPIRE) {
        return true; /* the directory may be missing, and its fields have their own time to live */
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
    for (size_t i = 0; i < import->write_count; i++) {
        struct kv_ref ref;
        struct kv_request request = request_of(&import->writes[i], &ref);
        if (!import->writes[i].is_done)
            batch_submit(&import->batch, i, &request);
    }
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
