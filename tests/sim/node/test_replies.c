/* Tests what a node tells its clients while it belongs to a shard. The test plays the rest of the shard: the service
 * that answers its operations. */
#include "kvcore/base/error.h"
#include "kvcore/engine/engine_role.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <sys/socket.h>

#include <cmocka.h>

/* Answers `member` with what it was sent, and sets the connection apart. */
struct members {
    struct service service; /* first */
    struct conn *conn;      /* the last that has sent a message; NULL: it has gone */
    int messages, closes;
};

struct fixture {
    struct node_sim node;
    struct client_sim client, member;
    struct members members;
};

static struct fixture f;

static void on_message(struct service *service, struct conn *conn, const struct message *message)
{
    struct members *members = (struct members *)service;
    struct kv_reply reply = {
        .kind = KV_REPLY_BYTES, .pieces = &message->request.value, .count = 1, .bytes = message->request.value.len};
    members->messages++;
    members->conn = conn;
    conn->internal |= message->request.op == KV_OP_MEMBER;
    if (message->type == MESSAGE_REQUEST)
        assert_int_equal(encode_reply(&conn->out, message->id, &reply), 0);
}

static void on_close(struct service *service, struct conn *conn)
{
    struct members *members = (struct members *)service;
    members->closes++;
    if (members->conn == conn)
        members->conn = NULL;
}

static int begin(void **state)
{
    (void)state;
    loop_sim_begin();
    f = (struct fixture){.members.service = {on_message, on_close}};
    node_sim_init(&f.node, 1);
    f.node.lease_ms = 10000;
    f.node.history_bytes = 1 << 20;
    node_sim_start(&f.node);
    server_use_service(f.node.server, &f.members.service);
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

static int ask(struct client_sim *client, struct kv_request request)
{
    return client_sim_ask(client, &f.node, &request);
}

static int ask_member(struct client_sim *client)
{
    return ask(client, (struct kv_request){.op = KV_OP_MEMBER, .value = bytes_of("x")});
}

/* Has the node closed the connection without another byte? */
static bool is_closed(const struct client_sim *client)
{
    char byte;
    node_sim_settle(&f.node);
    return recv(client->fd, &byte, 1, 0) == 0;
}

/* --- the service -------------------------------------------------------------------------------------------------- */

static void operations_about_the_shard_are_the_services(void **state)
{
    (void)state;
    assert_int_equal(ask_member(&f.member), 0);
    assert_true(bytes_equal(kv_reply_bytes(&f.member.reply), bytes_of("x")));
    assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(f.members.messages, 1);
    server_use_service(f.node.server, NULL);
    assert_int_equal(ask_member(&f.member), -ENOTSUP);
}

static void require_password(void)
{
    static const struct auth_config settings = {.password = "secret"};
    struct errmsg errmsg;
    assert_int_equal(server_configure_auth(f.node.server, &settings, &errmsg), 0);
}

static void the_service_hears_nobody_without_the_password(void **state)
{
    (void)state;
    struct client_sim stranger;
    require_password();
    client_sim_open(&stranger, &f.node);
    assert_int_equal(ask_member(&stranger), KV_NOAUTH);
    assert_int_equal(f.members.messages, 0);
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_PASSWORD, .value = bytes_of("secret")};
    assert_int_equal(ask(&stranger, hello), 0);
    assert_int_equal(ask_member(&stranger), 0);
    client_sim_close(&stranger);
    node_sim_settle(&f.node);
    assert_int_equal(f.members.closes, 1);
    assert_null(f.members.conn);
}

/* --- connections that are apart ----------------------------------------------------------------------------------- */

static void a_connection_between_nodes_waits_for_no_other(void **state)
{
    (void)state;
    assert_int_equal(ask_member(&f.member), 0);
    server_pause_replies(f.node.server, true);
    struct kv_request set = request_set("a", bytes_of("v"), NULL);
    client_sim_send(&f.client, &set);
    for (int i = 0; i < 3; i++)
        assert_int_equal(ask_member(&f.member), 0);
    assert_false(client_sim_hears(&f.client));
    server_pause_replies(f.node.server, false);
    node_sim_settle(&f.node);
    assert_true(client_sim_hears(&f.client));
}

