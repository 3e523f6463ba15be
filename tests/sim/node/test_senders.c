/* Tests what a primary sends to a replica in each event-loop iteration. The replica is the other end of a socket
 * pair. */
#include "kvcore/persist/snapshot/snapshot.h"
#include "replica/sync/senders.h"
#include "tests/support/disk_sim.h"

#include <setjmp.h>
#include <stdarg.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

enum { ITERATION_BYTES = 128 << 10 };

static void on_message(struct conn *conn, const struct message *message) { (void)conn, (void)message; }
static void on_close(struct conn *conn, int error) { (void)conn, (void)error; }
static void on_nothing(void *user) { (void)user; }

static void drain(int fd)
{
    static char bytes[1 << 16];
    while (read(fd, bytes, sizeof bytes) > 0)
        ;
}

/* Writes a snapshot of an empty tree, with metadata that makes the file large. */
static void write_snapshot(struct disk *disk)
{
    static const char metadata[4 * ITERATION_BYTES];
    struct tree *tree = tree_new(1, 0, 0, 0755, 1);
    struct snapshot *snapshot;
    int rc;
    assert_int_equal(snapshot_start(tree, disk, &(struct snapshot_info){.epoch = 1, .index = 1}, &snapshot), 0);
    snapshot_begin_metadata(snapshot);
    assert_true(snapshot_put_metadata(snapshot, bytes_make(metadata, sizeof metadata)) >= 0);
    snapshot_end_metadata(snapshot);
    do
        assert_true(snapshot_slice(snapshot, 1 << 20) >= 0);
    while ((rc = snapshot_write(snapshot)) == 0);
    assert_int_equal(rc, 1);
    snapshot_end(snapshot);
    tree_free(tree);
}

/* Clients are served between two iterations. */
static void a_full_sync_is_sent_in_small_chunks(void **state)
{
    static const struct conn_handler handler = {.on_message = on_message, .on_close = on_close};
    static const struct membership membership;
    struct disk *disk = disk_sim_new(1);
    struct senders senders;
    struct conn_group group;
    struct conn conn = {0};
    uv_loop_t loop;
    int pair[2];
    (void)state;
    write_snapshot(disk);
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    assert_int_equal(uv_loop_init(&loop), 0);
    assert_int_equal(conn_group_init(&group, &loop), 0);
    assert_int_equal(conn_init(&conn, &group, true, &handler, NULL), 0);
    assert_int_equal(uv_pipe_open(&conn.pipe, pair[0]), 0);
    assert_int_equal(conn_start(&conn), 0);
    senders_open(&senders, &loop, disk, &membership, on_nothing, NULL);
    assert_int_equal(senders_add(&senders, &conn, 1, &(struct sync_request){.node = 2}, NULL, 0), 0);

    struct replica_link *link = senders.first;
    while (!link->sent) {
        assert_false(conn.closing);
        uv_run(&loop, UV_RUN_ONCE);
    }
    assert_true(link->snapshot_bytes > ITERATION_BYTES);
    assert_in_range(link->sent, 1, ITERATION_BYTES);
    while (link->sent < link->snapshot_bytes) {
        assert_false(conn.closing);
        drain(pair[1]);
        senders_handle_ack(link, &(struct ack){.received = link->sent},
                           &(struct shard_times){SHARD_LEASE_MS, SHARD_TIMEOUT_MS}, 0);
        uv_run(&loop, UV_RUN_ONCE);
    }
    assert_int_equal(link->sent, link->snapshot_bytes);

    senders_remove(link);
    senders_close(&senders, on_nothing);
    close(pair[1]);
    conn_close(&conn, 0);
    uv_run(&loop, UV_RUN_DEFAULT);
    conn_group_close(&group);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);
    disk_free(disk);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(a_full_sync_is_sent_in_small_chunks)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
