/* Sends several requests at once and waits for all replies: one round trip for a page of nodes. */
#ifndef KV_CLI_COMMON_BATCH_H
#define KV_CLI_COMMON_BATCH_H

#include "kvcore/cli/common/tool.h"
#include "kvcore/rpc/reply_copy.h"

struct calls;

struct calls_slot {
    struct kv_call call; /* first, so that the backend's pointer to it is one to the slot */
    struct calls *calls;
    struct reply_copy copy; /* the reply, until the slot's next request */
};

struct calls {
    struct tool *tool; /* must be connected by an earlier tool_call */
    size_t count;
    size_t under_way;
    struct calls_slot *slots;
};

/* -ENOMEM. */
int calls_init(struct calls *calls, struct tool *tool, size_t count);
void calls_close(struct calls *calls);

/* The request is borrowed for the call. The slot must not be waiting for a reply. */
void calls_submit(struct calls *calls, size_t slot, const struct kv_request *request);
/* Waits until all submitted requests are answered. */
void calls_wait(struct calls *calls);

static inline const struct kv_reply *calls_reply(const struct calls *calls, size_t slot)
{
    return &calls->slots[slot].copy.reply;
}

#endif
