/* Tests that the server shares its event loop. The store's clock advances by 1 ms at each reading, so a time slice is
 * a fixed amount of work. */
#include "kvcore/engine/engine.h"
#include "kvcore/rpc/message.h"
#include "kvcore/server/server.h"
#include "kvcore/server/time_slice.h"
#include "kvcore/store/session/cleanup.h"

#include <setjmp.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cmocka.h>

enum { REQUESTS = 200, ITERATIONS_MAX = 100000, LOCKS = 3 * CLEANUP_SLICE };

static struct {
    struct clock clock;
    int64_t now_ms, tick_ms;
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    struct sockaddr_un address;
    struct buf out;
    int client, other;
} f;

static int64_t mono_ms(struct clock *clock)
{
    (void)clock;
    return f.now_ms += f.tick_ms;
}

static int connect_client(void)
{
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&f.address, sizeof f.address), 0);
    for (int i = 0; i < 3; i++)
        uv_run(&f.loop, UV_RUN_NOWAIT);
    return fd;
}

static int setup(void **state)
{
    (void)state;
    struct engine_options engine = {.mode = "server", .history_bytes = HISTORY_BYTES_DEFAULT};
    struct server_options server = {.connections_max = 100, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    struct errmsg errmsg;
    memset(&f, 0, sizeof f);
    f.clock = (struct clock){clock_system()->real_ns, mono_ms};
    f.now_ms = clock_now_ms();
    f.address.sun_family = AF_UNIX;
    snprintf(f.address.sun_path, sizeof f.address.sun_path, "/tmp/kvfs-test-time-slice-%ld", (long)getpid());
    uv_loop_init(&f.loop);
    assert_int_equal(engine_open(&f.engine, &f.loop, &engine, &errmsg), 0);
    f.engine.store.options.clock = &f.clock;
    assert_int_equal(server_new(&f.loop, &f.engine.store, &server, &f.server), 0);
    assert_int_equal(listeners_add_unix(server_listeners(f.server), f.address.sun_path, &errmsg), 0);
    f.client = connect_client();
    f.other = connect_client();
    return 0;
}

static void on_server_closed(void *user) { engine_close(user, NULL, NULL); }

static int teardown(void **state)
{
    (void)state;
    close(f.client);
    close(f.other);
    buf_close(&f.out);
    server_free(f.server, on_server_closed, &f.engine);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&f.loop), 0);
    return 0;
}

static struct kv_ref file(void) { return kv_ref_key(bytes_of("file")); }

static void add(struct kv_request request) { assert_int_equal(encode_notification(&f.out, &request), 0); }

/* Runs the loop only while the socket is full. */
static void flush(int fd)
{
    while (f.out.len) {
        ssize_t sent = send(fd, f.out.data, f.out.len, MSG_NOSIGNAL);
        if (sent > 0)
            buf_consume(&f.out, (size_t)sent);
        else
            uv_run(&f.loop, UV_RUN_NOWAIT);
    }
}

/* Runs the loop until the counter has reached the goal. Returns its largest change in one iteration. */
static uint64_t run_until(uint64_t (*counter)(void), uint64_t goal)
{
    uint64_t largest = 0;
    for (int i = 0; counter() != goal; i++) {
        uint64_t before = counter();
        assert_true(i < ITERATIONS_MAX);
        uv_run(&f.loop, UV_RUN_NOWAIT);
        uint64_t change = counter() > before ? counter() - before : before - counter();
        largest = change > largest ? change : largest;
    }
    return largest;
}

static uint64_t count_requests(void) { return f.engine.store.stats.requests; }
static uint64_t count_locks(void) { return f.engine.store.locks.held; }
static uint64_t count_unlocks(void) { return f.engine.store.stats.op_counts[KV_OP_UNLOCK]; }

static uint64_t count_deferred(void)
{
    uint64_t count = 0;
    const struct session *session;
    TAILQ_FOREACH(session, &f.engine.store.all_sessions, all)
        count += session->deferred.count;
    return count;
}

static void a_pipeline_runs_for_one_slice_in_each_iteration(void **state)
{
    (void)state;
    f.tick_ms = 1;
    for (int i = 0; i < REQUESTS; i++)
        add((struct kv_request){.op = KV_OP_PING});
    flush(f.client);
    assert_in_range(run_until(count_requests, REQUESTS), 1, TIME_SLICE_MS + 1);
}

static void woken_watchers_get_their_replies_in_slices(void **state)
{
    (void)state;
    for (uint32_t id = 1; id <= REQUESTS; id++)
        assert_int_equal(encode_request(&f.out, id, &(struct kv_request){.op = KV_OP_WATCH, .options = KV_OPT_SINCE}),
                         0);
    flush(f.client);
    run_until(count_deferred, REQUESTS);
    f.tick_ms = 1;
    add((struct kv_request){.op = KV_OP_SET, .inode = file()});
    flush(f.other);
    assert_in_range(run_until(count_deferred, 0), 1, TIME_SLICE_MS);
}

static struct kv_request lock_many_ranges(void)
{
    struct kv_request lock = {.op = KV_OP_LOCK,
                              .options = KV_OPT_KIND | KV_OPT_OFFSET | KV_OPT_LENGTH,
                              .inode = file(),
                              .name = bytes_of("posix"),
                              .length = 1};
    add((struct kv_request){.op = KV_OP_SET, .inode = file()});
    for (lock.offset = 0; lock.offset < 2 * LOCKS; lock.offset += 2)
        add(lock);
    flush(f.client);
    run_until(count_locks, LOCKS);
    return (struct kv_request){.op = KV_OP_UNLOCK, .options = KV_OPT_KIND, .inode = file(), .name = lock.name};
}

static void a_request_that_yields_completes_before_the_next_one_of_its_client(void **state)
{
    (void)state;
    struct kv_request request = lock_many_ranges();
    add(request);
    request.op = KV_OP_LOCK; /* the unlock would remove this lock if it ran later */
    add(request);
    flush(f.client);
    assert_in_range(run_until(count_locks, 1), 1, CLEANUP_SLICE);
    assert_int_equal(count_unlocks(), 1);
    assert_int_equal(count_requests(), LOCKS + 3);
}

static void the_server_closes_while_a_request_yields(void **state)
{
    (void)state;
    add(lock_many_ranges());
    flush(f.client);
    run_until(count_locks, LOCKS - CLEANUP_SLICE);
    assert_int_equal(count_unlocks(), 0);
}

static void the_locks_of_a_closed_connection_end_in_slices(void **state)
{
    (void)state;
    lock_many_ranges();
    shutdown(f.client, SHUT_RDWR);
    assert_in_range(run_until(count_locks, 0), 1, CLEANUP_SLICE);
}

int main(void)
{
#define ENTRY(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        ENTRY(a_pipeline_runs_for_one_slice_in_each_iteration),
        ENTRY(woken_watchers_get_their_replies_in_slices),
        ENTRY(a_request_that_yields_completes_before_the_next_one_of_its_client),
        ENTRY(the_server_closes_while_a_request_yields),
        ENTRY(the_locks_of_a_closed_connection_end_in_slices),
    };
    return cmocka_run_group_tests_name("time_slice", tests, NULL, NULL);
}
