/* Sends replies, either immediately or after their recalls and deferred work have completed, and sends lease
 * recalls. */
#include "kvcore/server/server_internal.h"

#include "kvcore/base/container_of.h"
#include "kvcore/store/exec/activity.h"

enum {
    RECALL_CHECK_MS = 25, /* the interval of the session timer while replies wait for recalls */
    REPLY_OVERHEAD_BYTES = 256 + sizeof(struct request_timing), /* memory overhead of a reply that waits for recalls */
};

/* Returns the index for the notification `logged`, or 0 if none precedes this reply. */
static uint64_t logged_index_of(const struct client_conn *client, uint32_t id, const struct kv_reply *reply)
{
    const struct session *session = client->session;
    return session->supports_logged && session->resumable && !reply->error ? session_write_index(session->resumable, id)
                                                                           : 0;
}

/* The notification waits with its reply, so that a client learns only of acknowledged writes. */
static int encode_with_index(struct client_conn *client, struct buf *out, uint32_t id, struct kv_reply *reply,
                             struct bytes replayed)
{
    uint64_t index = logged_index_of(client, id, reply);
    int rc = index ? logged_index_encode(out, index) : 0;
    if (rc < 0)
        return rc;
    return replayed.len ? buf_append(out, replayed.data, replayed.len) : outbox_encode(&client->outbox, out, id, reply);
}

enum outbox_reason replies_send(struct client_conn *client, uint32_t id, struct kv_reply *reply, struct bytes replayed,
                                const struct durability_wait *wait)
{
    struct buf encoded = {0};
    int rc = replayed.len || logged_index_of(client, id, reply)
                 ? encode_with_index(client, &encoded, id, reply, replayed)
                 : 0;
    if (rc == 0)
        rc = encoded.len ? outbox_add_encoded(&client->outbox, id, buf_bytes(&encoded), wait)
                         : outbox_add_reply(&client->outbox, id, reply, wait);
    buf_close(&encoded);
    if (rc < 0)
        conn_close(&client->conn, rc);
    return rc < 0 ? OUTBOX_NOTHING : (enum outbox_reason)rc;
}

/* Delays a reply until all caches have dropped the old state, and then until the change is durable. */
static void send_when_recalled(struct client_conn *client, uint32_t id, struct kv_reply *reply, struct bytes replayed,
                               struct wait *wait, const struct durability_wait *commit_wait)
{
    wait->id = id;
    wait->safe = *commit_wait;
    wait_set_owner(wait, client, &client->waits);
    int rc = encode_with_index(client, &wait->reply, id, reply, replayed);
    if (rc < 0)
        conn_close(&client->conn, rc);
    wait->output_bytes = client->session->lease_client.joined ? 0 : wait->reply.len + REPLY_OVERHEAD_BYTES;
    client->conn.parked_bytes += wait->output_bytes;
}

static enum outbox_reason send_recalled(const struct wait *wait)
{
    struct client_conn *client = wait->owner;
    client->conn.internal = false;
    client->conn.parked_bytes -= wait->output_bytes;
    int rc = outbox_add_encoded(&client->outbox, wait->id, buf_bytes(&wait->reply), &wait->safe);
    if (rc < 0)
        conn_close(&client->conn, rc);
    else
        conn_flush_soon(&client->conn);
    return rc < 0 ? OUTBOX_NOTHING : (enum outbox_reason)rc;
}

/* Sends the reply to a deferred request. */
static void on_deferred_reply(struct deferred *deferred, struct kv_reply *reply)
{
    struct client_conn *client = deferred->owner;
    struct coherence *coherence = client->server->store->coherence;
    struct wait *wait = deferred->reports_writes && coherence ? coherence_deferred_wait(coherence) : NULL;
    struct durability_wait commit_wait = store_wait_least(client->server->store, deferred->commit_wait);
    client->conn.internal = false;
    if (reply->error)
        op_stats_count_error(&client->server->store->activity.ops, deferred->op, reply->error);
    if (wait)
        send_when_recalled(client, deferred->id, reply, (struct bytes){0}, wait, &commit_wait);
    else
        replies_send(client, deferred->id, reply, (struct bytes){0}, &commit_wait);
    conn_flush_soon(&client->conn);
}

