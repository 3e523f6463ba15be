/* Tests the replies of a node that belongs to a shard. The test stands in for the rest of the shard, by providing the
 * service that handles replication operations.
 */
#include "kvcore/base/error.h"
#include "kvcore/engine/engine_role.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <sys/socket.h>

#include <cmocka.h>

/* A service that echoes `member` requests, and marks their connection as internal. */
struct echo_service {
    struct service service; /* must be first */
    struct conn *conn;      /* the connection of the last message; NULL once it is closed */
    int messages, closes;
};

struct fixture {
    struct node_sim node;
    struct client_sim client, member;
    struct echo_service echo;
};

static struct fixture f;

static void on_message(struct service *service, struct conn *conn, const struct message *message)
{
    struct echo_service *echo = (struct echo_service *)service;
    struct kv_reply reply = {
        .kind = KV_REPLY_BYTES, .pieces = &message->request.value, .count = 1, .bytes = message->request.value.len};
    echo->messages++;
    echo->conn = conn;
    conn->internal |= message->request.op == KV_OP_MEMBER;
    if (message->type == MESSAGE_REQUEST)
        assert_int_equal(encode_reply(&conn->out, message->id, &reply), 0);
}

static void on_close(struct service *service, struct conn *conn)
{
    struct echo_service *echo = (struct echo_service *)service;
    echo->closes++;
    if (echo->conn == conn)
        echo->conn = NULL;
}

static int begin(void **state)
{
    (void)state;
    loop_sim_begin();
    f = (struct fixture){.echo.service = {on_message, on_close}};
    node_sim_init(&f.node, 1);
    f.node.lease_ms = 10000;
    f.node.history_bytes = 1 << 20;
    node_sim_start(&f.node);
    server_use_service(f.node.server, &f.echo.service);
    client_sim_open(&f.client, &f.node);
    client_sim_open(&f.member, &f.node);
    return 0;
}

static int end(void **state)
{
    (void)state;
    node_sim_stop(&f.node);
    client_sim_close(&f.client);
    client_sim_close(&f.member);
    node_sim_free(&f.node);
    return 0;
}

static int call(struct client_sim *client, struct kv_request request)
{
    return client_sim_call(client, &f.node, &request);
}

static int call_member(struct client_sim *client)
{
    return call(client, (struct kv_request){.op = KV_OP_MEMBER, .value = bytes_of("x")});
}

/* Returns whether the node has closed the connection without sending another byte. */
static bool is_closed(const struct client_sim *client)
{
    char byte;
    node_sim_run_until_idle(&f.node);
    return recv(client->fd, &byte, 1, 0) == 0;
}

/* --- the service -------------------------------------------------------------------------------------------------- */

static void replication_operations_go_to_the_service(void **state)
{
    (void)state;
    assert_int_equal(call_member(&f.member), 0);
    assert_true(bytes_equal(kv_reply_bytes(&f.member.reply), bytes_of("x")));
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(f.echo.messages, 1);
    server_use_service(f.node.server, NULL);
    assert_int_equal(call_member(&f.member), -ENOTSUP);
}

static void require_password(void)
{
    static const struct auth_config settings = {.password = "secret"};
    struct errmsg errmsg;
    assert_int_equal(server_configure_auth(f.node.server, &settings, &errmsg), 0);
}

static void the_service_requires_authentication(void **state)
{
    (void)state;
    struct client_sim outsider;
    require_password();
    client_sim_open(&outsider, &f.node);
    assert_int_equal(call_member(&outsider), KV_NOAUTH);
    assert_int_equal(f.echo.messages, 0);
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_PASSWORD, .value = bytes_of("secret")};
    assert_int_equal(call(&outsider, hello), 0);
    assert_int_equal(call_member(&outsider), 0);
    client_sim_close(&outsider);
    node_sim_run_until_idle(&f.node);
    assert_int_equal(f.echo.closes, 1);
    assert_null(f.echo.conn);
}

/* --- internal connections --- */

