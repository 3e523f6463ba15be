/* Tests the budget for large reads, with a real server, Unix sockets and a simulated clock. Such a socket holds about a
 * fifth of a reply, so the rest stays in the server until the test reads it. */
#include "kvcore/engine/engine.h"
#include "kvcore/rpc/message.h"
#include "kvcore/server/server_internal.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cmocka.h>

enum { MIB = 1 << 20, CLIENTS = 40, LEASE_MS = 4000, OUTPUT_MIB = 16, ROUNDS_MAX = 10000 };

struct peer {
    int fd;
    size_t received;
    bool is_closed;
};

static struct {
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    struct sockaddr_un address;
    struct peer peers[CLIENTS], other;
} f;

static char value[MIB];

static void run(int iterations)
{
    for (int i = 0; i < iterations; i++)
        uv_run(&f.loop, UV_RUN_NOWAIT);
}

static void pass_time(int ms)
{
    for (; ms > 0; ms -= 250) {
        loop_sim_advance(250);
        run(3);
    }
}

static void send_bytes(const struct peer *peer, struct bytes bytes)
{
    for (size_t at = 0; at < bytes.len;) {
        ssize_t sent = send(peer->fd, bytes.data + at, bytes.len - at, MSG_NOSIGNAL);
        assert_true(sent > 0 || errno == EAGAIN);
        if (sent > 0)
            at += (size_t)sent;
        else
            run(1);
    }
}

static void send_request(const struct peer *peer, struct kv_request request)
{
    struct buf out = {0};
    assert_int_equal(encode_request(&out, 1, &request), 0);
    send_bytes(peer, buf_bytes(&out));
    buf_close(&out);
}

static void receive_once(struct peer *peer, size_t bytes_max)
{
    static char scratch[MIB];
    ssize_t count = recv(peer->fd, scratch, bytes_max, 0);
    peer->received += count > 0 ? (size_t)count : 0;
    peer->is_closed |= count == 0;
}

/* Reads until the peer has `bytes`. Time does not pass. Returns false if the server sends no more. */
static bool receive(struct peer *peer, size_t bytes)
{
    for (int i = 0; i < 100 && peer->received < bytes; i++) {
        run(1);
        receive_once(peer, MIB);
    }
    return peer->received >= bytes;
}

/* Reads from all peers until each has `bytes`. Returns the most memory that unsent replies have taken. */
static uint64_t receive_all(size_t bytes)
{
    uint64_t peak = 0;
    for (int round = 0, done = 0; done < CLIENTS; round++) {
        assert_true(round < ROUNDS_MAX);
        run(1);
        peak = f.server->group.output_bytes > peak ? f.server->group.output_bytes : peak;
        done = 0;
        for (struct peer *peer = f.peers; peer < f.peers + CLIENTS; peer++) {
            receive_once(peer, MIB);
            assert_false(peer->is_closed);
            done += peer->received >= bytes;
        }
    }
    return peak;
}

static void call(struct peer *peer, struct kv_request request)
{
    send_request(peer, request);
    assert_true(receive(peer, peer->received + 1));
    peer->received = 0;
}

static struct kv_ref key(const char *name) { return kv_ref_key(bytes_of(name)); }
static struct kv_request get(const char *name) { return (struct kv_request){.op = KV_OP_GET, .inode = key(name)}; }

static void put(const char *name, size_t bytes)
{
    call(&f.other, (struct kv_request){.op = KV_OP_SET, .inode = key(name), .value = bytes_make(value, bytes)});
}

static void connect_peer(struct peer *peer)
{
    *peer = (struct peer){.fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0)};
    assert_int_equal(connect(peer->fd, (struct sockaddr *)&f.address, sizeof f.address), 0);
    run(3);
}

static void reconnect_peers(void)
{
    for (struct peer *peer = f.peers; peer < f.peers + CLIENTS; peer++) {
        close(peer->fd);
        connect_peer(peer);
    }
}

