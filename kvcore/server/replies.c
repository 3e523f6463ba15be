/* Sends replies, at once or when what they wait for has happened, and recalls. */
#include "kvcore/server/server_internal.h"

#include "kvcore/base/container_of.h"

enum {
    HELD_ANSWER_BYTES = 256, /* memory that an answer takes beside its bytes while it waits for recalls */
};

void replies_send(struct peer *peer, uint32_t id, struct kv_reply *reply, struct bytes repeated,
                  const struct durability_wait *wait)
{
    int rc =
        repeated.len ? outbox_take(&peer->outbox, id, repeated, wait) : outbox_answer(&peer->outbox, id, reply, wait);
    if (rc < 0)
        conn_close(&peer->conn, rc);
}

void replies_send_when_recalled(struct peer *peer, uint32_t id, struct kv_reply *reply, struct bytes repeated,
                                struct wait *wait, const struct durability_wait *safe)
{
    wait->id = id;
    wait->safe = *safe;
    wait_set_owner(wait, peer, &peer->waits);
    int rc =
        repeated.len ? buf_append(&wait->reply, repeated.data, repeated.len) : outbox_encode(&wait->reply, id, reply);
    if (rc < 0)
        conn_close(&peer->conn, rc);
    wait->output_bytes = peer->session->lease_client.joined ? 0 : wait->reply.len + HELD_ANSWER_BYTES;
    peer->conn.parked_bytes += wait->output_bytes;
}

static void answer_recalled(const struct wait *wait)
{
    struct peer *peer = wait->owner;
    peer->conn.internal = false;
    peer->conn.parked_bytes -= wait->output_bytes;
    int rc = outbox_take(&peer->outbox, wait->id, buf_bytes(&wait->reply), &wait->safe);
    if (rc < 0)
        conn_close(&peer->conn, rc);
    else
        conn_flush_soon(&peer->conn);
}

/* Sends the answer to a deferred request. */
static void answer_late(struct deferred *deferred, struct kv_reply *reply)
{
    struct peer *peer = deferred->owner;
    struct coherence *coherence = peer->server->store->coherence;
    struct wait *wait = deferred->reports_writes && coherence ? coherence_deferred_wait(coherence) : NULL;
    struct durability_wait safe = store_wait_least(peer->server->store, deferred->commit_wait);
    peer->conn.internal = false;
    if (wait)
        replies_send_when_recalled(peer, deferred->id, reply, (struct bytes){0}, wait, &safe);
    else
        replies_send(peer, deferred->id, reply, (struct bytes){0}, &safe);
    conn_flush_soon(&peer->conn);
}

void replies_defer(struct peer *peer, const struct message *message, struct deferred *deferred)
{
    deferred->on_reply = answer_late;
    deferred->owner = peer;
    deferred->id = message->id;
    if (message->type != MESSAGE_REQUEST)
        deferred_drop(deferred);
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

/* NULL: the session has no connection. */
static struct peer *peer_of_member(struct lease_client *member)
{
    return container_of(member, struct session, lease_client)->connection;
}

static void append(struct peer *peer, const struct buf *bytes)
{
    int rc = buf_append(&peer->conn.out, bytes->data, bytes->len);
    if (rc < 0)
        conn_close(&peer->conn, rc);
    else
        conn_flush_soon(&peer->conn);
}

static void on_ask_timer(uv_timer_t *timer);

void replies_send_recalls(struct server *server)
{
    struct coherence *coherence = server->store->coherence;
    struct lease_client *member;
    struct wait *wait;
    struct buf messages;
    if (!coherence)
        return;
    store_release_unused(server->store);
    if (inuse_queries_has_unsent(&coherence->inuse_queries) && !server->closing &&
        !uv_is_active((uv_handle_t *)&server->ask_timer))
        uv_timer_start(&server->ask_timer, on_ask_timer, INUSE_BATCH_MS, 0);
    while ((member = coherence_next_output(coherence, &messages))) {
        if (peer_of_member(member))
            append(peer_of_member(member), &messages);
        buf_close(&messages);
    }
    while ((wait = waits_next_ready(&coherence->waits))) {
        if (wait->owner)
            answer_recalled(wait);
        wait_free(wait);
    }
}

static void on_ask_timer(uv_timer_t *timer)
{
    struct server *server = timer->data;
    coherence_send_inuse_queries(server->store->coherence);
    replies_send_recalls(server);
}
