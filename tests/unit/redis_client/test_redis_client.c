/* The pure parts of the client for Redis: URLs, error replies, and the decisions of redis_routing.h. */
#include "kvcore/base/redact.h"
#include "kvcore/redis_client/redis_routing.h"
#include "kvcore/redis_client/redis_url.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

static struct redis_url url;
static struct errmsg errmsg;
static struct redis_reply replies[REDIS_LINK_REPLIES_MAX];
static struct redis_outcome outcome;
static struct redis_cluster_map map;

static void parse(const char *text) { assert_int_equal(redis_url_parse(text, &url, &errmsg), 0); }

static const struct redis_reply *decode(const char *text)
{
    struct bytes rest = bytes_of(text), one;
    for (size_t i = 0; resp_reply_take(&rest, &one); i++)
        redis_reply_decode(&replies[i], one);
    assert_int_equal(rest.len, 0);
    return replies;
}

static enum redis_next_step decide(struct redis_framing framing, const char *text)
{
    redis_routing_decide(&framing, decode(text), &outcome);
    return outcome.step;
}

static void url_has_hosts_login_and_database(void **state)
{
    (void)state;
    parse("rediss://al%69ce:p/a?s@s@cache,[::1]:7000/2");
    assert_string_equal(url.text, "rediss://cache,[::1]:7000/2");
    assert_string_equal(url.login.user, "alice");
    assert_string_equal(url.login.password, "p/a?s@s");
    assert_true(url.is_secure && url.db == 2 && url.node_count == 2 && url.nodes[0].port == 6379);
    assert_string_equal(url.nodes[1].host, "::1");

    parse("redis+sentinel://secret@s1/my%20cache/1?sentinel_password=a@b");
    assert_string_equal(url.monitor, "my cache");
    assert_string_equal(url.login.password, "secret");
    assert_string_equal(url.sentinel_login.password, "a@b");
    assert_true(url.nodes[0].port == 26379 && url.db == 1);

    parse("redis+unix:///run/redis@1.sock?db=4&password=secret");
    assert_string_equal(url.text, "redis+unix:///run/redis@1.sock?db=4");
    assert_string_equal(url.path, "/run/redis@1.sock");
}

static void login_without_colon_is_the_user_if_there_is_another_password(void **state)
{
    static struct connect_options options = {.wants_tls = true};
    (void)state;
    setenv("REDISCLI_AUTH", "secret", 1);
    parse("redis://alice@cache");
    assert_int_equal(redis_url_resolve(&url, &options, &errmsg), 0);
    assert_string_equal(url.login.user, "alice");
    assert_string_equal(url.login.password, "secret");
    assert_string_equal(url.text, "rediss://cache");
}

static void invalid_url_is_rejected_without_its_password(void **state)
{
    static const char *const urls[] = {"redis://:secret@",
                                       "redis://:secret@h:0",
                                       "redis://:secret@h/x",
                                       "redis://:secret@h/-1",
                                       "redis://:secret@h,,i",
                                       "redis://:secret%00@h",
                                       "redis://h?password=a&secret",
                                       "redis://h?sentinel_password=secret",
                                       "redis+sentinel://secret@h",
                                       "redis+unix://:secret@relative",
                                       "redis+other://:secret@h"};
    (void)state;
    for (size_t i = 0; i < sizeof urls / sizeof urls[0]; i++) {
        assert_int_equal(redis_url_parse(urls[i], &url, &errmsg), -EINVAL);
        assert_null(strstr(errmsg.text, "secret"));
    }
}

static void passwords_are_hidden_in_arguments_and_messages(void **state)
{
    char argument[] = "redis+sentinel://u:pw@s/m?db=1&sentinel_password=pw";
    char message[] = "bad redis://pw@h and rediss://h?db=1&password=pw&x, but kv://user@h";
    (void)state;
    redis_url_hide_passwords(argument);
    assert_string_equal(argument, "redis+sentinel://****@s/m?db=1&sentinel_password=**");
    redact_message(message);
    assert_string_equal(message, "bad redis://*@h and rediss://h?db=1&password=*&x, but kv://user@h");
}

