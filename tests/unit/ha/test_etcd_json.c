/* Tests the JSON messages exchanged with etcd, and the layout of the registers in its keys. Needs no etcd. */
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

/* Returns `text` with each ' replaced by ". The result is valid until the next call. */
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
    json_t *actual = json_loadb(out->data, out->len, 0, NULL), *wanted = json_loadb(text.data, text.len, 0, NULL);
    if (!json_equal(actual, wanted))
        fail_msg("%.*s", (int)out->len, out->data);
    json_decref(actual);
    json_decref(wanted);
    buf_close(out);
}

static void requests_are_encoded_in_the_format_of_etcd(void **state)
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

static void failed_comparison_returns_the_current_values(void **state)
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

static void mismatched_response_is_not_mistaken_for_an_absent_key(void **state)
{
    (void)state;
    struct etcd_result result;
    const struct etcd_txn other_key = {.reads = {"b", "a"}}, more_keys = {.reads = {"a", "b", "c"}};
    assert_int_equal(etcd_json_decode_txn(json(both_read), &other_key, &result), -EPROTO);
    assert_int_equal(etcd_json_decode_txn(json(both_read), &more_keys, &result), -EPROTO);
    assert_int_equal(etcd_json_decode_txn(json("{}"), &reading, &result), -EPROTO);
}

static void truncated_responses_are_rejected_and_bit_flips_are_harmless(void **state)
{
    (void)state;
    struct etcd_result result;
    for (size_t len = 0; len < strlen(both_read); len++)
        assert_int_equal(etcd_json_decode_txn(bytes_make(json(both_read).data, len), &reading, &result), -EPROTO);
    for (size_t bit = 0; bit < 8 * strlen(both_read); bit++) {
        char corrupt[sizeof both_read];
        memcpy(corrupt, json(both_read).data, sizeof corrupt - 1);
        corrupt[bit / 8] ^= (char)(1 << bit % 8);
        if (etcd_json_decode_txn(bytes_make(corrupt, sizeof corrupt - 1), &reading, &result) == 0)
            etcd_json_close_result(&result);
    }
}

static void errors_map_to_distinct_codes(void **state)
{
    (void)state;
    char message[ETCD_MESSAGE_BYTES];
    assert_int_equal(etcd_json_decode_error(json("{'message':'no\\nleader','code':14}"), message), -EAGAIN);
    assert_string_equal(message, "no?leader");
    assert_int_equal(etcd_json_decode_error(json("{'message':'too many requests','code':8}"), message), -EAGAIN);
    assert_int_equal(etcd_json_decode_error(json("{'message':'database space exceeded','code':8}"), message), -ENOSPC);
    assert_int_equal(etcd_json_decode_error(json("{'message':'user name is empty','code':3}"), message), -ENOKEY);
    assert_int_equal(etcd_json_decode_error(json("{'message':'invalid auth token','code':16}"), message), -ENOKEY);
    assert_int_equal(etcd_json_decode_error(json("{'message':'permission denied','code':7}"), message), -EACCES);
    assert_int_equal(etcd_json_decode_error(json("{'message':'corrupt cluster','code':15}"), message), -EIO);
    assert_int_equal(etcd_json_decode_error(json("CommonName of client sending a request"), message), -EPERM);
    assert_int_equal(etcd_json_decode_error(json("{'message':'request is too large','code':3}"), message), -EFBIG);
    assert_int_equal(etcd_json_decode_error(json("404 page not found"), message), -EPROTO);
}

static void a_login_is_escaped_and_its_token_cannot_add_a_header(void **state)
{
    (void)state;
    struct buf out = {0};
    assert_int_equal(etcd_json_encode_login(&out, "user", "\xff"), -EINVAL);
    assert_int_equal(etcd_json_encode_login(&out, "user", "a\"b"), 0);
    assert_true(bytes_equal(buf_bytes(&out), json("{'name':'user','password':'a\\'b'}")));
    out.len = 0;
    assert_int_equal(etcd_json_decode_login(json("{'token':'a\\r\\nHost: b'}"), &out), -EPROTO);
    assert_int_equal(etcd_json_decode_login(json("{}"), &out), -EPROTO);
    assert_int_equal(etcd_json_decode_login(json("{'token':'abc.12'}"), &out), 0);
    assert_true(bytes_equal(buf_bytes(&out), bytes_of("abc.12")));
    buf_close(&out);
}

static void watch_responses_list_their_keys(void **state)
{
    (void)state;
    struct etcd_watch_response response;
    const char *events = "{'result':{'header':{'revision':'4'},'events':[{'kv':{'key':'YQ=='}},"
                         "{'type':'DELETE','kv':{'key':'Yg=='}}]}}";
    assert_int_equal(etcd_json_decode_watch(json(events), &response), 0);
    assert_true(!response.created && response.revision == 4 &&
                bytes_equal(buf_bytes(&response.keys), bytes_make("a\0b", 4)));
    buf_close(&response.keys);
    assert_int_equal(etcd_json_decode_watch(json("{'result':{'created':true,'canceled':true}}"), &response),
                     -ECANCELED);
    assert_int_equal(etcd_json_decode_watch(json("{'error':{'grpc_code':14}}"), &response), -ECANCELED);
    assert_int_equal(etcd_json_decode_watch(json("[]"), &response), -EPROTO);
}

static void foreign_values_are_rejected_as_id_or_sentinel_list(void **state)
{
    (void)state;
    struct sentinel_list list;
    assert_int_equal(etcd_layout_decode_id(bytes_of("00000000000000ff")), 255);
    assert_int_equal(etcd_layout_decode_id(bytes_of("ff")), 0);
    assert_int_equal(etcd_layout_decode_id(bytes_of("0x000000000000ff")), 0);
    assert_int_equal(etcd_layout_decode_sentinels(bytes_of("a:1,[::1]:2"), &list), 0);
    assert_int_equal(list.count, 2);
    assert_string_equal(list.addresses[1], "[::1]:2");
    const char *invalid[] = {"", "a", "a:1,,b:1", "a:1\n", "a:1,a:2,a:3,a:4,a:5,a:6,a:7,a:8"};
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++)
        assert_int_equal(etcd_layout_decode_sentinels(bytes_of(invalid[i]), &list), -EPROTO);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(requests_are_encoded_in_the_format_of_etcd),
        cmocka_unit_test(failed_comparison_returns_the_current_values),
        cmocka_unit_test(mismatched_response_is_not_mistaken_for_an_absent_key),
        cmocka_unit_test(truncated_responses_are_rejected_and_bit_flips_are_harmless),
        cmocka_unit_test(errors_map_to_distinct_codes),
        cmocka_unit_test(a_login_is_escaped_and_its_token_cannot_add_a_header),
        cmocka_unit_test(watch_responses_list_their_keys),
        cmocka_unit_test(foreign_values_are_rejected_as_id_or_sentinel_list),
    };
    return cmocka_run_group_tests_name("etcd_json", tests, NULL, NULL);
}
