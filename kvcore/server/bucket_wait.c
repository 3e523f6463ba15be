/* Decides how a request waits for the bucket, so that it delays only the requests that must execute after it.
 *
 * A connection's requests belong to streams, and execute in order within each. Most clients have only stream 0. kvproxy
 * shares a connection among its clients, and selects a stream for each with the operation `stream`.
 *
 * A request waits in one of two ways:
 *
 *    parked (parked.h)       The connection continues, so the node replies to pings and notices a disconnect. The
 *                            request blocks its stream, unless it is a mount's read: those are independent.
 *    paused (time_slice.h)   The node reads nothing more from the connection, which is also back-pressure.
 *
 * A request of a blocked stream waits too. Each run of the parked requests starts with no blocked streams, and visits
 * the requests in their order, so the first of a stream that must still wait blocks the rest again.
 *
 * A blocked stream 0 blocks all streams, because a client sends its requests there until it learns of the bucket.
 *
 * A waiting request has had no effect, and is dropped with its connection. A client that reconnects resends its
 * requests in their order, and the reply cache (sessions.h) still covers those that have executed.
 */
#include "kvcore/server/server_internal.h"

#include "kvcore/base/buf_array.h"
#include "kvcore/base/error.h"
#include "kvcore/store/exec/store_tier.h"

enum { BLOCKED_STREAMS_MAX = CLIENT_INFLIGHT_MAX }; /* of one connection; a further one blocks all its streams */

/* --- streams --- */

void bucket_wait_select_stream(struct client_conn *client, const struct message *message)
{
    client->streams.current = (uint32_t)message->request.ticket;
    if (message->type == MESSAGE_REQUEST)
        replies_send(client, message->id, &(struct kv_reply){0}, (struct bytes){0}, &(struct durability_wait){0});
}

/* If memory runs out, the next request causes another attempt. */
void bucket_wait_request_streams(struct client_conn *client)
{
    if (encode_notification(&client->conn.out, &(struct kv_request){.op = KV_OP_STREAM}) == 0)
        client->session->supports_streams = false;
}

static struct buf *blocked_streams(struct client_conn *client)
{
    if (client->streams.run_number != client->server->parked.run_number)
        client->streams.blocked.len = 0;
    client->streams.run_number = client->server->parked.run_number;
    return &client->streams.blocked;
}

static bool is_stream_blocked(struct client_conn *client, uint32_t stream)
{
    const struct buf *streams = blocked_streams(client);
    BUF_FOREACH(const uint32_t, blocked, streams)
        if (*blocked == stream || *blocked == 0)
            return true;
    return false;
}

/* The stream must not be blocked yet. */
static void block_stream(struct client_conn *client, uint32_t stream)
{
    struct buf *streams = blocked_streams(client);
    if (streams->len == BLOCKED_STREAMS_MAX * sizeof stream)
        stream = 0;
    if (buf_append(streams, &stream, sizeof stream) < 0)
        conn_close(&client->conn, -ENOMEM);
}

bool bucket_wait_is_blocked(struct client_conn *client, enum kv_op op, uint32_t stream)
{
    bool may_overtake = kv_op_info(op)->flags & KV_OP_L && op != KV_OP_BYE; /* such as `ping` and `recalled` */
    return !may_overtake && is_stream_blocked(client, stream);
}

/* --- waiting --- */

static bool is_mount(const struct session *session) { return session->lease_client.joined || session->mount[0]; }

static bool should_pause(const struct client_conn *client, uint32_t stream, bool is_blocked,
                         const struct store_outcome *outcome)
{
    if (!client->session->may_yield)
        return false; /* it comes from a queue, or the connection is already paused */
    if (client->server->store->runtime.is_parking_full || outcome->awaits_uploads)
        return true; /* parking would use the memory that is lacking */
    if (stream != 0)
        return false;
    if (is_mount(client->session))
        return false; /* its pings and its replies to recalls must not wait */
    if (is_blocked)
        return true; /* all later requests would wait too */

    /* These clients send no heartbeats, and may expect the reply after they have ended their input. */
    return conn_is_redis(&client->conn) || !client->session->client[0];
}

struct bucket_wait bucket_wait_begin(struct client_conn *client, enum kv_op op, uint32_t stream, bool is_blocked,
                                     struct store_outcome *outcome)
{
    outcome->yields = should_pause(client, stream, is_blocked, outcome);
    outcome->parks = !outcome->yields;

    bool blocks_stream = !is_mount(client->session) || kv_op_info(op)->flags & KV_OP_W;
    if (outcome->parks && blocks_stream && !is_blocked)
        block_stream(client, stream);
    return (struct bucket_wait){true, blocks_stream, outcome->awaited_object};
}

/* A request for many objects would take quadratic time if it ran after each fetch. */
static bool is_fetching(const struct server *server, uint64_t object_id)
{
    const struct store_tier *tier = server->store->tier;
    return tier && tier->is_fetching(tier, object_id);
}

bool bucket_wait_renew(const struct parked_request *request)
{
    struct client_conn *client = request->owner;
    if (!request->bucket_wait.is_active)
        return false;
    if (is_stream_blocked(client, request->times.stream))
        return true;
    if (!is_fetching(client->server, request->bucket_wait.object_id))
        return false;

    if (request->bucket_wait.blocks_stream)
        block_stream(client, request->times.stream);
    return true;
}

void bucket_wait_wake_paused(struct server *server)
{
    for (struct time_slice *slice = TAILQ_FIRST(&server->slices.bucket_waits), *next; slice; slice = next) {
        struct client_conn *client = slice->conn->owner;
        next = TAILQ_NEXT(slice, link);
        if (is_fetching(server, slice->awaited_object))
            continue;
        request_times_end_phase(&client->yielded_times, PHASE_BUCKET, server_now_ns(server));
        time_slice_wake(&server->slices, slice);
    }
}

uint64_t bucket_wait_count(const struct server *server)
{
    uint64_t count = server->parked.bucket_count;
    const struct time_slice *slice;
    TAILQ_FOREACH(slice, &server->slices.bucket_waits, link)
        count++;
    return count;
}
