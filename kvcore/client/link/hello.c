#include "kvcore/client/link/hello.h"

#include "kvcore/base/error.h"
#include "kvcore/os/host_id.h"

#include <stdio.h>
#include <string.h>

int hello_encode(struct buf *out, const struct hello *hello)
{
    struct kv_request request = {.op = KV_OP_HELLO};
    if (hello->name) {
        request.options |= KV_OPT_CLIENT;
        request.name = bytes_of(hello->name);
    }
    if (hello->login)
        login_fill_hello(hello->login, &request);
    if (hello->monitor) {
        request.options |= KV_OPT_MONITOR;
        request.after = bytes_of(hello->monitor);
    }
    if (hello->from_replica)
        request.options |= KV_OPT_REPLICA;
    if (hello->wants_lease)
        request.options |= KV_OPT_LEASE;
    if (hello->wants_session) {
        request.options |= KV_OPT_SESSION | (hello->by_proxy ? 0 : KV_OPT_HOST);
        request.session = hello->session;
        request.host = bytes_of(host_boot_id());
    }
    if (hello->shard) {
        request.options |= KV_OPT_SHARD;
        request.shard = hello->shard;
    }
    return encode_request(out, HELLO_ID, &request);
}

/* The number in the field `name`; 0 if the field is missing or exceeds `max`. */
static uint64_t number_of(const struct kv_reply *reply, const char *name, uint64_t max)
{
    uint64_t number = kv_reply_number(reply, name);
    return number <= max ? number : 0;
}

static void take_error(const struct kv_reply *reply, struct welcome *welcome)
{
    const char *text = reply->text[0] ? reply->text : error_text(reply->error);
    welcome->error = reply->error;
    welcome->refused = reply->error != KV_LOADING && reply->error != KV_BUSY && reply->error != KV_MOVED;
    welcome->primary = reply->primary;
    welcome->hindered = reply->error == KV_MOVED && !reply->primary.len && !strstr(text, ERROR_NO_PRIMARY_TEXT);
    /* Without the operation's name: the user did not ask for a hello. */
    snprintf(welcome->why, sizeof welcome->why, "%s", strncmp(text, "hello: ", 7) == 0 ? text + 7 : text);
    if (reply->error == KV_MOVED && reply->primary.len)
        snprintf(welcome->why, sizeof welcome->why, "not the primary, which is %.*s", (int)reply->primary.len,
                 reply->primary.data);
}

void hello_decode(struct decoder *decoder, const struct message *message, bool while_loading,
                  struct welcome *ret_welcome)
{
    struct kv_reply reply;
    struct welcome welcome = {0};
    int rc = -EPROTO;
    if (message->type == MESSAGE_RESPONSE && message->id == HELLO_ID)
        rc = decode_result(decoder, KV_OP_HELLO, 0, &reply);
    if (rc < 0) {
        welcome.error = -EPROTO;
        welcome.refused = true;
        snprintf(welcome.why, sizeof welcome.why, "what answers there is no kvfs store");
    } else if (reply.error) {
        take_error(&reply, &welcome);
    } else if (!while_loading && kv_reply_field(&reply, "loading")) {
        welcome.error = KV_LOADING;
        welcome.loads = true;
        snprintf(welcome.why, sizeof welcome.why, "the server is loading its data, %u %% are done",
                 (unsigned)kv_reply_number(&reply, "loading"));
    } else {
        struct bytes waits = kv_reply_text(&reply, "waits");
        welcome.waits = waits.len;
        if (waits.len)
            snprintf(welcome.why, sizeof welcome.why, "%.*s", (int)waits.len, waits.data);
        welcome.primary = kv_reply_text(&reply, "primary");
        welcome.members = kv_reply_text(&reply, "members");
        welcome.identity = (struct identity){
            .in_shard = welcome.members.len > 0,
            .is_replica = bytes_equal(kv_reply_text(&reply, "role"), bytes_of("replica")),
            .shard = kv_reply_number(&reply, "shard"),
            .node = kv_reply_number(&reply, "node"),
            .epoch = kv_reply_number(&reply, "epoch"),
            .is_proxy = bytes_equal(kv_reply_text(&reply, "server"), bytes_of("kvproxy")),
            .lacks_lease = number_of(&reply, "no_lease", 1) || waits.len,
            .cluster = kv_reply_number(&reply, "cluster"),
            .map_version = kv_reply_number(&reply, "map"),
            .number = (uint32_t)number_of(&reply, "number", SHARD_NUMBER_MAX),
        };
        welcome.lease_ms = (int64_t)number_of(&reply, "lease_ms", LEASE_TERM_MS_MAX);
        welcome.session = kv_reply_number(&reply, "session");
        welcome.resumed = number_of(&reply, "resumed", 1);
        welcome.restarted = number_of(&reply, "restarted", 1);
        welcome.takes_rounds = number_of(&reply, "rounds", 1);
        welcome.takes_traverse = number_of(&reply, "traverse", 1);
        welcome.has_fencing = number_of(&reply, "fencing", 1);
    }
    *ret_welcome = welcome;
}

void hello_decode_sentinel(struct decoder *decoder, const struct message *message, const char *monitor,
                           struct welcome *ret_welcome)
{
    struct welcome welcome;
    hello_decode(decoder, message, true, &welcome);
    if (!welcome.error && welcome.primary.len)
        welcome.error = KV_MOVED;
    if (!welcome.error) {
        welcome = (struct welcome){.error = -ENXIO, .why = "a node, not a sentinel; nodes are written kv://HOST:PORT"};
    } else if (welcome.error == -ENOENT) { /* a caller would take that for a missing key */
        welcome = (struct welcome){.error = -ENXIO};
        snprintf(welcome.why, sizeof welcome.why, "no shard is watched under the name '%s'", monitor);
    } else if (welcome.error == KV_MOVED && welcome.primary.len) {
        snprintf(welcome.why, sizeof welcome.why, "the primary is %.*s", (int)welcome.primary.len,
                 welcome.primary.data);
    }
    *ret_welcome = welcome;
}
