/* Tests the parts of the S3 client that do no I/O: URLs, the key's file, and the waits between attempts. */
#include "kvcore/bucket/s3/bucket_s3.h"
#include "kvcore/bucket/s3/s3_xml.h"
#include "kvcore/bucket/tier.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#define STORE        "kvfs-0000000000000abc"
#define COUNT(array) (sizeof(array) / sizeof(array)[0])

static struct s3_address address_of(const char *url, const char *endpoint, const char *region, enum s3_addressing style)
{
    struct s3_settings settings = {.addressing = style};
    struct s3_address address;
    snprintf(settings.endpoint, sizeof settings.endpoint, "%s", endpoint);
    snprintf(settings.region, sizeof settings.region, "%s", region);
    assert_int_equal(s3_address_init(&address, url, &settings, 0xabc, NULL), 0);
    return address;
}

static void url_follows_the_region_and_the_style(void **state)
{
    (void)state;
    static const struct {
        const char *bucket, *endpoint, *region;
        enum s3_addressing style;
        const char *expected;
    } cases[] = {
        {"s3://b", "https://s3.us-east-1.amazonaws.com", "us-east-1", S3_ADDRESSING_AUTO,
         "https://b.s3.us-east-1.amazonaws.com/"},
        {"s3://b/", "https://s3.cn-north-1.amazonaws.com.cn", "cn-north-1", S3_ADDRESSING_AUTO,
         "https://b.s3.cn-north-1.amazonaws.com.cn/"},
        {"s3://a.b/p", "https://s3.eu-west-1.amazonaws.com", "eu-west-1", S3_ADDRESSING_AUTO,
         "https://s3.eu-west-1.amazonaws.com/a.b/p/"},
        {"s3://b/p/q/", "https://s3.eu-west-1.amazonaws.com", "eu-west-1", S3_ADDRESSING_PATH,
         "https://s3.eu-west-1.amazonaws.com/b/p/q/"},
        {"s3://b/p", "http://host:9000/", "r", S3_ADDRESSING_AUTO, "http://host:9000/b/p/"},
        {"s3://b/p", "http://host:9000", "r", S3_ADDRESSING_HOST, "http://b.host:9000/p/"},
        {"s3://b", "https://[::1]:9000", "r", S3_ADDRESSING_AUTO, "https://[::1]:9000/b/"},
        {"s3://b/a b+%?#~/\xc3\xa9", "https://h", "r", S3_ADDRESSING_AUTO, "https://h/b/a%20b%2B%25%3F%23~/%C3%A9/"},
    };
    for (size_t i = 0; i < COUNT(cases); i++) {
        struct s3_address address = address_of(cases[i].bucket, cases[i].endpoint, cases[i].region, cases[i].style);
        struct buf url = {0};
        char expected[200];
        snprintf(expected, sizeof expected, "%s" STORE "/owner", cases[i].expected);
        assert_int_equal(s3_address_format_object(&address, "owner", &url), 0);
        assert_string_equal(url.data, expected);
        buf_close(&url);
    }
}

static void query_of_a_listing_is_sorted_and_escaped(void **state)
{
    (void)state;
    struct s3_address address = address_of("s3://b", "https://h", "r", S3_ADDRESSING_HOST);
    struct buf url = {0};
    assert_int_equal(s3_address_format_listing(&address, "a b/01/", "x+/=&", &url), 0);
    assert_string_equal(url.data, "https://b.h/?continuation-token=x%2B%2F%3D%26&list-type=2&prefix=a%20b%2F01%2F");
    buf_close(&url);
}

static void invalid_settings_are_rejected_without_being_repeated(void **state)
{
    (void)state;
    static const char *const urls[] = {"s3://",       "s3:///p",       "s3://key:hidden@b", "s3://b?hidden",
                                       "s3://b//p",   "s3://b/p/../q", "s3://b/.",          "s3://b/p\n",
                                       "s3://b/\xff", "s3://..",       "https://hidden/b"};
    static const char *const endpoints[] = {
        "hidden",     "ftp://h",     "https://",       "https://key:hidden@h", "https://h/hidden", "https://h?hidden",
        "https://h:", "https://h:0", "http://h:65536", "http://[::1",          "http://h#hidden",  "http://h h"};
    struct errmsg errmsg;
    for (size_t i = 0; i < COUNT(urls); i++) {
        assert_int_equal(s3_check_url(urls[i], &errmsg), -EINVAL);
        assert_null(strstr(errmsg.text, "hidden"));
    }
    for (size_t i = 0; i < COUNT(endpoints); i++) {
        assert_int_equal(s3_check_endpoint(endpoints[i], &errmsg), -EINVAL);
        assert_null(strstr(errmsg.text, "hidden"));
    }

    /* The region becomes a part of the default host name. */
    assert_int_equal(s3_check_region("a.example.org/", &errmsg), -EINVAL);
    assert_int_equal(s3_check_region("", &errmsg), -EINVAL);

    struct s3_address address;
    const struct s3_settings numeric = {
        .endpoint = "http://127.0.0.1:1", .region = "r", .addressing = S3_ADDRESSING_HOST};
    assert_int_equal(s3_address_init(&address, "s3://b", &numeric, 1, &errmsg), -EINVAL);
}

