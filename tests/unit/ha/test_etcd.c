/* Tests the etcd-specific behaviour of the registers against a real single-member etcd. tests/crash/registers.bats
 * tests the guarantees that both implementations share. Skipped if etcd is not installed.
 */
#include "kvcore/base/error.h"
#include "kvcore/text/base64.h"
#include "sentinel/etcd/etcd.h"
#include "sentinel/etcd/etcd_layout.h"
#include "sentinel/etcd/http.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stddef.h>

#include <cmocka.h>

#include <fcntl.h>
#include <ftw.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

/* Runs the loop until the condition holds. */
#define AWAIT(condition)                                                                                               \
    for (uint64_t began_ms = now_ms(); !(condition); uv_run(&loop, UV_RUN_ONCE))                                       \
    assert_true(now_ms() - began_ms < 30000)

struct call_result {
    bool done;
    int rc;
    uint64_t version, request, took_ms;
    char text[ERROR_TEXT_BYTES];
};

static uv_loop_t loop;
static uv_timer_t ticker; /* wakes the loop so that AWAIT can time out */
static pid_t etcd_pid;
static char data_dir[4096], etcd_url[SETTINGS_URL_BYTES], peer_url[SETTINGS_URL_BYTES];
static struct settings settings;
static struct registers *one, *two;
static unsigned hints;
static bool expects_timeout;

static uint64_t now_ms(void) { return uv_hrtime() / 1000000; }

/* Binds a socket to an ephemeral port. It refuses connections; after listen(2), connections succeed but get no
 * reply. */
static int bind_port(char ret_url[SETTINGS_URL_BYTES])
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), yes = 1;
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes), 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&address, len), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &len), 0);
    snprintf(ret_url, SETTINGS_URL_BYTES, "http://127.0.0.1:%u", ntohs(address.sin_port));
    return fd;
}

static void start_etcd(void)
{
    char cluster[SETTINGS_URL_BYTES + 8];
    snprintf(cluster, sizeof cluster, "default=%s", peer_url);
    if ((etcd_pid = fork()) != 0)
        return;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    int null_fd = open("/dev/null", O_WRONLY);
    dup2(null_fd, STDOUT_FILENO);
    dup2(null_fd, STDERR_FILENO);
    unsetenv("http_proxy");
    execlp("etcd", "etcd", "--name=default", "--data-dir", data_dir, "--listen-client-urls", etcd_url,
           "--advertise-client-urls", etcd_url, "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls",
           peer_url, "--initial-cluster", cluster, "--heartbeat-interval=20", "--election-timeout=100",
           "--quota-backend-bytes=4000000", NULL);
    _exit(127);
}

static void kill_etcd(void)
{
    kill(etcd_pid, SIGKILL);
    waitpid(etcd_pid, NULL, 0);
}

static void on_value(void *user, int rc, const struct register_value *value, const char *message)
{
    struct call_result *result = user;
    assert_false(result->done);
    *result = (struct call_result){.done = true, .rc = rc, .version = value->version, .request = value->request};
    snprintf(result->text, sizeof result->text, "%s", message);
}

static void on_done(void *user, int rc, const char *text) { on_value(user, rc, &(struct register_value){0}, text); }

static void on_posted(void *user, int status, struct bytes result, const char *message)
{
    (void)result;
    on_done(user, status, message);
}

static void on_hint(void *user) { ++*(unsigned *)user; }

static void on_closed(void *user) { *(struct registers **)user = NULL; }

static void on_tick(uv_timer_t *timer) { (void)timer; }

static struct call_result await(int submitted, struct call_result *result)
{
    uint64_t start_ms = now_ms();
    assert_int_equal(submitted, 0);
    assert_false(result->done);
    /* A call times out after a second, which etcd can exceed on a busy disk. */
    loop_sim_use_idle_clock(expects_timeout ? 1 : 30);
    AWAIT(result->done);
    loop_sim_use_idle_clock(1);
    result->took_ms = now_ms() - start_ms;
    return *result;
}

static struct call_result get(struct registers *registers)
{
    struct call_result result = {0};
    return await(registers->ops->get(registers, "r", on_value, &result), &result);
}

static struct call_result get_during_outage(struct registers *registers)
{
    expects_timeout = true;
    struct call_result result = get(registers);
    expects_timeout = false;
    return result;
}

