#include "kvcore/base/error.h"
#include "kvcore/rpc/message.h"
#include "kvcore/rpc/request_strings.h"
#include "tests/support/message_random.h"

#include <malloc.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct decoder *decoder;
static struct random_message random_state;

/* Copies the bytes to an allocation of exactly their size, so that the sanitizer detects a read past the end. */
static struct bytes exact_copy(const char *data, size_t len)
{
    static char *block;
    free(block);
    block = malloc(len ? len : 1);
    assert_non_null(block);
    memcpy(block, data, len);
    return bytes_make(block, len);
}

static int decode_literal(const char *data, size_t len, struct message *ret_message)
{
    struct frame_scan scan = {0};
    assert_int_equal(frame_scan(&scan, data, len), 1);
    assert_int_equal(scan.at, len);
    return message_decode(decoder, exact_copy(data, len), ret_message);
}

#define DECODE(literal, message) decode_literal(literal, sizeof(literal) - 1, message)

static void every_operation_is_found_by_its_name(void **state)
{
    (void)state;
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
        struct bytes name = bytes_of(kv_op_info(op)->name);
        assert_int_equal(kv_op_from_name(exact_copy(name.data, name.len)), op);
        for (size_t len = 0; len < name.len; len++) {
            enum kv_op found = kv_op_from_name(exact_copy(name.data, len));
            assert_true(found == KV_OP_COUNT || strlen(kv_op_info(found)->name) == len);
        }
        char longer[32];
        memcpy(longer, name.data, name.len + 1); /* including the NUL */
        assert_int_equal(kv_op_from_name(bytes_make(longer, name.len + 1)), KV_OP_COUNT);
    }
}

static void requests_of_every_operation_round_trip(void **state)
{
    (void)state;
    random_message_start(&random_state, __func__);
    struct buf out = {0};
    for (int round = 0; round < 100; round++)
        for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
            struct kv_request request;
            struct message message;
            uint32_t id = random_uint(&random_state);
            random_request(&random_state, op, &request);
            out.len = 0;
            assert_int_equal(encode_request(&out, id, &request), 0);
            assert_int_equal(decode_literal(out.data, out.len, &message), 0);
            assert_int_equal(message.type, MESSAGE_REQUEST);
            assert_int_equal(message.id, id);
            assert_string_equal(message.text, "");
            assert_int_equal(message.error, 0);
            assert_true(same_request(&request, &message.request));
        }
    buf_close(&out);
}

static void replies_of_every_operation_round_trip(void **state)
{
    (void)state;
    random_message_start(&random_state, __func__);
    struct buf out = {0};
    for (int round = 0; round < 100; round++)
        for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
            struct kv_reply reply, got;
            struct message message;
            enum kv_option options = kv_op_info(op)->options & random_option_set(&random_state);
            random_reply(&random_state, op, options, &reply);
            out.len = 0;
            assert_int_equal(encode_reply(&out, 77, &reply), 0);
            assert_int_equal(decode_literal(out.data, out.len, &message), 0);
            assert_int_equal(message.type, MESSAGE_RESPONSE);
            assert_int_equal(message.id, 77);
            assert_int_equal(decode_result(decoder, op, options, &got), 0);
            assert_true(same_reply(&reply, &got));
        }
    buf_close(&out);
}

/* Reads every byte, so that the sanitizer checks the range. */
static unsigned touch(struct bytes bytes)
{
    unsigned sum = 0;
    for (size_t i = 0; i < bytes.len; i++)
        sum += (unsigned char)bytes.data[i];
    return sum;
}

static unsigned touch_request(const struct kv_request *request)
{
    unsigned sum = touch(request->inode.name) + touch(request->target.name) + touch(request->value) +
                   touch(request->name) + touch(request->after);
    for (size_t i = 0; i < request->inode_count; i++)
        sum += touch(request->inodes[i].name) + (request->values ? touch(request->values[i]) : 0);
    return sum;
}

static unsigned touch_reply(const struct kv_reply *reply)
{
    unsigned sum = 0;
    for (size_t i = 0; reply->pieces && i < reply->count; i++)
        sum += touch(reply->pieces[i]);
    for (size_t i = 0; reply->entries && i < reply->count; i++)
        sum += touch(reply->entries[i].name);
    for (size_t i = 0; reply->fields && i < reply->count; i++)
        sum += touch(reply->fields[i].text) + (unsigned)strlen(reply->fields[i].name);
    return sum;
}

