/* Tests kvcored's configuration file, its listening sockets, and the lock on its data directory. */
#include "kvcore/base/error.h"
#include "kvcore/engine/datadir.h"
#include "kvcore/kvcored/config.h"
#include "kvcore/net/endpoint.h"
#include "replica/sync/shard.h"

#include <setjmp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#include <cmocka.h>

static struct errmsg errmsg;

/* Parses `text` as a configuration file. */
static int read_text(struct config *config, const char *text)
{
    char path[] = "/tmp/kvfs-test-config-XXXXXX";
    int fd = mkstemp(path);
    assert_true(fd >= 0);
    assert_int_equal(write(fd, text, strlen(text)), strlen(text));
    close(fd);
    config_init(config);
    errmsg.text[0] = '\0';
    int rc = config_file_read(&config_schema, path, config, NULL, &errmsg);
    unlink(path);
    return rc;
}

static void all_basic_settings_are_parsed(void **state)
{
    (void)state;
    struct config config;
    assert_int_equal(read_text(&config,
                               "# a comment\nlisten = {\"127.0.0.1:7401\", \"[::1]:7402\"}\nunix = /tmp/x.sock\n"
                               "dir = /tmp/d\npassword = \"p w\"\nmaxmemory = 2gb\nmax-connections = 5\n"
                               "log-level = debug\n"),
                     0);
    assert_int_equal(config.listen_count, 2);
    assert_string_equal(config.listen[1].host, "::1");
    assert_int_equal(config.listen[1].port, 7402);
    assert_string_equal(config.unix_path, "/tmp/x.sock");
    assert_string_equal(config.auth.password, "p w");
    assert_int_equal(config.store.memory_bytes_max, 2ull << 30);
    assert_int_equal(config.connections_max, 5);
    assert_int_equal(config.log_level, LOG_LEVEL_DEBUG);
}

static void unknown_setting_is_rejected_with_its_line(void **state)
{
    (void)state;
    struct config config;
    assert_true(read_text(&config, "dir = /tmp/d\nmaxmemroy = 2gb\n") < 0);
    assert_non_null(strstr(errmsg.text, "maxmemroy"));
    assert_non_null(strstr(errmsg.text, ":2:"));
}

static void comments_do_not_affect_line_numbers(void **state)
{
    (void)state;
    static const char *const comments[] = {
        "# one\n# two # three\n",
        "// one\n/* two */\n",
        "/* one\n two */\n",
        "dir = /tmp/d # one\n   // two\n",
        "dir = /srv//d#one\n\n",
        "dir = \"a # b // c /* d\\\" # e\"\n#\n",
        "dir = '# a' // '\n\n",
        "dir = '${' # }'\n\n",
        "dir = ${KVFS_TEST_UNSET:-#}\n/**/\n",
        "dir = \"${KVFS_TEST_UNSET:-\"}#\"\n#\n",
    };
    static const char *const invalid[] = {"maxmemroy = 2gb\n", "maxmemory = lots\n", "listen = {\"[::1\"}\n",
                                          "unix = \"\"\n",     "log-level = loud\n", "listen = {a, b, \"\"}\n"};
    for (size_t i = 0; i < sizeof comments / sizeof comments[0]; i++)
        for (size_t j = 0; j < sizeof invalid / sizeof invalid[0]; j++) {
            struct config config;
            char text[256];
            snprintf(text, sizeof text, "%s%s# the end\n", comments[i], invalid[j]);
            assert_true(read_text(&config, text) < 0);
            if (!strstr(errmsg.text, ":3: "))
                fail_msg("got \"%s\" for:\n%s", errmsg.text, text);
        }
}

static void each_list_element_has_its_own_line_number(void **state)
{
    (void)state;
    struct config config;
    assert_true(read_text(&config, "# the nodes\nlisten = {\n  a:1,\n  b:99999,\n  c:3\n}\n") < 0);
    assert_non_null(strstr(errmsg.text, ":4: "));
    assert_true(read_text(&config, "listen = {a:1}\n# more\nlisten += {b:99999}\n") < 0);
    assert_non_null(strstr(errmsg.text, ":3: "));
    assert_true(read_text(&config, "maxmemory = 1gb\nmaxmemory = 0\n") < 0);
    assert_non_null(strstr(errmsg.text, ":2: "));
}