static struct call_result swap(struct registers *registers, uint64_t expected, uint64_t version, size_t len)
{
    static char bytes[REGISTER_VALUE_BYTES_MAX];
    struct call_result result = {0};
    struct register_value value = {version, version + 1000, {bytes, len}};
    return await(registers->ops->swap(registers, "r", expected, &value, on_value, &result), &result);
}

static struct call_result change_sentinels(struct registers *registers, bool add, const char *address)
{
    struct call_result result = {0};
    return await((add ? registers->ops->add : registers->ops->remove)(registers, address, on_done, &result), &result);
}

/* Writes the id key, or deletes it if `text` is NULL. The registers' loop does not run during the call. */
static void overwrite_id(const char *text)
{
    static const struct tls_settings no_tls;
    struct etcd_layout layout = {0};
    struct call_result result = {0};
    struct http *http;
    struct http_request *request;
    uv_loop_t other;
    char url[400], body[600];
    etcd_layout_init(&layout, settings.etcd_prefix);
    char *key = base64_encode(bytes_of(layout.id_key)), *value = base64_encode(bytes_of(text ? text : ""));
    snprintf(url, sizeof url, "%s/v3/kv/%s", etcd_url, text ? "put" : "deleterange");
    snprintf(body, sizeof body, "{\"key\":\"%s\",\"value\":\"%s\"}", key, value);
    free(key);
    free(value);
    struct http_post post = {url, bytes_of(body), .response_bytes_max = 4096, .on_done = on_posted, .user = &result};
    uv_loop_init(&other);
    assert_int_equal(http_new(&other, &no_tls, &http), 0);
    assert_int_equal(http_post(http, &post, &request), 0);
    while (!result.done)
        uv_run(&other, UV_RUN_ONCE);
    assert_int_equal(result.rc, 200);
    http_free(http);
    uv_run(&other, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&other), 0);
}

static void open_registers(struct registers **ret_registers)
{
    struct errmsg errmsg;
    if (!etcd_pid) {
        print_message("skipped: there is no etcd: run scripts/install\n");
        skip();
    }
    assert_int_equal(etcd_registers_new(&loop, &settings, ret_registers, &errmsg), 0);
}

static bool is_healthy(const struct registers *registers) { return registers->id && !registers->last_error[0]; }

static void open_both(void)
{
    open_registers(&one);
    open_registers(&two);
    assert_int_equal(waitpid(etcd_pid, NULL, WNOHANG), 0);
    loop_sim_use_idle_clock(30); /* as in `await` */
    AWAIT(is_healthy(one) && is_healthy(two));
    loop_sim_use_idle_clock(1);
}

/* Returns once the watch of `two` is established. The register then has version 1. */
static void watch_with_two(void)
{
    assert_int_equal(two->ops->watch(two, "r", on_hint, &hints), 0);
    assert_int_equal(swap(one, 0, 1, 0).version, 1);
    AWAIT(hints);
}

static void sentinels_that_start_together_agree_on_id_and_list(void **state)
{
    (void)state;
    open_registers(&one);
    strcpy(settings.sentinels.addresses[0], "other:1");
    open_registers(&two);
    AWAIT(is_healthy(one) && is_healthy(two));
    assert_true(one->id == two->id);
    assert_string_equal(one->sentinels.addresses[0], two->sentinels.addresses[0]);
}

static void swap_compares_the_expected_version(void **state)
{
    (void)state;
    open_both();
    assert_int_equal(swap(one, 5, 6, 1).version, 0);
    assert_int_equal(swap(one, 0, 70, REGISTER_VALUE_BYTES_MAX).request, 1070);
    assert_int_equal(swap(two, 0, 80, 1).request, 1070);
    assert_int_equal(swap(two, 70, UINT64_MAX, 0).rc, 0);
    assert_true(get(one).version == UINT64_MAX);
}