static void error_replies_have_codes(void **state)
{
    (void)state;
    assert_int_equal(decode("-BUSYKEY exists\r\n")->error, -EEXIST);
    assert_int_equal(decode("-BUSY script\r\n")->error, KV_BUSY);
    assert_int_equal(decode("-MISCONF disk\r\n")->error, -EIO);
    assert_int_equal(decode("-\r\n")->error, -EIO);
    assert_int_equal(decode("-EXECABORT Transaction discarded because of: OOM full\r\n")->error, -ENOSPC);
}

static void redirects_are_followed_only_in_a_cluster(void **state)
{
    struct redis_framing one = {.count = 1, .follows_redirects = true};
    (void)state;
    assert_int_equal(decide(one, "-MOVED 1 ::1:7000\r\n"), REDIS_STEP_MOVED);
    assert_true(redis_routing_same_address(&outcome.target, &(struct address_node){"::1", 7000}));
    assert_int_equal(decide(one, "-ASK 1 :7001\r\n"), REDIS_STEP_ASK);
    assert_true(redis_routing_same_address(&outcome.target, &(struct address_node){"", 7001}));
    assert_int_equal(decide(one, "-MOVED 1 ?:7000\r\n"), REDIS_STEP_RETRY);
    assert_int_equal(decide(one, "-MOVED nonsense\r\n"), REDIS_STEP_RETRY);
    assert_int_equal(decide(one, "-CLUSTERDOWN down\r\n"), REDIS_STEP_RETRY);
    assert_int_equal(decide((struct redis_framing){.count = 1}, "-MOVED 1 h:1\r\n"), REDIS_STEP_FINISH);
    assert_int_equal(decide(one, "-READONLY replica\r\n"), REDIS_STEP_FINISH);
    one.follows_failover = true;
    assert_int_equal(decide(one, "-READONLY replica\r\n"), REDIS_STEP_RETRY);
}

