/* Tells the node of a new connection what the client is, and which features it supports. */
#include "kvcore/client/channel_internal.h"

#include "kvcore/base/version.h"

void channel_announce(struct channel *channel)
{
    const struct link_session *session = &channel->link.machine.session;
    if (channel->options.mount) /* not an option of hello, which older servers would reject */
        channel_notify(channel, &(struct kv_request){.op = KV_OP_MOUNTED, .name = bytes_of(channel->options.mount)});

    if (session->capabilities & PEER_SPREAD && !channel->options.fail_fast) /* short-lived commands save the message */
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("spread")});
    if (session->capabilities & PEER_RELEASE && channel->options.sends_release)
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("release=" KVFS_VERSION)});
    if (session->capabilities & PEER_LOGGED && (!channel->options.fail_fast || channel->options.resumable_at_node))
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("logged")});
    if (session->capabilities & PEER_FILE_CACHE)
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("file_cache")});

    bool ignores_unknown_features = session->capabilities & PEER_FILE_CACHE;
    if (ignores_unknown_features && channel->options.for_mount) {
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("trees")});
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("xattr_digests")});
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("targets")});
    }
    if (session->capabilities & PEER_CLOSES && channel->options.for_mount)
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("closes")});
    if (session->capabilities & PEER_MAPPINGS && channel->options.for_mount)
        channel_notify(channel, &(struct kv_request){.op = KV_OP_SUPPORTS, .name = bytes_of("pages")});
}