static void dead_and_stopped_endpoints_delay_only_the_first_requests(void **state)
{
    (void)state;
    int dead = bind_port(settings.etcd[0]), stopped = bind_port(settings.etcd[1]);
    listen(stopped, 16);
    fcntl(stopped, F_SETFL, O_NONBLOCK);
    strcpy(settings.etcd[2], etcd_url);
    settings.etcd_count = 3;
    open_both();
    watch_with_two();
    for (int fd; (fd = accept(stopped, NULL, NULL)) >= 0;)
        close(fd);
    /* On a busy machine, etcd may occasionally be slow enough that the other endpoints are tried. */
    unsigned connections = 0;
    for (int i = 0; i < 40; i++) {
        assert_int_equal(get(one).version, 1);
        for (int fd; (fd = accept(stopped, NULL, NULL)) >= 0; connections++)
            close(fd);
    }
    assert_in_range(connections, 0, 10);
    close(dead);
    close(stopped);
}

static void stopped_etcd_is_reported_within_the_timeout(void **state)
{
    (void)state;
    open_both();
    kill(etcd_pid, SIGSTOP);
    waitpid(etcd_pid, NULL, WUNTRACED);
    struct call_result result = get_during_outage(one);
    kill(etcd_pid, SIGCONT);
    assert_int_equal(result.rc, -ETIMEDOUT);
    assert_in_range(result.took_ms, REGISTER_CALL_MS / 2, REGISTER_CALL_MS * 2);
    assert_non_null(strstr(result.text, etcd_url));
    assert_non_null(strstr(one->last_error, "start a majority"));
    AWAIT(is_healthy(one));
}

static void hints_resume_after_etcd_restarts(void **state)
{
    (void)state;
    open_both();
    watch_with_two();
    uint64_t id = one->id;
    kill_etcd();
    AWAIT(one->last_error[0] && two->last_error[0]);
    assert_non_null(strstr(get_during_outage(one).text, "connection refused"));
    hints = 0;
    start_etcd();
    AWAIT(hints && is_healthy(one)); /* a hint covers changes missed during the outage */
    hints = 0;
    assert_int_equal(swap(one, 1, 2, 0).version, 2);
    AWAIT(hints);
    assert_true(one->id == id);
}

static void lost_id_creates_new_empty_registers(void **state)
{
    (void)state;
    open_both();
    watch_with_two();
    uint64_t old = one->id;
    overwrite_id(NULL);
    hints = 0;
    assert_int_equal(swap(one, 1, 2, 0).rc, -ESTALE);
    AWAIT(is_healthy(one) && one->id != old && two->id == one->id && hints);
    assert_int_equal(get(two).version, 0);

    char text[ETCD_ID_BYTES];
    etcd_layout_encode_id(old, text);
    overwrite_id(text);
    AWAIT(two->id == old);
    assert_int_equal(get(two).version, 1);
}

static void foreign_id_is_reported_and_not_overwritten(void **state)
{
    (void)state;
    open_both();
    overwrite_id("something else");
    AWAIT(strstr(one->last_error, "etcd-prefix"));
    assert_true(one->id == 0);
    assert_int_equal(swap(one, 0, 1, 0).rc, -EPROTO);
    overwrite_id(NULL);
    AWAIT(is_healthy(one));
}

static void sentinel_list_changes_propagate_and_are_validated(void **state)
{
    (void)state;
    open_both();
    assert_int_equal(change_sentinels(one, false, "a:1").rc, -EINVAL);
    assert_int_equal(change_sentinels(one, false, "b:1").rc, -ENOENT);
    assert_int_equal(change_sentinels(one, true, "b:1,c:1").rc, -EINVAL);
    struct call_result results[SENTINELS_MAX - 1] = {0};
    for (int i = 0; i < SENTINELS_MAX - 1; i++)
        assert_int_equal(one->ops->add(i % 2 ? one : two, (char[]){(char)('b' + i), ':', '1', 0}, on_done, &results[i]),
                         0);
    for (int i = 0; i < SENTINELS_MAX - 1; i++) {
        AWAIT(results[i].done);
        assert_int_equal(results[i].rc, 0);
    }
    assert_int_equal(change_sentinels(one, true, "b:1").rc, 0);
    assert_int_equal(change_sentinels(one, true, "z:1").rc, -ENOSPC);
    assert_int_equal(change_sentinels(one, false, "a:1").rc, 0);
    assert_int_equal(one->sentinels.count, SENTINELS_MAX - 1);
    AWAIT(memcmp(&one->sentinels, &two->sentinels, sizeof one->sentinels) == 0);
}