static void an_internal_connection_is_not_blocked_by_held_replies(void **state)
{
    (void)state;
    assert_int_equal(call_member(&f.member), 0);
    server_pause_replies(f.node.server, true);
    struct kv_request set = request_set("a", bytes_of("v"), NULL);
    client_sim_send(&f.client, &set);
    for (int i = 0; i < 3; i++)
        assert_int_equal(call_member(&f.member), 0);
    assert_false(client_sim_receive(&f.client));
    server_pause_replies(f.node.server, false);
    node_sim_run_until_idle(&f.node);
    assert_true(client_sim_receive(&f.client));
}

/* Otherwise the reply would be sent before the write is in the log. */
static void a_store_request_makes_an_internal_connection_a_client_again(void **state)
{
    (void)state;
    assert_int_equal(call_member(&f.member), 0);
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_true(f.echo.conn->internal);
    disk_sim_fail(f.node.disk, DISK_SIM_WRITE, 1, -EIO, false);
    assert_int_equal(call(&f.member, request_set("a", bytes_of("v"), NULL)), -EIO);
    assert_false(f.echo.conn->internal);
}

/* One packet contains a write, and a message that makes the connection internal. */
static void earlier_writes_are_logged_when_a_connection_becomes_internal(void **state)
{
    (void)state;
    struct kv_request set = request_set("a", bytes_of("v"), NULL),
                      member = {.op = KV_OP_MEMBER, .value = bytes_of("x")};
    struct buf out = {0};
    assert_int_equal(encode_request(&out, 1, &set), 0);
    assert_int_equal(encode_request(&out, 2, &member), 0);
    disk_sim_fail(f.node.disk, DISK_SIM_WRITE, 1, -EIO, false);
    assert_int_equal(send(f.member.fd, out.data, out.len, 0), out.len);
    buf_close(&out);
    node_sim_step(&f.node);
    f.member.op = KV_OP_SET;
    assert_true(client_sim_receive(&f.member));
    assert_int_equal(f.member.reply.error, -EIO);
    f.member.op = KV_OP_MEMBER;
    assert_true(client_sim_receive(&f.member));
    assert_int_equal(f.member.reply.error, 0);
}

/* --- stepping down ------------------------------------------------------------------------------------------------ */

static void a_step_down_closes_clients_immediately_without_replies(void **state)
{
    (void)state;
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION},
                      set = request_set("a", bytes_of("v"), NULL), synced = request_set("a", bytes_of("v"), "synced");
    struct store *store = &f.node.engine.store;
    assert_int_equal(call(&f.client, hello), 0);
    assert_int_equal(call_member(&f.member), 0);
    client_sim_send(&f.client, &synced);
    client_sim_send(&f.client, &set);
    server_pause_replies(f.node.server, true);
    node_sim_step(&f.node);
    assert_int_equal(store->state.index, 3);
    server_close_clients(f.node.server);
    assert_int_equal(store->session_count, 2); /* the member's session, and the disconnected client's */
    assert_true(sessions_any_disconnected(&store->state.sessions));
    server_pause_replies(f.node.server, false);
    assert_true(is_closed(&f.client));
    assert_int_equal(call_member(&f.member), 0);
}

static void a_step_down_detaches_the_resumable_session_of_an_internal_connection(void **state)
{
    (void)state;
    struct store *store = &f.node.engine.store;
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_SESSION}), 0);
    assert_int_equal(call_member(&f.member), 0);
    server_close_clients(f.node.server);
    assert_null(sessions_any(&store->state.sessions)->session.connection);
    assert_false(is_closed(&f.member)); /* the service may still send the reply to a failover */
    client_sim_send(&f.member, &(struct kv_request){.op = KV_OP_PING});
    assert_true(is_closed(&f.member));
}

static void a_step_down_closes_such_a_connection_if_it_is_paused(void **state)
{
    (void)state;
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_SESSION}), 0);
    assert_int_equal(call_member(&f.member), 0);
    conn_pause(f.echo.conn, true);
    server_close_clients(f.node.server);
    assert_true(is_closed(&f.member));
}

/* The service may detect, while it handles a message, that the node is no longer primary. */
static void on_last_message(struct service *service, struct conn *conn, const struct message *message)
{
    on_message(service, conn, message);
    conn->internal = false;
    server_close_clients(f.node.server);
}

