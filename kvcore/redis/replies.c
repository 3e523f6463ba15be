/* Encodes the replies to a Redis client, and sends them in the order of its commands. */
#include "kvcore/redis/redis_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"

#include <stdlib.h>

enum {
    HELD_SLOTS_MIN = 64,
    HELD_OVERHEAD_BYTES = 48, /* the slot and the allocator's header */
    SCRATCH_KEPT_BYTES_MAX = 4096,
};

struct held_reply {
    char *data; /* NULL if the slot is empty */
    size_t len;
};

/* --- encoding --- */

/* Clients choose the class of an exception, and whether to retry or reconnect, by this prefix. */
static const char *error_prefix(int code)
{
    switch (code) {
    case -EACCES:
        return "NOPERM";
    case -ENOSPC:
    case -EDQUOT:
    case -EIO:
        return "MISCONF";
    case KV_READONLY:
    case KV_FENCED:
    case KV_MOVED:
        return "READONLY";
    case KV_CROSSSLOT:
        return "CROSSSLOT";
    case KV_LOADING:
        return "LOADING";
    case KV_BUSY:
        return "TRYAGAIN";
    case KV_NOAUTH:
        return "NOAUTH";
    default:
        return "ERR";
    }
}

/* A message starts with the name of the operation, which means nothing to a Redis client. */
static const char *skip_operation(const char *text)
{
    const char *colon = strchr(text, ':');
    return colon && colon[1] == ' ' && kv_op_is_resp(kv_op_from_name(bytes_make(text, (size_t)(colon - text))))
               ? colon + 2
               : text;
}

static int encode_error(struct buf *out, const char *preamble, int code, enum error_cause cause, const char *text)
{
    struct resp_writer writer = {.out = out};
    const char *message = text[0] ? skip_operation(text) : error_text(code);
    if (cause == ERROR_CAUSE_MAXMEMORY) /* some clients match Redis's whole sentence */
        resp_write_error(&writer, "%sOOM command not allowed when used memory > 'maxmemory'. (%s)", preamble, message);
    else
        resp_write_error(&writer, "%s%s %s", preamble, error_prefix(code), message);
    return writer.failed ? -ENOMEM : 0;
}

int redis_encode_error(struct buf *out, int code, const char *text)
{
    return encode_error(out, "", code, ERROR_CAUSE_NONE, text);
}

int redis_encode_failure(struct buf *out, const struct kv_reply *reply)
{
    return encode_error(out, "", reply->error, reply->cause, reply->text);
}

/* After a timeout or a failed log write the commands may have run.
 * Redis sends CROSSSLOT and TRYAGAIN without EXECABORT. */
void redis_conn_note_exec_error(struct redis_conn *redis, uint32_t id, const struct kv_reply *reply)
{
    int code = reply->error;
    redis->aborted_id = id;
    redis->has_aborted_id = code == -EACCES || code == KV_READONLY || code == KV_LOADING ||
                            (code == -ENOSPC && reply->cause == ERROR_CAUSE_MAXMEMORY);
}

/* Kept out of redis_encode_store_reply, whose common path then needs fewer registers. */
__attribute__((noinline)) static int encode_any_reply(struct buf *out, const struct kv_reply *reply)
{
    if (reply->error)
        return redis_encode_failure(out, reply);
    if (reply->bytes > MESSAGE_BYTES_MAX)
        return redis_encode_error(out, -E2BIG, "the reply is too long; request less at a time");
    if (reply->bytes > out->capacity - out->len && buf_reserve(out, reply->bytes) < 0)
        return -ENOMEM;
    for (const struct bytes *piece = reply->pieces; piece < reply->pieces + reply->count; piece++) {
        CHECK(piece->len <= out->capacity - out->len);
        liveness_copy(out->data + out->len, piece->data, piece->len);
        out->len += piece->len;
    }
    return 0;
}

int redis_encode_store_reply(struct buf *out, const struct kv_reply *reply)
{
    if (reply->error || reply->count != 1 || reply->bytes > MESSAGE_BYTES_MAX ||
        reply->pieces->len >= out->capacity - out->len)
        return encode_any_reply(out, reply);
    liveness_copy(out->data + out->len, reply->pieces->data, reply->pieces->len);
    out->len += reply->pieces->len;
    return 0;
}

static bool is_awaited(const struct redis_conn *redis, uint32_t id)
{
    return redis->is_awaiting && id == redis->last_id;
}

/* A task other than the transaction's sends several transactions, of which the earlier ones have run. */
static bool is_aborted_exec(const struct redis_conn *redis, uint32_t id)
{
    return redis->has_aborted_id && id == redis->aborted_id &&
           (!is_awaited(redis, id) || redis->state->task == &redis->state->transaction.task);
}

int redis_conn_encode(struct redis_conn *redis, struct buf *out, uint32_t id, const struct kv_reply *reply)
{
    if (reply->error && is_aborted_exec(redis, id)) {
        redis->has_aborted_id = false;
        return encode_error(out, "EXECABORT Transaction discarded because of: ", reply->error, reply->cause,
                            reply->text);
    }
    if (is_awaited(redis, id))
        return redis_step_task(redis, reply, out);
    size_t start = out->len;
    int rc = redis_encode_store_reply(out, reply);
    if (out->len > start && (out->data[start] == '-' || out->data[start] == '*')) /* spares GET and SET the call */
        redis_check_reply(redis, id, reply, out, start);
    return rc;
}

/* --- held replies --- */

static struct held_reply *slot_of(const struct held_replies *held, uint32_t id)
{
    return &held->slots[id & (held->capacity - 1)];
}