/* Decodes arbitrary bytes. They must either be rejected, or yield a result whose pointers are all valid. */
static void decode_untrusted(const char *data, size_t len, enum kv_op op, enum kv_option options)
{
    [[maybe_unused]] static volatile unsigned sink;
    struct frame_scan scan = {0};
    struct message message;
    struct kv_reply reply;
    struct bytes frame = exact_copy(data, len);
    if (frame_scan(&scan, frame.data, frame.len) != 1)
        return;
    if (message_decode(decoder, bytes_make(frame.data, scan.at), &message) < 0)
        return;
    assert_true(strlen(message.text) < ERROR_TEXT_BYTES);
    if (message.type == MESSAGE_RESPONSE) {
        if (decode_result(decoder, op, options, &reply) == 0 && reply.error == 0)
            sink += touch_reply(&reply);
    } else if (message.error == 0) {
        sink += touch_request(&message.request);
    }
}

static void flip_every_bit(struct buf *out, enum kv_op op, enum kv_option options)
{
    for (size_t bit = 0; bit < out->len * 8; bit++) {
        out->data[bit / 8] ^= (char)(1 << bit % 8);
        decode_untrusted(out->data, out->len, op, options);
        out->data[bit / 8] ^= (char)(1 << bit % 8);
    }
}

static void truncate_at_every_length(const struct buf *out)
{
    struct message message;
    for (size_t len = 0; len < out->len; len++) {
        struct frame_scan scan = {0};
        assert_int_equal(frame_scan(&scan, exact_copy(out->data, len).data, len), 0);
        assert_int_equal(message_decode(decoder, exact_copy(out->data, len), &message), -EPROTO);
    }
}

static void truncated_and_corrupted_messages_are_harmless(void **state)
{
    (void)state;
    random_message_start(&random_state, __func__);
    struct buf out = {0};
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++)
        for (int reply = 0; reply < 2; reply++) {
            struct kv_request request;
            struct kv_reply result;
            do {
                out.len = 0;
                random_request(&random_state, op, &request);
                random_reply(&random_state, op, request.options, &result);
                assert_int_equal(reply ? encode_reply(&out, 9, &result) : encode_request(&out, 9, &request), 0);
            } while (out.len > 1500);
            truncate_at_every_length(&out);
            flip_every_bit(&out, op, request.options);
        }
    buf_close(&out);
}

/* A reply whose type does not match the request must not crash the client. */
static void reply_of_the_wrong_type_is_rejected_or_decoded_safely(void **state)
{
    (void)state;
    random_message_start(&random_state, __func__);
    struct buf out = {0};
    for (enum kv_op sent = 0; sent < KV_OP_COUNT; sent++)
        for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
            struct kv_reply reply;
            random_reply(&random_state, sent, 0, &reply);
            out.len = 0;
            assert_int_equal(encode_reply(&out, 1, &reply), 0);
            decode_untrusted(out.data, out.len, op, kv_op_info(op)->options);
        }
    buf_close(&out);
}

#define RESPONSE    "\x94\x01\x01\xc0"
#define ATTR_FIELDS "\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01"
#define ENTRY       "\x93\xa1n\x05\x9e" ATTR_FIELDS

static int decode_response(const char *data, size_t len, enum kv_op op, struct kv_reply *ret_reply)
{
    struct message message;
    assert_int_equal(decode_literal(data, len, &message), 0);
    return decode_result(decoder, op, 0, ret_reply);
}

#define DECODE_RESULT(op, literal, reply) decode_response(RESPONSE literal, sizeof(RESPONSE literal) - 1, op, reply)

/* An array of 15 fields has a header of one byte, and a longer one of three. */
static void tree_size_is_three_numbers_after_a_lease(void **state)
{
    (void)state;
    struct kv_reply reply;
    assert_int_equal(DECODE_RESULT(KV_OP_STAT, "\xdc\x00\x10" ATTR_FIELDS "\xc3\x93\x02\x03\x04", &reply), 0);
    assert_true(reply.attr.leased && reply.attr.has_tree_size);
    assert_memory_equal(&reply.attr.tree_size, (&(struct kv_tree_size){2, 3, 4}), sizeof reply.attr.tree_size);

    assert_int_equal(DECODE_RESULT(KV_OP_STAT, "\x9f" ATTR_FIELDS "\x93\x02\x03\x04", &reply), -EPROTO);
    assert_int_equal(DECODE_RESULT(KV_OP_STAT, "\xdc\x00\x10" ATTR_FIELDS "\xc3\x92\x02\x03", &reply), -EPROTO);
    assert_int_equal(DECODE_RESULT(KV_OP_STAT, "\xdc\x00\x10" ATTR_FIELDS "\xc3\x93\x02\x03\xff", &reply), -EPROTO);
    assert_int_equal(
        DECODE_RESULT(KV_OP_STAT, "\xdc\x00\x10" ATTR_FIELDS "\xc3\x93\x02\x03\xcf\0\0\0\x01\0\0\0\0", &reply),
        -EPROTO);
    assert_int_equal(DECODE_RESULT(KV_OP_STAT, "\xdc\x00\x11" ATTR_FIELDS "\xc3\x93\x02\x03\x04\xc3", &reply), -EPROTO);
}

