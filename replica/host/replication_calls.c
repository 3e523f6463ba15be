/* Sends requests to other members and to sentinels, and passes the replies back to the caller. */
#include "kvcore/os/clock.h"
#include "kvcore/topology/register_value.h"
#include "replica/host/replication_internal.h"

#include <errno.h>
#include <stdlib.h>

struct query {
    struct replication *replication;
    member_on_status *on_status;
};

static int send_status_request(struct replication *replication, const char *address,
                               const struct status_request *status_request, uint32_t timeout_ms,
                               peers_on_reply *on_reply, void *user)
{
    struct buf bytes = {0};
    int rc = status_request_encode(&bytes, status_request);
    const struct kv_request request = {.op = KV_OP_MEMBER, .value = buf_bytes(&bytes)};
    if (rc == 0)
        rc = peers_call(&replication->peers, address, &request, timeout_ms, on_reply, user);
    buf_close(&bytes);
    return rc;
}

int replication_probe(struct replication *replication, const char *address, bool sends_address, uint32_t timeout_ms,
                      peers_on_reply *on_reply, void *user)
{
    struct status_request status_request = {0};
    if (sends_address)
        replication_announced_address(replication, NULL, status_request.sender_address);
    return send_status_request(replication, address, &status_request, timeout_ms, on_reply, user);
}

static void on_query_reply(void *user, const struct kv_reply *reply)
{
    const struct query query = *(struct query *)user;
    struct member_status status;
    free(user);
    if (query.replication->on_closed || !query.on_status)
        return;
    bool is_valid = !reply->error && member_status_decode(kv_reply_bytes(reply), &status) == 0;
    query.on_status(&query.replication->member, is_valid ? &status : NULL, clock_now_ms());
    replication_finish_step(query.replication);
}

bool replication_query(struct member_host *host, const char *address, const struct status_request *status_request,
                       uint32_t timeout_ms, member_on_status *on_status)
{
    struct replication *replication = replication_of(host);
    struct query *query = malloc(sizeof *query);
    if (!query)
        return false;
    *query = (struct query){replication, on_status};
    int rc = send_status_request(replication, address, status_request, timeout_ms, on_query_reply, query);
    if (rc < 0)
        free(query);
    return rc == 0;
}

static bool is_unresponsive(int error) { return error == -ETIMEDOUT || error == -ECONNREFUSED || error == -ECONNRESET; }

static void on_register_reply(void *user, const struct kv_reply *reply)
{
    const struct register_call *call = user;
    struct replication *replication = call->replication;
    struct register_reply outcome = {.sentinel = call->sentinel, .is_swap = call->is_swap};
    struct register_value value;
    struct membership membership;
    if (replication->on_closed)
        return;
    if (reply->error) {
        outcome.error = is_unresponsive(reply->error) ? NULL : reply->text;
    } else if (register_value_decode(kv_reply_bytes(reply), &value) == 0) {
        if (membership_from_value(&value, &membership) < 0)
            membership = (struct membership){0}; /* treated as another shard's value */
        outcome.membership = &membership;
    }
    member_handle_register_reply(&replication->member, &outcome, clock_now_ms());
    replication_finish_step(replication);
}

bool replication_call_register(struct member_host *host, uint32_t sentinel, uint64_t expected,
                               const struct membership *value)
{
    struct replication *replication = replication_of(host);
    const struct shard_file *file = &replication->member.file;
    const struct sentinel_group *group = &file->membership.group;
    struct register_call *call = &replication->register_calls[sentinel][value != NULL];
    struct register_request request = {.registers_id = group->registers_id, .node = file->node, .expected = expected};
    struct buf value_bytes = {0}, bytes = {0};
    *call = (struct register_call){replication, sentinel, value != NULL};
    replication_announced_address(replication, NULL, request.address);
    memcpy(request.name, group->name, sizeof request.name);
    int rc = value ? membership_to_value(value, file->node, &value_bytes, &request.value) : 0;
    if (rc == 0)
        rc = register_request_encode(&bytes, &request);
    if (rc == 0)
        rc = peers_call(&replication->peers, group->sentinels.addresses[sentinel],
                        &(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)}, REGISTER_TIMEOUT_MS,
                        on_register_reply, call);
    buf_close(&value_bytes);
    buf_close(&bytes);
    return rc == 0;
}
