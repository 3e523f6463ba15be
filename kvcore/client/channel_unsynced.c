/* Reports the writes of a channel that its shard may have lost, and limits how many are unsynced (unsynced.h). */
#include "kvcore/base/container_of.h"
#include "kvcore/client/channel_internal.h"

enum { VERIFIER_WAIT_MS = 10000 };

static void on_write_loss(void *user, uint64_t id, bool is_unverified)
{
    struct channel *channel = user;
    channel->has_lost_writes |= !is_unverified && !channel->options.caller_reports_loss;
    channel->events->on_write_loss(channel->options.user, id, is_unverified);
}

void channel_refresh_verifier(struct channel *channel)
{
    if (!channel->unsynced.last_number)
        return;
    channel->verifier_due_ms = uv_now(channel->loop) + VERIFIER_WAIT_MS;
    primary_conn_query_identity(&channel->link);
}

bool channel_awaits_verifier(const struct channel *channel, uint64_t id)
{
    return uv_now(channel->loop) < channel->verifier_due_ms && unsynced_has_inode(&channel->unsynced, id);
}

void channel_forget_inode(struct channel *channel, uint64_t id)
{
    if (!channel->verifier_due_ms)
        unsynced_forget_inode(&channel->unsynced, id);
}

bool channel_has_loss_at(const struct channel *channel, const struct identity *node)
{
    return unsynced_is_lost_at(&channel->unsynced, node);
}

void channel_check_verifier(struct channel *channel, bool is_new)
{
    const struct link_machine *machine = &channel->link.machine;
    const struct link_session *session = &machine->session;
    channel->verifier_due_ms = 0;
    if (is_new)
        unsynced_on_session(&channel->unsynced, &machine->server, session->resumed,
                            session->capabilities & PEER_LOGGED ? session->logged_index : UINT64_MAX);
    channel->may_have_lost_state |=
        unsynced_on_hello(&channel->unsynced, &machine->server, is_new, on_write_loss, channel);
}

/* After an error, the next write starts another sync. */
static void on_background_sync(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    container_of(call, struct channel, sync)->is_syncing = false;
}

void channel_sync_if_needed(struct channel *channel)
{
    if (channel->is_syncing || channel->closing || !unsynced_needs_sync(&channel->unsynced))
        return;
    channel->sync = (struct kv_call){.on_reply = on_background_sync, .no_deadline = true};
    channel->is_syncing = !backend_submit(&channel->backend, &(struct kv_request){.op = KV_OP_SYNC}, &channel->sync);
}