static void free_cancels_calls_in_flight(void **state)
{
    (void)state;
    struct call_result result = {0};
    open_both();
    assert_int_equal(one->ops->get(one, "r", on_value, &result), 0);
    one->ops->free(one, on_closed, &one);
    AWAIT(!one);
    assert_int_equal(result.rc, -ECANCELED);
}

/* This test must run last, because etcd stays full. */
static void full_etcd_gives_advice_and_remains_readable(void **state)
{
    (void)state;
    struct call_result result = {0};
    open_both();
    for (int i = 0; i < 100 && result.rc != -ENOSPC; i++) {
        uint64_t version = get(one).version;
        result = swap(one, version, version + 1, REGISTER_VALUE_BYTES_MAX / 2);
    }
    assert_non_null(strstr(result.text, "etcdctl compact"));
    assert_int_equal(get(two).rc, 0);
    /* A sentinel that has nothing to write notices too, and a read does not clear its error. */
    two->ops->free(two, on_closed, &two);
    AWAIT(!two);
    open_registers(&two);
    AWAIT(strstr(two->last_error, "rejects writes"));
    assert_int_equal(get(two).rc, 0);
    assert_true(two->last_error[0]);
}

/* Gives each test its own key prefix. */
static int set_up(void **state)
{
    static unsigned number;
    (void)state;
    settings_init(&settings);
    settings.sentinels = (struct sentinel_list){1, {"a:1"}};
    settings.etcd_count = 1;
    strcpy(settings.etcd[0], etcd_url);
    snprintf(settings.etcd_prefix, sizeof settings.etcd_prefix, "/test%u", ++number);
    hints = 0;
    uv_loop_init(&loop);
    uv_timer_init(&loop, &ticker);
    return uv_timer_start(&ticker, on_tick, 100, 100);
}

static int tear_down(void **state)
{
    (void)state;
    if (one)
        one->ops->free(one, on_closed, &one);
    if (two)
        two->ops->free(two, on_closed, &two);
    uv_close((uv_handle_t *)&ticker, NULL);
    uv_run(&loop, UV_RUN_DEFAULT);
    return one || two ? -1 : uv_loop_close(&loop);
}

static int set_up_etcd(void **state)
{
    char proxy[SETTINGS_URL_BYTES];
    (void)state;
    if (system("command -v etcd >/dev/null") != 0)
        return 0;
    /* The sockets reserve the ports, even while etcd restarts. They never listen, so etcd can bind the same ports. */
    bind_port(etcd_url);
    bind_port(peer_url);
    /* A client that wrongly honors http_proxy fails, because this port refuses connections. */
    bind_port(proxy);
    setenv("http_proxy", proxy, 1);
    unsetenv("no_proxy");
    unsetenv("NO_PROXY");
    snprintf(data_dir, sizeof data_dir, "%s/etcd-XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    assert_non_null(mkdtemp(data_dir));
    start_etcd();
    return etcd_pid > 0 ? 0 : -1;
}

static int remove_entry(const char *path, const struct stat *status, int kind, struct FTW *walk)
{
    (void)status, (void)kind, (void)walk;
    return remove(path);
}

static int tear_down_etcd(void **state)
{
    (void)state;
    if (etcd_pid <= 0)
        return 0;
    kill_etcd();
    return nftw(data_dir, remove_entry, 8, FTW_DEPTH | FTW_PHYS);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void)
{
    loop_sim_use_idle_clock(1);
    const struct CMUnitTest tests[] = {
        TEST(sentinels_that_start_together_agree_on_id_and_list),
        TEST(swap_compares_the_expected_version),
        TEST(dead_and_stopped_endpoints_delay_only_the_first_requests),
        TEST(stopped_etcd_is_reported_within_the_timeout),
        TEST(hints_resume_after_etcd_restarts),
        TEST(lost_id_creates_new_empty_registers),
        TEST(foreign_id_is_reported_and_not_overwritten),
        TEST(sentinel_list_changes_propagate_and_are_validated),
        TEST(free_cancels_calls_in_flight),
        TEST(full_etcd_gives_advice_and_remains_readable),
    };
    return cmocka_run_group_tests_name("etcd", tests, set_up_etcd, tear_down_etcd);
}