/* Arranges for a deferred reply to be sent when it is ready. The reply need not wait for the request's recalls, because
 * those come from expired inodes that the request encountered, not from its own changes. */
static void defer_reply(struct client_conn *client, const struct message *message, struct deferred *deferred)
{
    deferred->on_reply = on_deferred_reply;
    deferred->owner = client;
    deferred->id = message->id;
    deferred->op = message->request.op;
    if (message->type != MESSAGE_REQUEST)
        deferred_drop(deferred);
}

void replies_complete(struct client_conn *client, const struct message *message, const struct store_outcome *outcome,
                      const struct request_times *times)
{
    struct server *server = client->server;
    enum outbox_reason reason = OUTBOX_NOTHING;
    activity_count(server->store, client->session, &message->request, server->reply.error);
    if (outcome->deferred) {
        defer_reply(client, message, outcome->deferred);
    } else if (message->type == MESSAGE_REQUEST && outcome->recalls) {
        send_when_recalled(client, message->id, &server->reply, outcome->replayed, outcome->recalls,
                           &outcome->commit_wait);
        latency_begin_recalls(client, &message->request, times, outcome->recalls);
        return;
    } else if (message->type == MESSAGE_REQUEST) {
        reason = replies_send(client, message->id, &server->reply, outcome->replayed, &outcome->commit_wait);
    }
    latency_add(client, &message->request, times, reason, &outcome->commit_wait);
}

bool replies_send_deferred(struct server *server, bool is_bulk)
{
    struct store *store = server->store;
    int64_t start_ms = clock_mono_ms(store->options.clock);
    for (struct deferred *deferred; (deferred = deferred_queue_next_of(&store->deferred, is_bulk));) {
        deferred_build_reply(deferred, &server->reply);
        deferred->on_reply(deferred, &server->reply);
        deferred_free(deferred);
        if (clock_mono_ms(store->options.clock) - start_ms >= TIME_SLICE_MS)
            return true;
    }
    return false;
}

/* --- recalls --- */

/* Returns NULL if the session has no connection. */
static struct client_conn *client_of(struct lease_client *lease_client)
{
    return container_of(lease_client, struct session, lease_client)->connection;
}

static void append(struct client_conn *client, const struct buf *bytes)
{
    int rc = buf_append(&client->conn.out, bytes->data, bytes->len);
    if (rc < 0)
        conn_close(&client->conn, rc);
    else
        conn_flush_soon(&client->conn);
}

static void on_inuse_timer(uv_timer_t *timer);

/* The session timer also ends the waits for cache leases, for which its usual period is too long. */
static void advance_session_timer(uv_timer_t *timer)
{
    uint64_t period_ms = uv_timer_get_repeat(timer);
    if (!uv_is_active((uv_handle_t *)timer) || uv_timer_get_due_in(timer) <= RECALL_CHECK_MS)
        return;
    uv_timer_set_repeat(timer, RECALL_CHECK_MS);
    uv_timer_again(timer);
    uv_timer_set_repeat(timer, period_ms);
}

void replies_send_recalls(struct server *server)
{
    struct coherence *coherence = server->store->coherence;
    struct lease_client *lease_client;
    struct wait *wait;
    struct buf messages;
    if (!coherence)
        return;
    store_release_unused(server->store);
    if (inuse_queries_has_unsent(&coherence->inuse_queries) && !server->closing &&
        !uv_is_active((uv_handle_t *)&server->inuse_timer))
        uv_timer_start(&server->inuse_timer, on_inuse_timer,
                       inuse_queries_delay_ms(&coherence->inuse_queries, coherence->lease_ms), 0);
    while ((lease_client = coherence_next_output(coherence, &messages))) {
        if (client_of(lease_client))
            append(client_of(lease_client), &messages);
        buf_close(&messages);
    }
    while ((wait = waits_next_ready(&coherence->waits))) {
        latency_end_recalls(server, wait, wait->owner ? send_recalled(wait) : OUTBOX_NOTHING);
        wait_free(wait);
    }
    if (coherence->waits.count)
        advance_session_timer(&server->session_timer);
}

static void on_inuse_timer(uv_timer_t *timer)
{
    struct server *server = timer->data;
    coherence_send_inuse_queries(server->store->coherence);
    replies_send_recalls(server);
}
