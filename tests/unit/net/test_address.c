#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"

#include <errno.h>
#include <setjmp.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

static struct address address;
static struct errmsg errmsg;

static void scheme_determines_the_kind_of_store(void **state)
{
    (void)state;
    static const struct {
        const char *text;
        enum address_kind kind;
        const char *host;
        int port;
        const char *path;
    } cases[] = {
        {"kv://example.org", ADDRESS_TCP, "example.org", 7400, ""},
        {"kv://example.org:1", ADDRESS_TCP, "example.org", 1, ""},
        {"kv://10.0.0.1:65535", ADDRESS_TCP, "10.0.0.1", 65535, ""},
        {"kv://[::1]", ADDRESS_TCP, "::1", 7400, ""},
        {"kv://[fe80::1%eth0]:7500", ADDRESS_TCP, "fe80::1%eth0", 7500, ""},
        {"kv://:7500", ADDRESS_TCP, "127.0.0.1", 7500, ""},
        {"kv+unix:///run/kv.sock", ADDRESS_UNIX, "", 0, "/run/kv.sock"},
        {"kv+unix://kv.sock", ADDRESS_UNIX, "", 0, "kv.sock"},
        {"/var/lib/kv", ADDRESS_DIRECTORY, "", 0, "/var/lib/kv"},
        {"data", ADDRESS_DIRECTORY, "", 0, "data"},
        {"./host:7400", ADDRESS_DIRECTORY, "", 0, "./host:7400"},
        {"./kv:host", ADDRESS_DIRECTORY, "", 0, "./kv:host"},
        {"kv", ADDRESS_DIRECTORY, "", 0, "kv"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        assert_int_equal(address_parse(cases[i].text, &address, &errmsg), 0);
        assert_int_equal(address.kind, cases[i].kind);
        assert_string_equal(address.host, cases[i].host);
        assert_int_equal(address.port, cases[i].port);
        assert_string_equal(address.path, cases[i].path);
        assert_string_equal(address.login.password, "");
        assert_string_equal(address.text, cases[i].text);
    }
}

static void password_is_omitted_from_the_text(void **state)
{
    (void)state;
    assert_int_equal(address_parse("kv://:p@ss/:wo@host:1234", &address, &errmsg), 0);
    assert_string_equal(address.login.password, "p@ss/:wo");
    assert_string_equal(address.host, "host");
    assert_int_equal(address.port, 1234);
    assert_string_equal(address.text, "kv://host:1234");
}

static void address_follows_url_conventions(void **state)
{
    (void)state;
    static const struct {
        const char *text, *password, *host;
        int port;
        const char *directory, *display;
    } cases[] = {
        {"kv://host:7500/", "", "host", 7500, "", "kv://host:7500"},
        {"kv://host/", "", "host", 7400, "", "kv://host"},
        {"KV://Host.Example:1", "", "Host.Example", 1, "", "kv://Host.Example:1"},
        {"kv://[fe80::1%25eth0]:1", "", "fe80::1%eth0", 1, "", "kv://[fe80::1%eth0]:1"},
        {"kv://[::1]:1//", "", "::1", 1, "", "kv://[::1]:1"},
        {"kv://:p%40ss%2fw%3Ard%25@host", "p@ss/w:rd%", "host", 7400, "", "kv://host"},
        {"kv://:100%sure%4@host/", "100%sure%4", "host", 7400, "", "kv://host"},
        {"kv://host/jobs/today", "", "host", 7400, "jobs/today", "kv://host/jobs/today"},
        {"kv://host:1//a%20b%C3%a9/", "", "host", 1, "a b\xc3\xa9", "kv://host:1//a%20b%C3%a9/"},
        {"kv://host/a@b", "", "host", 7400, "a@b", "kv://host/a@b"},
        {"kv://:pw@host/a%40b", "pw", "host", 7400, "a@b", "kv://host/a%40b"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        assert_int_equal(address_parse(cases[i].text, &address, &errmsg), 0);
        assert_int_equal(address.kind, ADDRESS_TCP);
        assert_string_equal(address.login.password, cases[i].password);
        assert_string_equal(address.host, cases[i].host);
        assert_int_equal(address.port, cases[i].port);
        assert_string_equal(address.path, cases[i].directory);
        assert_string_equal(address.text, cases[i].display);
    }
    assert_int_equal(address_parse("KV+Unix://Kv.sock", &address, &errmsg), 0);
    assert_string_equal(address.path, "Kv.sock");
}

static void a_user_and_tls_are_part_of_the_address(void **state)
{
    (void)state;
    static const struct {
        const char *given, *user, *password, *text;
        bool is_secure;
    } cases[] = {
        {"kv://alice@host", "alice", "", "kv://host", false},
        {"kvs://alice:p:w@d@host:1/dir", "alice", "p:w@d", "kvs://host:1/dir", true},
        {"KVS://al@example.org:p%2Fw@[::1]", "al@example.org", "p/w", "kvs://[::1]", true},
        {"kvs+sentinel://:pw@a,b/cache", "", "pw", "kvs+sentinel://a,b/cache", true},
        {"kvs+hash://bob:pw@a,b", "bob", "pw", "kvs+hash://a,b", true},
        {"kv://host:7400/mail/al@example.org", "", "", "kv://host:7400/mail/al@example.org", false},
        {"kv://a:1,b/x@y", "", "", "kv://a:1,b/x@y", false},
        {"kv://[fe80::a]/x@y", "", "", "kv://[fe80::a]/x@y", false},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        assert_int_equal(address_parse(cases[i].given, &address, &errmsg), 0);
        assert_string_equal(address.login.user, cases[i].user);
        assert_string_equal(address.login.password, cases[i].password);
        assert_string_equal(address.text, cases[i].text);
        assert_int_equal(address.is_secure, cases[i].is_secure);
    }
    assert_int_equal(address_parse("kv+sentinel://a,b/cache/dir", &address, &errmsg), 0);
    address_make_secure(&address);
    assert_string_equal(address.text, "kvs+sentinel://a,b/cache/dir");
    assert_int_equal(address_store_len(&address), strlen("kvs+sentinel://a,b/cache"));
}

static void invalid_address_is_rejected_with_a_reason(void **state)
{
    (void)state;
    setenv("HOME", "/home/a", 1);
    static const struct {
        const char *text, *message;
    } cases[] = {
        {"", "the path is empty"},
        {"kv+unix://", "the path is empty"},
        {"~/data", "'~/data': only a shell expands ~: write /home/a/data, or ./~/data for a literal ~"},
        {"host:7400", "a server is written kv://host:7400, and a directory of that name ./host:7400"},
        {"kv:host:7400", "a server is written kv://host:7400"},
        {"kv:host", "a server is written kv://host"},
        {"kv:/host", "a server is written kv://host"},
        {"kv:/:secret@host", "a server is written kv://:PASSWORD@host"},
        {"kv:", "a server is written kv://HOST"},
        {"kv+unix:/run/kv.sock", "a Unix socket is written kv+unix:///run/kv.sock"},
        {"kv+unix:kv.sock", "a Unix socket is written kv+unix://kv.sock"},
        {"kv+unix:", "a Unix socket is written kv+unix://PATH"},
        {"kv://", "the address is empty: HOST, HOST:PORT or :PORT is needed"},
        {"kv://host:", "'' is not a port: 1 to 65535"},
        {"kv://host:0", "'0' is not a port: 1 to 65535"},
        {"kv://host:65536", "'65536' is not a port: 1 to 65535"},
        {"kv://host:99999999999999999999", "'99999999999999999999' is not a port: 1 to 65535"},
        {"kv://host:x/", "'x' is not a port: 1 to 65535"},
        {"kv://:p%00w@host", "the password contains a NUL byte, or is longer than 255 bytes"},
        {"kv://host/a%00", "the directory contains a NUL byte, or is longer than 4095 bytes"},
        {"kv://ho st", "'ho st' is not a host name or address"},
        {"kv://a,", "a comma must separate two nodes, as in kv://HOST:PORT,HOST:PORT"},
        {"kv://,a", "a comma must separate two nodes, as in kv://HOST:PORT,HOST:PORT"},
        {"kv://a,,b/dir", "a comma must separate two nodes, as in kv://HOST:PORT,HOST:PORT"},
        {"kv://,", "a comma must separate two nodes, as in kv://HOST:PORT,HOST:PORT"},
        {"kv://a b", "'a b' is not a host name or address"},
        {"kv://a,b:x", "'x' is not a port: 1 to 65535"},
        {"kv://a:0,b", "'0' is not a port: 1 to 65535"},
        {"kv://a,kv://b", "write 'kv://' only once, before the first node: kv://HOST:PORT,HOST:PORT"},
        {"kv://a:1,a:2,a:3,a:4,a:5,a:6,a:7,a:8,a:9,a:10,a:11,a:12,a:13,a:14,a:15,a:16,a:17",
         "the address lists more than 16 nodes"},
        {"a:1,b:2", "a server is written kv://a:1,b:2, and a directory of that name ./a:1,b:2"},
        {"a:1,b", "a server is written kv://a:1,b, and a directory of that name ./a:1,b"},
        {"kv://[::1", "'[::1' lacks the closing bracket"},
        {"kv://[::1]7400", "unexpected '7400' after the bracket: only :PORT may follow it"},
        {"kv://[host]", "'host' is not a host name or address"},
        {"kv://[]:1", "'' is not a host name or address"},
        {"kv://user:p/w@host", "a '/' in a user's password is written %2F"},
        {"kvs:host", "a server is written kvs://host"},
        {"redis://host", "unknown scheme 'redis://': use kv://, kv+sentinel://, kv+hash://, "
                         "kv+unix:// or a directory; with TLS the first three begin with kvs; "
                         "only kvfs and kv import also take redis://"},
        {"kv+other://h", "unknown scheme 'kv+other://': use kv://, kv+sentinel://, kv+hash://, "
                         "kv+unix:// or a directory; with TLS the first three begin with kvs; "
                         "only kvfs and kv import also take redis://"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        memset(&address, 'x', sizeof address);
        assert_int_equal(address_parse(cases[i].text, &address, &errmsg), -EINVAL);
        assert_string_equal(errmsg.text, cases[i].message);
        assert_int_equal(address.host[0], 'x');
    }
}

static void assert_node(int index, const char *host, int port)
{
    assert_string_equal(address.others[index].host, host);
    assert_int_equal(address.others[index].port, port);
}

static void address_can_list_several_nodes(void **state)
{
    (void)state;
    assert_int_equal(address_parse("kv://:a,b@w@a,b:7401,[::1]:7402,[fe80::1%25eth0]/x,y", &address, &errmsg), 0);
    assert_int_equal(address.kind, ADDRESS_TCP);
    assert_string_equal(address.login.password, "a,b@w");
    assert_string_equal(address.host, "a");
    assert_int_equal(address.port, 7400);
    assert_int_equal(address.other_count, 3);
    assert_node(0, "b", 7401);
    assert_node(1, "::1", 7402);
    assert_node(2, "fe80::1%eth0", 7400);
    assert_string_equal(address.path, "x,y");
    assert_string_equal(address.text, "kv://a,b:7401,[::1]:7402,[fe80::1%eth0]/x,y");
    assert_int_equal(address_parse("kv://:7401,:7402", &address, &errmsg), 0);
    assert_int_equal(address.port, 7401);
    assert_node(0, "127.0.0.1", 7402);
}

/* A script may build the list from variables that have the same value. */
static void duplicate_node_counts_once(void **state)
{
    (void)state;
    assert_int_equal(address_parse("kv://a,b,A:7400,b:7401,b", &address, &errmsg), 0);
    assert_int_equal(address.other_count, 2);
    assert_node(0, "b", 7400);
    assert_node(1, "b", 7401);
}

static void overlong_address_is_rejected(void **state)
{
    (void)state;
    char text[6000];
    static const struct {
        const char *head;
        size_t fits;
        const char *tail;
    } cases[] = {{"", 4095, ""}, {"kv+unix://", 4095 - 10, ""}, {"kv://", 255, ""}, {"kv://:", 255, "@host"}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++)
        for (size_t over = 0; over < 2; over++) {
            size_t head = strlen(cases[i].head);
            memcpy(text, cases[i].head, head);
            memset(text + head, 'a', cases[i].fits + over);
            strcpy(text + head + cases[i].fits + over, cases[i].tail);
            assert_int_equal(address_parse(text, &address, &errmsg), over ? -EINVAL : 0);
        }
    memset(text, 'a', 5000);
    text[5000] = 0;
    assert_int_equal(address_parse_host_port(text, &address, &errmsg), -EINVAL);
}

static void listen_address_has_a_host_a_port_or_both(void **state)
{
    (void)state;
    static const struct {
        const char *text, *host;
        int port;
    } cases[] = {
        {"0.0.0.0:7000", "0.0.0.0", 7000},
        {"localhost", "localhost", 7400},
        {":7001", "127.0.0.1", 7001},
        {"[::]:7002", "::", 7002},
        {"::1", "::1", 7400},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        assert_int_equal(address_parse_host_port(cases[i].text, &address, &errmsg), 0);
        assert_int_equal(address.kind, ADDRESS_TCP);
        assert_string_equal(address.host, cases[i].host);
        assert_int_equal(address.port, cases[i].port);
        assert_string_equal(address.text, cases[i].text);
    }
    assert_int_equal(address_parse_host_port("", &address, &errmsg), -EINVAL);
    assert_int_equal(address_parse_host_port("a:b:c", &address, &errmsg), -EINVAL);
}

static void member_address_is_normalized_to_host_and_port(void **state)
{
    (void)state;
    static const struct {
        const char *text, *member, *message;
    } cases[] = {
        {"a.example.org", "a.example.org:7400", NULL},
        {"a:1", "a:1", NULL},
        {"kv://a", "a:7400", NULL},
        {"KV://10.0.0.1:65535/", "10.0.0.1:65535", NULL},
        {"::1", "[::1]:7400", NULL},
        {"kv://[2001:db8::5]:7401", "[2001:db8::5]:7401", NULL},
        {"", NULL, "empty"},
        {":7400", NULL, "the host is missing"},
        {"kv://:7400", NULL, "the host is missing"},
        {"a:0", NULL, "'0' is not a port"},
        {"kv://a:0", NULL, "'0' is not a port"},
        {"a:b", NULL, "'b' is not a port"},
        {"a 7400", NULL, "'a 7400' is not a host name"},
        {"0.0.0.0:7400", NULL, "only valid for listening"},
        {"[::]:7400", NULL, "only valid for listening"},
        {"kv://:secret@a:7400", NULL, "takes no password"},
        {"kv://a:7400/jobs", NULL, "the whole store"},
        {"kv://a,b", NULL, "one member is enough"},
        {"kv+unix:///run/kv.sock", NULL, "by TCP"},
        {"/var/lib/kvfs", NULL, "is not a host name"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        char member[MEMBER_ADDRESS_BYTES] = "untouched";
        int rc = member_address_parse(cases[i].text, member, &errmsg);
        assert_int_equal(rc, cases[i].member ? 0 : -EINVAL);
        assert_string_equal(member, cases[i].member ? cases[i].member : "untouched");
        if (rc < 0 && !strstr(errmsg.text, cases[i].message))
            fail_msg("got \"%s\" for: %s", errmsg.text, cases[i].text);
    }
}

static void only_local_addresses_are_loopback(void **state)
{
    (void)state;
    static const char *const local[] = {"127.0.0.1", "127.9.9.9", "::1", "localhost", "LOCALHOST", "::ffff:127.0.0.1"};
    static const char *const remote[] = {
        "0.0.0.0",         "::", "128.0.0.1", "10.0.0.1", "127.0.0.1.example.org", "", "localhost.example.org",
        "::ffff:10.0.0.1", "::2"};
    for (size_t i = 0; i < sizeof local / sizeof *local; i++)
        assert_true(address_is_loopback(local[i]));
    for (size_t i = 0; i < sizeof remote / sizeof *remote; i++)
        assert_false(address_is_loopback(remote[i]));
}

static void sentinel_address_includes_a_monitor_name(void **state)
{
    (void)state;
    struct address other;
    assert_int_equal(address_parse("kv+sentinel://:p@a,b:1/cache/x/y", &address, &errmsg), 0);
    assert_true(address.by_sentinels);
    assert_int_equal(address.port, 27400);
    assert_string_equal(address.monitor, "cache");
    assert_string_equal(address.path, "x/y");
    assert_string_equal(address.text, "kv+sentinel://a,b:1/cache/x/y");
    assert_int_equal(address_store_len(&address), strlen("kv+sentinel://a,b:1/cache"));
    assert_int_equal(address_parse("kv+sentinel://b:1/cache/", &other, &errmsg), 0);
    assert_true(address_overlap(&address, &other));
    assert_int_equal(address_parse("kv+sentinel://b:1/other", &other, &errmsg), 0);
    assert_false(address_overlap(&address, &other));
    assert_int_equal(address_parse("kv+sentinel://a/", &other, &errmsg), -EINVAL);
    assert_non_null(strstr(errmsg.text, "/NAME"));
    assert_int_equal(address_parse_optional_name("kv+sentinel://a/", &other, &errmsg), 0);
    assert_int_equal(address_parse("kv+sentinel://a/b,c", &other, &errmsg), -EINVAL);
    assert_int_equal(address_parse("kv+sentinel:a/b", &other, &errmsg), -EINVAL);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(scheme_determines_the_kind_of_store),
        cmocka_unit_test(sentinel_address_includes_a_monitor_name),
        cmocka_unit_test(password_is_omitted_from_the_text),
        cmocka_unit_test(address_follows_url_conventions),
        cmocka_unit_test(a_user_and_tls_are_part_of_the_address),
        cmocka_unit_test(invalid_address_is_rejected_with_a_reason),
        cmocka_unit_test(address_can_list_several_nodes),
        cmocka_unit_test(duplicate_node_counts_once),
        cmocka_unit_test(overlong_address_is_rejected),
        cmocka_unit_test(listen_address_has_a_host_a_port_or_both),
        cmocka_unit_test(member_address_is_normalized_to_host_and_port),
        cmocka_unit_test(only_local_addresses_are_loopback),
    };
    return cmocka_run_group_tests_name("address", tests, NULL, NULL);
}