static void only_the_end_of_a_readdir_page_may_be_nil(void **state)
{
    (void)state;
    struct kv_reply reply;
    assert_int_equal(DECODE_RESULT(KV_OP_READDIR, "\x92" ENTRY "\xc0", &reply), 0);
    assert_true(reply.count == 1 && reply.is_last_page);
    assert_int_equal(DECODE_RESULT(KV_OP_READDIR, "\x91" ENTRY, &reply), 0);
    assert_true(reply.count == 1 && !reply.is_last_page);
    assert_int_equal(DECODE_RESULT(KV_OP_MGET, "\x91\xc0", &reply), 0);
    assert_true(reply.count == 1 && !reply.is_last_page);

    assert_int_equal(DECODE_RESULT(KV_OP_READDIR, "\x92\xc0" ENTRY, &reply), -EPROTO);
    assert_int_equal(DECODE_RESULT(KV_OP_READDIR, "\x93" ENTRY "\xc0\xc0", &reply), -EPROTO);
    assert_int_equal(DECODE_RESULT(KV_OP_LS, "\x92\xa1n\xc0", &reply), -EPROTO);
}

static void invalid_envelopes_are_protocol_errors(void **state)
{
    (void)state;
    struct message message;
    assert_int_equal(DECODE("\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x93\x00\x01\xa4ping", &message), -EPROTO);
    assert_int_equal(DECODE("\x95\x00\x01\xa4ping\x90\xc0", &message), -EPROTO);
    assert_int_equal(DECODE("\x94\x03\x01\xa4ping\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x94\xff\x01\xa4ping\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x94\x00\xff\xa4ping\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x94\x00\xcf\x00\x00\x00\x01\x00\x00\x00\x00\xa4ping\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x94\x00\x01\x05\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x94\x02\x01\xa4ping\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x93\x02\x05\x90", &message), -EPROTO);
    assert_int_equal(DECODE("\x94\x00\xce\xff\xff\xff\xff\xa4ping\x90", &message), 0);
    assert_int_equal(message.id, UINT32_MAX);
}

static void notification_is_a_request_without_a_reply(void **state)
{
    (void)state;
    struct message message;
    assert_int_equal(DECODE("\x93\x02\xa3get\x91\xa1k", &message), 0);
    assert_int_equal(message.type, MESSAGE_NOTIFICATION);
    assert_int_equal(message.error, 0);
    assert_int_equal(message.request.op, KV_OP_GET);
}

static void start_of_a_notification_and_its_rest_equal_the_whole(void **state)
{
    (void)state;
    static const char value[70000] = "start";
    const struct kv_request request = {.op = KV_OP_FEED, .value = {value, sizeof value}};
    struct buf whole = {0}, parts = {0};
    assert_int_equal(encode_notification(&whole, &request), 0);
    assert_int_equal(encode_notification_start(&parts, KV_OP_FEED, bytes_make(value, 3), sizeof value - 3), 0);
    assert_int_equal(buf_append(&parts, value + 3, sizeof value - 3), 0);
    assert_true(bytes_equal(buf_bytes(&parts), buf_bytes(&whole)));
    buf_close(&whole);
    buf_close(&parts);
}

/* Each case has the bytes of a request after its type and id, and the expected error. */
#define CASE(bytes, code, text)                                                                                        \
    {                                                                                                                  \
        "\x94\x00\x01" bytes, sizeof("\x94\x00\x01" bytes) - 1, code, text                                             \
    }