static void executed_request_is_repeated_only_if_idempotent(void **state)
{
    struct redis_framing two = {.count = 2, .follows_redirects = true};
    (void)state;
    assert_int_equal(decide(two, ":1\r\n-ASK 1 h:1\r\n"), REDIS_STEP_FINISH);
    assert_int_equal(decide(two, "-ASK 1 h:1\r\n-ASK 1 h:1\r\n"), REDIS_STEP_ASK);
    two.is_idempotent = true;
    assert_int_equal(decide(two, ":1\r\n-ASK 1 h:1\r\n"), REDIS_STEP_RETRY);

    two = (struct redis_framing){.count = 2, .follows_redirects = true, .is_atomic = true};
    assert_int_equal(decide(two, "+OK\r\n+QUEUED\r\n-ASK 1 h:1\r\n-EXECABORT errors\r\n"), REDIS_STEP_ASK);
    assert_int_equal(decide(two, "+OK\r\n+QUEUED\r\n+QUEUED\r\n-TRYAGAIN later\r\n"), REDIS_STEP_RETRY);
    assert_int_equal(decide(two, "-NOPERM multi\r\n:1\r\n-BUSY script\r\n-ERR no multi\r\n"), REDIS_STEP_FINISH);
    assert_int_equal(decide(two, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*1\r\n:1\r\n"), REDIS_STEP_FINISH);
    assert_int_equal(outcome.results[1].error, -EPROTO);
}

static void only_a_working_target_without_slots_is_an_importer(void **state)
{
    struct bytes text = bytes_of("owner 10.0.0.2:2@12 master - 0 0 2 connected 9\n"
                                 "idle 10.0.0.3:3@13 master - 0 0 3 connected\n"
                                 "dead 10.0.0.4:4@14 master,fail? - 0 0 4 connected\n"
                                 "new ::5:5@15,five,shard-id=x master,nofailover - 0 0 5 connected\n"
                                 "me :1@11,one myself,master - 0 0 1 connected 0-8 [1->-owner] [2->-dead] [3->-new]\n");
    struct bytes rest = text;
    struct address_node address;
    (void)state;
    assert_true(redis_routing_next_importer(text, &rest, "10.0.0.1", &address));
    assert_true(redis_routing_same_address(&address, &(struct address_node){"::5", 5}));
    assert_false(redis_routing_next_importer(text, &rest, "10.0.0.1", &address));
    rest = text;
    assert_true(redis_routing_next_importer(text, &rest, "one", &address));
    assert_string_equal(address.host, "five");
    for (text.len -= 2; text.len; text.len--) {
        rest = text;
        assert_false(redis_routing_next_importer(text, &rest, "one", &address));
    }
}

static int read_slots(const char *text)
{
    free(map.nodes);
    return redis_routing_read_slots(decode(text), "asked", &map);
}

static void slot_map_completes_hosts_and_rejects_invalid_ranges(void **state)
{
    (void)state;
    assert_int_equal(read_slots("*2\r\n*4\r\n:0\r\n:9\r\n*2\r\n_\r\n:1\r\n*2\r\n+replica\r\n:2\r\n"
                                "*3\r\n:11\r\n:16383\r\n*4\r\n+?\r\n:3\r\n+id\r\n%1\r\n+ip\r\n+10.0.0.3\r\n"),
                     0);
    assert_int_equal(map.node_count, 3);
    assert_string_equal(map.nodes[map.owners[9]].host, "asked");
    assert_int_equal(map.owners[10], REDIS_NO_OWNER);
    assert_string_equal(map.nodes[map.owners[16383]].host, "10.0.0.3");
    assert_int_equal(read_slots("*1\r\n*3\r\n:0\r\n:16384\r\n*2\r\n+h\r\n:1\r\n"), -EPROTO);
    assert_int_equal(read_slots("*1\r\n*3\r\n:0\r\n:1\r\n*2\r\n+h\r\n:0\r\n"), -EPROTO);
    assert_int_equal(read_slots("*1\r\n:0\r\n"), -EPROTO);
    assert_int_equal(read_slots("+OK\r\n"), -EPROTO);
}

static void sentinel_with_the_highest_epoch_names_the_primary(void **state)
{
    struct redis_sentinel_report reports[] = {{{"old", 1}, 1, true}, {{"old", 1}, 1, true}, {.is_recent = true}};
    const struct address_node *old = &reports[0].primary, *new = &reports[2].primary;
    (void)state;
    assert_int_equal(redis_routing_read_sentinel(decode("-ERR no such master\r\n_\r\n"), &reports[2]), -ENXIO);
    assert_int_equal(
        redis_routing_read_sentinel(decode("%1\r\n+config-epoch\r\n+2\r\n*2\r\n+new\r\n+1\r\n"), &reports[2]), 0);
    assert_ptr_equal(redis_routing_choose_primary(reports, 3, old, true), new);
    reports[2].is_recent = false;
    assert_ptr_equal(redis_routing_choose_primary(reports, 3, new, true), new);
    assert_ptr_equal(redis_routing_choose_primary(reports, 3, new, false), old);
    reports[2].epoch = 1;
    assert_ptr_equal(redis_routing_choose_primary(reports, 3, new, true), old);
    assert_ptr_equal(redis_routing_choose_primary(reports + 1, 2, new, true), new);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(url_has_hosts_login_and_database),
        cmocka_unit_test(login_without_colon_is_the_user_if_there_is_another_password),
        cmocka_unit_test(invalid_url_is_rejected_without_its_password),
        cmocka_unit_test(passwords_are_hidden_in_arguments_and_messages),
        cmocka_unit_test(error_replies_have_codes),
        cmocka_unit_test(redirects_are_followed_only_in_a_cluster),
        cmocka_unit_test(executed_request_is_repeated_only_if_idempotent),
        cmocka_unit_test(only_a_working_target_without_slots_is_an_importer),
        cmocka_unit_test(slot_map_completes_hosts_and_rejects_invalid_ranges),
        cmocka_unit_test(sentinel_with_the_highest_epoch_names_the_primary),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