static int setup(void **state)
{
    (void)state;
    struct engine_options engine = {.mode = "server", .lease_ms = LEASE_MS, .config.allows_scripts = true};
    struct server_options server = {.connections_max = 100, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    struct errmsg errmsg;
    memset(&f, 0, sizeof f);
    loop_sim_begin();
    loop_sim_set_read_ns(0);
    f.address.sun_family = AF_UNIX;
    snprintf(f.address.sun_path, sizeof f.address.sun_path, "/tmp/kvfs-test-read-budget-%ld", (long)getpid());
    uv_loop_init(&f.loop);
    assert_int_equal(engine_open(&f.engine, &f.loop, &engine, &errmsg), 0);
    assert_int_equal(server_new(&f.loop, &f.engine.store, &server, &f.server), 0);
    f.server->group.output_bytes_max = OUTPUT_MIB * MIB;
    assert_int_equal(listeners_add_unix(server_listeners(f.server), f.address.sun_path, &errmsg), 0);
    for (struct peer *peer = f.peers; peer < f.peers + CLIENTS; peer++)
        connect_peer(peer);
    connect_peer(&f.other);
    put("large", MIB);
    return 0;
}

static void on_server_closed(void *user) { engine_close(user, NULL, NULL); }

static int teardown(void **state)
{
    (void)state;
    server_free(f.server, on_server_closed, &f.engine);
    while (uv_run(&f.loop, UV_RUN_NOWAIT))
        loop_sim_work(0);
    assert_int_equal(uv_loop_close(&f.loop), 0);
    for (struct peer *peer = f.peers; peer < f.peers + CLIENTS; peer++)
        close(peer->fd);
    close(f.other.fd);
    return 0;
}

/* Call this after every peer has sent a request for about a mebibyte. */
static void expect_shared_iterations(void)
{
    size_t replies = 0;
    send_request(&f.other, (struct kv_request){.op = KV_OP_PING});
    f.other.received = 0;
    run(1);
    receive_once(&f.other, MIB);
    assert_true(f.other.received);
    for (struct peer *peer = f.peers; peer < f.peers + CLIENTS; peer++) {
        receive_once(peer, MIB);
        replies += peer->received > 100;
    }
    assert_in_range(replies, 1, 5);
    receive_all(MIB);
    reconnect_peers();
}

static void a_small_request_waits_for_few_large_reads_of_any_kind(void **state)
{
    (void)state;
    const struct kv_ref large = key("large");
    const struct kv_request requests[] = {
        get("large"),
        {.op = KV_OP_READ, .inode = large, .length = MIB},
        {.op = KV_OP_GETRANGE, .inode = large, .last = -1},
        {.op = KV_OP_MGET, .inodes = &large, .inode_count = 1},
    };
    const char *commands[] = {"GET large\r\n", "MGET large missing\r\n", "GETRANGE large 0 -1\r\n",
                              "MULTI\r\nGET large\r\nEXEC\r\n",
                              "EVAL \"return redis.call('GET', KEYS[1])\" 1 large\r\n"};
    f.server->group.output_bytes_max = OUTPUT_TOTAL_BYTES_DEFAULT;
    for (size_t kind = 0; kind < sizeof requests / sizeof *requests; kind++) {
        for (size_t i = 0; i < CLIENTS; i++)
            send_request(&f.peers[i], requests[kind]);
        expect_shared_iterations();
    }
    for (size_t kind = 0; kind < sizeof commands / sizeof *commands; kind++) {
        for (size_t i = 0; i < CLIENTS; i++)
            send_bytes(&f.peers[i], bytes_of(commands[kind]));
        expect_shared_iterations();
    }
}

static void a_read_that_has_waited_counts_once_and_keeps_its_order(void **state)
{
    (void)state;
    const struct store_stats before = f.engine.store.stats;
    for (size_t i = 0; i < CLIENTS; i++)
        send_bytes(&f.peers[i], bytes_of(i % 2 ? "GET large\r\n" : "MULTI\r\nGET large\r\nEXEC\r\n"));
    receive_all(MIB);
    assert_int_equal(f.engine.store.stats.hits - before.hits, CLIENTS);
    assert_int_equal(f.engine.store.stats.op_counts[KV_OP_GET] - before.op_counts[KV_OP_GET], CLIENTS / 2);

    f.server->read_budget.bytes = UINT64_MAX;
    send_request(&f.other, get("large"));
    send_request(&f.other, (struct kv_request){.op = KV_OP_SET, .inode = key("large")});
    assert_true(receive(&f.other, MIB));
}

static void a_write_with_a_large_reply_runs_only_once(void **state)
{
    (void)state;
    f.server->read_budget.bytes = 1ull << 40;
    send_bytes(f.peers, bytes_of("GETDEL large\r\n"));
    assert_true(receive(f.peers, MIB));
}

static void no_slow_reader_is_disconnected(void **state)
{
    (void)state;
    for (size_t i = 0; i < CLIENTS; i++)
        for (int k = 0; k < 3; k++)
            send_request(&f.peers[i], get("large"));
    pass_time(5000);
    assert_in_range(receive_all(3 * MIB), 1, OUTPUT_MIB * MIB * 3 / 4 + MIB);
}

static void no_slow_reader_of_many_short_values_is_disconnected(void **state)
{
    (void)state;
    put("short", MIB / 32);
    for (size_t i = 0; i < CLIENTS; i++)
        for (int k = 0; k < 64; k++)
            send_request(&f.peers[i], get("short"));
    pass_time(1000);
    receive_all(2 * MIB);
}

/* Lets the first `count` peers each request the large value, without reading it. */
static void request_large(size_t count)
{
    for (size_t i = 0; i < count; i++) {
        f.peers[i].received = 0;
        send_request(&f.peers[i], get("large"));
        run(2);
    }
}

static void make_slow(struct peer *peer)
{
    send_request(peer, get("large"));
    pass_time(1500);
    assert_true(receive(peer, MIB));
    peer->received = 0;
}

static void slow_readers_do_not_delay_a_fast_one(void **state)
{
    (void)state;
    for (size_t i = 0; i < 20; i++)
        make_slow(&f.peers[i]);
    request_large(20);
    send_request(&f.other, get("large"));
    assert_true(receive(&f.other, MIB));
}

static void stalled_readers_stay_connected_while_there_is_memory(void **state)
{
    (void)state;
    make_slow(&f.other);
    request_large(8);
    send_request(&f.other, get("large"));
    assert_false(receive(&f.other, 1));
    pass_time(11000);
    assert_true(receive(&f.other, MIB));
    for (size_t i = 0; i < 8; i++)
        assert_true(receive(&f.peers[i], MIB));

    request_large(CLIENTS); /* their earlier stall does not count */
    pass_time(1000);
    assert_true(receive(f.peers, MIB));
}

static void only_stalled_readers_are_disconnected_for_memory(void **state)
{
    (void)state;
    request_large(16);
    send_request(&f.other, get("large"));
    for (int second = 0; second < 11; second++) {
        assert_false(receive(&f.other, 1));
        receive_once(&f.peers[0], 40000);
        pass_time(1000);
    }
    assert_true(receive(&f.other, MIB));
    assert_true(receive(&f.peers[0], MIB));
    assert_false(receive(&f.peers[1], MIB));
    assert_true(f.peers[1].is_closed);
}

static void other_clients_cannot_make_a_mount_wait_for_memory(void **state)
{
    (void)state;
    call(&f.other, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_LEASE});
    make_slow(&f.other);
    request_large(CLIENTS);
    send_request(&f.other, get("large"));
    assert_true(receive(&f.other, MIB));
}