static const struct {
    const char *data;
    size_t len;
    int error;
    const char *text;
} invalid_requests[] = {
    CASE("\xa3"
         "foo\x90",
         -ENOSYS, "unknown method 'foo'; see docs/dev/operations.md"),
    CASE("\xa0\x90", -ENOSYS, "unknown method ''; see docs/dev/operations.md"),
    CASE("\xa4"
         "a\x00\xff'\x90",
         -ENOSYS, "unknown method 'a?\?''; see docs/dev/operations.md"),
    CASE("\xa3"
         "set\xc0",
         -EINVAL, "set: the parameters must be an array, not nil"),
    CASE("\xa3"
         "set\x92\xa1k\x81\x01\x02",
         -EINVAL, "set: argument 2 (value) must be str or bin, not a map"),
    CASE("\xa3"
         "set\x92\xa1k\x05",
         -EINVAL, "set: argument 2 (value) must be str or bin, not an integer"),
    CASE("\xa3"
         "set\x91\xa1k",
         -EINVAL, "set: argument 2 (value) is missing"),
    CASE("\xa3"
         "set\x90",
         -EINVAL, "set: argument 1 (inode) is missing"),
    CASE("\xa3"
         "set\x93\xa1k\xa1v\xa1w",
         -EINVAL, "set: 3 arguments, at most 2"),
    CASE("\xa3"
         "get\x91\xff",
         -EINVAL,
         "get: argument 1 (inode) must be a key (str or bin), an id (uint) or [directory id, name], not a negative "
         "integer"),
    CASE("\xa3"
         "get\x91\x91\x01",
         -EINVAL,
         "get: argument 1 (inode) must be a key (str or bin), an id (uint) or [directory id, name], not an array"),
    CASE("\xa3"
         "del\x90",
         -EINVAL, "del: argument 1 (inode) is missing"),
    CASE("\xa4"
         "mset\x91\xa1k",
         -EINVAL, "mset: argument 2 (value) is missing"),
    CASE("\xa4"
         "mset\x92\xa1k\xc0",
         -EINVAL, "mset: argument 2 (value) must be str or bin, not nil"),
    CASE("\xa4"
         "mget\x92\xa1k\xc3",
         -EINVAL,
         "mget: argument 2 (inode) must be a key (str or bin), an id (uint) or [directory id, name], not a boolean"),
    CASE("\xa4"
         "read\x93\x01\xff\x01",
         -EINVAL, "read: argument 2 (offset) must be a non-negative integer, not a negative integer"),
    CASE("\xa6"
         "expire\x92\xa1k\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
         -EINVAL, "expire: argument 2 (milliseconds) must be a 64-bit integer, not an integer above 2^63-1"),
    CASE("\xa6"
         "expire\x92\xa1k\xcb\x3f\xf8\x00\x00\x00\x00\x00\x00", /* 1.5 */
         -EINVAL, "expire: argument 2 (milliseconds) must be a 64-bit integer, not a float"),
    CASE("\xa3"
         "get\x91\xcb\x43\x40\x00\x00\x00\x00\x00\x00", /* 2^53 */
         -EINVAL,
         "get: argument 1 (inode) must be a key (str or bin), an id (uint) or [directory id, name], not a float, which "
         "may be rounded at this size"),
    CASE("\xa3"
         "set\x93\xa1k\xa1v\x81\xa3"
         "foo\xc3",
         -EINVAL, "set: unknown option 'foo'"),
    CASE("\xa3"
         "set\x93\xa1k\xa1v\x81\xa4"
         "peek\xc3",
         -EINVAL, "set: takes no option 'peek'"),
    CASE("\xa3"
         "set\x93\xa1k\xa1v\x81\x01\xc3",
         -EINVAL, "set: an option's name must be a str, not an integer"),
    CASE("\xa3"
         "set\x93\xa1k\xa1v\x81\xa2nx\x01",
         -EINVAL, "set: option 'nx' must be true or false, not an integer"),
    CASE("\xa3"
         "set\x93\xa1k\xa1v\x81\xa3ttl\xa1x",
         -EINVAL, "set: option 'ttl' must be a 64-bit integer, not a str"),
    CASE("\xa3"
         "set\x93\xa1k\xa1v\x81\xa4mode\xcf\x00\x00\x00\x01\x00\x00\x00\x00",
         -EINVAL, "set: option 'mode' must be an integer from 0 to 4294967295, not an integer"),
    CASE("\xa4"
         "ping\x91\x80",
         0, ""),
    CASE("\xa4"
         "ping\x91\x01",
         -EINVAL, "ping: 1 arguments, at most 0"),
};
#undef CASE