/* Else the answer would leave before the change is written. */
static void who_asks_the_store_for_something_is_a_client_again(void **state)
{
    (void)state;
    assert_int_equal(ask_member(&f.member), 0);
    assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_true(f.members.conn->internal);
    disk_sim_fail(f.node.disk, DISK_SIM_WRITE, 1, -EIO, false);
    assert_int_equal(ask(&f.member, request_set("a", bytes_of("v"), NULL)), -EIO);
    assert_false(f.members.conn->internal);
}

/* One packet with a change, and a message that sets the connection apart. */
static void what_was_answered_before_is_written_when_a_connection_is_set_apart(void **state)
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
    node_sim_turn(&f.node);
    f.member.op = KV_OP_SET;
    assert_true(client_sim_hears(&f.member));
    assert_int_equal(f.member.reply.error, -EIO);
    f.member.op = KV_OP_MEMBER;
    assert_true(client_sim_hears(&f.member));
    assert_int_equal(f.member.reply.error, 0);
}

/* --- stepping down ------------------------------------------------------------------------------------------------ */

static void a_step_down_closes_clients_at_once_and_answers_nothing(void **state)
{
    (void)state;
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION},
                      set = request_set("a", bytes_of("v"), NULL), synced = request_set("a", bytes_of("v"), "synced");
    struct store *store = &f.node.engine.store;
    assert_int_equal(ask(&f.client, hello), 0);
    assert_int_equal(ask_member(&f.member), 0);
    client_sim_send(&f.client, &synced);
    client_sim_send(&f.client, &set);
    server_pause_replies(f.node.server, true);
    node_sim_turn(&f.node);
    assert_int_equal(store->state.index, 3);
    server_close_clients(f.node.server);
    assert_int_equal(store->session_count, 2); /* of the member, and of the client, which is away */
    assert_true(sessions_any_disconnected(&store->state.sessions));
    server_pause_replies(f.node.server, false);
    assert_true(is_closed(&f.client));
    assert_int_equal(ask_member(&f.member), 0);
}

/* The service may notice while it handles a message that the node does not lead any more. */
static void on_last_message(struct service *service, struct conn *conn, const struct message *message)
{
    on_message(service, conn, message);
    conn->internal = false;
    server_close_clients(f.node.server);
}

static void a_client_whose_message_makes_the_node_step_down_is_closed_too(void **state)
{
    (void)state;
    f.members.service.on_message = on_last_message;
    struct kv_request member = {.op = KV_OP_MEMBER, .value = bytes_of("x")};
    client_sim_send_times(&f.client, &member, 3);
    assert_true(is_closed(&f.client));
    assert_true(is_closed(&f.member));
    assert_int_equal(f.members.messages, 1);
    assert_int_equal(f.members.closes, 2);
    assert_int_equal(f.node.engine.store.session_count, 0);
}

/* --- what is not committed ---------------------------------------------------------------------------------------- */

static void commit(uint64_t index, uint64_t synced)
{
    aof_writer_set_committed(&f.node.engine.writer, index, synced);
    node_sim_settle(&f.node);
}

static void send_set(struct client_sim *client, const char *durability)
{
    struct kv_request set = request_set("a", bytes_of("v"), durability);
    client_sim_send(client, &set);
}

static int count_answers(struct client_sim *client)
{
    int answers = 0;
    for (node_sim_settle(&f.node); client_sim_hears(client); answers++) {
        assert_int_equal(client->reply.error, 0);
        node_sim_settle(&f.node);
    }
    return answers;
}

static void a_pipeline_is_answered_as_far_as_it_is_committed(void **state)
{
    (void)state;
    struct kv_request set = request_set("a", bytes_of("v"), NULL);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    client_sim_send_times(&f.client, &set, 10);
    assert_int_equal(count_answers(&f.client), 0);
    commit(3, 0);
    assert_int_equal(count_answers(&f.client), 3);
    assert_int_equal(f.client.reply.uint, 3);
    client_sim_send_times(&f.client, &set, 5);
    commit(14, 14);
    assert_int_equal(count_answers(&f.client), 11);
    assert_int_equal(f.client.reply.uint, 14);
    commit(15, 14);
    assert_int_equal(count_answers(&f.client), 1);
}

