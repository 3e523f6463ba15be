/* Tests the encoding of the notifications that a server sends. */
#include "kvcore/base/error.h"
#include "kvcore/rpc/message.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static void recall_round_trips_and_malformed_recall_is_rejected(void **state)
{
    (void)state;
    const struct kv_invalidation invalidations[] = {{.id = 1, .kind = KV_INVAL_ATTR},
                                                    {.id = UINT64_MAX, .kind = KV_INVAL_DATA},
                                                    {.id = 7, .kind = KV_INVAL_ENTRY, .name = bytes_of("name")},
                                                    {.id = 7, .kind = KV_INVAL_ENTRY, .name = bytes_of("\xff")},
                                                    {.id = 7, .kind = KV_INVAL_PERMS, .name = bytes_of("name")},
                                                    {.id = 9, .kind = KV_INVAL_NAMES},
                                                    {.id = 9, .kind = KV_INVAL_ALL}};
    size_t count = sizeof invalidations / sizeof invalidations[0];
    struct buf batch = {0}, out = {0};
    struct message message;
    struct decoder *fresh = decoder_new();
    for (size_t i = 0; i < count; i++)
        assert_int_equal(recall_add(&batch, &invalidations[i]), 0);
    assert_int_equal(recall_encode(&out, 42, &batch, count), 0);
    memset(&message, 0xff, sizeof message);
    assert_int_equal(message_decode(fresh, buf_bytes(&out), &message), 0);
    assert_true(message.type == MESSAGE_NOTIFICATION && message.is_recall && !message_has_request(&message));
    assert_null(message.request.inode.name.data); /* no stale pointer from an earlier request */
    assert_int_equal(message.recall.ticket, 42);
    assert_int_equal(message.recall.count, count);
    for (size_t i = 0; i < count; i++) {
        assert_int_equal(message.recall.invalidations[i].id, invalidations[i].id);
        assert_int_equal(message.recall.invalidations[i].kind, invalidations[i].kind);
        assert_true(bytes_equal(message.recall.invalidations[i].name, invalidations[i].name));
    }
    static const char no_ticket[] = "\x93\x02\xa6recall\x90", bad_invalidation[] = "\x93\x02\xa6recall\x92\x01\x05";
    assert_int_equal(message_decode(fresh, bytes_make(no_ticket, sizeof no_ticket - 1), &message), -EPROTO);
    assert_int_equal(message_decode(fresh, bytes_make(bad_invalidation, sizeof bad_invalidation - 1), &message),
                     -EPROTO);
    decoder_free(fresh);
    buf_close(&batch);
    buf_close(&out);
}

static void inuse_query_round_trips_and_malformed_query_is_rejected(void **state)
{
    (void)state;
    const uint64_t ids[] = {7, UINT64_MAX, 1};
    struct buf batch = {0}, out = {0};
    struct message message;
    struct decoder *fresh = decoder_new();
    assert_int_equal(buf_append(&batch, ids, sizeof ids), 0);
    assert_int_equal(inuse_query_encode(&out, 42, &batch), 0);
    assert_int_equal(message_decode(fresh, buf_bytes(&out), &message), 0);
    assert_true(message.type == MESSAGE_NOTIFICATION && message.is_inuse_query && !message.is_recall);
    assert_int_equal(message.inuse_query.number, 42);
    assert_int_equal(message.inuse_query.count, 3);
    assert_memory_equal(message.inuse_query.ids, ids, sizeof ids);
    static const char no_number[] = "\x93\x02\xa4gone\x90", no_id[] = "\x93\x02\xa4gone\x92\x01\xc0";
    assert_int_equal(message_decode(fresh, bytes_make(no_number, sizeof no_number - 1), &message), -EPROTO);
    assert_int_equal(message_decode(fresh, bytes_make(no_id, sizeof no_id - 1), &message), -EPROTO);
    decoder_free(fresh);
    buf_close(&batch);
    buf_close(&out);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(recall_round_trips_and_malformed_recall_is_rejected),
        cmocka_unit_test(inuse_query_round_trips_and_malformed_query_is_rejected),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