/* Libraries for languages without integers send whole numbers as floats. */
static void integer_can_be_sent_as_a_float(void **state)
{
    (void)state;
    static const struct {
        const char *float_bytes;
        size_t len;
        bool is_valid;
        int64_t number;
    } cases[] = {
        {"\xcb\x00\x00\x00\x00\x00\x00\x00\x00", 9, true, 0},
        {"\xcb\x80\x00\x00\x00\x00\x00\x00\x00", 9, true, 0}, /* -0 */
        {"\xcb\x41\xf3\x4f\xd9\x00\x00\x00\x00", 9, true, 5184000000},
        {"\xcb\xc1\xf3\x4f\xd9\x00\x00\x00\x00", 9, true, -5184000000},
        {"\xcb\x43\x3f\xff\xff\xff\xff\xff\xff", 9, true, (1ll << 53) - 1},
        {"\xcb\x43\x40\x00\x00\x00\x00\x00\x00", 9, false, 0}, /* 2^53, perhaps rounded */
        {"\xcb\x7f\xf8\x00\x00\x00\x00\x00\x00", 9, false, 0}, /* NaN */
        {"\xcb\xff\xf0\x00\x00\x00\x00\x00\x00", 9, false, 0}, /* minus infinity */
        {"\xca\x42\xc8\x00\x00", 5, true, 100},
        {"\xca\x4b\x7f\xff\xff", 5, true, (1 << 24) - 1},
        {"\xca\x4b\x80\x00\x00", 5, false, 0}, /* 2^24, perhaps rounded */
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct message message;
        char data[32] = "\x94\x00\x01\xa4"
                        "incr\x92\xa1n";
        memcpy(data + 11, cases[i].float_bytes, cases[i].len);
        assert_int_equal(decode_literal(data, 11 + cases[i].len, &message), 0);
        assert_int_equal(message.error, cases[i].is_valid ? 0 : -EINVAL);
        if (cases[i].is_valid)
            assert_int_equal(message.request.delta, cases[i].number);
    }
}

static void invalid_requests_get_descriptive_errors(void **state)
{
    (void)state;
    for (size_t i = 0; i < sizeof invalid_requests / sizeof *invalid_requests; i++) {
        struct message message;
        assert_int_equal(decode_literal(invalid_requests[i].data, invalid_requests[i].len, &message), 0);
        assert_string_equal(message.text, invalid_requests[i].text);
        assert_int_equal(message.error, invalid_requests[i].error);
        assert_int_equal(message.id, 1);
    }
}

static void optional_arguments_have_defaults(void **state)
{
    (void)state;
    struct message message;
    assert_int_equal(DECODE("\x94\x00\x01\xa4incr\x91\xa1k", &message), 0);
    assert_int_equal(message.error, 0);
    assert_int_equal(message.request.delta, 1);
    assert_int_equal(DECODE("\x94\x00\x01\xa2ls\x90", &message), 0);
    assert_int_equal(message.error, 0);
    assert_int_equal(message.request.inode.kind, KV_REF_KEY);
    assert_int_equal(message.request.inode.name.len, 0);
    assert_int_equal(DECODE("\x94\x00\x01\xa2ls\x91\x81\xa5limit\x05", &message), 0);
    assert_int_equal(message.error, 0);
    assert_int_equal(message.request.options, KV_OPT_LIMIT);
    assert_int_equal(message.request.limit, 5);
    assert_int_equal(DECODE("\x94\x00\x01\xa3"
                            "del\x91\xa1k",
                            &message),
                     0);
    assert_int_equal(message.error, 0);
}

static void false_option_is_treated_as_absent(void **state)
{
    (void)state;
    struct message message;
    assert_int_equal(DECODE("\x94\x00\x01\xa3set\x93\xa1k\xa1v\x83\xa2nx\xc2\xa2xx\xc3\xa2xx\xc2", &message), 0);
    assert_int_equal(message.error, 0);
    assert_int_equal(message.request.options, 0);
}

static void a_value_may_be_str_or_bin(void **state)
{
    (void)state;
    struct message message;
    assert_int_equal(DECODE("\x94\x00\x01\xa3set\x92\xc4\x01k\xa1v", &message), 0);
    assert_int_equal(message.error, 0);
    assert_true(bytes_equal(message.request.inode.name, bytes_of("k")));
    assert_true(bytes_equal(message.request.value, bytes_of("v")));
}

static void too_many_keys_are_rejected(void **state)
{
    (void)state;
    struct buf out = {0};
    struct message message;
    assert_int_equal(buf_append(&out, "\x94\x00\x01\xa4mget\xdd\x00\x01\x00\x01", 13), 0);
    for (int i = 0; i < REFS_MAX + 1; i++)
        assert_int_equal(buf_append(&out, "\x01", 1), 0);
    assert_int_equal(decode_literal(out.data, out.len, &message), 0);
    assert_int_equal(message.error, -E2BIG);
    assert_string_equal(message.text, "mget: 65537 keys, at most 65536 in one request");
    buf_close(&out);
}

static struct kv_reply names_reply(const struct kv_entry *entries, size_t count)
{
    return (struct kv_reply){.kind = KV_REPLY_ENTRIES, .entries = entries, .count = count};
}

