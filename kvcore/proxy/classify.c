#include "kvcore/proxy/classify.h"

#include "kvcore/rpc/request_strings.h"

enum { REQUEST_BYTES = 256, REF_BYTES = 16 };

enum request_class classify_request(const struct kv_request *request)
{
    switch (request->op) {
    case KV_OP_HELLO:
    case KV_OP_BYE:
    case KV_OP_CLAIM:
    case KV_OP_RECALLED:
    case KV_OP_KEEP:
    case KV_OP_INUSE:
    case KV_OP_MOUNTED:
    case KV_OP_SUPPORTS:
    case KV_OP_CANCEL:
    case KV_OP_INFO:
    case KV_OP_READY:
    case KV_OP_CONFIG:
    case KV_OP_SLOT_LIST:
        return CLASS_LOCAL;
    case KV_OP_KILL:
    case KV_OP_TIES:
    case KV_OP_JOIN:
    case KV_OP_PIN:
    case KV_OP_CARRY:
    case KV_OP_PART:
    case KV_OP_STREAM:
        return CLASS_NODE;
    case KV_OP_LOCK:
    case KV_OP_TMPFILE:
        return CLASS_HOLD;
    case KV_OP_WATCH:
        return CLASS_WATCH; /* even the first request, because the store client caches the returned cursor */
    default:
        break;
    }
    uint32_t flags = kv_op_info(request->op)->flags;
    if (flags & (KV_OP_M | KV_OP_S))
        return flags & KV_OP_S ? CLASS_SENTINEL : CLASS_NODE;
    return request->options & KV_OPT_HOLD ? CLASS_HOLD : CLASS_FORWARD;
}

bool classify_may_block(const struct kv_request *request)
{
    return request->options & (request->op == KV_OP_WATCH ? KV_OPT_SINCE | KV_OPT_CURSOR : KV_OPT_WAIT);
}

uint64_t classify_bytes(const struct kv_request *request)
{
    uint64_t bytes = REQUEST_BYTES + kv_request_string_bytes(request);
    for (size_t i = 0; i < request->inode_count; i++)
        bytes += REF_BYTES + request->inodes[i].name.len + (request->values ? request->values[i].len : 0);
    return bytes;
}
