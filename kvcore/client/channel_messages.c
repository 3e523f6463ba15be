/* Builds the errors of a channel's failed requests, and of its first connection attempt. */
#include "kvcore/base/error.h"
#include "kvcore/client/channel_internal.h"

/* A server reports a throttled login only after two seconds, so a shorter timeout expires first. */
static const char login_hint[] = "; the login is pending: a server delays it after wrong passwords from this address";

static bool may_have_written(const struct pending_request *ended)
{
    return (ended->was_sent || ended->was_tried) && kv_op_info(ended->op)->flags & KV_OP_W;
}

static void describe_timeout(struct channel *channel, const struct pending_request *ended, struct errmsg *errmsg)
{
    const struct primary_conn *link = &channel->link;
    errmsg_append(errmsg, "%s: no reply within %g s", channel->text, channel->options.timeout_ms / 1000.0);
    if (may_have_written(ended))
        errmsg_append(errmsg, "; the write may or may not have been executed");

    /* Adds the most specific cause that is known. */
    if (!primary_conn_is_up(link) && link->machine.failures)
        errmsg_append(errmsg, "; %u connection attempt%s failed, last: %s", link->machine.failures,
                      link->machine.failures == 1 ? "" : "s", link->machine.last_error);
    else if (!primary_conn_is_up(link) && link->address.by_sentinels && link->machine.last_error[0] &&
             !link->machine.was_up)
        errmsg_append(errmsg, "; a sentinel reports: %s", link->machine.last_error);
    else if (!primary_conn_is_up(link) && primary_conn_awaits_login(link))
        errmsg_append(errmsg, "%s", login_hint);
    else if (!ended->was_sent && primary_conn_is_up(link))
        errmsg_append(errmsg, "; %zu earlier requests are outstanding", channel->table.sent_count);
}

/* A cancelled request gets no message, because only the caller knows the reason. */
void channel_reply_for_ended(struct channel *channel, const struct pending_request *ended, struct kv_reply *ret_reply)
{
    struct errmsg errmsg;
    errmsg.text[0] = '\0';
    if (ended->code == -EINTR && may_have_written(ended)) { /* programs repeat a call after EINTR */
        kv_reply_fail(ret_reply, KV_UNCERTAIN, "%s: interrupted: the write may or may not have been executed",
                      channel->text);
        return;
    }
    if (ended->code == -ETIMEDOUT)
        describe_timeout(channel, ended, &errmsg);
    else if (ended->code == KV_UNCERTAIN)
        errmsg_append(&errmsg, "%s: connection lost before the reply (%s): the write may or may not have been executed",
                      channel->text, channel->link.machine.last_error);
    else if (ended->code == channel->down_code)
        errmsg_append(&errmsg, "%s: %s", channel->text, channel->link.machine.last_error);
    kv_reply_fail(ret_reply, ended->code, "%s", errmsg.text);
}

int channel_connect_result(const struct channel *channel, uint32_t timeout_ms, struct errmsg *errmsg)
{
    const struct primary_conn *link = &channel->link;
    if (primary_conn_is_up(link))
        return 0;
    const struct client_node *node = nodes_find_login_error(&link->machine.nodes);
    if (!link->machine.failures && node) /* an unresponsive node prolongs the first round */
        return errmsg_set(errmsg, node->code, "%s: %s: %s", channel->text, node->at.host, node->reason);
    if (!link->machine.failures)
        return errmsg_set(errmsg, -ETIMEDOUT, "cannot reach %s: no reply within %g s%s", channel->text,
                          timeout_ms / 1000.0, primary_conn_awaits_login(link) ? login_hint : "");
    if (link->forbidden)
        return errmsg_set(errmsg, -EACCES, "%s: you may not use this store: permission denied", channel->text);
    return errmsg_set(errmsg, channel->rejected ? channel->rejected : -ECONNREFUSED,
                      channel->rejected ? "%s: %s" : "cannot reach %s: %s", channel->text, link->machine.last_error);
}
