/* Tests the sentinel's configuration file. */
#include "sentinel/core/settings.h"

#include <setjmp.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#define BASE "dir = /d\nsentinels = {a, b, c}\n"

static struct settings settings;
static struct errmsg errmsg;

/* Parses `text` as a configuration file, and validates the settings. */
static int read_text(const char *text)
{
    char path[] = "/tmp/kvfs-test-settings-XXXXXX";
    int fd = mkstemp(path);
    assert_true(fd >= 0);
    assert_int_equal(write(fd, text, strlen(text)), strlen(text));
    close(fd);
    errmsg.text[0] = '\0';
    int rc = settings_read(&settings, path, NULL, &errmsg);
    unlink(path);
    return rc < 0 ? rc : settings_check(&settings, &errmsg);
}

static void expect_accepted(const char *text)
{
    if (read_text(text) < 0)
        fail_msg("%s\nis rejected: %s", text, errmsg.text);
}

static void expect_rejected(const char *text, const char *line, const char *message)
{
    if (read_text(text) == 0 || !strstr(errmsg.text, line) || !strstr(errmsg.text, message))
        fail_msg("%s\ngives '%s', not '%s' and '%s'", text, errmsg.text, line, message);
}

static void all_basic_settings_are_parsed(void **state)
{
    (void)state;
    expect_accepted(
        "listen = {0.0.0.0, [::1]:5}\ndir = /d\npassword = 'p w'\nsentinels = {a, b:1, ::1}\n"
        "etcd = {e, http://f:1/}\netcd-prefix = /x/\nlog-level = debug\n"
        "monitor one {\n  nodes = {a, kv://b:2}\n  quorum = 3\n  down-after = 1.5s\n}\nmonitor two { nodes = c }\n");
    assert_int_equal(settings.listen_count, 2);
    assert_int_equal(settings.listen[0].port, 27400);
    assert_string_equal(settings.auth.password, "p w");
    assert_string_equal(settings.sentinels.addresses[0], "a:27400");
    assert_string_equal(settings.sentinels.addresses[2], "[::1]:27400");
    assert_string_equal(settings.etcd[0], "http://e:2379");
    assert_string_equal(settings.etcd[1], "http://f:1");
    assert_string_equal(settings.etcd_prefix, "/x/");
    assert_int_equal(settings.log_level, LOG_LEVEL_DEBUG);
    assert_int_equal(settings.monitor_count, 2);
    assert_string_equal(settings.monitors[0].nodes[0], "a:7400");
    assert_string_equal(settings.monitors[0].nodes[1], "b:2");
    assert_int_equal(settings.monitors[0].quorum, 3);
    assert_int_equal(settings.monitors[0].down_after_ms, 1500);
    assert_int_equal(settings.monitors[1].quorum, 0);
    assert_int_equal(settings.monitors[1].down_after_ms, DOWN_AFTER_MS_DEFAULT);
}

static void a_short_file_gets_the_defaults(void **state)
{
    (void)state;
    expect_accepted(BASE);
    assert_int_equal(settings.listen_count, 1);
    assert_string_equal(settings.listen[0].host, "127.0.0.1");
    assert_int_equal(settings.listen[0].port, 27400);
    assert_string_equal(settings.etcd_prefix, "/kvfs/");
    expect_accepted("etcd = e\nsentinels = a\n");
}

static void monitor_section_is_parsed_in_any_layout(void **state)
{
    (void)state;
    static const char *const texts[] = {
        BASE "monitor m.1 { nodes = {a, b} quorum = 2 down-after = 1s }",
        BASE "monitor m.1{nodes={a,b} quorum=2 down-after=1s}",
        BASE "password =\nmonitor \"m.1\" # why\n{\n\tnodes = {a,\n b}\n\tquorum = 2 # of 3\n\tdown-after = 1s\n}",
        ("\xef\xbb\xbfmonitor m.1 {\r\nnodes = {a, b}\r\nquorum = 2\r\ndown-after = 1s\r\n}\r\ndir = /d\r\nsentinels = "
         "{a, b}\r\n"),
    };
    for (size_t i = 0; i < sizeof texts / sizeof texts[0]; i++) {
        expect_accepted(texts[i]);
        assert_string_equal(settings.dir, "/d");
        assert_string_equal(settings.monitors[0].name, "m.1");
        assert_int_equal(settings.monitors[0].node_count, 2);
        assert_int_equal(settings.monitors[0].quorum, 2);
        assert_int_equal(settings.monitors[0].down_after_ms, 1000);
    }
}

static void error_is_reported_with_its_line(void **state)
{
    (void)state;
    expect_rejected(BASE "monitor m {\n# x\nnodes = a\nquorum = 4\n}\n", ":6:", "only 3");
    expect_rejected(BASE "monitor m { nodes = a }\nmonitor n {\nnodes = a:x\n}\n", ":5:", "not a port");
    expect_rejected(BASE "monitor m {\ndown-after = 500\n}\n", ":4:", "500ms");
    expect_rejected(BASE "monitor m { down-after = 10ms }\n", ":3:", "from 200ms");
    expect_rejected(BASE "monitor m {\nnodes = a\n", ":3:", "has no matching '}'");
    expect_rejected(BASE "monitor m { nodes = {a}, quorum = 2 }\n", ":3:", "not separated by ','");
    expect_rejected(BASE "monitor *m { nodes = a }\n", ":3:", "'*m' is not a valid monitor name");
    expect_rejected(BASE "monitor a+b { nodes = a }\n", ":3:", "'a+b' is not a valid monitor name");
    expect_rejected(BASE "monitor m { nodes = a }\nmonitor m { nodes = b }\n", ":4:", "duplicate");
    expect_rejected(BASE "monitor { nodes = a }\n", ":3:", "monitor NAME {");
    expect_rejected(BASE "etcd = ftp://e\n", ":3:", "http://HOST:PORT");
    expect_rejected("sentinels = {a, A:27400}\n", ":1:", "twice");
    expect_rejected("sentinels = {a, b, c, d, e, f, g, h}\n", ":1:", "more than 7");
}

static void redis_sentinel_syntax_gets_a_hint(void **state)
{
    (void)state;
    expect_rejected(BASE "sentinel monitor mymaster 127.0.0.1 6379 2\n", ":3:", "monitor NAME { nodes");
    expect_rejected(BASE "monitor mymaster 127.0.0.1 6379 2\n", ":3:", "monitor NAME { nodes");
    expect_rejected(BASE "monitor m {\ndown-after-milliseconds = 5000\n}\n", ":4:", "down-after = 500ms");
    expect_rejected("port 26379\n", ":1:", "listen = HOST:PORT");
    expect_rejected(BASE "monitor m { priority = 1 }\n", ":3:", "kvcored.conf");
    expect_rejected(BASE "quorum = 2\n", ":3:", "monitor NAME {");
}

static void missing_setting_is_reported(void **state)
{
    (void)state;
    expect_rejected("dir = /d\n", "", "write sentinels =");
    expect_rejected("sentinels = a\n", "", "write dir =");
    expect_rejected(BASE "listen = 0.0.0.0\n", "", "without a password");
    expect_rejected(BASE "monitor m { }\n", "", "write nodes =");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(all_basic_settings_are_parsed),           cmocka_unit_test(a_short_file_gets_the_defaults),
        cmocka_unit_test(monitor_section_is_parsed_in_any_layout), cmocka_unit_test(error_is_reported_with_its_line),
        cmocka_unit_test(redis_sentinel_syntax_gets_a_hint),       cmocka_unit_test(missing_setting_is_reported),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
