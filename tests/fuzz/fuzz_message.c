/* Fuzzes the message decoders. They must not read outside the input, they must agree, and a valid message must survive
 * a round trip. */
#include "kvcore/base/check.h"
#include "kvcore/rpc/message.h"
#include "kvcore/rpc/request_strings.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct decoder *decoder;
static volatile char sink;

static void touch(struct bytes bytes)
{
    for (size_t i = 0; i < bytes.len; i++)
        sink = bytes.data[i];
}

static void touch_request(const struct kv_request *request)
{
#define X(field) touch(request->field);
    KV_REQUEST_STRING_LIST(X)
#undef X
    for (size_t i = 0; i < request->inode_count; i++) {
        touch(request->inodes[i].name);
        if (request->values)
            touch(request->values[i]);
    }
}

static void touch_notification(const struct message *message)
{
    for (size_t i = 0; message->is_recall && i < message->recall.count; i++)
        if (kv_invalidation_has_name(&message->recall.invalidations[i]))
            touch(message->recall.invalidations[i].name);
    if (message->is_inuse_query)
        touch(bytes_make((const char *)message->inuse_query.ids,
                         message->inuse_query.count * sizeof *message->inuse_query.ids));
}

/* Returns whether the reply can be re-encoded unchanged. A map's names may become too long if it is divided into
 * sections differently. */
static bool touch_reply(const struct kv_reply *reply)
{
    bool again = true;
    for (size_t i = 0; i < reply->count; i++) {
        if (reply->pieces)
            touch(reply->pieces[i]);
        if (reply->entries && reply->entries[i].present)
            touch(reply->entries[i].name);
        if (reply->fields) {
            touch(reply->fields[i].text);
            again = again && strlen(reply->fields[i].name) <= NAME_BYTES_MAX;
        }
    }
    return again && !(reply->kind == KV_REPLY_ENTRIES && reply->shape != KV_ENTRY_NAME && reply->count > LISTING_MAX);
}

static void decode_whole(const struct buf *buf, struct message *ret_message)
{
    struct frame_scan scan = {0};
    CHECK(frame_scan(&scan, buf->data, buf->len) == 1 && scan.at == buf->len);
    CHECK(message_decode(decoder, buf_bytes(buf), ret_message) == 0);
}

static void round_trip_request(const struct message *message)
{
    struct buf first = {0}, second = {0};
    struct message again;
    CHECK(encode_request(&first, message->id, &message->request) == 0);
    decode_whole(&first, &again);
    CHECK(again.error == 0 && again.id == message->id && again.request.op == message->request.op);
    CHECK(encode_request(&second, again.id, &again.request) == 0);
    CHECK(bytes_equal(buf_bytes(&first), buf_bytes(&second)));
    buf_close(&first);
    buf_close(&second);
}

static void round_trip_reply(const struct message *message, const struct kv_reply *reply, enum kv_op op,
                             enum kv_option options)
{
    struct buf first = {0}, second = {0};
    struct message again;
    struct kv_reply reply_again;
    CHECK(encode_reply(&first, message->id, reply) == 0);
    decode_whole(&first, &again);
    CHECK(decode_result(decoder, op, options, &reply_again) == 0);
    CHECK(encode_reply(&second, again.id, &reply_again) == 0);
    CHECK(bytes_equal(buf_bytes(&first), buf_bytes(&second)));
    buf_close(&first);
    buf_close(&second);
}

static void compare_decoders(struct bytes input)
{
    struct message direct, general;
    size_t len = message_decode_direct(input, &direct);
    if (len == 0)
        return;
    struct buf first = {0}, second = {0};
    decode_whole(&(struct buf){.data = (char *)input.data, .len = len}, &general);
    CHECK(general.type == direct.type && general.error == 0 && message_has_request(&general));
    CHECK(encode_request(&first, direct.id, &direct.request) == 0);
    CHECK(encode_request(&second, general.id, &general.request) == 0);
    CHECK(bytes_equal(buf_bytes(&first), buf_bytes(&second)));
    buf_close(&first);
    buf_close(&second);
}

/* The first byte selects the operation that a response belongs to. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (!decoder)
        decoder = decoder_new();
    if (size == 0)
        return 0;
    enum kv_op op = (enum kv_op)(data[0] % KV_OP_COUNT);
    enum kv_option options = kv_op_info(op)->options;
    const char *bytes = (const char *)data + 1;
    struct frame_scan scan = {0};
    struct message message;
    struct kv_reply reply;
    compare_decoders(bytes_make(bytes, size - 1));
    if (frame_scan(&scan, bytes, size - 1) != 1 || message_decode(decoder, bytes_make(bytes, scan.at), &message) != 0)
        return 0;
    CHECK(message.error <= 0 && strlen(message.text) < ERROR_TEXT_BYTES);
    if (message.type == MESSAGE_RESPONSE) {
        if (decode_result(decoder, op, options, &reply) == 0 && touch_reply(&reply))
            round_trip_reply(&message, &reply, op, options);
    } else if (!message_has_request(&message)) {
        touch_notification(&message);
    } else if (message.error == 0) {
        touch_request(&message.request);
        round_trip_request(&message);
    }
    decoder_trim(decoder);
    return 0;
}