static void a_mount_keeps_its_session_while_its_read_waits(void **state)
{
    (void)state;
    call(&f.other, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_LEASE});
    for (size_t i = 0; i < 20; i++)
        call(&f.peers[i], (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_SESSION});
    request_large(20);
    send_request(&f.other, get("large"));
    pass_time(2 * LEASE_MS);
    assert_false(receive(&f.other, 1));
    pass_time(3000);
    assert_true(receive(&f.other, MIB));
}

static void a_reply_that_the_socket_took_at_once_does_not_make_a_client_slow(void **state)
{
    (void)state;
    put("medium", MIB / 8);
    put("short", MIB / 32);
    send_request(&f.other, get("medium"));
    assert_true(receive(&f.other, MIB / 8));
    pass_time(2000);
    for (int i = 0; i < 28; i++)
        send_request(&f.other, get("short"));
    assert_true(receive(&f.other, MIB));
    request_large(8);
    send_request(&f.other, get("large"));
    assert_true(receive(&f.other, 2 * MIB));
}

static void a_waiting_client_cannot_fill_the_node_with_further_requests(void **state)
{
    (void)state;
    f.server->group.output_bytes_max = 4 * MIB;
    request_large(5);
    send_request(&f.other, get("large"));
    run(3);
    for (int i = 0; i < 50; i++) {
        send(f.other.fd, value, sizeof value, MSG_NOSIGNAL);
        run(1);
    }
    assert_in_range(f.server->group.input_bytes, 1, 2 * CONN_READ_BYTES);
}

