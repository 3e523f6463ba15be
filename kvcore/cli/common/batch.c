#include "kvcore/cli/common/batch.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct batch_entry *entry = (struct batch_entry *)call;
    reply_copy_set(&entry->copy, reply);
    entry->batch->in_flight--;
    cli_wake(entry->batch->cli);
}

int batch_init(struct batch *batch, struct cli *cli, size_t count)
{
    *batch = (struct batch){.cli = cli, .count = count, .entries = calloc(count, sizeof *batch->entries)};
    if (!batch->entries)
        return -ENOMEM;
    for (size_t i = 0; i < count; i++) {
        batch->entries[i].batch = batch;
        batch->entries[i].call.on_reply = on_reply;
    }
    return 0;
}

void batch_close(struct batch *batch)
{
    CHECK(batch->in_flight == 0);
    for (size_t i = 0; batch->entries && i < batch->count; i++)
        reply_copy_close(&batch->entries[i].copy);
    free(batch->entries);
    *batch = (struct batch){0};
}

void batch_submit(struct batch *batch, size_t index, const struct kv_request *request)
{
    CHECK(index < batch->count && batch->cli->client);
    struct backend *backend = client_backend(batch->cli->client);
    if (batch->in_flight == 0) /* deadlines use the loop's cached time, which may be stale */
        uv_update_time(batch->cli->loop);
    batch->in_flight++;
    struct kv_request sent = cli_request(batch->cli, request);
    const struct kv_reply *reply = backend_submit(backend, &sent, &batch->entries[index].call);
    if (reply)
        on_reply(&batch->entries[index].call, reply);
}

void batch_wait(struct batch *batch)
{
    while (batch->in_flight)
        cli_wait(batch->cli);
}
