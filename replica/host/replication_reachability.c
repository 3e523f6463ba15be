/* A primary calls each replica back at the address under which the replica follows, and checks the id in the reply.
 *
 * A replica connects as a client, so it follows well even if its address is wrong, is blocked by a firewall, or does
 * not match its certificate. As the primary it would be unreachable for clients and for the other members. So a
 * switchover skips a replica whose last call-back has failed, and waits for a new call-back of the one it has chosen.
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
    TLS_PERIOD_MS = 2 * PEERS_IDLE_MS, /* the last connection is closed by then, so a renewed certificate is seen */
};

struct call_back {
    struct membership *membership;
    uint64_t node;
    int64_t sent_ms;
};

/* Why the replica cannot become the primary; "": it can. A TLS or authentication error of this node's own is not the
 * replica's fault, and a switchover is what repairs it. */
static void describe_failure(const struct feeder *feeder, const struct kv_reply *reply, char text[ERROR_TEXT_BYTES])
{
    static const char advice[] = "check its `listen` and `announce`";
    struct standing standing;
    text[0] = '\0';
    if (reply->error == KV_TLS && strstr(reply->text, ERROR_REFUSES_SERVER_TEXT))
        snprintf(text, ERROR_TEXT_BYTES, "%s", reply->text);
    else if (reply->error == -ETIMEDOUT || reply->error == -ECONNREFUSED || reply->error == -ECONNRESET ||
             reply->error == -EPROTO)
        snprintf(text, ERROR_TEXT_BYTES, "it is unreachable at that address (%.160s); %s", reply->text, advice);
    else if (reply->error == -ENOTSUP || (!reply->error && (standing_decode(kv_reply_bytes(reply), &standing) < 0 ||
                                                            standing.node != feeder->who.node)))
        snprintf(text, ERROR_TEXT_BYTES, "another node replies at that address; %s", advice);
}

static void take_reply(struct feeder *feeder, const struct call_back *call, const struct kv_reply *reply)
{
    char failure[ERROR_TEXT_BYTES];
    int64_t now_ms = clock_now_ms();
    bool is_closed = reply->error == -ECONNRESET && !feeder->call_back_was_reset;
    bool is_stalled = reply->error == -ETIMEDOUT && now_ms - feeder->heard_ms >= TIMEOUT_MS / 2;
    feeder->call_back_was_reset = reply->error == -ECONNRESET;
    if (is_closed || is_stalled) { /* neither an old connection nor a stopped process shows that the address is wrong */
        feeder->call_back_ms = now_ms;
        return;
    }
    describe_failure(feeder, reply, failure);
    if (failure[0] && !feeder->refusal[0])
        log_warning("%s cannot take over: %s", feeder->who.address, failure);
    else if (!failure[0] && strstr(feeder->refusal, ERROR_REFUSES_SERVER_TEXT))
        log_info("the certificate of %s is not refused any more", feeder->who.address);
    else if (!failure[0] && feeder->refusal[0])
        log_info("%s is reachable again", feeder->who.address);
    memcpy(feeder->refusal, failure, sizeof failure);
    if (failure[0])
        feeder->call_back_ms = now_ms + RETRY_MS;
    else
        feeder->reached_ms = call->sent_ms;
}

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct call_back *call = user;
    struct feeder *feeder = reply->error == -ECANCELED ? NULL : feeders_of_node(&call->membership->feeders, call->node);
    if (feeder && call->sent_ms >= feeder->since_ms) /* an earlier connection may have had another address */
        take_reply(feeder, call, reply);
    if (feeder && call->membership->member.switchover.target == call->node)
        membership_push(call->membership, true); /* the acknowledgement advances the switchover before the next tick */
    free(call);
}

bool membership_awaits_call_back(const struct membership *membership, const struct feeder *feeder)
{
    const struct member_switchover *switchover = &membership->member.switchover;
    return switchover->target == feeder->who.node && feeder->reached_ms < switchover->start_ms;
}

void membership_call_back(struct membership *membership, struct feeder *feeder, int64_t now_ms)
{
    bool is_urgent =
        membership_awaits_call_back(membership, feeder) && feeder->called_ms < membership->member.switchover.start_ms;
    uint32_t timeout_ms = (uint32_t)shard_scale_ms(&membership->options.times, TIMEOUT_MS);
    struct call_back *call = is_urgent || now_ms >= feeder->call_back_ms ? malloc(sizeof *call) : NULL;
    if (!call)
        return;
    *call = (struct call_back){membership, feeder->who.node, now_ms};
    feeder->called_ms = now_ms;
    feeder->call_back_ms = now_ms + (membership->options.login.tls ? TLS_PERIOD_MS : PERIOD_MS);
    if (membership_probe(membership, feeder->who.address, false, timeout_ms, on_reply, call) < 0)
        free(call);
}
