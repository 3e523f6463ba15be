#include "kvcore/auth/observation.h"

#include "kvcore/topology/member_status.h"
#include "kvcore/topology/register_value.h"
#include "kvcore/topology/store_register.h"

/* Any field of a `member` request can change the receiver, so only the request in which all are zero is a query. */
static bool is_status_query(struct bytes request)
{
    struct buf query = {0};
    bool is_query =
        status_request_encode(&query, &(struct status_request){0}) == 0 && bytes_equal(request, buf_bytes(&query));
    buf_close(&query);
    return is_query;
}

/* A read that names a member also tells the sentinel that member's address. The registers of store_register.h
 * have password hashes, so they are for admins only. */
static bool is_register_read(struct bytes encoded)
{
    struct register_request request;
    return register_request_decode(encoded, &request) == 0 && !request.value.version && !request.node &&
           strcmp(request.name, STORE_REGISTER) != 0 &&
           strncmp(request.name, STORE_REGISTER_PREFIX, strlen(STORE_REGISTER_PREFIX)) != 0;
}

bool observation_matches(const struct kv_request *request)
{
    switch (request->op) {
    case KV_OP_INFO:
    case KV_OP_CLIENTS:
    case KV_OP_SLOWLOG:
    case KV_OP_PREFIXES:
    case KV_OP_LOCKS:
    case KV_OP_DU:
    case KV_OP_REPLICAS:
    case KV_OP_TIES:
    case KV_OP_SHARDS:
    case KV_OP_NODES:
    case KV_OP_SENTINELS:
    case KV_OP_EVENTS:
    case KV_OP_ADVICE:
        return true;
    case KV_OP_MEMBER:
        return is_status_query(request->value);
    case KV_OP_CONFIG:
        return bytes_equal(request->name, bytes_of("get"));
    case KV_OP_DUTY:
        return request->name.len == 0;
    case KV_OP_REGISTER:
        return is_register_read(request->value);
    default:
        return false;
    }
}
