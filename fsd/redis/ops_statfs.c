/* statfs(2), from INFO memory of each primary. The size is maxmemory, or the host's memory if there is no limit. If a
 * server does not reply within REDIS_FS_GRACE_MS or forbids INFO, the last known usage is reported, so that df(1) and
 * umount(8) never hang.
 */
#include "fsd/redis/ops.h"

#include "kvcore/redis_client/redis_text.h"

static void reply_last_known(struct mount_call *call, int error, const char *message)
{
    (void)error, (void)message;
    kernel_reply_statfs(call->req, &call->fs->statfs);
    mount_call_end(call);
}

static void query_next(struct mount_call *call);

static void on_info(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_BULK))
        return;
    uint64_t used = redis_find_number(reply->item.text, "\nused_memory:"),
             max = redis_find_number(reply->item.text, "\nmaxmemory:");
    if (!max)
        max = redis_find_number(reply->item.text, "\ntotal_system_memory:");
    call->usage.total_bytes += max > used ? max : used;
    call->usage.free_bytes += max > used ? max - used : 0;
    call->usage.primaries++;
    query_next(call);
}

static void query_next(struct mount_call *call)
{
    const struct redis_primary *primaries;
    struct statvfs *statfs = &call->fs->statfs;
    size_t count = redis_client_primaries(call->fs->client, &primaries);
    if (call->usage.primaries < count) {
        const struct redis_request request = {.commands = &COMMAND("INFO", bytes_of("memory")),
                                              .count = 1,
                                              .primary = primaries[call->usage.primaries].id,
                                              .is_idempotent = true};
        if (mount_call_submit(call, &request, on_info))
            call->deadline_ms = call->started_ms + REDIS_FS_GRACE_MS;
        return;
    }
    if (count) {
        statfs->f_blocks = call->usage.total_bytes / statfs->f_frsize;
        statfs->f_bfree = statfs->f_bavail = call->usage.free_bytes / statfs->f_frsize;
    }
    reply_last_known(call, 0, NULL);
}

void redis_op_statfs(struct kernel_request *req, uint64_t ino)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call)
        return;
    call->on_failure = reply_last_known;
    query_next(call);
}
