/* What is said to etcd and what it answers, and how the registers lie in it; without an etcd. */
#include "sentinel/etcd/etcd_json.h"
#include "sentinel/etcd/etcd_layout.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <errno.h>
#include <jansson.h>

/* In base64 "a" is YQ==, "b" is Yg==, "/a/" is L2Ev and "/a0" is L2Ew. */
static const struct etcd_txn reading = {.reads = {"a", "b"}};
static const struct etcd_txn writing = {
    .reads = {"a", "b"}, .write = "b", .value = {"a", 1}, .mod_revision = 7, .guard_key = "a", .guard_value = "b"};

static const char both_read[] =
    "{'header':{'revision':'9007199254740993'},'responses':["
    "{'response_range':{'kvs':[{'key':'YQ==','mod_revision':'3','value':'AGI='}],'count':'1'}},"
    "{'response_range':{'header':{}}}]}";

/* The text with " for each '; valid until the next call. */
static struct bytes json(const char *text)
{
    static char copy[1024];
    size_t len = strlen(text);
    for (size_t i = 0; i < len; i++)
        copy[i] = text[i] == '\'' ? '"' : text[i];
    return bytes_make(copy, len);
}

static void expect_json(struct buf *out, const char *expected)
{
    struct bytes text = json(expected);
    json_t *is = json_loadb(out->data, out->len, 0, NULL), *wanted = json_loadb(text.data, text.len, 0, NULL);
    if (!json_equal(is, wanted))
        fail_msg("%.*s", (int)out->len, out->data);
    json_decref(is);
    json_decref(wanted);
    buf_close(out);
}

static void requests_are_what_etcd_reads(void **state)
{
    (void)state;
    struct buf out = {0};
    assert_int_equal(etcd_json_encode_txn(&out, &reading), 0);
    expect_json(&out, "{'success':[{'request_range':{'key':'YQ=='}},{'request_range':{'key':'Yg=='}}]}");
    assert_int_equal(etcd_json_encode_txn(&out, &writing), 0);
    expect_json(&out, "{'compare':[{'target':'MOD','result':'EQUAL','key':'Yg==','mod_revision':'7'},"
                      "{'target':'VALUE','result':'EQUAL','key':'YQ==','value':'Yg=='}],"
                      "'success':[{'request_put':{'key':'Yg==','value':'YQ=='}},{'request_range':{'key':'YQ=='}}],"
                      "'failure':[{'request_range':{'key':'YQ=='}},{'request_range':{'key':'Yg=='}}]}");
    assert_int_equal(etcd_json_encode_watch(&out, "/a/"), 0);
    expect_json(&out, "{'create_request':{'key':'L2Ev','range_end':'L2Ew'}}");
}

static void failed_comparison_tells_what_is_there(void **state)
{
    (void)state;
    struct etcd_result result;
    assert_int_equal(etcd_json_decode_txn(json(both_read), &writing, &result), 0);
    assert_false(result.written);
    assert_true(result.revision == 9007199254740993);
    assert_int_equal(result.entries[0].mod_revision, 3);
    assert_true(bytes_equal(buf_bytes(&result.entries[0].value), bytes_make("\0b", 2)));
    assert_int_equal(result.entries[1].mod_revision, 0);
    etcd_json_close_result(&result);
}

static void answer_to_something_else_is_no_empty_key(void **state)
{
    (void)state;
    struct etcd_result result;
    const struct etcd_txn other_key = {.reads = {"b", "a"}}, more_keys = {.reads = {"a", "b", "c"}};
    assert_int_equal(etcd_json_decode_txn(json(both_read), &other_key, &result), -EPROTO);
    assert_int_equal(etcd_json_decode_txn(json(both_read), &more_keys, &result), -EPROTO);
    assert_int_equal(etcd_json_decode_txn(json("{}"), &reading, &result), -EPROTO);
}