static void there_is_no_default_endpoint(void **state)
{
    (void)state;
    struct s3_address address;
    assert_int_equal(s3_address_init(&address, "s3://b", &(struct s3_settings){.region = "r"}, 1, NULL), -EINVAL);
}

static void credentials_come_from_the_default_profile(void **state)
{
    (void)state;
    static const char *const texts[] = {
        "aws_access_key_id=ID\naws_secret_access_key=a/b+c=\naws_session_token=T==",
        "\xef\xbb\xbf[default]\r\n# comment\r\nAWS_ACCESS_KEY_ID = ID \r\nregion = r\r\n\r\n"
        "aws_secret_access_key\t= a/b+c=\r\naws_session_token = T==\r\n",
        "[a]\naws_access_key_id = A\n[default]\naws_access_key_id = ID\naws_secret_access_key = a/b+c=\n"
        "aws_session_token = T==\n[b]\naws_secret_access_key = B\nanything\n"};
    for (size_t i = 0; i < COUNT(texts); i++) {
        struct s3_credentials credentials;
        assert_int_equal(s3_credentials_parse(bytes_of(texts[i]), &credentials, NULL), 0);
        assert_string_equal(credentials.key_id, "ID");
        assert_string_equal(credentials.secret, "a/b+c=");
        assert_string_equal(credentials.token, "T==");
    }
}

static void invalid_credentials_are_rejected_without_being_quoted(void **state)
{
    (void)state;
    static const char *const texts[] = {"",
                                        "hidden:hidden\n",
                                        "aws_access_key_id = hidden\n",
                                        "aws_access_key_id = hidden\naws_secret_access_key =\n",
                                        "aws_access_key_id = hidden\naws_secret_access_key = \"hidden\"\n",
                                        "aws_access_key_id = hid\rden\naws_secret_access_key = hidden\n",
                                        "[other]\naws_access_key_id = hidden\naws_secret_access_key = hidden\n"};
    for (size_t i = 0; i < COUNT(texts); i++) {
        struct s3_credentials credentials;
        struct errmsg errmsg;
        assert_int_equal(s3_credentials_parse(bytes_of(texts[i]), &credentials, &errmsg), -EINVAL);
        assert_null(strstr(errmsg.text, "hid"));
    }
}

static void no_truncation_of_a_page_is_valid(void **state)
{
    (void)state;
    static const char page[] =
        "<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"x\"><Prefix>a&amp;&#39;&#x22;/</Prefix>"
        "<IsTruncated>false</IsTruncated><Contents><Key>a&amp;&apos;&quot;/0000000000000401</Key>"
        "</Contents></ListBucketResult>";
    for (size_t len = 1; len < sizeof page; len++) {
        char token[S3_CONTINUATION_BYTES], *copy = memcpy(malloc(len), page, len);
        struct buf ids = {0};
        bool is_whole = len == strlen(page);
        assert_int_equal(s3_xml_check_page(bytes_make(copy, len), "a&'\"/", token), is_whole);
        assert_int_equal(s3_xml_add_keys(bytes_make(copy, len), "a&'\"/", 1, &ids), 0);
        assert_true(!is_whole || ids.len == sizeof(uint64_t));
        buf_close(&ids);
        free(copy);
    }
}

static void waits_double_with_jitter_and_end_before_a_reader_gives_up(void **state)
{
    (void)state;
    const struct s3_timing *timing = &bucket_s3_timing;
    const struct s3_result throttled = {.code = -ECOMM, .attempts_max = S3_ATTEMPTS_TRANSIENT};
    static const int64_t longest_ms[] = {50, 100, 200, 400, 800, 1600, 1600};
    for (unsigned i = 0; i < COUNT(longest_ms); i++) {
        assert_int_equal(s3_retry_delay_ms(timing, &throttled, i + 1, 0, 0), longest_ms[i]);
        assert_int_equal(s3_retry_delay_ms(timing, &throttled, i + 1, 0, longest_ms[i] / 2), longest_ms[i] / 2);
    }

    assert_int_equal(s3_retry_delay_ms(timing, &throttled, S3_ATTEMPTS_TRANSIENT, 0, 0), -1);
    assert_int_equal(s3_retry_delay_ms(timing, &throttled, 1, timing->request_ms - 100, 0), -1);
    assert_true(timing->request_ms < TIER_FETCH_TIMEOUT_MS);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(url_follows_the_region_and_the_style),
        cmocka_unit_test(query_of_a_listing_is_sorted_and_escaped),
        cmocka_unit_test(invalid_settings_are_rejected_without_being_repeated),
        cmocka_unit_test(there_is_no_default_endpoint),
        cmocka_unit_test(credentials_come_from_the_default_profile),
        cmocka_unit_test(invalid_credentials_are_rejected_without_being_quoted),
        cmocka_unit_test(no_truncation_of_a_page_is_valid),
        cmocka_unit_test(waits_double_with_jitter_and_end_before_a_reader_gives_up),
    };
    return cmocka_run_group_tests_name("s3_parts", tests, NULL, NULL);
}