/* Whatever a read tells of, and that there is nothing. */
static void every_read_waits_for_what_it_tells_of(void **state)
{
    (void)state;
    const struct kv_ref a = kv_ref_key(bytes_of("d/a")), b = kv_ref_key(bytes_of("d/b")), d = kv_ref_key(bytes_of("d"));
    const struct kv_request changes[] = {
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
    assert_int_equal(ask(&f.client, request_set("d/a", bytes_of("v"), NULL)), 0);
    assert_int_equal(ask(&f.client, request_set("d/b", bytes_of("v"), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    commit(*index, *index);
    for (size_t i = 0; i < sizeof changes / sizeof changes[0]; i++) {
        client_sim_send(&f.client, &changes[i]);
        node_sim_settle(&f.node);
        for (size_t j = 0; j < sizeof reads / sizeof reads[0]; j++) {
            bool is_told = reads[j].op != KV_OP_LS || i >= 3;
            client_sim_send(&f.member, &reads[j]);
            node_sim_settle(&f.node);
            if (client_sim_hears(&f.member) == is_told)
                fail_msg("%s %s until %s is committed", kv_op_info(reads[j].op)->name,
                         is_told ? "does not wait" : "waits", kv_op_info(changes[i].op)->name);
            commit(*index, 0);
            assert_int_equal(client_sim_hears(&f.member), is_told);
            aof_writer_set_committed(&f.node.engine.writer, *index - 1, 0);
        }
        commit(*index, 0);
        assert_true(client_sim_hears(&f.client));
        assert_int_equal(f.client.reply.error, 0);
        assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_GET, .inode = a}), i < 4 ? 0 : -ENOENT);
    }
}

static void a_synced_answer_waits_for_every_disk(void **state)
{
    (void)state;
    struct aof_writer *journal = &f.node.engine.writer;
    aof_writer_set_replicated(journal, true);
    send_set(&f.client, "synced");
    send_set(&f.client, "synced");
    assert_int_equal(count_answers(&f.client), 0);
    assert_int_equal(aof_synced(journal->aof), 2); /* this disk does not wait for the others */
    assert_int_equal(aof_writer_sync_wanted(journal), 2);
    commit(2, 1);
    assert_int_equal(count_answers(&f.client), 1);
    client_sim_send(&f.member, &(struct kv_request){.op = KV_OP_SYNC});
    assert_int_equal(count_answers(&f.member), 0);
    commit(2, 2);
    assert_int_equal(count_answers(&f.client), 1);
    assert_int_equal(count_answers(&f.member), 1);
}

static void without_replicas_the_level_replicated_is_as_written(void **state)
{
    (void)state;
    assert_int_equal(ask(&f.client, request_set("a", bytes_of("v"), "replicated")), 0);
    assert_int_equal(aof_written(f.node.engine.writer.aof), 1);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    send_set(&f.client, NULL);
    assert_int_equal(count_answers(&f.client), 0);
    aof_writer_set_replicated(&f.node.engine.writer, false); /* the last replica has left for good */
    assert_int_equal(count_answers(&f.client), 1);
    assert_int_equal(ask(&f.client, request_get("a")), 0);
}

static void a_shard_that_commits_nothing_still_tells_how_it_is(void **state)
{
    (void)state;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    send_set(&f.client, NULL);
    assert_int_equal(count_answers(&f.client), 0);
    assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_HELLO}), 0);
    assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_INFO}), 0);
}

