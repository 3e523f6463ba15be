/* Checks that each replica is reachable: the primary connects to the address that the replica reported, and compares
 * the node id in the reply.
 *
 * A replica connects as a client, so replication works even if the replica's address is wrong, is blocked by a
 * firewall, or does not match its certificate. As a primary, however, that node would be unreachable for clients and
 * other members. A switchover therefore skips any replica whose last check failed, and waits for a new check of the
 * target.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    TIMEOUT_MS = 1500,
    RETRY_MS = 1000,
    PERIOD_MS = 5000,
    /* the previous connection is closed by then, so a renewed certificate is noticed */
    TLS_PERIOD_MS = 2 * PEERS_IDLE_MS,
};

struct reachability_check {
    struct replication *replication;
    uint64_t node;
    int64_t sent_ms;
};

static bool rejects_certificate(const struct kv_reply *reply)
{
    return reply->error == KV_TLS &&
           (reply->cause == ERROR_CAUSE_SERVER_CERT_EXPIRED || reply->cause == ERROR_CAUSE_SERVER_CERT_NAME ||
            reply->cause == ERROR_CAUSE_SERVER_CERT_OTHER);
}

/* Writes the reason why the replica cannot become the primary, or "" if it can. A TLS or authentication error on this
 * node's side is not counted against the replica, because a switchover is the way to repair it. */
static void describe_failure(const struct replica_link *link, const struct kv_reply *reply, char text[ERROR_TEXT_BYTES])
{
    static const char advice[] = "check its `listen` and `announce`";
    struct member_status status;
    text[0] = '\0';
    if (rejects_certificate(reply))
        snprintf(text, ERROR_TEXT_BYTES, "%s", reply->text);
    else if (reply->error == -ETIMEDOUT || reply->error == -ECONNREFUSED || reply->error == -ECONNRESET ||
             reply->error == -EPROTO)
        snprintf(text, ERROR_TEXT_BYTES, "it is unreachable at that address (%.160s); %s", reply->text, advice);
    else if (reply->error == -ENOTSUP || (!reply->error && (member_status_decode(kv_reply_bytes(reply), &status) < 0 ||
                                                            status.node != link->replica.node)))
        snprintf(text, ERROR_TEXT_BYTES, "another node replies at that address; %s", advice);
}

/* Updates link->blocked_reason with the result of a check, and logs any change. An inconclusive check is repeated. */
static void record_result(struct replica_link *link, const struct reachability_check *call,
                          const struct kv_reply *reply)
{
    char failure[ERROR_TEXT_BYTES];
    int64_t now_ms = clock_now_ms();

    /* A stale connection or a stopped process does not show that the address is wrong. A second reset in a row does,
     * and so does a timeout while the replica keeps sending. */
    bool is_closed = reply->error == -ECONNRESET && !link->check_was_reset;
    bool is_stalled = reply->error == -ETIMEDOUT && now_ms - link->last_recv_ms >= TIMEOUT_MS / 2;
    link->check_was_reset = reply->error == -ECONNRESET;
    if (is_closed || is_stalled) {
        link->next_check_ms = now_ms;
        return;
    }

    describe_failure(link, reply, failure);
    if (failure[0] && !link->blocked_reason[0])
        log_warning("%s cannot take over: %s", link->replica.address, failure);
    else if (!failure[0] && link->has_rejected_certificate)
        log_info("the certificate of %s is accepted again", link->replica.address);
    else if (!failure[0] && link->blocked_reason[0])
        log_info("%s is reachable again", link->replica.address);

    memcpy(link->blocked_reason, failure, sizeof failure);
    link->has_rejected_certificate = rejects_certificate(reply);
    if (failure[0])
        link->next_check_ms = now_ms + RETRY_MS;
    else
        link->reached_ms = call->sent_ms;
}

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct reachability_check *call = user;
    struct replica_link *link =
        reply->error == -ECANCELED ? NULL : senders_find_node(&call->replication->senders, call->node);
    if (link && call->sent_ms >= link->connected_ms) /* an earlier connection may have had another address */
        record_result(link, call, reply);
    if (link && call->replication->member.switchover.target == call->node)
        /* the acknowledgement advances the switchover before the next tick */
        replication_push(call->replication, true);
    free(call);
}

bool replication_is_check_pending(const struct replication *replication, const struct replica_link *link)
{
    const struct member_switchover *switchover = &replication->member.switchover;
    return switchover->target == link->replica.node && link->reached_ms < switchover->start_ms;
}

void replication_check_reachable(struct replication *replication, struct replica_link *link, int64_t now_ms)
{
    bool is_urgent =
        replication_is_check_pending(replication, link) && link->checked_ms < replication->member.switchover.start_ms;
    uint32_t timeout_ms = (uint32_t)shard_scale_ms(&replication->options.times, TIMEOUT_MS);
    struct reachability_check *call = is_urgent || now_ms >= link->next_check_ms ? malloc(sizeof *call) : NULL;
    if (!call)
        return;
    *call = (struct reachability_check){replication, link->replica.node, now_ms};
    link->checked_ms = now_ms;
    link->next_check_ms = now_ms + (replication->options.login.tls ? TLS_PERIOD_MS : PERIOD_MS);
    if (replication_probe(replication, link->replica.address, false, timeout_ms, on_reply, call) < 0)
        free(call);
}
