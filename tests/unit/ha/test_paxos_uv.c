/* Tests what sentinel/paxos/paxos_uv.c adds to the Paxos core: the state directory, the timer and shutdown. The only
 * sentinel has the address of a socket that does not listen, so the registers are never bootstrapped.
 */
#include "kvcore/base/check.h"
#include "sentinel/paxos/paxos_uv.h"

#include <ftw.h>
#include <setjmp.h>
#include <stdlib.h>
#include <unistd.h>

#include <cmocka.h>

static struct {
    uv_loop_t loop;
    struct settings settings;
    char top[256];
    struct errmsg errmsg;
    int socket;
    struct registers *registers;
    int results[2];
    unsigned replies, closes;
} test;

static int setup(void **state)
{
    (void)state;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof address;
    memset(&test, 0, sizeof test);
    test.socket = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(test.socket, (struct sockaddr *)&address, len) == 0);
    CHECK(getsockname(test.socket, (struct sockaddr *)&address, &len) == 0);
    test.settings.sentinels.count = 1;
    snprintf(test.settings.sentinels.addresses[0], MEMBER_ADDRESS_BYTES, "127.0.0.1:%u", ntohs(address.sin_port));
    snprintf(test.top, sizeof test.top, "%s/builtin-XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    CHECK(mkdtemp(test.top));
    snprintf(test.settings.dir, sizeof test.settings.dir, "%s/not/there/", test.top);
    return uv_loop_init(&test.loop);
}

static int remove_entry(const char *path, const struct stat *status, int kind, struct FTW *walk)
{
    (void)status, (void)kind, (void)walk;
    return remove(path);
}

static int teardown(void **state)
{
    (void)state;
    close(test.socket);
    CHECK(nftw(test.top, remove_entry, 4, FTW_DEPTH | FTW_PHYS) == 0);
    return uv_loop_close(&test.loop);
}

static int open_registers(struct registers **ret_registers)
{
    return paxos_uv_registers_new(&test.loop, &test.settings, ret_registers, &test.errmsg);
}

static void on_closed(void *user)
{
    (void)user;
    test.closes++;
}

static void close_registers(void)
{
    test.registers->ops->free(test.registers, on_closed, NULL);
    uv_run(&test.loop, UV_RUN_DEFAULT);
}

static void directory_is_created_and_has_one_owner_at_a_time(void **state)
{
    (void)state;
    struct registers *second;
    assert_int_equal(open_registers(&test.registers), 0);
    assert_int_equal(open_registers(&second), -EBUSY);
    assert_non_null(strstr(test.errmsg.text, "/not/there/' is in use by another sentinel"));
    close_registers();
    assert_int_equal(open_registers(&test.registers), 0);
    close_registers();
    assert_int_equal(test.closes, 2);
}

static void corruption_is_reported_with_the_directory(void **state)
{
    (void)state;
    char path[sizeof test.settings.dir + 16];
    assert_int_equal(open_registers(&test.registers), 0);
    close_registers();
    snprintf(path, sizeof path, "%s/acceptor", test.settings.dir);
    assert_int_equal(truncate(path, 20), 0);
    assert_int_equal(open_registers(&test.registers), -EBADMSG);
    assert_non_null(strstr(test.errmsg.text, "/not/there/': the file 'acceptor' is damaged"));
    snprintf(test.settings.dir, sizeof test.settings.dir, "%s/not/there/acceptor/below", test.top);
    assert_int_equal(open_registers(&test.registers), -ENOTDIR);
}

static void on_value(void *user, int rc, const struct register_value *value, const char *message)
{
    (void)user, (void)value;
    assert_int_equal(test.closes, 0);
    test.results[test.replies++] = rc;
    if (test.replies > 1)
        return;
    assert_non_null(strstr(message, test.settings.sentinels.addresses[0]));
    assert_int_equal(test.registers->ops->get(test.registers, "r", on_value, NULL), 0);
    test.registers->ops->free(test.registers, on_closed, NULL);
}

static void call_times_out_and_its_callback_can_free_the_registers(void **state)
{
    (void)state;
    assert_int_equal(open_registers(&test.registers), 0);
    assert_int_equal(test.registers->ops->get(test.registers, "r", on_value, NULL), 0);
    uv_run(&test.loop, UV_RUN_DEFAULT);
    assert_int_equal(test.results[0], -ETIMEDOUT);
    assert_int_equal(test.results[1], -ECANCELED);
    assert_int_equal(test.closes, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(directory_is_created_and_has_one_owner_at_a_time, setup, teardown),
        cmocka_unit_test_setup_teardown(corruption_is_reported_with_the_directory, setup, teardown),
        cmocka_unit_test_setup_teardown(call_times_out_and_its_callback_can_free_the_registers, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