static void a_watcher_hears_of_a_change_when_it_is_committed(void **state)
{
    (void)state;
    assert_int_equal(ask(&f.client, request_set("a", bytes_of("v"), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    struct kv_request watch = {.op = KV_OP_WATCH, .options = KV_OPT_SINCE, .offset = 1};
    client_sim_send(&f.member, &watch);
    node_sim_settle(&f.node);
    send_set(&f.client, NULL);
    commit(1, 1);
    assert_int_equal(count_answers(&f.member), 0);
    commit(2, 1);
    assert_int_equal(count_answers(&f.member), 1);
    client_sim_send(&f.member, &watch); /* there are news at once */
    assert_int_equal(count_answers(&f.member), 1);
}

/* Else the client would resume with an answer that is true only if this node goes on to lead. */
static void a_repeated_answer_waits_as_the_first_did(void **state)
{
    (void)state;
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    assert_int_equal(ask(&f.client, hello), 0);
    for (size_t i = 0; i < f.client.reply.count; i++)
        if (strcmp(f.client.reply.fields[i].name, "session") == 0)
            hello.session = f.client.reply.fields[i].number;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    send_set(&f.client, NULL);
    assert_int_equal(count_answers(&f.client), 0);
    uint32_t id = f.client.id;
    client_sim_close(&f.client);
    client_sim_open(&f.client, &f.node);
    f.client.id = id;
    assert_int_equal(ask(&f.client, hello), 0);
    f.client.id = id - 1;
    send_set(&f.client, NULL);
    assert_int_equal(count_answers(&f.client), 0);
    assert_int_equal(f.node.engine.store.state.sessions.replayed, 1);
    commit(2, 2);
    assert_int_equal(count_answers(&f.client), 1);
    assert_int_equal(f.client.reply.uint, 2);
}

/* It comes after recalls that were sent while it waited. */
static void an_answer_that_has_waited_to_read_is_not_leased(void **state)
{
    (void)state;
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_LEASE};
    struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(1, bytes_of("a"))};
    assert_int_equal(ask(&f.member, hello), 0);
    assert_int_equal(ask(&f.client, request_set("a", bytes_of("v"), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    client_sim_send(&f.member, &stat);
    assert_int_equal(count_answers(&f.member), 0);
    commit(1, 1);
    assert_int_equal(count_answers(&f.member), 1);
    assert_false(f.member.reply.attr.leased);
    assert_int_equal(ask(&f.member, stat), 0);
    assert_true(f.member.reply.attr.leased);
}

static void what_a_broken_log_lacks_is_an_error_and_nobody_reads_it(void **state)
{
    (void)state;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    struct kv_request get = request_get("a");
    send_set(&f.client, NULL);
    assert_int_equal(count_answers(&f.client), 0);
    disk_sim_fail(f.node.disk, DISK_SIM_WRITE, 1, -EIO, false);
    assert_int_equal(ask(&f.member, request_set("a", bytes_of("new"), NULL)), -EIO);
    client_sim_send(&f.member, &get);
    commit(1, 1);
    assert_int_equal(count_answers(&f.client), 1); /* what was written before is whole */
    assert_int_equal(count_answers(&f.member), 0);
    loop_sim_advance(SNAPSHOTS_PERIOD_MS);
    node_sim_settle(&f.node); /* a snapshot mends the log */
    assert_int_equal(count_answers(&f.member), 0);
    commit(2, 2);
    assert_int_equal(count_answers(&f.member), 1);
}

static void answers_that_wait_for_the_shard_are_bounded(void **state)
{
    (void)state;
    enum { MANY = 300, VALUE_BYTES = 20000 };
    static char value[VALUE_BYTES];
    struct kv_request get = request_get("a");
    assert_int_equal(ask(&f.client, request_set("a", bytes_make(value, VALUE_BYTES), NULL)), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    client_sim_send_times(&f.client, &get, MANY);
    assert_int_equal(count_answers(&f.client), 0);
    assert_in_range(f.node.engine.store.op_counts[KV_OP_GET], 50, 60);
    commit(1, 1);
    assert_int_equal(count_answers(&f.client), MANY);
}

/* --- the lease ---------------------------------------------------------------------------------------------------- */

static unsigned asked;
static bool lease;

static bool holds(void *user)
{
    assert_ptr_equal(user, &f);
    asked++;
    return lease;
}

static void without_the_lease_nobody_is_told_of_the_store(void **state)
{
    (void)state;
    struct kv_request get = request_get("a");
    aof_writer_set_replicated(&f.node.engine.writer, true);
    server_use_lease(f.node.server, holds, &f);
    lease = true;
    asked = 0;
    send_set(&f.client, NULL);
    commit(1, 1);
    assert_int_equal(count_answers(&f.client), 1);
    client_sim_send_times(&f.client, &get, 100);
    assert_int_equal(count_answers(&f.client), 100);
    assert_in_range(asked, 2, 30); /* once for each time slice, and by the session timer; not for each request */
    lease = false;
    client_sim_send_times(&f.client, &get, 100);
    send_set(&f.client, NULL);
    assert_int_equal(count_answers(&f.client), 0);
    assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_INFO}), 0);
    assert_int_equal(f.node.engine.store.state.index, 1);
    assert_int_equal(f.node.engine.store.op_counts[KV_OP_GET], 100);
    lease = true;
    server_lease_restored(f.node.server);
    f.client.op = KV_OP_GET;
    assert_int_equal(count_answers(&f.client), 100);
    f.client.op = KV_OP_SET;
    commit(2, 2);
    assert_int_equal(count_answers(&f.client), 1);
}

static void queued_requests_are_replayed_in_slices_and_in_order(void **state)
{
    (void)state;
    const struct kv_request get = request_get("a"), ttl = {.op = KV_OP_TTL, .inode = get.inode};
    const uint64_t *counts = f.node.engine.store.op_counts;
    aof_writer_set_replicated(&f.node.engine.writer, true);
    server_use_lease(f.node.server, holds, &f);
    lease = false;
    client_sim_send_times(&f.client, &get, 100);
    for (int turns = 0; turns < 100; turns++) /* each one queues at least one request */
        node_sim_turn(&f.node);
    assert_int_equal(counts[KV_OP_GET], 0);
    lease = true;
    server_lease_restored(f.node.server);
    client_sim_send(&f.client, &ttl);
    client_sim_send(&f.member, &(struct kv_request){.op = KV_OP_PING});
    for (int turns = 0; !counts[KV_OP_TTL]; turns++) {
        uint64_t before = counts[KV_OP_GET];
        node_sim_turn(&f.node);
        assert_true(turns < 200 && counts[KV_OP_GET] - before < 20);
        assert_true(counts[KV_OP_PING] || counts[KV_OP_GET] < 50);
    }
    assert_int_equal(counts[KV_OP_GET], 100);
}

/* The answer to a ping tells a mount that what it has cached is good for another term. */
static void without_the_lease_no_cache_is_good_for_longer(void **state)
{
    (void)state;
    struct kv_request ping = {.op = KV_OP_PING};
    assert_int_equal(ask(&f.member, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_LEASE}), 0);
    aof_writer_set_replicated(&f.node.engine.writer, true);
    server_use_lease(f.node.server, holds, &f);
    lease = false;
    client_sim_send(&f.member, &ping);
    assert_int_equal(count_answers(&f.member), 0);
    assert_int_equal(ask(&f.client, ping), 0);
    lease = true;
    server_lease_restored(f.node.server);
    assert_int_equal(count_answers(&f.member), 1);
}

/* --- a replica ---------------------------------------------------------------------------------------------------- */

/* What hello's answer says; "": nothing. */
static const char *told(const struct client_sim *client, const char *name)
{
    static char text[64];
    text[0] = '\0';
    for (size_t i = 0; i < client->reply.count; i++)
        if (strcmp(client->reply.fields[i].name, name) == 0)
            snprintf(text, sizeof text, "%.*s", (int)client->reply.fields[i].text.len,
                     client->reply.fields[i].text.data);
    return text;
}

static void begin_to_follow(const char *primary)
{
    struct engine *engine = &f.node.engine;
    assert_int_equal(ask(&f.client, request_set("a", bytes_of("v"), NULL)), 0);
    engine->store.members = "a:7400 b:7400";
    engine_demote(engine, primary);
    assert_int_equal(engine_apply(engine, 1), 0);
}

static void expect_moved(struct kv_request request, const char *primary)
{
    assert_int_equal(ask(&f.client, request), KV_MOVED);
    assert_true(bytes_equal(f.client.reply.primary, bytes_of(primary)));
    assert_non_null(strstr(f.client.reply.text, primary));
}

static void a_replica_names_the_primary_to_clients(void **state)
{
    (void)state;
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    begin_to_follow("b:7400");
    expect_moved(request_get("a"), "b:7400");
    expect_moved(request_set("a", bytes_of("v"), NULL), "b:7400");
    expect_moved(hello, "b:7400");
    engine_demote(&f.node.engine, "");
    expect_moved(hello, "");
    assert_int_equal(ask(&f.client, (struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(ask(&f.client, (struct kv_request){.op = KV_OP_INFO}), 0);
    assert_int_equal(ask_member(&f.client), 0);
    client_sim_close(&f.client);
    require_password(); /* a stranger is told nothing */
    client_sim_open(&f.client, &f.node);
    assert_int_equal(ask(&f.client, request_get("a")), KV_NOAUTH);
    assert_int_equal(ask(&f.client, hello), KV_NOAUTH);
}

static void who_says_so_reads_from_a_replica_and_changes_nothing(void **state)
{
    (void)state;
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_REPLICA | KV_OPT_SESSION | KV_OPT_LEASE};
    begin_to_follow("b:7400");
    assert_int_equal(ask(&f.client, hello), 0);
    assert_string_equal(told(&f.client, "role"), "replica");
    assert_string_equal(told(&f.client, "members"), "a:7400 b:7400");
    assert_null(f.node.engine.store.state.sessions.connected.tqh_first);
    assert_int_equal(ask(&f.client, request_get("a")), 0);
    assert_true(bytes_equal(kv_reply_bytes(&f.client.reply), bytes_of("v")));
    assert_int_equal(ask(&f.client, request_get("b")), -ENOENT);
    assert_int_equal(ask(&f.client, (struct kv_request){.op = KV_OP_SYNC}), 0);
    assert_int_equal(ask(&f.client, request_set("a", bytes_of("new"), NULL)), KV_READONLY);
    assert_non_null(strstr(f.client.reply.text, "b:7400"));
    assert_int_equal(error_to_errno(f.client.reply.error), EROFS);
    struct kv_ref a = kv_ref_key(bytes_of("a"));
    assert_int_equal(ask(&f.client, (struct kv_request){.op = KV_OP_LOCK, .inode = a}), KV_READONLY);
    assert_int_equal(ask(&f.client, (struct kv_request){.op = KV_OP_DEL, .inodes = &a, .inode_count = 1}), KV_READONLY);
}

static void a_replica_that_leads_serves_everybody(void **state)
{
    (void)state;
    uint64_t index;
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    assert_int_equal(ask(&f.client, hello), 0);
    assert_string_equal(told(&f.client, "role"), ""); /* it is in no shard yet */
    begin_to_follow("b:7400");
    server_close_clients(f.node.server);
    client_sim_close(&f.client);
    client_sim_open(&f.client, &f.node);
    expect_moved(hello, "b:7400");
    assert_int_equal(engine_promote(&f.node.engine, 7, false, &index), 0);
    assert_int_equal(ask(&f.client, hello), 0);
    assert_string_equal(told(&f.client, "role"), "primary");
    assert_int_equal(ask(&f.client, request_set("a", bytes_of("new"), NULL)), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)
        TEST(operations_about_the_shard_are_the_services),
        TEST(the_service_hears_nobody_without_the_password),
        TEST(a_connection_between_nodes_waits_for_no_other),
        TEST(who_asks_the_store_for_something_is_a_client_again),
        TEST(what_was_answered_before_is_written_when_a_connection_is_set_apart),
        TEST(a_step_down_closes_clients_at_once_and_answers_nothing),
        TEST(a_client_whose_message_makes_the_node_step_down_is_closed_too),
        TEST(a_pipeline_is_answered_as_far_as_it_is_committed),
        TEST(every_read_waits_for_what_it_tells_of),
        TEST(a_synced_answer_waits_for_every_disk),
        TEST(without_replicas_the_level_replicated_is_as_written),
        TEST(a_shard_that_commits_nothing_still_tells_how_it_is),
        TEST(a_watcher_hears_of_a_change_when_it_is_committed),
        TEST(a_repeated_answer_waits_as_the_first_did),
        TEST(an_answer_that_has_waited_to_read_is_not_leased),
        TEST(what_a_broken_log_lacks_is_an_error_and_nobody_reads_it),
        TEST(answers_that_wait_for_the_shard_are_bounded),
        TEST(without_the_lease_nobody_is_told_of_the_store),
        TEST(queued_requests_are_replayed_in_slices_and_in_order),
        TEST(without_the_lease_no_cache_is_good_for_longer),
        TEST(a_replica_names_the_primary_to_clients),
        TEST(who_says_so_reads_from_a_replica_and_changes_nothing),
        TEST(a_replica_that_leads_serves_everybody),
    };
    return cmocka_run_group_tests_name("answers", tests, node_sim_be_quiet, NULL);
}