static void comment_characters_in_a_value_are_preserved(void **state)
{
    (void)state;
    static const struct {
        const char *text, *dir;
    } cases[] = {
        {"dir = \"a # b // c /* d */ e\" # f\n", "a # b // c /* d */ e"},
        {"dir = '# \\' //' // f\n", "# ' //"},
        {"dir = /srv//d//e # f", "/srv//d//e"},
        {"dir = /srv/d#f", "/srv/d"},
        {"/* dir = a */ dir = b /* dir = c */", "b"},
        {"dir = \"${KVFS_TEST_UNSET:-\"#}\"", "\"#"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct config config;
        assert_int_equal(read_text(&config, cases[i].text), 0);
        assert_string_equal(config.dir, cases[i].dir);
    }
}

static void unquoted_value_is_taken_literally(void **state)
{
    (void)state;
    setenv("KVFS_TEST_HOME", "/home/a", 1);
    static const struct {
        const char *text, *password;
    } cases[] = {
        {"password = log+snapshots", "log+snapshots"},
        {"password=c2Vj+mV0/w==\n", "c2Vj+mV0/w=="},
        {"password = c2VjcmV0ISE=\nmaxmemory = 4gb", "c2VjcmV0ISE="},
        {"password = a(b)*c,d{e}\r\n", "a(b)*c,d{e}"},
        {"password = it's\\n\"fine\" # a comment", "it's\\n\"fine\""},
        {"password = a maxmemory = 4gb", "a"},
        {"password\xc2\xa0=\xc2\xa0 a\xc2\xa0\n", "a"},
        {"\xef\xbb\xbfpassword = a\r\n", "a"},
        {"# a comment\rpassword = a\r", "a"},
        {"password =\n  a\n", "a"},
        {"password = # none\nmaxmemory = 4gb", ""},
        {"password =", ""},
        {"password = ${KVFS_TEST_HOME}/b", "/home/a/b"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct config config;
        if (read_text(&config, cases[i].text) < 0)
            fail_msg("got \"%s\" for: %s", errmsg.text, cases[i].text);
        assert_string_equal(config.auth.password, cases[i].password);
    }
    struct config config;
    assert_int_equal(read_text(&config, "listen = { 127.0.0.1:1 ,[::1]:2}\nlisten += localhost:3"), 0);
    assert_int_equal(config.listen_count, 3);
    assert_string_equal(config.listen[1].host, "::1");
    assert_int_equal(config.listen[2].port, 3);
}

static void escapes_and_variables_are_expanded(void **state)
{
    (void)state;
    setenv("KVFS_TEST_SET", "a\\n\"b", 1);
    setenv("KVFS_TEST_EMPTY", "", 1);
    static const char *const cases[][2] = {
        {"password = \"\\\"\\\\\\n\\t\\e\\q\"", "\"\\\n\t\033q"},
        {"password = \"\\101\\x42\\x4g\\xg\"", "AB\x04gxg"},
        {"password = \"a\\\nb\"", "ab"},
        {"password = \"${KVFS_TEST_SET} \\${KVFS_TEST_SET} $x\"", "a\\n\"b ${KVFS_TEST_SET} $x"},
        {"password = <${KVFS_TEST_UNSET}${KVFS_TEST_EMPTY:-x}${KVFS_TEST_UNSET:-y z}>", "<y z>"},
        {"password = '\\'\\\\\\n${KVFS_TEST_SET}'", "'\\\\n${KVFS_TEST_SET}"},
        {"+ \"password\" = a", "a"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct config config;
        if (read_text(&config, cases[i][0]) < 0)
            fail_msg("got \"%s\" for: %s", errmsg.text, cases[i][0]);
        assert_string_equal(config.auth.password, cases[i][1]);
    }
}

static void every_list_has_the_same_syntax(void **state)
{
    (void)state;
    static const char *const lists[] = {"a:1,b:2",    "a:1, b:2",   "a:1 , b:2",  "a:1 ,b:2,",   "a:1,\n  b:2 # two",
                                        "{a:1, b:2}", "{a:1,b:2,}", "'a:1, b:2'", "'a:1', 'b:2'"};
    for (size_t i = 0; i < sizeof lists / sizeof lists[0]; i++) {
        struct config config;
        char text[256];
        snprintf(text, sizeof text, "members = %s\nlisten = %s\nreplica-of = %s\nreplica-of += c:3", lists[i], lists[i],
                 lists[i]);
        if (read_text(&config, text) < 0)
            fail_msg("got \"%s\" for: %s", errmsg.text, text);
        assert_string_equal(config.members, "a:1,b:2");
        assert_string_equal(config.replica_of, "a:1,b:2,c:3");
        assert_int_equal(config.listen_count, 2);
        assert_string_equal(config.listen[1].host, "b");
    }
}

static void only_the_last_assignment_counts(void **state)
{
    (void)state;
    struct config config;
    assert_int_equal(read_text(&config, "lease = never\nlease = 2\nlisten = {a, b}\nlisten = {c:1,}\nlisten += {}"), 0);
    assert_int_equal(config.lease_ms, 2000);
    assert_int_equal(config.listen_count, 1);
    assert_string_equal(config.listen[0].host, "c");
}

static void syntax_error_is_reported_with_a_reason(void **state)
{
    (void)state;
    setenv("HOME", "/home/a", 1);
    static const struct {
        const char *text, *message;
    } cases[] = {
        {"\ndir = \"/srv/data\";\n", ":2: a value does not end with ';'"},
        {"\ndir = ~/data\n", ":2: '~/data': only a shell expands ~: write /home/a/data, or ./~/data"},
        {"\npassword = a, b\n", ":2: this setting takes no list"},
        {"\nlisten = a:1, dir = b\n", ":2: settings are not separated by ','"},
        {"\nlisten = 7400\n", ":2: listen takes HOST:PORT, not only a port: write 127.0.0.1:7400"},
        {"\nmaxmemory_policy = noeviction\n", ":2: unknown setting 'maxmemory_policy'; did you mean maxmemory-policy?"},
        {"\nsave = 3600 1 300 100\n", ":2: unexpected text after the value"},
        {"\ndir = /srv/data;\n", ":2: a value does not end with ';'"},
        {"\ndir = \xe2\x80\x9c/srv/data\xe2\x80\x9d\n", ":2: typographic quotes"},
        {"\ndir = \nmaxmemory = 4gb\n", ":2: dir takes a path, but is empty"},
        {"\npassword = \"a b\nmaxmemory = 4gb\n", ":2: the quote that opens here is not closed"},
        {"\npassword = 'a\\'\n", ":2: the quote that opens here is not closed"},
        {"\npassword = a${b\nmaxmemory = 4gb\n", ":2: '${' is not closed"},
        {"\npassword = ${a:b\nwatch-history = ${C:-1mb}\n", ":2: '${' is not closed"},
        {"\npassword = a${b\nlisten = {a:1}\n", ":2: '${' is not closed"},
        {"\xff\xfe", "not UTF-8 text"},
        {"\npassword = \"\\400\"\n", ":2: invalid octal escape"},
        {"\nlisten = {a,\n b\n", ":2: the '{' here has no matching '}'"},
        {"\nlisten = {a b}\n", ":2: expected ',' or '}'"},
        {"\ndir = {a}\n", ":2: expected a single value"},
        {"\nreplica-of = a,, b\n", ":2: replica-of: the address is empty"},
        {"\ndir += a\n", ":2: '+=' is only for lists"},
        {"\ndir a\n", ":2: expected '=' after 'dir'"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct config config;
        assert_true(read_text(&config, cases[i].text) < 0);
        if (!strstr(errmsg.text, cases[i].message))
            fail_msg("got \"%s\" for: %s", errmsg.text, cases[i].text);
    }
}

static void an_empty_file_changes_nothing(void **state)
{
    (void)state;
    static const char *const empty[] = {"", "\n", "# only a comment", "/* without an end"};
    for (size_t i = 0; i < sizeof empty / sizeof empty[0]; i++) {
        struct config config;
        assert_int_equal(read_text(&config, empty[i]), 0);
        assert_int_equal(config.connections_max, 16384);
    }
}

static void paths_and_addresses_cannot_be_empty_or_truncated(void **state)
{
    (void)state;
    struct config config;
    char path[sizeof config.dir + 1];
    config_init(&config);
    memset(path, 'p', sizeof path - 1);
    path[sizeof path - 1] = '\0';
    assert_int_equal(settings_set(config_schema.table, &config, "dir", path, &errmsg), -EINVAL);
    assert_non_null(strstr(errmsg.text, "longer than 4095 bytes"));
    assert_int_equal(settings_set(config_schema.table, &config, "unix", path, &errmsg), -EINVAL);
    assert_string_equal(config.dir, "");
    assert_int_equal(settings_set(config_schema.table, &config, "dir", path + 1, &errmsg), 0);
    assert_string_equal(config.dir, path + 1);
    assert_int_equal(settings_set(config_schema.table, &config, "dir", "", &errmsg), -EINVAL);
    assert_int_equal(settings_set(config_schema.table, &config, "unix", "", &errmsg), -EINVAL);
    assert_int_equal(settings_set(config_schema.table, &config, "listen", "", &errmsg), -EINVAL);
    assert_non_null(strstr(errmsg.text, "empty"));
}

/* --- listening sockets --- */

static void socket_with_a_full_backlog_counts_as_in_use(void **state)
{
    (void)state;
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    snprintf(address.sun_path, sizeof address.sun_path, "/tmp/kvfs-test-socket-%ld", (long)getpid());
    unlink(address.sun_path);
    int listener = socket(AF_UNIX, SOCK_STREAM, 0), waiting[2];
    assert_int_equal(bind(listener, (struct sockaddr *)&address, sizeof address), 0);
    assert_int_equal(listen(listener, 0), 0);
    for (int i = 0; i < 2; i++) {
        waiting[i] = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0);
        if (connect(waiting[i], (struct sockaddr *)&address, sizeof address) < 0)
            assert_int_equal(errno, EAGAIN);
    }
    alarm(3); /* aborts the test if the call blocks */
    assert_int_equal(endpoint_prepare_path(address.sun_path, &errmsg), -EADDRINUSE);
    alarm(0);
    close(waiting[0]);
    close(waiting[1]);
    close(listener);
    assert_int_equal(endpoint_prepare_path(address.sun_path, &errmsg), 0);
    assert_int_equal(access(address.sun_path, F_OK), -1);
}

static void relative_socket_path_becomes_absolute(void **state)
{
    (void)state;
    char path[256];
    assert_int_equal(chdir("/usr/bin"), 0);
    assert_int_equal(endpoint_absolute("s.sock", path, sizeof path), 0);
    assert_string_equal(path, "/usr/bin/s.sock");
    assert_int_equal(endpoint_absolute("../s.sock", path, sizeof path), 0);
    assert_string_equal(path, "/usr/s.sock");
    assert_int_equal(endpoint_absolute("../../s.sock", path, sizeof path), 0);
    assert_string_equal(path, "/s.sock");
    assert_int_equal(endpoint_absolute("/usr/../s.sock", path, sizeof path), 0);
    assert_string_equal(path, "/usr/../s.sock");
    assert_int_equal(endpoint_absolute("nowhere/s.sock", path, sizeof path), -ENOENT);
}

static void invalid_value_is_rejected_with_a_reason(void **state)
{
    (void)state;
    static const char *const invalid[] = {"maxmemory = 0",          "maxmemory = -1",
                                          "maxmemory = 12parsecs",  "max-connections = 0",
                                          "log-level = loud",       "listen = {\"host:99999\"}",
                                          "maxmemory = 99999999tb", "password-file = /nowhere/at/all",
                                          "maxmemory = 4"};
    for (size_t i = 0; i < sizeof invalid / sizeof invalid[0]; i++) {
        struct config config;
        assert_true(read_text(&config, invalid[i]) < 0);
        assert_true(strlen(errmsg.text) > 20);
    }
}

static void non_loopback_listener_requires_a_password(void **state)
{
    (void)state;
    static const struct {
        const char *listen;
        bool allowed;
    } cases[] = {{"127.0.0.1:1", true}, {"localhost:1", true}, {"[::1]:1", true},      {"127.9.9.9:1", true},
                 {"0.0.0.0:1", false},  {"[::]:1", false},     {"192.0.2.1:1", false}, {"example.org:1", false}};
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct config config;
        config_init(&config);
        assert_int_equal(settings_set(config_schema.table, &config, "listen", cases[i].listen, &errmsg), 0);
        assert_int_equal(config_check(&config, &errmsg), cases[i].allowed ? 0 : -EACCES);
        strcpy(config.auth.password, "x");
        assert_int_equal(config_check(&config, &errmsg), 0);
    }
}

static void replication_settings_are_parsed_and_validated(void **state)
{
    (void)state;
    struct config config;
    assert_int_equal(MEMBERS_MAX, SHARD_MEMBERS_MAX);
    assert_int_equal(read_text(&config, ""), 0);
    assert_int_equal(config.min_in_sync, 1);
    assert_int_equal(read_text(&config, "replica-of = kv://10.0.0.1\nannounce = b:7500\nmin-in-sync = 16"), 0);
    assert_string_equal(config.replica_of, "10.0.0.1:7400");
    assert_string_equal(config.announce, "b:7500");
    assert_int_equal(config.min_in_sync, 16);
    assert_int_equal(settings_set(config_schema.table, &config, "replica-of", "a, b:1,[::1]", &errmsg), 0);
    assert_string_equal(config.replica_of, "a:7400,b:1,[::1]:7400");
    assert_int_equal(settings_set(config_schema.table, &config, "replica-of", "a,,b", &errmsg), -EINVAL);
    assert_int_equal(
        settings_set(config_schema.table, &config, "replica-of", "a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p,q", &errmsg),
        -EINVAL);
    assert_int_equal(settings_set(config_schema.table, &config, "replica-of", "none", &errmsg), 0);
    assert_string_equal(config.replica_of, "");
    static const struct {
        const char *name, *value;
    } invalid[] = {{"min-in-sync", "0"},
                   {"min-in-sync", "17"},
                   {"min-in-sync", "2x"},
                   {"min-in-sync", ""},
                   {"replica-of", ""},
                   {"replica-of", "a:b"},
                   {"replica-of", "kv+unix://a"},
                   {"announce", ":7400"},
                   {"announce", ""},
                   {"announce", "0.0.0.0:7400"},
                   {"announce", "a:0"},
                   {"sentinel-port", "0"},
                   {"sentinel-port", "65536"},
                   {"announce-sentinel-port", "a:1"}};
    for (size_t i = 0; i < sizeof invalid / sizeof invalid[0]; i++) {
        assert_int_equal(settings_set(config_schema.table, &config, invalid[i].name, invalid[i].value, &errmsg),
                         -EINVAL);
        if (strncmp(errmsg.text, invalid[i].name, strlen(invalid[i].name)) != 0)
            fail_msg("got \"%s\" for: %s = %s", errmsg.text, invalid[i].name, invalid[i].value);
    }
}

static void unusable_replica_configuration_is_rejected_with_the_option_name(void **state)
{
    (void)state;
    static const struct {
        const char *text, *message; /* NULL if the configuration is valid */
    } cases[] = {
        {"dir = d\nlisten = 127.0.0.1\nreplica-of = 127.0.0.1:1", NULL},
        {"dir = d\nlisten = 127.0.0.1\nreplica-of = a:1\nannounce = b:1", NULL},
        {"dir = d\nunix = s\nreplica-of = a:1\nannounce = b:1", NULL},
        {"dir = d\nlisten = {127.0.0.1, 10.0.0.2}\npassword = x\nreplica-of = a:1", NULL},
        {"dir = d\nlisten = 127.0.0.1\nmin-in-sync = 2", NULL},
        {"unix = s\nmin-in-sync = 1", NULL},
        {"listen = 127.0.0.1\nreplica-of = 127.0.0.1:1", "replica-of needs a data directory"},
        {"dir = d\npersistence = none\nlisten = 127.0.0.1\nreplica-of = 127.0.0.1:1",
         "replica-of needs a log, but persistence is none"},
        {"dir = d\npersistence = snapshots\nlisten = 127.0.0.1\nmin-in-sync = 2",
         "min-in-sync needs a log, but persistence is snapshots"},
        {"unix = s\nmin-in-sync = 2", "min-in-sync needs a data directory"},
        {"dir = d\nlisten = 127.0.0.1\nreplica-of = \"localhost:1,localhost:2\"\nsub-replica = yes",
         "replicates from one node"},
        {"dir = d\nunix = s\nreplica-of = 127.0.0.1:1", "set --listen, or --announce"},
        {"dir = d\nlisten = 127.0.0.1\nreplica-of = a:1", "which listens on 127.0.0.1"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct config config;
        assert_int_equal(read_text(&config, cases[i].text), 0);
        int rc = config_check(&config, &errmsg);
        if (rc != (cases[i].message ? -EINVAL : 0) || (rc < 0 && !strstr(errmsg.text, cases[i].message)))
            fail_msg("got %d, \"%s\" for: %s", rc, errmsg.text, cases[i].text);
    }
}

static struct datadir first;

static void close_first(int signal)
{
    (void)signal;
    datadir_close(&first);
}

static void a_data_directory_has_one_owner(void **state)
{
    (void)state;
    char path[] = "/tmp/kvfs-test-dir-XXXXXX", inner[64], lock[96];
    struct datadir second;
    assert_non_null(mkdtemp(path));
    snprintf(inner, sizeof inner, "%s/a/b", path);
    assert_int_equal(datadir_open(&first, inner, &errmsg), 0);
    assert_int_equal(datadir_open(&second, inner, &errmsg), -EBUSY);
    char pid[32];
    snprintf(pid, sizeof pid, "process %ld", (long)getpid());
    assert_non_null(strstr(errmsg.text, pid));
    datadir_announce_close(&first); /* the next open waits for the close */
    signal(SIGALRM, close_first);
    alarm(1);
    assert_int_equal(datadir_open(&second, inner, &errmsg), 0);
    datadir_close(&second);
    snprintf(lock, sizeof lock, "%s/LOCK", inner);
    unlink(lock);
    rmdir(inner);
    snprintf(inner, sizeof inner, "%s/a", path);
    rmdir(inner);
    rmdir(path);
}

/* An example is a kvfs that has been unmounted but has not noticed yet. */
static void open_waits_briefly_for_an_owner_that_exits_unannounced(void **state)
{
    (void)state;
    const struct itimerval soon = {.it_value.tv_usec = DATADIR_LOCK_WAIT_MS * 1000 / 10};
    char path[] = "/tmp/kvfs-test-dir-XXXXXX", lock[64];
    struct datadir second;
    assert_non_null(mkdtemp(path));
    assert_int_equal(datadir_open(&first, path, &errmsg), 0);
    signal(SIGALRM, close_first);
    assert_int_equal(setitimer(ITIMER_REAL, &soon, NULL), 0);
    assert_int_equal(datadir_open(&second, path, &errmsg), 0);
    datadir_close(&second);
    snprintf(lock, sizeof lock, "%s/LOCK", path);
    unlink(lock);
    rmdir(path);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(all_basic_settings_are_parsed),
        cmocka_unit_test(unknown_setting_is_rejected_with_its_line),
        cmocka_unit_test(comments_do_not_affect_line_numbers),
        cmocka_unit_test(each_list_element_has_its_own_line_number),
        cmocka_unit_test(comment_characters_in_a_value_are_preserved),
        cmocka_unit_test(unquoted_value_is_taken_literally),
        cmocka_unit_test(escapes_and_variables_are_expanded),
        cmocka_unit_test(every_list_has_the_same_syntax),
        cmocka_unit_test(only_the_last_assignment_counts),
        cmocka_unit_test(syntax_error_is_reported_with_a_reason),
        cmocka_unit_test(an_empty_file_changes_nothing),
        cmocka_unit_test(paths_and_addresses_cannot_be_empty_or_truncated),
        cmocka_unit_test(socket_with_a_full_backlog_counts_as_in_use),
        cmocka_unit_test(relative_socket_path_becomes_absolute),
        cmocka_unit_test(invalid_value_is_rejected_with_a_reason),
        cmocka_unit_test(non_loopback_listener_requires_a_password),
        cmocka_unit_test(replication_settings_are_parsed_and_validated),
        cmocka_unit_test(unusable_replica_configuration_is_rejected_with_the_option_name),
        cmocka_unit_test(a_data_directory_has_one_owner),
        cmocka_unit_test(open_waits_briefly_for_an_owner_that_exits_unannounced),
    };
    return cmocka_run_group_tests_name("config", tests, NULL, NULL);
}