static void names_are_str_only_if_they_are_utf8(void **state)
{
    (void)state;
    static const struct {
        const char *name;
        unsigned char first;
    } cases[] = {
        {"plain", 0xa5},
        {"gr\xc3\xbc\xc3\x9f"
         "e",
         0xa7},
        {"\xe2\x82\xac", 0xa3},
        {"\xf0\x9f\x98\x80", 0xa4},
        {"12345678\xe2\x82\xac", 0xab},
        {"\xff", 0xc4},
        {"\xc3", 0xc4},
        {"\xe2\x82", 0xc4},
        {"\xc0\xaf", 0xc4},         /* overlong */
        {"\xe0\x80\xaf", 0xc4},     /* overlong */
        {"\xed\xa0\x80", 0xc4},     /* a surrogate */
        {"\xf4\x90\x80\x80", 0xc4}, /* above U+10FFFF */
        {"12345678\x80", 0xc4},
    };
    struct buf out = {0};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct kv_entry entry = {.name = bytes_of(cases[i].name), .present = true};
        struct kv_reply reply = names_reply(&entry, 1);
        out.len = 0;
        assert_int_equal(encode_reply(&out, 1, &reply), 0);
        assert_memory_equal(out.data, "\x94\x01\x01\xc0\x91", 5);
        assert_int_equal(out.data[5] & 0xff, cases[i].first);
    }
    buf_close(&out);
}

static void an_error_text_is_always_utf8(void **state)
{
    (void)state;
    struct kv_reply reply = {0}, got;
    struct message message;
    struct buf out = {0};
    assert_int_equal(kv_reply_fail(&reply, -ENOENT, "no key '%s'", "\xff\xc3"), -ENOENT);
    assert_int_equal(encode_reply(&out, 3, &reply), 0);
    assert_int_equal(decode_literal(out.data, out.len, &message), 0);
    assert_int_equal(decode_result(decoder, KV_OP_GET, 0, &got), 0);
    assert_int_equal(got.error, -ENOENT);
    assert_string_equal(got.text, "no key '\\377\\303'");
    buf_close(&out);
}

static void a_map_nests_its_sections(void **state)
{
    (void)state;
    const struct kv_field fields[] = {{.name = "id", .number = 5},
                                      {.name = "memory.used", .number = 1},
                                      {.name = "memory.peak", .number = 2},
                                      {.name = "log.mode", .text = bytes_of("aof")}};
    struct kv_reply reply = {.kind = KV_REPLY_MAP, .fields = fields, .count = 4};
    struct buf out = {0};
    assert_int_equal(encode_reply(&out, 1, &reply), 0);
    static const char expected[] =
        "\x94\x01\x01\xc0\x83\xa2id\x05\xa6memory\x82\xa4used\x01\xa4peak\x02\xa3log\x81\xa4mode\xa3"
        "aof";
    assert_int_equal(out.len, sizeof expected - 1);
    assert_memory_equal(out.data, expected, out.len);
    buf_close(&out);
}

static void empty_string_in_a_map_is_not_decoded_as_a_number(void **state)
{
    (void)state;
    static const char *const replies[] = {"\x94\x01\x01\xc0\x81\xa1k\xa0", "\x94\x01\x01\xc0\x81\xa1k\xc4\x00",
                                          "\x94\x01\x01\xc0\x81\xa1k\xd9\x00"};
    static const size_t lens[] = {8, 9, 9};
    for (size_t i = 0; i < 3; i++) {
        struct message message;
        struct kv_reply reply;
        assert_int_equal(decode_literal(replies[i], lens[i], &message), 0);
        assert_int_equal(decode_result(decoder, KV_OP_INFO, 0, &reply), 0);
        assert_int_equal(reply.count, 1);
        assert_string_equal(reply.fields[0].name, "k");
        assert_non_null(reply.fields[0].text.data);
        assert_int_equal(reply.fields[0].text.len, 0);
    }
}

static void small_replies_use_the_shortest_encoding(void **state)
{
    (void)state;
    struct kv_reply reply = {.kind = KV_REPLY_NIL};
    struct buf out = {0};
    assert_int_equal(encode_reply(&out, 7, &reply), 0);
    reply.kind = KV_REPLY_INT;
    reply.integer = -2;
    assert_int_equal(encode_reply(&out, 300, &reply), 0);
    assert_int_equal(out.len, 12);
    assert_memory_equal(out.data, "\x94\x01\x07\xc0\xc0\x94\x01\xcd\x01\x2c\xc0\xfe", 12);
    buf_close(&out);
}

static void oversized_messages_are_not_encoded(void **state)
{
    (void)state;
    static char byte;
    struct buf out = {0};
    struct kv_request request = {.op = KV_OP_SET, .value = {&byte, MESSAGE_BYTES_MAX}};
    assert_int_equal(encode_request(&out, 1, &request), -E2BIG);
    struct bytes piece = {&byte, MESSAGE_BYTES_MAX};
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = piece.len};
    assert_int_equal(encode_reply(&out, 1, &reply), -E2BIG);
    struct kv_reply listing = names_reply(NULL, REFS_MAX + 1);
    assert_int_equal(encode_reply(&out, 1, &listing), -E2BIG);
    assert_int_equal(out.len, 0);
    assert_null(out.data);
}

