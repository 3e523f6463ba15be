/* Joins a request that a client sends in parts (the operation `part`), so that its other requests can pass in between.
 *
 * The node executes the request when it is complete, as if it had arrived whole at that moment. Until then it changes
 * nothing, so it stays atomic. Its bytes count as unfinished input of the connection, and end with the connection.
 */
#include "kvcore/server/server_internal.h"

#include "kvcore/base/error.h"

void parts_drop(struct client_conn *client)
{
    client->conn.group->input_bytes -= client->parts.bytes.capacity;
    buf_close(&client->parts.bytes);
    client->parts.scan = (struct frame_scan){0};
}

/* Returns 1 if the request is complete, 0 if more parts must follow, or an error. */
static int append_part(struct client_conn *client, const struct kv_request *part)
{
    struct request_parts *parts = &client->parts;
    struct conn_group *group = client->conn.group;
    if (part->offset == 0)
        parts_drop(client); /* the client may have cancelled the previous request */
    if (part->offset != parts->bytes.len || !part->value.len)
        return -EPROTO;
    if (group->input_bytes + part->value.len > group->input_bytes_max)
        return KV_BUSY;

    size_t capacity = parts->bytes.capacity;
    int rc = buf_append(&parts->bytes, part->value.data, part->value.len);
    if (rc < 0)
        return rc;
    group->input_bytes += parts->bytes.capacity - capacity;

    rc = frame_scan(&parts->scan, parts->bytes.data, parts->bytes.len);
    return rc == 1 && parts->scan.at != parts->bytes.len ? -EPROTO : rc;
}

static bool may_have_parts(const struct message *message)
{
    if (message->type != MESSAGE_REQUEST)
        return false;
    if (message->error)
        return true; /* an invalid request gets its error reply */
    return message->request.op == KV_OP_WRITE || message->request.op == KV_OP_APPEND;
}

static int run_write(struct client_conn *client, parts_run *run, int64_t now_ns)
{
    struct decoder *decoder = decoder_new();
    struct message message;
    int rc = decoder ? message_decode(decoder, buf_bytes(&client->parts.bytes), &message) : -ENOMEM;
    if (rc == 0 && !may_have_parts(&message))
        rc = -EPROTO;
    if (rc == 0)
        run(client, &message, now_ns);

    decoder_free(decoder);
    parts_drop(client);
    return rc;
}

void parts_add(struct client_conn *client, const struct message *part, parts_run *run, int64_t now_ns)
{
    client->server->store->stats.op_counts[KV_OP_PART]++;
    int rc = append_part(client, &part->request);
    if (rc >= 0 && part->type == MESSAGE_REQUEST)
        replies_send(client, part->id, &(struct kv_reply){0}, (struct bytes){0}, &(struct durability_wait){0});
    if (rc == 1)
        rc = run_write(client, run, now_ns);
    if (rc < 0)
        conn_close(&client->conn, rc);
}