static void a_client_whose_message_makes_the_node_step_down_is_closed_too(void **state)
{
    (void)state;
    f.echo.service.on_message = on_last_message;
    struct kv_request member = {.op = KV_OP_MEMBER, .value = bytes_of("x")};
    client_sim_send_times(&f.client, &member, 3);
    assert_true(is_closed(&f.client));
    assert_true(is_closed(&f.member));
    assert_int_equal(f.echo.messages, 1);
    assert_int_equal(f.echo.closes, 2);
    assert_int_equal(f.node.engine.store.session_count, 0);
}

/* --- uncommitted writes --- */

static void commit(uint64_t index, uint64_t synced)
{
    aof_writer_set_committed(&f.node.engine.writer, index, synced);
    node_sim_run_until_idle(&f.node);
}

static void send_set(struct client_sim *client, const char *durability)
{
    struct kv_request set = request_set("a", bytes_of("v"), durability);
    client_sim_send(client, &set);
}

static int count_replies(struct client_sim *client)
{
    int replies = 0;
    for (node_sim_run_until_idle(&f.node); client_sim_receive(client); replies++) {
        assert_int_equal(client->reply.error, 0);
        node_sim_run_until_idle(&f.node);
    }
    return replies;
}

static void a_pipeline_gets_replies_up_to_the_commit_index(void **state)
{
    (void)state;
    struct kv_request set = request_set("a", bytes_of("v"), NULL);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    client_sim_send_times(&f.client, &set, 10);
    assert_int_equal(count_replies(&f.client), 0);
    commit(3, 0);
    assert_int_equal(count_replies(&f.client), 3);
    assert_int_equal(f.client.reply.uint, 3);
    client_sim_send_times(&f.client, &set, 5);
    commit(14, 14);
    assert_int_equal(count_replies(&f.client), 11);
    assert_int_equal(f.client.reply.uint, 14);
    commit(15, 14);
    assert_int_equal(count_replies(&f.client), 1);
}

/* This includes reads that reveal that a key does not exist. */
static void a_read_waits_for_the_commit_of_the_writes_it_reveals(void **state)
{
    (void)state;
    const struct kv_ref a = kv_ref_key(bytes_of("d/a")), b = kv_ref_key(bytes_of("d/b")), d = kv_ref_key(bytes_of("d"));
    const struct kv_request writes[] = {
        {.op = KV_OP_SET, .inode = b, .value = bytes_of("new")},
        {.op = KV_OP_EXPIRE, .inode = b, .ttl_ms = 1000000},
        {.op = KV_OP_SETXATTR, .inode = b, .name = bytes_of("user.x"), .value = bytes_of("v")},
        {.op = KV_OP_DEL, .inodes = &b, .inode_count = 1},
        {.op = KV_OP_RENAME, .inode = d, .target = kv_ref_key(bytes_of("e"))},
    };
    const struct kv_request reads[] = {
        {.op = KV_OP_GET, .inode = b},
        {.op = KV_OP_EXISTS, .inodes = &b, .inode_count = 1},
        {.op = KV_OP_MGET, .inodes = &b, .inode_count = 1},
        {.op = KV_OP_TTL, .inode = b},
        {.op = KV_OP_STAT, .inode = b},
        {.op = KV_OP_LISTXATTR, .inode = b},
        {.op = KV_OP_GETXATTR, .inode = b, .name = bytes_of("user.x")},
        {.op = KV_OP_LS, .inode = d},
        {.op = KV_OP_READ, .inode = b, .length = 100},
        {.op = KV_OP_SET, .inode = b, .options = KV_OPT_IF_VERSION, .if_version = 99999},
        {.op = KV_OP_LOCKS},
        {.op = KV_OP_STATFS},
    };
    uint64_t *index = &f.node.engine.store.state.index;
    assert_int_equal(call(&f.client, request_set("d/a", bytes_of("v"), NULL)), 0);
    assert_int_equal(call(&f.client, request_set("d/b", bytes_of("v"), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    commit(*index, *index);
    for (size_t i = 0; i < sizeof writes / sizeof writes[0]; i++) {
        client_sim_send(&f.client, &writes[i]);
        node_sim_run_until_idle(&f.node);
        for (size_t j = 0; j < sizeof reads / sizeof reads[0]; j++) {
            bool reveals_write = reads[j].op != KV_OP_LS || i >= 3;
            client_sim_send(&f.member, &reads[j]);
            node_sim_run_until_idle(&f.node);
            if (client_sim_receive(&f.member) == reveals_write)
                fail_msg("%s %s until %s is committed", kv_op_info(reads[j].op)->name,
                         reveals_write ? "does not wait" : "waits", kv_op_info(writes[i].op)->name);
            commit(*index, 0);
            assert_int_equal(client_sim_receive(&f.member), reveals_write);
            aof_writer_set_committed(&f.node.engine.writer, *index - 1, 0);
        }
        commit(*index, 0);
        assert_true(client_sim_receive(&f.client));
        assert_int_equal(f.client.reply.error, 0);
        assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_GET, .inode = a}), i < 4 ? 0 : -ENOENT);
    }
}