/* The reply to the largest read fits in one message. */
static void the_longest_value_is_encoded_and_accepted(void **state)
{
    (void)state;
    struct buf out = {0};
    char *value = calloc(1, READ_BYTES_MAX);
    assert_non_null(value);
    struct bytes piece = {value, READ_BYTES_MAX};
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = piece.len}, got;
    struct frame_scan scan = {0};
    struct message message;
    assert_int_equal(encode_reply(&out, 1, &reply), 0);
    assert_int_equal(frame_scan(&scan, out.data, out.len), 1);
    assert_int_equal(message_decode(decoder, buf_bytes(&out), &message), 0);
    assert_int_equal(decode_result(decoder, KV_OP_GET, 0, &got), 0);
    assert_int_equal(got.bytes, READ_BYTES_MAX);
    buf_close(&out);
    free(value);
}

static void memory_for_a_huge_message_is_released(void **state)
{
    (void)state;
    struct buf out = {0};
    struct message message;
    assert_int_equal(buf_append(&out, "\x94\x00\x01\xa4mget\xdd\x00\x01\x00\x00", 13), 0);
    for (int i = 0; i < REFS_MAX; i++)
        assert_int_equal(buf_append(&out, "\x01", 1), 0);
    size_t before = mallinfo2().uordblks + mallinfo2().hblkhd;
    assert_int_equal(message_decode(decoder, buf_bytes(&out), &message), 0);
    assert_int_equal(message.error, 0);
    assert_int_equal(message.request.inode_count, REFS_MAX);
    decoder_trim(decoder);
    assert_true(mallinfo2().uordblks + mallinfo2().hblkhd <= before + 4096);
    buf_close(&out);
}

static int set_up(void **state)
{
    (void)state;
    decoder = decoder_new();
    return decoder ? 0 : -1;
}

static int tear_down(void **state)
{
    (void)state;
    decoder_free(decoder);
    exact_copy("", 0);
    return 0;
}

/* Returns whether the direct decoder accepts the bytes. If so, checks that the general decoder agrees. */
static bool decoders_agree(const char *data, size_t len)
{
    struct message direct, general;
    memset(&direct, 0x55, sizeof direct);
    size_t frame_bytes = message_decode_direct(exact_copy(data, len), &direct);
    if (frame_bytes == 0)
        return false;
    struct frame_scan scan = {0};
    assert_int_equal(frame_scan(&scan, data, len), 1);
    assert_int_equal(scan.at, frame_bytes);
    assert_int_equal(message_decode(decoder, bytes_make(data, frame_bytes), &general), 0);
    assert_true(message_has_request(&direct) && direct.type == general.type && direct.id == general.id);
    assert_true(direct.error == 0 && general.error == 0 && direct.text[0] == '\0');
    assert_true(same_request(&direct.request, &general.request) && direct.request.round == general.request.round);
    return true;
}

static void compare_decoders_on_mutations(struct buf *message, int first_byte, int step)
{
    for (size_t at = 0; at < message->len; at++) {
        assert_false(decoders_agree(message->data, at));
        char original = message->data[at];
        for (int byte = first_byte; byte < 256; byte += step) {
            message->data[at] = (char)byte;
            decoders_agree(message->data, message->len);
        }
        message->data[at] = original;
    }
}

static void check_direct_decoding(const struct kv_request *request, bool is_direct)
{
    struct buf out = {0};
    assert_int_equal(encode_request(&out, 7, request), 0);
    assert_int_equal(decoders_agree(out.data, out.len), is_direct);
    compare_decoders_on_mutations(&out, 0, 1);
    buf_close(&out);
}

static void forwarded_requests_with_one_key_are_decoded_directly(void **state)
{
    (void)state;
    const struct kv_ref keys[] = {kv_ref_key(bytes_of("a")), kv_ref_key(bytes_of("b"))};
    const enum kv_op ops[] = {KV_OP_RESP, KV_OP_RESP_READ, KV_OP_SET, KV_OP_GET};
    struct kv_request request = {.inodes = keys, .value = bytes_of("v"), .database = 3, .resp_flags = 1, .round = 300};
    for (size_t i = 0; i < sizeof ops / sizeof *ops; i++)
        for (request.inode_count = 0; request.inode_count <= 2; request.inode_count++) {
            bool has_one_key = !kv_op_is_resp(ops[i]) || request.inode_count == 1;
            request.op = ops[i];
            request.options = 0;
            check_direct_decoding(&request, has_one_key);
            request.options = KV_OPT_ROUND;
            check_direct_decoding(&request, has_one_key && kv_op_info(ops[i])->flags & KV_OP_W);
        }
}

