/* With TLS a primary calls each replica at the address under which it follows.
 *
 * A replica connects as a client, and nobody checks the name in a client's certificate. So it follows well with a
 * certificate for another name, as when it has no `announce` and is known by its IP address. As the primary it would be
 * refused by everybody, and would soon be the only member in sync. So this node hands over to no such replica.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "replica/membership_parts.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    PATIENCE_MS = 3000,
    REFUSED_AGAIN_MS = 1000,
    AGAIN_MS = 2 * PEERS_IDLE_MS, /* the last connection is closed by then, so a renewed certificate is seen */
};

struct call_back {
    struct membership *membership;
    uint64_t node;
};

/* Where it is this node's certificate that is refused, a hand-over is what helps. */
static void take_reply(struct feeder *feeder, const struct kv_reply *reply)
{
    bool is_refused = reply->error == KV_TLS && strstr(reply->text, ERROR_REFUSES_SERVER_TEXT);
    if (reply->error == -ETIMEDOUT || reply->error == -ECONNREFUSED || reply->error == -ECONNRESET) {
        feeder->call_back_ms = member_now_ms() + PATIENCE_MS; /* that tells nothing of its certificate */
        return;
    }
    if (is_refused && !feeder->refusal[0])
        log_warning("%s cannot take over: %s", feeder->who.address, reply->text);
    else if (!is_refused && feeder->refusal[0])
        log_info("the certificate of %s is not refused any more", feeder->who.address);
    snprintf(feeder->refusal, sizeof feeder->refusal, "%s", is_refused ? reply->text : "");
    if (is_refused)
        feeder->call_back_ms = member_now_ms() + REFUSED_AGAIN_MS;
}

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct call_back *call = user;
    struct feeder *feeder = reply->error == -ECANCELED ? NULL : feeders_of_node(&call->membership->feeders, call->node);
    if (feeder)
        take_reply(feeder, reply);
    free(call);
}

void member_call_back(struct membership *membership, struct feeder *feeder, int64_t now_ms)
{
    if (!membership->options.login.tls || now_ms < feeder->call_back_ms)
        return;
    struct call_back *call = malloc(sizeof *call);
    if (!call)
        return;
    *call = (struct call_back){membership, feeder->who.node};
    feeder->call_back_ms = now_ms + AGAIN_MS;
    if (peers_call(&membership->peers, feeder->who.address, &(struct kv_request){.op = KV_OP_PING}, PATIENCE_MS,
                   on_reply, call) < 0)
        free(call);
}
