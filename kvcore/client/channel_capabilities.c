/* Adapts requests to the capabilities of the peer: finds the options that it would reject, and selects streams. */
#include "kvcore/client/channel_internal.h"

/* Returns `options` if the peer lacks the capability, and otherwise 0. */
static enum kv_option unless_capable(const struct link_session *session, unsigned capability, enum kv_option options)
{
    return session->capabilities & capability ? 0 : options;
}

/* Returns the options that an older node rejects for this operation alone. */
static enum kv_option unsupported_for_op(const struct link_session *session, enum kv_op op)
{
    switch (op) {
    case KV_OP_STAT:
        return unless_capable(session, PEER_DESCENDANTS, KV_OPT_LONG) |
               unless_capable(session, PEER_SHORT_STAT, KV_OPT_SHORT) |
               unless_capable(session, PEER_PEEK_STAT, KV_OPT_PEEK);
    case KV_OP_WATCH:
        return unless_capable(session, PEER_CLOSES, KV_OPT_LONG);
    case KV_OP_WRITE:
        return unless_capable(session, PEER_MIN_SIZE, KV_OPT_SIZE);
    case KV_OP_LOCK:
    case KV_OP_UNLOCK:
    case KV_OP_GETLOCK:
        return unless_capable(session, PEER_TURNS, KV_OPT_TURN) |
               unless_capable(session, PEER_WAL_INDEX, KV_OPT_SHARES_INDEX);
    default:
        return 0;
    }
}

enum kv_option channel_unsupported_options(const struct channel *channel, enum kv_op op)
{
    const struct link_machine *machine = &channel->link.machine;
    const struct link_session *session = &machine->session;
    enum kv_option options = unsupported_for_op(session, op);
    options |= unless_capable(session, PEER_TRAVERSE, KV_OPT_TRAVERSE);
    options |= unless_capable(session, PEER_VALUE, KV_OPT_VALUE);
    options |= unless_capable(session, PEER_STATFS_ID, KV_OPT_ID);
    options |= unless_capable(session, PEER_MAPPINGS, KV_MAPPING_OPTIONS);
    if (!machine->server.is_proxy)
        options |= KV_OPT_SPLIT;
    if (op != KV_OP_CLAIM) /* for `claim`, the same bit is KV_OPT_CHECKED */
        options |= unless_capable(session, PEER_LIMITS, KV_OPT_KEEP_LIMITS);
    if (session->key) /* a node reports `fencing` only to a resumable session */
        options |= unless_capable(session, PEER_FENCING, KV_FENCING_OPTIONS);
    return options;
}

int channel_select_stream(struct channel *channel, struct conn *conn, uint32_t stream)
{
    unsigned capabilities = channel->link.machine.session.capabilities;
    if (capabilities & PEER_STREAMS) {
        int rc = encode_notification(&conn->out, &(struct kv_request){.op = KV_OP_STREAM, .ticket = stream});
        channel->stream = rc == 0 ? stream : channel->stream;
        return rc;
    }

    /* A node without a bucket gets no streams, which saves it their cost. It notifies the channel if it gains one. */
    if (channel->has_offered_streams || !(capabilities & PEER_RELEASE))
        return 0;
    channel->has_offered_streams = true;
    return encode_notification(&conn->out, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("streams")});
}
