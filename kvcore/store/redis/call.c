#include "kvcore/store/redis/call.h"

#include "kvcore/base/liveness.h"
#include "kvcore/resp/reply_limit.h"

#include <inttypes.h>

enum { TAIL_BYTES_MIN = 16384 }; /* a shorter value is cheaper to copy than to send in pieces */

int redis_fail_syntax(struct redis_call *call) { return redis_fail(call, "ERR syntax error"); }

bool redis_call_count_refusal(const struct redis_call *call, size_t start,
                              enum refusal_reason (*classify)(struct bytes error))
{
    struct bytes error;
    if (!refusal_find_error(call->out.out, start, &error))
        return false;
    const struct session *session = call->exec->session;
    const struct refusal refusal = {classify(error), call->spec, error, session->address, session->client, ""};
    refusals_add(&call->exec->store->refusals, &refusal, clock_now_ms());
    return refusal.reason != REFUSAL_NONE;
}

int redis_charge(struct redis_call *call, uint64_t work)
{
    if (!call->in_transaction || work == 0)
        return 0;
    if (call->exec->redis_work >= REDIS_WORK_MAX)
        return redis_fail(call, "ERR the transaction would stall other clients; send this command outside MULTI");
    call->exec->redis_work += (int64_t)work;
    return 0;
}

int redis_parse_integer(struct redis_call *call, struct bytes text, int64_t *ret_number)
{
    return resp_parse_int(text, ret_number) ? 0 : redis_fail(call, "ERR value is not an integer or out of range");
}

void redis_copy_range(const struct inode *file, uint64_t offset, uint64_t length, char *out)
{
    if (!(file->flags & INODE_ROPE)) {
        memcpy(out, inode_inline(file) + offset, length);
        return;
    }
    struct bytes pieces[16];
    for (uint64_t bytes; length; offset += bytes, length -= bytes) {
        size_t count = tree_value(file, offset, length, pieces, sizeof pieces / sizeof *pieces, &bytes);
        for (size_t i = 0; i < count; i++)
            out = mempcpy(out, pieces[i].data, pieces[i].len);
        liveness_report(bytes);
    }
}

/* The value stays valid, and nothing follows it, if the whole request is a read of one key. */
static bool may_be_tail(const struct redis_call *call)
{
    return !call->in_transaction && call->path_count == 1 && !(call->spec->flags & RESP_WRITE);
}

int redis_reply_range(struct redis_call *call, const struct inode *file, uint64_t offset, uint64_t length)
{
    if (!file) {
        resp_write_null(&call->out);
        return 0;
    }

    uint64_t size = inode_size(file);
    offset = offset < size ? offset : size;
    length = length < size - offset ? length : size - offset;

    /* The limit applies to what the client receives, and so not to a value that a script reads. */
    if (!call->script && call->out.out->len + length > reply_limit_bytes(call->exec->request->resp_flags)) {
        call->exceeds_reply_limit = true; /* the whole request fails, so the value need not be copied */
        return 0;
    }

    /* The request may have to yield instead of sending a large reply. Only a single read can do that here, because
     * it has changed nothing and can run again. */
    bool may_fail_request = call->exec->request->op == KV_OP_RESP_READ && !call->script && !call->in_transaction;
    if (may_fail_request && exec_check_reply_size(call->exec, call->out.out->len + length) < 0)
        return -EINPROGRESS;

    if (length > call->value_bytes_left)
        return redis_fail(call,
                          "ERR a value of %" PRIu64 " bytes does not fit in the reply, which has space for %" PRIu64
                          " more; read fewer keys at a time, or use GETRANGE",
                          length, call->value_bytes_left);
    call->value_bytes_left -= length;

    /* Write only the header of a long value. finish_reply sends its bytes from the tree, without a copy. */
    if (length >= TAIL_BYTES_MIN && may_be_tail(call)) {
        call->tail.file = file;
        call->tail.offset = offset;
        call->tail.length = length;
        return buf_printf(call->out.out, "$%" PRIu64 "\r\n", length);
    }

    char *space = resp_write_bulk_space(&call->out, length);
    if (!space)
        return -ENOMEM;
    redis_copy_range(file, offset, length, space);
    return 0;
}