static void cut_answers_are_refused_and_flipped_bits_do_no_harm(void **state)
{
    (void)state;
    struct etcd_result result;
    for (size_t len = 0; len < strlen(both_read); len++)
        assert_int_equal(etcd_json_decode_txn(bytes_make(json(both_read).data, len), &reading, &result), -EPROTO);
    for (size_t bit = 0; bit < 8 * strlen(both_read); bit++) {
        char damaged[sizeof both_read];
        memcpy(damaged, json(both_read).data, sizeof damaged - 1);
        damaged[bit / 8] ^= (char)(1 << bit % 8);
        if (etcd_json_decode_txn(bytes_make(damaged, sizeof damaged - 1), &reading, &result) == 0)
            etcd_json_close_result(&result);
    }
}

static void errors_are_told_apart(void **state)
{
    (void)state;
    char message[ETCD_MESSAGE_BYTES];
    assert_int_equal(etcd_json_decode_error(json("{'message':'no\\nleader','code':14}"), message), -EAGAIN);
    assert_string_equal(message, "no?leader");
    assert_int_equal(etcd_json_decode_error(json("{'message':'too many requests','code':8}"), message), -EAGAIN);
    assert_int_equal(etcd_json_decode_error(json("{'message':'database space exceeded','code':8}"), message), -ENOSPC);
    assert_int_equal(etcd_json_decode_error(json("{'message':'user name is empty','code':3}"), message), -EACCES);
    assert_int_equal(etcd_json_decode_error(json("{'message':'request is too large','code':3}"), message), -EFBIG);
    assert_int_equal(etcd_json_decode_error(json("404 page not found"), message), -EPROTO);
}

static void news_name_their_keys(void **state)
{
    (void)state;
    struct etcd_watch_response news;
    const char *events = "{'result':{'header':{'revision':'4'},'events':[{'kv':{'key':'YQ=='}},"
                         "{'type':'DELETE','kv':{'key':'Yg=='}}]}}";
    assert_int_equal(etcd_json_decode_watch(json(events), &news), 0);
    assert_true(!news.created && news.revision == 4 && bytes_equal(buf_bytes(&news.keys), bytes_make("a\0b", 4)));
    buf_close(&news.keys);
    assert_int_equal(etcd_json_decode_watch(json("{'result':{'created':true,'canceled':true}}"), &news), -ECANCELED);
    assert_int_equal(etcd_json_decode_watch(json("{'error':{'grpc_code':14}}"), &news), -ECANCELED);
    assert_int_equal(etcd_json_decode_watch(json("[]"), &news), -EPROTO);
}

static void foreign_values_are_no_id_and_no_list(void **state)
{
    (void)state;
    struct sentinel_list list;
    assert_int_equal(etcd_layout_decode_id(bytes_of("00000000000000ff")), 255);
    assert_int_equal(etcd_layout_decode_id(bytes_of("ff")), 0);
    assert_int_equal(etcd_layout_decode_id(bytes_of("0x000000000000ff")), 0);
    assert_int_equal(etcd_layout_decode_sentinels(bytes_of("a:1,[::1]:2"), &list), 0);
    assert_int_equal(list.count, 2);
    assert_string_equal(list.addresses[1], "[::1]:2");
    const char *wrong[] = {"", "a", "a:1,,b:1", "a:1\n", "a:1,a:2,a:3,a:4,a:5,a:6,a:7,a:8"};
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++)
        assert_int_equal(etcd_layout_decode_sentinels(bytes_of(wrong[i]), &list), -EPROTO);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(requests_are_what_etcd_reads),
        cmocka_unit_test(failed_comparison_tells_what_is_there),
        cmocka_unit_test(answer_to_something_else_is_no_empty_key),
        cmocka_unit_test(cut_answers_are_refused_and_flipped_bits_do_no_harm),
        cmocka_unit_test(errors_are_told_apart),
        cmocka_unit_test(news_name_their_keys),
        cmocka_unit_test(foreign_values_are_no_id_and_no_list),
    };
    return cmocka_run_group_tests_name("etcd_json", tests, NULL, NULL);
}
