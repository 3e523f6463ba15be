/* The configuration file of a sentinel. */
#include "sentinel/core/settings.h"

#include <setjmp.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#define BASE "dir = /d\nsentinels = {a, b, c}\n"

static struct settings settings;
static struct errmsg errmsg;

/* Reads these lines as a file, and checks the result. */
static int read_text(const char *text)
{
    char path[] = "/tmp/kvfs-test-settings-XXXXXX";
    int fd = mkstemp(path);
    assert_true(fd >= 0);
    assert_int_equal(write(fd, text, strlen(text)), strlen(text));
    close(fd);
    settings_init(&settings);
    errmsg.text[0] = '\0';
    int rc = settings_read(&settings, path, &errmsg);
    unlink(path);
    return rc < 0 ? rc : settings_check(&settings, &errmsg);
}

static void expect_read(const char *text)
{
    if (read_text(text) < 0)
        fail_msg("%s\nis refused: %s", text, errmsg.text);
}

static void expect_refused(const char *text, const char *line, const char *words)
{
    if (read_text(text) == 0 || !strstr(errmsg.text, line) || !strstr(errmsg.text, words))
        fail_msg("%s\ngives '%s', not '%s' and '%s'", text, errmsg.text, line, words);
}

static void every_word_is_understood(void **state)
{
    (void)state;
    expect_read(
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
    expect_read(BASE);
    assert_int_equal(settings.listen_count, 1);
    assert_string_equal(settings.listen[0].host, "127.0.0.1");
    assert_int_equal(settings.listen[0].port, 27400);
    assert_string_equal(settings.etcd_prefix, "/kvfs/");
    expect_read("etcd = e\nsentinels = a\n");
}

static void a_monitor_is_read_however_it_is_laid_out(void **state)
{
    (void)state;
    static const char *const texts[] = {
        BASE "monitor m.1 { nodes = {a, b} quorum = 2 down-after = 1s }",
        BASE "monitor m.1{nodes={a,b} quorum=2 down-after=1s}",
        BASE "password =\nmonitor \"m.1\" # why\n{\n\tnodes = {a,\n b}\n\tquorum = 2 # of 3\n\tdown-after = 1s\n}",
        "\xef\xbb\xbfmonitor m.1 {\r\nnodes = {a, b}\r\nquorum = 2\r\ndown-after = 1s\r\n}\r\ndir = /d\r\nsentinels = "
        "{a, b}\r\n",
    };
    for (size_t i = 0; i < sizeof texts / sizeof texts[0]; i++) {
        expect_read(texts[i]);
        assert_string_equal(settings.dir, "/d");
        assert_string_equal(settings.monitors[0].name, "m.1");
        assert_int_equal(settings.monitors[0].node_count, 2);
        assert_int_equal(settings.monitors[0].quorum, 2);
        assert_int_equal(settings.monitors[0].down_after_ms, 1000);
    }
}

static void a_fault_is_told_with_its_line(void **state)
{
    (void)state;
    expect_refused(BASE "monitor m {\n# x\nnodes = a\nquorum = 4\n}\n", ":6:", "only 3");
    expect_refused(BASE "monitor m { nodes = a }\nmonitor n {\nnodes = a:x\n}\n", ":5:", "not a port");
    expect_refused(BASE "monitor m {\ndown-after = 500\n}\n", ":4:", "500ms");
    expect_refused(BASE "monitor m { down-after = 10ms }\n", ":3:", "from 200ms");
    expect_refused(BASE "monitor m {\nnodes = a\n", ":3:", "has no matching '}'");
    expect_refused(BASE "monitor m { nodes = {a}, quorum = 2 }\n", ":3:", "not separated by ','");
    expect_refused(BASE "monitor a+b { nodes = a }\n", ":3:", "'a+b' is not a valid monitor name");
    expect_refused(BASE "monitor m { nodes = a }\nmonitor m { nodes = b }\n", ":4:", "duplicate");
    expect_refused(BASE "monitor { nodes = a }\n", ":3:", "monitor NAME {");
    expect_refused(BASE "etcd = ftp://e\n", ":3:", "http://HOST:PORT");
    expect_refused("sentinels = {a, A:27400}\n", ":1:", "twice");
    expect_refused("sentinels = {a, b, c, d, e, f, g, h}\n", ":1:", "more than 7");
}

static void who_knows_redis_sentinel_is_told_what_to_write(void **state)
{
    (void)state;
    expect_refused(BASE "sentinel monitor mymaster 127.0.0.1 6379 2\n", ":3:", "monitor NAME { nodes");
    expect_refused(BASE "monitor mymaster 127.0.0.1 6379 2\n", ":3:", "monitor NAME { nodes");
    expect_refused(BASE "monitor m {\ndown-after-milliseconds = 5000\n}\n", ":4:", "down-after = 500ms");
    expect_refused("port 26379\n", ":1:", "listen = HOST:PORT");
    expect_refused(BASE "monitor m { priority = 1 }\n", ":3:", "kvcored.conf");
    expect_refused(BASE "quorum = 2\n", ":3:", "monitor NAME {");
}

static void what_is_missing_is_named(void **state)
{
    (void)state;
    expect_refused("dir = /d\n", "", "write sentinels =");
    expect_refused("sentinels = a\n", "", "write dir =");
    expect_refused(BASE "listen = 0.0.0.0\n", "", "without a password");
    expect_refused(BASE "monitor m { }\n", "", "write nodes =");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_word_is_understood),
        cmocka_unit_test(a_short_file_gets_the_defaults),
        cmocka_unit_test(a_monitor_is_read_however_it_is_laid_out),
        cmocka_unit_test(a_fault_is_told_with_its_line),
        cmocka_unit_test(who_knows_redis_sentinel_is_told_what_to_write),
        cmocka_unit_test(what_is_missing_is_named),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