static void an_mget_without_budget_copies_no_large_value(void **state)
{
    (void)state;
    const struct kv_ref large = key("large");
    f.server->group.output_bytes_max = 4 * MIB;
    request_large(5);
    send_request(&f.other, (struct kv_request){.op = KV_OP_MGET, .inodes = &large, .inode_count = 1});
    send_bytes(&f.peers[6], bytes_of("MGET large large\r\n"));
    run(3);
    for (size_t i = 0; i < sizeof f.engine.store.scratch / sizeof *f.engine.store.scratch; i++)
        assert_true(f.engine.store.scratch[i].capacity < MIB);
}

/* Makes the request that the test has just sent arrive in an iteration whose budget is used up. */
static void run_without_budget(void)
{
    f.server->read_budget.bytes = 1ull << 40;
    run(1);
}

static void a_client_with_unsent_replies_waits_without_blocking_others_or_keeping_its_session(void **state)
{
    (void)state;
    f.server->group.output_bytes_max = OUTPUT_TOTAL_BYTES_DEFAULT;
    call(f.peers, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_LEASE});
    request_large(8);
    run(3);
    send_request(f.peers, get("large"));
    send_request(&f.other, get("large"));
    run_without_budget();
    f.server->group.output_bytes_max = OUTPUT_MIB * MIB;
    assert_true(receive(&f.other, MIB));
    assert_false(TAILQ_EMPTY(&f.server->slices.large_reads));
    pass_time(2 * LEASE_MS);
    assert_int_equal(f.engine.store.coherence->expired, 1);
}

static void a_slow_client_does_not_overtake_waiting_reads_for_a_minute(void **state)
{
    (void)state;
    make_slow(&f.other);
    make_slow(&f.peers[10]);
    request_large(8);
    send_request(&f.peers[10], get("large"));
    run(3);
    f.server->group.output_bytes_max = OUTPUT_TOTAL_BYTES_DEFAULT;
    send_request(&f.other, get("large"));
    assert_true(receive(&f.other, MIB));
    assert_int_equal(f.server->read_budget.waits, 2);

    f.server->group.output_bytes_max = OUTPUT_MIB * MIB;
    pass_time(61000);
    f.other.received = 0;
    send_request(&f.other, get("large"));
    assert_true(receive(&f.other, MIB));
}

static void a_long_listing_waits_but_a_dump_does_not(void **state)
{
    (void)state;
    struct kv_request dump = {.op = KV_OP_DUMP, .name = bytes_of("open"), .ticket = 1};
    for (int i = 0; i < 250; i++) { /* the names are large only together with the attributes */
        char name[256];
        snprintf(name, sizeof name, "dir/%0240d", i);
        put(name, 0);
    }
    send_request(f.peers, (struct kv_request){.op = KV_OP_READDIR, .inode = key("dir")});
    run_without_budget();
    assert_true(receive(f.peers, 250 * 240));
    assert_int_equal(f.server->read_budget.waits, 1);

    call(&f.other, dump);
    dump.name = bytes_of("start");
    call(&f.other, dump);
    run(3);
    dump.name = bytes_of("read");
    send_request(&f.other, dump);
    run_without_budget();
    assert_true(receive(&f.other, LARGE_REPLY_BYTES));
    assert_int_equal(f.server->read_budget.waits, 1);
}

int main(void)
{
#define ENTRY(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        ENTRY(a_small_request_waits_for_few_large_reads_of_any_kind),
        ENTRY(a_read_that_has_waited_counts_once_and_keeps_its_order),
        ENTRY(a_write_with_a_large_reply_runs_only_once),
        ENTRY(no_slow_reader_is_disconnected),
        ENTRY(no_slow_reader_of_many_short_values_is_disconnected),
        ENTRY(slow_readers_do_not_delay_a_fast_one),
        ENTRY(stalled_readers_stay_connected_while_there_is_memory),
        ENTRY(only_stalled_readers_are_disconnected_for_memory),
        ENTRY(a_mount_keeps_its_session_while_its_read_waits),
        ENTRY(a_reply_that_the_socket_took_at_once_does_not_make_a_client_slow),
        ENTRY(a_waiting_client_cannot_fill_the_node_with_further_requests),
        ENTRY(an_mget_without_budget_copies_no_large_value),
        ENTRY(other_clients_cannot_make_a_mount_wait_for_memory),
        ENTRY(a_client_with_unsent_replies_waits_without_blocking_others_or_keeping_its_session),
        ENTRY(a_slow_client_does_not_overtake_waiting_reads_for_a_minute),
        ENTRY(a_long_listing_waits_but_a_dump_does_not),
    };
    return cmocka_run_group_tests_name("read_budget", tests, NULL, NULL);
}