/* Makes the ring cover the ids from sent_id + 1 to `id`. */
static int reserve_slots(struct held_replies *held, uint32_t sent_id, uint32_t id)
{
    if (id - sent_id <= held->capacity)
        return 0;
    struct held_replies grown = {.capacity = HELD_SLOTS_MIN, .count = held->count};
    while (grown.capacity < id - sent_id)
        grown.capacity *= 2;
    if (!(grown.slots = calloc(grown.capacity, sizeof *grown.slots)))
        return -ENOMEM;
    for (uint32_t i = 1; i <= held->capacity; i++)
        *slot_of(&grown, sent_id + i) = *slot_of(held, sent_id + i);
    free(held->slots);
    *held = grown;
    return 0;
}

static int hold(struct redis_conn *redis, uint32_t id, struct bytes encoded)
{
    struct held_replies *held = &redis->state->held;
    CHECK(id - redis->sent_id - 1 < redis->last_id - redis->sent_id);
    char *data = reserve_slots(held, redis->sent_id, id) == 0 ? malloc(encoded.len + 1) : NULL;
    if (!data)
        return -ENOMEM;
    CHECK(!slot_of(held, id)->data);
    if (encoded.len)
        liveness_copy(data, encoded.data, encoded.len);
    *slot_of(held, id) = (struct held_reply){data, encoded.len};
    held->count++;
    redis->conn->parked_bytes += encoded.len + HELD_OVERHEAD_BYTES;
    return 0;
}

static void free_slot(struct redis_conn *redis, struct held_reply *slot)
{
    redis->conn->parked_bytes -= slot->len + HELD_OVERHEAD_BYTES;
    redis->state->held.count--;
    free(slot->data);
    slot->data = NULL;
}

void redis_drop_held(struct redis_conn *redis)
{
    struct held_replies *held = &redis->state->held;
    for (uint32_t i = 0; held->count; i++)
        if (held->slots[i].data)
            free_slot(redis, &held->slots[i]);
    free(held->slots);
    *held = (struct held_replies){0};
}

/* Sends the held replies whose turn has come. */
static int release_held(struct redis_conn *redis)
{
    const struct held_replies *held = &redis->state->held;
    for (struct held_reply *slot; (slot = slot_of(held, redis->sent_id + 1))->data; redis->sent_id++) {
        if (buf_append(&redis->conn->out, slot->data, slot->len) < 0)
            return -ENOMEM;
        free_slot(redis, slot);
    }
    if (!held->count && held->capacity > HELD_SLOTS_MIN)
        redis_drop_held(redis);
    return 0;
}

/* --- sending --- */

int redis_conn_sent(struct redis_conn *redis)
{
    const struct redis_state *state = redis->state;
    redis->sent_id++;
    int rc = state->held.count ? release_held(redis) : 0;
    if ((state->waits_for_replies || state->is_finishing) && redis->sent_id == redis->last_id)
        redis_on_idle(redis);
    return rc;
}

/* The output of a task's step returns through the host, which may have delayed it or replaced it by an error. */
static int take_task_reply(struct redis_conn *redis, struct bytes encoded)
{
    struct redis_state *state = redis->state;
    state->has_task_request &= encoded.len == 0;
    redis->is_awaiting = false;
    redis_update_pause(redis);
    return buf_append(&state->task_reply, encoded.data, encoded.len);
}

int redis_conn_send(struct redis_conn *redis, uint32_t id, struct bytes encoded)
{
    if (!redis->state)
        return 0;
    if (is_awaited(redis, id))
        return take_task_reply(redis, encoded);
    if (!redis_conn_is_next(redis, id))
        return hold(redis, id, encoded);
    int rc = buf_append(&redis->conn->out, encoded.data, encoded.len);
    return rc < 0 ? rc : redis_conn_sent(redis);
}

struct buf *redis_reply_begin(struct redis_conn *redis, uint32_t id)
{
    return redis_conn_is_next(redis, id) ? &redis->conn->out : &redis->state->scratch;
}

int redis_reply_end(struct redis_conn *redis, uint32_t id, struct buf *out)
{
    if (out == &redis->conn->out)
        return redis_conn_sent(redis);
    int rc = redis_conn_send(redis, id, buf_bytes(out));
    out->len = 0;
    if (out->capacity > SCRATCH_KEPT_BYTES_MAX)
        buf_close(out);
    return rc;
}

int redis_conn_add_reply(struct redis_conn *redis, uint32_t id, const struct kv_reply *reply)
{
    if (!redis->state)
        return 0;
    struct buf *out = redis_reply_begin(redis, id);
    int rc = redis_conn_encode(redis, out, id, reply);
    return rc < 0 ? rc : redis_reply_end(redis, id, out);
}

static void flush_or_close(struct conn *conn, int rc)
{
    if (rc < 0)
        conn_close(conn, rc);
    else
        conn_flush_soon(conn);
}

size_t redis_conn_reply(struct redis_conn *redis, uint32_t id, const struct kv_reply *reply)
{
    if (!redis->state)
        return 0;
    conn_reuse_buffer(redis->conn);
    flush_or_close(redis->conn, redis_conn_add_reply(redis, id, reply));
    return !reply->error && reply->kind == KV_REPLY_BYTES ? reply->bytes : 0;
}

void redis_conn_push(struct redis_conn *redis, struct bytes encoded)
{
    if (!redis->state || redis->state->is_finishing)
        return;
    if (redis->state->task) /* the task's reply must keep the newest id */
        flush_or_close(redis->conn, buf_append(&redis->state->pushes, encoded.data, encoded.len));
    else
        flush_or_close(redis->conn, redis_conn_send(redis, ++redis->last_id, encoded));
}