static void a_synced_write_waits_for_every_disk(void **state)
{
    (void)state;
    struct aof_writer *writer = &f.node.engine.writer;
    aof_writer_set_replicated(writer, true);
    send_set(&f.client, "synced");
    send_set(&f.client, "synced");
    assert_int_equal(count_replies(&f.client), 0);
    assert_int_equal(aof_synced(writer->aof), 2); /* the local sync does not wait for the replicas */
    assert_int_equal(aof_writer_sync_wanted(writer), 2);
    commit(2, 1);
    assert_int_equal(count_replies(&f.client), 1);
    client_sim_send(&f.member, &(struct kv_request){.op = KV_OP_SYNC});
    assert_int_equal(count_replies(&f.member), 0);
    commit(2, 2);
    assert_int_equal(count_replies(&f.client), 1);
    assert_int_equal(count_replies(&f.member), 1);
}

static void without_replicas_durability_replicated_equals_written(void **state)
{
    (void)state;
    assert_int_equal(call(&f.client, request_set("a", bytes_of("v"), "replicated")), 0);
    assert_int_equal(aof_written(f.node.engine.writer.aof), 1);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    send_set(&f.client, NULL);
    assert_int_equal(count_replies(&f.client), 0);
    aof_writer_set_replicated(&f.node.engine.writer, false); /* the last replica has been removed */
    assert_int_equal(count_replies(&f.client), 1);
    assert_int_equal(call(&f.client, request_get("a")), 0);
}

static void hello_ping_and_info_do_not_wait_for_commits(void **state)
{
    (void)state;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    send_set(&f.client, NULL);
    assert_int_equal(count_replies(&f.client), 0);
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_HELLO}), 0);
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_INFO}), 0);
}

