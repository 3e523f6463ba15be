/* Pipelines a batch of requests and waits for all replies, so that a page of inodes costs one round trip. */
#ifndef KV_CLI_COMMON_BATCH_H
#define KV_CLI_COMMON_BATCH_H

#include "kvcore/cli/common/cli.h"
#include "kvcore/rpc/reply_copy.h"

struct batch;

struct batch_entry {
    struct kv_call call; /* must be first: the callback casts it to the entry */
    struct batch *batch;
    struct reply_copy copy; /* the reply, valid until the entry's next request */
};

struct batch {
    struct cli *cli; /* must already be connected by cli_call */
    size_t count;
    size_t in_flight;
    struct batch_entry *entries;
};

/* Allocates `count` entries. Returns -ENOMEM on failure. */
int batch_init(struct batch *batch, struct cli *cli, size_t count);
void batch_close(struct batch *batch);

/* Sends a request from the entry at `index`, which must not have a request in flight. Borrows `request` for the
 * call. */
void batch_submit(struct batch *batch, size_t index, const struct kv_request *request);
/* Waits for the replies to all submitted requests. */
void batch_wait(struct batch *batch);

static inline const struct kv_reply *batch_reply(const struct batch *batch, size_t index)
{
    return &batch->entries[index].copy.reply;
}

#endif