static void direct_decoder_agrees_with_the_general_one(void **state)
{
    (void)state;
    random_message_start(&random_state, __func__);
    struct buf out = {0};
    for (int round = 0; round < 30; round++)
        for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
            struct kv_request request;
            random_request(&random_state, op, &request);
            out.len = 0;
            assert_int_equal(encode_request(&out, (uint32_t)random_uint(&random_state), &request), 0);
            bool is_direct = decoders_agree(out.data, out.len);
            if (op == KV_OP_GET || op == KV_OP_SET || op == KV_OP_READ || op == KV_OP_WRITE)
                assert_int_equal(is_direct, !(request.options & ~KV_OPT_ROUND) && request.inode.kind != KV_REF_NAME);
            if (is_direct && out.len < 200)
                compare_decoders_on_mutations(&out, round % 8, 8);
        }
    buf_close(&out);
}

static void earlier_messages_stay_valid_while_more_are_decoded(void **state)
{
    (void)state;
    static const char a[] = "\x94\x00\x01\xa4mget\x91\xa1x", b[] = "\x94\x00\x02\xa4mget\x91\xa1y";
    struct message first, second;
    assert_int_equal(message_decode(decoder, bytes_make(a, sizeof a - 1), &first), 0);
    assert_int_equal(message_decode_more(decoder, bytes_make(b, sizeof b - 1), &second), 0);
    assert_true(bytes_equal(first.request.inodes[0].name, bytes_of("x")));
    assert_true(bytes_equal(second.request.inodes[0].name, bytes_of("y")));
}

/* The encoder reserves its space by that list, and then writes without bounds checks. */
static void list_of_strings_has_every_string_option(void **state)
{
    (void)state;
#define X(symbol, text, type, field)                                                                                   \
    if (strcmp(#type, "BYTES") == 0) {                                                                                 \
        struct kv_request request = {0};                                                                               \
        const struct bytes string = bytes_of(text);                                                                    \
        memcpy((char *)&request + offsetof(struct kv_request, field), &string, sizeof string);                         \
        assert_int_equal(kv_request_string_bytes(&request), string.len);                                               \
    }
    KV_OPTION_LIST(X)
#undef X
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_operation_is_found_by_its_name),
        cmocka_unit_test(requests_of_every_operation_round_trip),
        cmocka_unit_test(forwarded_requests_with_one_key_are_decoded_directly),
        cmocka_unit_test(direct_decoder_agrees_with_the_general_one),
        cmocka_unit_test(earlier_messages_stay_valid_while_more_are_decoded),
        cmocka_unit_test(replies_of_every_operation_round_trip),
        cmocka_unit_test(truncated_and_corrupted_messages_are_harmless),
        cmocka_unit_test(reply_of_the_wrong_type_is_rejected_or_decoded_safely),
        cmocka_unit_test(tree_size_is_three_numbers_after_a_lease),
        cmocka_unit_test(only_the_end_of_a_readdir_page_may_be_nil),
        cmocka_unit_test(invalid_envelopes_are_protocol_errors),
        cmocka_unit_test(notification_is_a_request_without_a_reply),
        cmocka_unit_test(start_of_a_notification_and_its_rest_equal_the_whole),
        cmocka_unit_test(integer_can_be_sent_as_a_float),
        cmocka_unit_test(invalid_requests_get_descriptive_errors),
        cmocka_unit_test(optional_arguments_have_defaults),
        cmocka_unit_test(false_option_is_treated_as_absent),
        cmocka_unit_test(a_value_may_be_str_or_bin),
        cmocka_unit_test(too_many_keys_are_rejected),
        cmocka_unit_test(names_are_str_only_if_they_are_utf8),
        cmocka_unit_test(an_error_text_is_always_utf8),
        cmocka_unit_test(a_map_nests_its_sections),
        cmocka_unit_test(empty_string_in_a_map_is_not_decoded_as_a_number),
        cmocka_unit_test(small_replies_use_the_shortest_encoding),
        cmocka_unit_test(oversized_messages_are_not_encoded),
        cmocka_unit_test(the_longest_value_is_encoded_and_accepted),
        cmocka_unit_test(memory_for_a_huge_message_is_released),
        cmocka_unit_test(list_of_strings_has_every_string_option),
    };
    return cmocka_run_group_tests_name("message", tests, set_up, tear_down);
}
