#include "kvcore/proxy/reply_bound.h"

#include "kvcore/resp/command.h"
#include "kvcore/resp/spec.h"

static bool has_get_option(const struct kv_command *set)
{
    for (size_t i = 3; i < set->argc; i++)
        if (resp_arg_is(set->argv[i], "get"))
            return true;
    return false;
}

/* `command` is NULL for a transaction, and for a request that has been deferred. */
static bool may_return_value(const struct kv_command *command)
{
    if (!command)
        return true;
    switch (command->info->id) {
    case RESP_CMD_GET:
    case RESP_CMD_MGET:
    case RESP_CMD_GETRANGE:
    case RESP_CMD_SUBSTR:
    case RESP_CMD_GETSET:
    case RESP_CMD_GETDEL:
    case RESP_CMD_GETEX:
    case RESP_CMD_EVAL:
    case RESP_CMD_EVAL_RO:
        return true;
    case RESP_CMD_SET:
        return has_get_option(command);
    default:
        return false;
    }
}

bool reply_bound_admit(struct reply_bound *bound, const struct kv_request *request, enum reply_kind *ret_kind)
{
    uint32_t unlimited_max = bound->has_delayed_write ? UNLIMITED_REPLIES_MAX : 1;
    enum reply_kind kind = may_return_value(request->command) ? REPLY_UNLIMITED : REPLY_SHORT;
    bool needs_limit = bound->in_flight[REPLY_LIMITED] ||
                       (kind == REPLY_UNLIMITED && bound->in_flight[REPLY_UNLIMITED] >= unlimited_max);
    if (needs_limit && (request->op != KV_OP_RESP_READ || bound->is_unsupported)) {
        bound->has_delayed_write = true;
        return false;
    }
    *ret_kind = needs_limit ? REPLY_LIMITED : kind;
    return true;
}