static void a_watcher_is_notified_only_after_the_commit(void **state)
{
    (void)state;
    assert_int_equal(call(&f.client, request_set("a", bytes_of("v"), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    struct kv_request watch = {.op = KV_OP_WATCH, .options = KV_OPT_SINCE, .offset = 1};
    client_sim_send(&f.member, &watch);
    node_sim_run_until_idle(&f.node);
    send_set(&f.client, NULL);
    commit(1, 1);
    assert_int_equal(count_replies(&f.member), 0);
    commit(2, 1);
    assert_int_equal(count_replies(&f.member), 1);
    client_sim_send(&f.member, &watch); /* the event is available immediately */
    assert_int_equal(count_replies(&f.member), 1);
}

/* Otherwise the client would resume with a reply that is valid only if this node stays primary. */
static void a_replayed_reply_also_waits_for_the_commit(void **state)
{
    (void)state;
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    assert_int_equal(call(&f.client, hello), 0);
    for (size_t i = 0; i < f.client.reply.count; i++)
        if (strcmp(f.client.reply.fields[i].name, "session") == 0)
            hello.session = f.client.reply.fields[i].number;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    commit(1, 1); /* the start of the session */
    send_set(&f.client, NULL);
    assert_int_equal(count_replies(&f.client), 0);
    uint32_t id = f.client.id;
    client_sim_close(&f.client);
    client_sim_open(&f.client, &f.node);
    f.client.id = id;
    assert_int_equal(call(&f.client, hello), 0);
    f.client.id = id - 1;
    send_set(&f.client, NULL);
    assert_int_equal(count_replies(&f.client), 0);
    assert_int_equal(f.node.engine.store.state.sessions.replayed, 1);
    commit(2, 2);
    assert_int_equal(count_replies(&f.client), 1);
    assert_int_equal(f.client.reply.uint, 2);
}

/* The reply arrives after any recalls that were sent while it waited. */
static void a_read_that_waited_for_a_commit_grants_no_lease(void **state)
{
    (void)state;
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_LEASE};
    struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(1, bytes_of("a"))};
    assert_int_equal(call(&f.member, hello), 0);
    assert_int_equal(call(&f.client, request_set("a", bytes_of("v"), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    client_sim_send(&f.member, &stat);
    assert_int_equal(count_replies(&f.member), 0);
    commit(1, 1);
    assert_int_equal(count_replies(&f.member), 1);
    assert_false(f.member.reply.attr.leased);
    assert_int_equal(call(&f.member, stat), 0);
    assert_true(f.member.reply.attr.leased);
}

static void a_write_to_a_failed_log_fails_and_is_not_readable_until_committed(void **state)
{
    (void)state;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    struct kv_request get = request_get("a");
    send_set(&f.client, NULL);
    assert_int_equal(count_replies(&f.client), 0);
    disk_sim_fail(f.node.disk, DISK_SIM_WRITE, 1, -EIO, false);
    assert_int_equal(call(&f.member, request_set("a", bytes_of("new"), NULL)), -EIO);
    client_sim_send(&f.member, &get);
    commit(1, 1);
    assert_int_equal(count_replies(&f.client), 1); /* the earlier write is intact */
    assert_int_equal(count_replies(&f.member), 0);
    loop_sim_advance(SNAPSHOTS_PERIOD_MS);
    node_sim_run_until_idle(&f.node); /* a snapshot repairs the log */
    assert_int_equal(count_replies(&f.member), 0);
    commit(2, 2);
    assert_int_equal(count_replies(&f.member), 1);
}

static void replies_that_wait_for_a_commit_are_bounded(void **state)
{
    (void)state;
    enum { MANY = 300, VALUE_BYTES = 20000 };
    static char value[VALUE_BYTES];
    struct kv_request get = request_get("a");
    assert_int_equal(call(&f.client, request_set("a", bytes_make(value, VALUE_BYTES), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    client_sim_send_times(&f.client, &get, MANY);
    assert_int_equal(count_replies(&f.client), 0);
    assert_in_range(f.node.engine.store.stats.op_counts[KV_OP_GET], 50, 60);
    commit(1, 1);
    assert_int_equal(count_replies(&f.client), MANY);
}

/* --- the lease ---------------------------------------------------------------------------------------------------- */

static unsigned lease_checks;
static bool lease;

static bool has_lease(void *user)
{
    assert_ptr_equal(user, &f);
    lease_checks++;
    return lease;
}

static void without_the_primary_lease_store_requests_are_queued(void **state)
{
    (void)state;
    struct kv_request get = request_get("a");
    aof_writer_set_replicated(&f.node.engine.writer, true);
    server_use_lease(f.node.server, has_lease, &f);
    lease = true;
    lease_checks = 0;
    send_set(&f.client, NULL);
    commit(1, 1);
    assert_int_equal(count_replies(&f.client), 1);
    client_sim_send_times(&f.client, &get, 100);
    assert_int_equal(count_replies(&f.client), 100);
    assert_in_range(lease_checks, 2, 30); /* once for each time slice, and by the session timer; not for each request */
    lease = false;
    client_sim_send_times(&f.client, &get, 100);
    send_set(&f.client, NULL);
    assert_int_equal(count_replies(&f.client), 0);
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_INFO}), 0);
    assert_int_equal(f.node.engine.store.state.index, 1);
    assert_int_equal(f.node.engine.store.stats.op_counts[KV_OP_GET], 100);
    lease = true;
    server_lease_restored(f.node.server);
    f.client.op = KV_OP_GET;
    assert_int_equal(count_replies(&f.client), 100);
    f.client.op = KV_OP_SET;
    commit(2, 2);
    assert_int_equal(count_replies(&f.client), 1);
}

static void queued_requests_are_replayed_in_slices_and_in_order(void **state)
{
    (void)state;
    const struct kv_request get = request_get("a"), ttl = {.op = KV_OP_TTL, .inode = get.inode};
    const uint64_t *counts = f.node.engine.store.stats.op_counts;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    server_use_lease(f.node.server, has_lease, &f);
    lease = false;
    client_sim_send_times(&f.client, &get, 100);
    for (int iterations = 0; iterations < 100; iterations++) /* each iteration queues at least one request */
        node_sim_step(&f.node);
    assert_int_equal(counts[KV_OP_GET], 0);
    lease = true;
    server_lease_restored(f.node.server);
    client_sim_send(&f.client, &ttl);
    client_sim_send(&f.member, &(struct kv_request){.op = KV_OP_PING});
    for (int iterations = 0; !counts[KV_OP_TTL]; iterations++) {
        uint64_t before = counts[KV_OP_GET];
        node_sim_step(&f.node);
        assert_true(iterations < 200 && counts[KV_OP_GET] - before < 20);
        assert_true(counts[KV_OP_PING] || counts[KV_OP_GET] < 50);
    }
    assert_int_equal(counts[KV_OP_GET], 100);
}

/* The reply to a ping renews a mount's lease on everything that it has cached. */
static void without_the_primary_lease_client_leases_are_not_renewed(void **state)
{
    (void)state;
    struct kv_request ping = {.op = KV_OP_PING};
    assert_int_equal(call(&f.member, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_LEASE}), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    server_use_lease(f.node.server, has_lease, &f);
    lease = false;
    client_sim_send(&f.member, &ping);
    assert_int_equal(count_replies(&f.member), 0);
    assert_int_equal(call(&f.client, ping), 0);
    lease = true;
    server_lease_restored(f.node.server);
    assert_int_equal(count_replies(&f.member), 1);
}

/* --- replicas --- */

/* Returns a text field of the reply to hello, or "" if the field is absent. */
static const char *hello_field(const struct client_sim *client, const char *name)
{
    static char text[64];
    text[0] = '\0';
    for (size_t i = 0; i < client->reply.count; i++)
        if (strcmp(client->reply.fields[i].name, name) == 0)
            snprintf(text, sizeof text, "%.*s", (int)client->reply.fields[i].text.len,
                     client->reply.fields[i].text.data);
    return text;
}

static void become_replica(const char *primary)
{
    struct engine *engine = &f.node.engine;
    assert_int_equal(call(&f.client, request_set("a", bytes_of("v"), NULL)), 0);
    role_set_shard(&engine->store.role, (struct role_shard){.members = "a:7400 b:7400"});
    engine_demote(engine, primary);
    assert_int_equal(engine_apply(engine, 1), 0);
}

static void expect_moved(struct kv_request request, const char *primary)
{
    assert_int_equal(call(&f.client, request), KV_MOVED);
    assert_true(bytes_equal(f.client.reply.primary, bytes_of(primary)));
    assert_non_null(strstr(f.client.reply.text, primary));
}

static void a_replica_redirects_clients_to_the_primary(void **state)
{
    (void)state;
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    become_replica("b:7400");
    expect_moved(request_get("a"), "b:7400");
    expect_moved(request_set("a", bytes_of("v"), NULL), "b:7400");
    expect_moved(hello, "b:7400");
    engine_demote(&f.node.engine, "");
    expect_moved(hello, "");
    assert_int_equal(call(&f.client, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(call(&f.client, (struct kv_request){.op = KV_OP_INFO}), 0);
    assert_int_equal(call_member(&f.client), 0);
    client_sim_close(&f.client);
    require_password(); /* an unauthenticated client is not redirected */
    client_sim_open(&f.client, &f.node);
    assert_int_equal(call(&f.client, request_get("a")), KV_NOAUTH);
    assert_int_equal(call(&f.client, hello), KV_NOAUTH);
}

static void a_client_with_the_replica_option_can_read_but_not_write(void **state)
{
    (void)state;
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_REPLICA | KV_OPT_SESSION | KV_OPT_LEASE};
    become_replica("b:7400");
    assert_int_equal(call(&f.client, hello), 0);
    assert_string_equal(hello_field(&f.client, "role"), "replica");
    assert_string_equal(hello_field(&f.client, "members"), "a:7400 b:7400");
    assert_null(f.node.engine.store.state.sessions.connected.tqh_first);
    assert_int_equal(call(&f.client, request_get("a")), 0);
    assert_true(bytes_equal(kv_reply_bytes(&f.client.reply), bytes_of("v")));
    assert_int_equal(call(&f.client, request_get("b")), -ENOENT);
    assert_int_equal(call(&f.client, (struct kv_request){.op = KV_OP_SYNC}), 0);
    assert_int_equal(call(&f.client, request_set("a", bytes_of("new"), NULL)), KV_READONLY);
    assert_non_null(strstr(f.client.reply.text, "b:7400"));
    assert_int_equal(error_to_errno(f.client.reply.error), EROFS);
    struct kv_ref a = kv_ref_key(bytes_of("a"));
    assert_int_equal(call(&f.client, (struct kv_request){.op = KV_OP_LOCK, .inode = a}), KV_READONLY);
    assert_int_equal(call(&f.client, (struct kv_request){.op = KV_OP_DEL, .inodes = &a, .inode_count = 1}),
                     KV_READONLY);
}

static void a_promoted_replica_serves_all_clients(void **state)
{
    (void)state;
    uint64_t index;
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    assert_int_equal(call(&f.client, hello), 0);
    assert_string_equal(hello_field(&f.client, "role"), ""); /* the node is not in a shard yet */
    become_replica("b:7400");
    server_close_clients(f.node.server);
    client_sim_close(&f.client);
    client_sim_open(&f.client, &f.node);
    expect_moved(hello, "b:7400");
    assert_int_equal(engine_promote(&f.node.engine, 7, false, &index), 0);
    assert_int_equal(call(&f.client, hello), 0);
    assert_string_equal(hello_field(&f.client, "role"), "primary");
    assert_int_equal(call(&f.client, request_set("a", bytes_of("new"), NULL)), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)
        TEST(replication_operations_go_to_the_service),
        TEST(the_service_requires_authentication),
        TEST(an_internal_connection_is_not_blocked_by_held_replies),
        TEST(a_store_request_makes_an_internal_connection_a_client_again),
        TEST(earlier_writes_are_logged_when_a_connection_becomes_internal),
        TEST(a_step_down_closes_clients_immediately_without_replies),
        TEST(a_step_down_detaches_the_resumable_session_of_an_internal_connection),
        TEST(a_step_down_closes_such_a_connection_if_it_is_paused),
        TEST(a_client_whose_message_makes_the_node_step_down_is_closed_too),
        TEST(a_pipeline_gets_replies_up_to_the_commit_index),
        TEST(a_read_waits_for_the_commit_of_the_writes_it_reveals),
        TEST(a_synced_write_waits_for_every_disk),
        TEST(without_replicas_durability_replicated_equals_written),
        TEST(hello_ping_and_info_do_not_wait_for_commits),
        TEST(a_watcher_is_notified_only_after_the_commit),
        TEST(a_replayed_reply_also_waits_for_the_commit),
        TEST(a_read_that_waited_for_a_commit_grants_no_lease),
        TEST(a_write_to_a_failed_log_fails_and_is_not_readable_until_committed),
        TEST(replies_that_wait_for_a_commit_are_bounded),
        TEST(without_the_primary_lease_store_requests_are_queued),
        TEST(queued_requests_are_replayed_in_slices_and_in_order),
        TEST(without_the_primary_lease_client_leases_are_not_renewed),
        TEST(a_replica_redirects_clients_to_the_primary),
        TEST(a_client_with_the_replica_option_can_read_but_not_write),
        TEST(a_promoted_replica_serves_all_clients),
    };
    return cmocka_run_group_tests_name("replies", tests, node_sim_setup_logging, NULL);
}
