/* Tests that a client finds the primary of a shard, follows a failover, and neither loses a request nor has one
 * executed twice. The nodes are mock servers on the test's loop.
 */
#include "tests/support/client_fixture.h"

#include <dlfcn.h>
#include <netdb.h>
#include <stdatomic.h>
#include <sys/socket.h>
#include <unistd.h>

enum { NODES = 3, WRITES = 50 };

static struct shard {
    struct fixture f; /* must be first; its server is node 0 */
    struct mock_server others[NODES - 1];
    char members[128];
    uint32_t done[WRITES]; /* request ids of the executed writes, shared by all nodes */
    unsigned done_count, replayed;
    int dead_port; /* a port without a listener */
} * shard;

static struct mock_server *node(int index) { return index ? &shard->others[index - 1] : &shard->f.server; }

static char *port_text(int port)
{
    static char texts[8][32];
    static unsigned next;
    char *text = texts[next++ % 8];
    snprintf(text, sizeof texts[0], "127.0.0.1:%d", port);
    return text;
}

static char *name_of(int index) { return port_text(node(index)->port); }

/* Makes the other nodes redirect to `primary`. All nodes list the shard's members. */
static void set_primary(int primary)
{
    for (int i = 0; i < NODES; i++) {
        node(i)->moved = i == primary ? NULL : name_of(primary);
        node(i)->members = shard->members;
    }
}

static int setup_shard(void **state)
{
    shard = calloc(1, sizeof *shard);
    current_fixture = &shard->f;
    uv_loop_init(&shard->f.loop);
    for (int i = 0; i < NODES; i++) {
        mock_server_start(node(i), &shard->f.loop);
        node(i)->shard = 7;
        node(i)->node = (uint64_t)i + 1;
    }
    snprintf(shard->members, sizeof shard->members, "%s %s %s", name_of(0), name_of(1), name_of(2));
    shard->dead_port = reserve_port();
    set_primary(0);
    *state = shard;
    return 0;
}

static int teardown_shard(void **state)
{
    for (int i = 1; i < NODES; i++)
        mock_server_stop(node(i));
    run_until(&shard->f, node(1)->conn_count + node(2)->conn_count == 0);
    for (int i = 1; i < NODES; i++)
        mock_server_end(node(i));
    return teardown(state);
}

static void start_client(const char *nodes, const struct client_options *base)
{
    struct address address;
    char text[256];
    struct errmsg errmsg;
    struct client_options options = *base;
    snprintf(text, sizeof text, "%s%s", strstr(nodes, "://") ? "" : "kv://", nodes);
    assert_int_equal(address_parse(text, &address, &errmsg), 0);
    options.name = "test";
    options.on_state = on_state;
    options.user = &shard->f;
    assert_int_equal(client_new(&shard->f.loop, &address, &options, &shard->f.client), 0);
}

static void start_client_at(const char *a, const char *b, const char *c)
{
    char nodes[128];
    snprintf(nodes, sizeof nodes, "%s%s%s%s%s", a, b ? "," : "", b ? b : "", c ? "," : "", c ? c : "");
    start_client(nodes, &(struct client_options){.resumable = true});
}

static bool is_up(void) { return backend_connected(client_backend(shard->f.client)); }

/* Waits until the client is connected, and returns the elapsed time. */
static unsigned connect_ms(void)
{
    uint64_t begin_ns = uv_hrtime();
    run_until(&shard->f, is_up());
    return (unsigned)((uv_hrtime() - begin_ns) / 1000000);
}

/* Sends a request, and returns the index of the node that receives it. */
static int serving_node(void)
{
    struct call call;
    size_t before[NODES];
    int found = -1;
    for (int i = 0; i < NODES; i++)
        before[i] = node(i)->count;
    call_start(&shard->f, &call, KV_OP_GET, 1);
    run_until(&shard->f, node(0)->count + node(1)->count + node(2)->count > before[0] + before[1] + before[2]);
    for (int i = 0; i < NODES; i++)
        if (node(i)->count > before[i]) {
            mock_reply(&node(i)->requests[before[i]]);
            found = i;
        }
    run_until(&shard->f, call.completions);
    assert_int_equal(call.error, 0);
    return found;
}

/* --- finding the primary ------------------------------------------------------------------------------------- */

static void refused_connection_does_not_delay_the_client(void **state)
{
    (void)state;
    start_client_at(port_text(shard->dead_port), name_of(0), NULL);
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(serving_node(), 0);
}

/* Simulates a stopped process: the kernel accepts the connection, but no reply comes. */
static void unresponsive_node_does_not_delay_the_client(void **state)
{
    (void)state;
    struct sockaddr_in name = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof name;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&name, len), 0);
    assert_int_equal(listen(fd, 1), 0);
    getsockname(fd, (struct sockaddr *)&name, &len);
    start_client_at(port_text(ntohs(name.sin_port)), name_of(0), NULL);
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(serving_node(), 0);
    close(fd);
}

static void replica_redirects_to_the_primary(void **state)
{
    (void)state;
    char expected[96];
    set_primary(2);
    start_client_at(name_of(0), NULL, NULL);
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(serving_node(), 2);
    snprintf(expected, sizeof expected, "connected to kv://%s, at 127.0.0.1 port %d", name_of(0), node(2)->port);
    assert_string_equal(shard->f.state, expected);
}

static void invalid_redirect_is_harmless(void **state)
{
    (void)state;
    set_primary(2);
    node(0)->moved = port_text(shard->dead_port);
    node(1)->moved = "what is no address";
    start_client_at(name_of(0), name_of(1), name_of(2));
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(serving_node(), 2);
}

/* Two nodes may redirect to each other during a failover. */
static void redirect_loop_is_retried_until_a_primary_exists(void **state)
{
    (void)state;
    node(0)->moved = name_of(1);
    node(1)->moved = name_of(0);
    start_client_at(name_of(0), NULL, NULL);
    uint64_t end_ns = uv_hrtime() + 300 * 1000000;
    run_until(&shard->f, uv_hrtime() >= end_ns); /* without sleeping */
    assert_false(is_up());
    assert_in_range(node(0)->accepted, 10, 60);
    assert_in_range(node(1)->accepted, 10, 60);
    assert_non_null(strstr(shard->f.state, "not the primary, which is 127.0.0.1:"));
    set_primary(1);
    assert_in_range(connect_ms(), 0, 60);
    assert_int_equal(serving_node(), 1);
}

/* Fast retries end after the first second. */
static void retries_back_off_while_there_is_no_primary(void **state)
{
    (void)state;
    for (int i = 0; i < NODES; i++)
        node(i)->moved = "";
    start_client_at(name_of(0), NULL, NULL);
    run_for(&shard->f, 1600);
    unsigned early = node(0)->accepted;
    run_for(&shard->f, 1000);
    assert_in_range(node(0)->accepted - early, 1, 8);
}

/* A name such as "localhost" may resolve to both ::1 and 127.0.0.1, but the session must be resumed only once. */
static void two_addresses_of_one_node_create_one_session(void **state)
{
    (void)state;
    char port[16], both[64];
    snprintf(port, sizeof port, "%d", node(0)->port);
    snprintf(both, sizeof both, "127.0.0.1:%s,127.1:%s", port, port);
    start_client(both, &(struct client_options){.resumable = true});
    run_until(&shard->f, is_up());
    run_for(&shard->f, 50);
    assert_int_equal(node(0)->sessions, 1);
    assert_int_equal(node(0)->conn_count, 1);
}

/* --- host names --- */

/* The host name "moving" resolves to `moving_count` of these addresses, starting at index `moving_first`. */
static const char *const moving_hosts[NODES] = {"127.0.53.1", "127.0.53.2", "127.0.53.3"};
static atomic_int moving_first, moving_count;

/* Overrides the C library's function. */
int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints, struct addrinfo **ret_found)
{
    static int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **);
    struct addrinfo *found, **end = ret_found;
    if (!real)
        *(void **)&real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (strcmp(host, "moving") != 0)
        return real(host, service, hints, ret_found);
    if (hints->ai_flags & AI_NUMERICHOST)
        return EAI_NONAME;
    for (int i = 0; i < moving_count; i++, end = &found->ai_next) {
        assert_int_equal(real(moving_hosts[moving_first + i], service, hints, end), 0);
        found = *end;
    }
    return 0;
}

/* Moves a node to one of `moving_hosts`. All nodes then use the same port. */
static void move_node(int index, int host)
{
    mock_server_stop_listening(node(index));
    node(index)->host = moving_hosts[host];
    node(index)->port = node(0)->port;
    mock_server_listen(node(index));
}

static void start_client_at_moving_name(void)
{
    char text[32];
    snprintf(text, sizeof text, "moving:%d", node(0)->port);
    start_client(text, &(struct client_options){.resumable = true});
}

static void host_name_is_resolved_again_for_each_attempt(void **state)
{
    (void)state;
    move_node(0, 1);
    moving_first = 0;
    moving_count = 1;
    start_client_at_moving_name();
    run_until(&shard->f, shard->f.downs);
    assert_non_null(strstr(shard->f.state, "cannot reach kv://moving:"));
    assert_non_null(strstr(shard->f.state, ": connection refused"));
    moving_first = 1;
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 0);
}

/* A service name in a container cluster resolves like this. */
static void one_host_name_can_resolve_to_all_nodes(void **state)
{
    (void)state;
    set_primary(2);
    node(0)->moved = node(1)->moved = "";
    for (int i = 0; i < NODES; i++)
        move_node(i, i);
    moving_first = 0;
    moving_count = NODES;
    start_client_at_moving_name();
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(serving_node(), 2);
}

/* --- failover --- */

/* The address lists only one node, which fails permanently. */
static void members_listed_by_the_primary_are_tried(void **state)
{
    (void)state;
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 0);
    set_primary(1);
    mock_server_stop(node(0));
    run_until(&shard->f, !is_up());
    assert_in_range(connect_ms(), 0, 100);
    assert_int_equal(serving_node(), 1);
}

static void removed_member_is_forgotten_but_configured_node_is_not(void **state)
{
    (void)state;
    start_client_at(name_of(0), name_of(1), NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 0);
    snprintf(shard->members, sizeof shard->members, "%s", name_of(0));
    mock_server_disconnect_all(node(0));
    run_until(&shard->f, !is_up());
    run_until(&shard->f, is_up());
    unsigned given = node(1)->accepted, left = node(2)->accepted;
    assert_int_equal(serving_node(), 0);
    mock_server_stop(node(0));
    run_until(&shard->f, !is_up());
    run_for(&shard->f, 100);
    assert_int_equal(node(2)->accepted, left);
    assert_true(node(1)->accepted > given);
}

/* The store had no replica when the client connected. */
static void member_added_later_is_found_after_the_primary_fails(void **state)
{
    (void)state;
    node(0)->members = NULL;
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 0);
    set_primary(0);
    run_for(&shard->f, CLIENT_MEMBERS_MS + 50);
    assert_int_equal(node(0)->hellos, 1); /* an idle client does not refresh the member list */
    assert_int_equal(serving_node(), 0);
    run_until(&shard->f, node(0)->hellos == 2);
    run_for(&shard->f, 50);
    assert_int_equal(node(1)->accepted, 0);
    set_primary(1);
    mock_server_stop(node(0));
    run_until(&shard->f, !is_up());
    assert_in_range(connect_ms(), 0, 100);
    assert_int_equal(serving_node(), 1);
}

/* Executes a write unless a node has already executed it. Real members detect this from their replicated log. */
static void on_write(struct mock_server *server, struct mock_request *request)
{
    (void)server;
    if (request->op != KV_OP_APPEND)
        return;
    for (unsigned i = 0; i < shard->done_count; i++)
        if (shard->done[i] == request->id) {
            shard->replayed++;
            return;
        }
    shard->done[shard->done_count++] = request->id;
}

static void start_writes(struct call *calls)
{
    for (int i = 0; i < NODES; i++)
        node(i)->on_request = on_write;
    for (unsigned i = 0; i < WRITES; i++)
        call_start(&shard->f, &calls[i], KV_OP_APPEND, 100 + i);
}

static void expect_all_done_once(struct call *calls, int primary)
{
    run_until(&shard->f, node(primary)->count >= WRITES);
    for (size_t i = 0; i < node(primary)->count; i++)
        mock_reply(&node(primary)->requests[i]);
    run_until(&shard->f, shard->f.completions >= WRITES);
    for (unsigned i = 0; i < WRITES; i++) {
        assert_int_equal(calls[i].error, 0);
        assert_int_equal(calls[i].completions, 1);
        assert_int_equal(calls[i].number, 100 + i);
    }
    assert_int_equal(shard->done_count, WRITES);
}

/* The old primary executes the writes, but steps down before it replies. */
static void writes_in_flight_are_resent_to_the_new_primary(void **state)
{
    (void)state;
    struct call calls[WRITES];
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    start_writes(calls);
    run_until(&shard->f, node(0)->count == WRITES);
    node(0)->moved = ""; /* briefly no primary */
    mock_server_disconnect_all(node(0));
    run_for(&shard->f, 50);
    assert_int_equal(shard->f.completions, 0);
    set_primary(2);
    expect_all_done_once(calls, 2);
    assert_int_equal(shard->replayed, WRITES);
    assert_int_equal(shard->f.downs, 1);
}

/* The old primary does not execute the writes, and redirects each to the new primary. */
static void writes_rejected_with_moved_are_resent_to_the_new_primary(void **state)
{
    (void)state;
    struct call calls[WRITES];
    struct kv_reply moved = {.error = KV_MOVED, .primary = bytes_of(name_of(1))};
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    start_writes(calls);
    run_until(&shard->f, node(0)->count == WRITES);
    shard->done_count = 0;
    set_primary(1);
    for (int i = 0; i < WRITES; i++)
        mock_send(&node(0)->requests[i], &moved);
    expect_all_done_once(calls, 1);
    assert_int_equal(shard->replayed, 0);
}

/* The old primary completes a switchover but disconnects before it replies. Resending the command would cause a second
 * switchover. */
static void admin_command_is_not_resent(void **state)
{
    (void)state;
    struct call call;
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    call_start(&shard->f, &call, KV_OP_FAILOVER, 0);
    run_until(&shard->f, node(0)->count == 1);
    set_primary(1);
    mock_server_disconnect_all(node(0));
    run_until(&shard->f, call.completions);
    assert_int_equal(call.error, KV_UNCERTAIN);
    run_until(&shard->f, is_up());
    assert_int_equal(node(1)->count, 0);
}

/* A command-line client needs no resumable session on a standalone node, which would have to persist the session. */
static void resumable_session_can_be_limited_to_shards(void **state)
{
    (void)state;
    start_client(name_of(0), &(struct client_options){.resumable_in_shard = true});
    run_until(&shard->f, is_up());
    assert_int_equal(node(0)->sessions, 1);
    client_free(shard->f.client, on_client_closed, &shard->f);
    run_until(&shard->f, shard->f.client_closed);
    shard->f.client_closed = false;
    node(1)->members = node(1)->moved = NULL;
    start_client(name_of(1), &(struct client_options){.resumable_in_shard = true});
    run_until(&shard->f, is_up());
    assert_int_equal(node(1)->hellos, 1);
    assert_int_equal(node(1)->sessions, 0);
}

/* --- nodes of a different store --- */

static void lose_disk(int index)
{
    node(index)->members = node(index)->moved = NULL;
    node(index)->node += NODES;
}

/* Starts a client that has been served by node 0. The other nodes report no primary. */
static void start_connected_client(void)
{
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 0);
    node(1)->moved = node(2)->moved = "";
}

/* Expects the client to reject node 0 repeatedly, and to connect to node 1 once that node is the primary. */
static void expect_first_rejected(void)
{
    unsigned before = node(0)->hellos;
    run_until(&shard->f, node(0)->hellos > before + 3 || is_up());
    assert_false(is_up());
    node(1)->moved = NULL;
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 1);
}

static void break_connection(void)
{
    mock_server_disconnect_all(node(0));
    run_until(&shard->f, !is_up());
}

static void shard_client_rejects_a_member_that_lost_its_disk(void **state)
{
    (void)state;
    start_connected_client();
    lose_disk(0);
    node(1)->hello_closes = node(2)->hello_closes = 8; /* at first, no other node reports the shard */
    break_connection();
    expect_first_rejected();
}

static void shard_client_rejects_another_shard(void **state)
{
    (void)state;
    start_connected_client();
    node(0)->node += NODES;
    node(0)->shard++;
    break_connection();
    expect_first_rejected();
}

static void new_client_rejects_a_standalone_node_if_another_node_is_a_replica(void **state)
{
    (void)state;
    lose_disk(0);
    start_client_at(name_of(0), name_of(1), NULL);
    expect_first_rejected();
}

static void new_client_accepts_a_standalone_node_after_a_delay(void **state)
{
    (void)state;
    lose_disk(0);
    node(1)->ignores_hello = true;
    start_client_at(name_of(0), name_of(1), NULL);
    assert_in_range(connect_ms(), 200, CLIENT_CONNECT_MS / 2);
    assert_int_equal(serving_node(), 0);
}

static void primary_that_leaves_its_shard_keeps_its_clients(void **state)
{
    (void)state;
    start_connected_client();
    lose_disk(1); /* the client must not select this node instead */
    mock_server_stop(node(2));
    node(0)->members = NULL;
    break_connection();
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 0);
}

/* --- unresponsive primary --- */

/* After a power failure, or while the process is stopped, the connection stays open. */
static void client_switches_from_an_unresponsive_primary_to_the_new_primary(void **state)
{
    (void)state;
    struct call call;
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    call_start(&shard->f, &call, KV_OP_APPEND, 5);
    run_until(&shard->f, node(0)->count == 1);
    set_primary(1);
    run_until(&shard->f, node(1)->count == 1);
    assert_int_equal(node(1)->requests[0].id, node(0)->requests[0].id);
    mock_reply(&node(1)->requests[0]);
    run_until(&shard->f, call.completions);
    assert_int_equal(call.error, 0);
}

/* The pending request, such as a watch, was sent when the store had no replica. */
static void waiting_client_discovers_the_shard_and_leaves_an_unresponsive_primary(void **state)
{
    (void)state;
    struct call call;
    node(0)->members = NULL;
    start_client_at(name_of(0), NULL, NULL);
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_until(&shard->f, node(0)->count == 1);
    set_primary(0);
    run_until(&shard->f, node(0)->hellos == 2);
    set_primary(1);
    run_until(&shard->f, node(1)->count == 1);
    mock_reply(&node(1)->requests[0]);
    run_until(&shard->f, call.completions);
    assert_int_equal(call.error, 0);
}

static void on_ping(struct mock_server *server, struct mock_request *request)
{
    (void)server;
    if (request->op == KV_OP_PING)
        mock_reply(request);
}

/* The request may be waiting for a lock that another client holds. */
static void slow_primary_that_replies_to_pings_is_not_suspect(void **state)
{
    (void)state;
    struct call call;
    node(0)->on_request = on_ping;
    start_client_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_for(&shard->f, 1200);
    assert_true(node(0)->count > 1);
    assert_int_equal(node(1)->accepted + node(2)->accepted, 0);
    mock_reply(&node(0)->requests[0]);
    run_until(&shard->f, call.completions);
    size_t received = node(0)->count;
    run_for(&shard->f, 600);
    assert_int_equal(node(0)->count, received); /* no pings without a pending request */
}

/* --- connections to replicas --- */

static void reader_prefers_a_replica_and_cannot_write(void **state)
{
    (void)state;
    struct call call;
    start_client(name_of(0), &(struct client_options){.from_replica = true});
    const struct kv_reply *rejection = call_submit_value(&shard->f, &call, KV_OP_SET, 3, bytes_of(""));
    assert_non_null(rejection);
    assert_int_equal(rejection->error, KV_READONLY);
    run_until(&shard->f, is_up());
    assert_int_not_equal(serving_node(), 0);
}

static void reader_uses_the_primary_if_there_is_no_replica(void **state)
{
    (void)state;
    mock_server_stop_listening(node(1));
    mock_server_stop_listening(node(2));
    start_client(name_of(0), &(struct client_options){.from_replica = true});
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(serving_node(), 0);
}

static void this_node_option_connects_to_a_replica_without_redirect(void **state)
{
    (void)state;
    start_client(name_of(1), &(struct client_options){.this_node = true});
    run_until(&shard->f, is_up());
    assert_int_equal(serving_node(), 1);
    assert_int_equal(node(0)->accepted, 0);
}

/* --- error messages --- */

static void error_lists_each_address_and_its_failure(void **state)
{
    (void)state;
    struct call call;
    char nodes[128], expected[ERROR_TEXT_BYTES];
    int dead = reserve_port();
    node(1)->hello_error = -EIO;
    snprintf(nodes, sizeof nodes, "%s,%s,%s", port_text(shard->dead_port), name_of(1), port_text(dead));
    start_client(nodes, &(struct client_options){.fail_fast = true});
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_until(&shard->f, call.completions);
    snprintf(expected, sizeof expected, "kv://%s: %s, %s: connection refused; %s: no entry", nodes,
             port_text(shard->dead_port), port_text(dead), name_of(1));
    assert_string_equal(call.text, expected);
}

/* Even with fail_fast, a client waits for a failover to complete. */
static void client_waits_for_a_shard_without_a_primary(void **state)
{
    (void)state;
    struct call call;
    for (int i = 0; i < NODES; i++)
        node(i)->moved = "";
    start_client(name_of(0), &(struct client_options){.fail_fast = true, .timeout_ms = 300});
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_until(&shard->f, call.completions);
    assert_int_equal(call.error, -ETIMEDOUT);
    assert_non_null(strstr(call.text, "last: not the primary, and it knows of none"));
    call_start(&shard->f, &call, KV_OP_GET, 5);
    set_primary(0);
    run_until(&shard->f, node(0)->count == 1);
    mock_reply(&node(0)->requests[0]);
    run_until(&shard->f, call.completions == 1);
    assert_int_equal(call.error, 0);
}

#define TEST_SHARD(test) cmocka_unit_test_setup_teardown(test, setup_shard, teardown_shard)

/* Starts a client with two sentinels: one is down, and the last node acts as the other. */
static void start_client_at_sentinels(void)
{
    char text[128];
    snprintf(shard->members, sizeof shard->members, "%s %s", name_of(0), name_of(1));
    snprintf(text, sizeof text, "kv+sentinel://%s,%s/cache", port_text(shard->dead_port), name_of(2));
    start_client(text, &(struct client_options){.resumable = true});
}

/* The attempt to connect to the first primary lasts CLIENT_CONNECT_MS, so the round of attempts does not end before the
 * new primary is found. */
static void unresponsive_primary_does_not_delay_the_next_sentinel_redirect(void **state)
{
    (void)state;
    node(0)->ignores_hello = true;
    start_client_at_sentinels();
    run_until(&shard->f, node(0)->hellos == 1);
    set_primary(1);
    assert_in_range(connect_ms(), 0, CLIENT_CONNECT_MS / 3);
    assert_int_equal(node(2)->sessions, 0);
}

static void primary_that_hangs_before_the_session_starts_is_abandoned(void **state)
{
    (void)state;
    start_client_at_sentinels();
    while (!node(0)->hellos)
        uv_run(&shard->f.loop, UV_RUN_ONCE);
    node(0)->ignores_hello = true;
    run_until(&shard->f, node(0)->sessions == 1);
    set_primary(1);
    assert_in_range(connect_ms(), 0, CLIENT_CONNECT_MS / 3);
    assert_int_equal(node(1)->sessions, 1);
}

/* Returns whether the client promptly switches from a primary of epoch 5, which is slow to start the session, to a
 * primary of `epoch`. */
static bool switches_to_epoch(uint64_t epoch)
{
    node(0)->epoch = 5;
    node(1)->epoch = epoch;
    start_client_at_sentinels();
    while (!node(0)->hellos)
        uv_run(&shard->f.loop, UV_RUN_ONCE);
    node(0)->ignores_hello = true;
    run_until(&shard->f, node(0)->sessions == 1);
    set_primary(1);
    return connect_ms() < CLIENT_CONNECT_MS / 2;
}

static void slow_primary_is_abandoned_for_a_higher_epoch(void **state)
{
    (void)state;
    assert_true(switches_to_epoch(6));
}

static void slow_primary_is_not_abandoned_for_a_lower_epoch(void **state)
{
    (void)state;
    assert_false(switches_to_epoch(4));
}

static void name_unknown_to_one_sentinel_is_not_a_final_error(void **state)
{
    (void)state;
    struct errmsg errmsg;
    node(2)->hello_error = -ENOENT;
    start_client_at_sentinels();
    assert_int_equal(client_await(shard->f.client, 5000, &errmsg), -ECONNREFUSED);
    assert_non_null(strstr(errmsg.text, "no shard is monitored under the name 'cache'"));
}

int main(void)
{
    loop_sim_use_idle_clock(1);
    const struct CMUnitTest tests[] = {
        TEST_SHARD(refused_connection_does_not_delay_the_client),
        TEST_SHARD(unresponsive_node_does_not_delay_the_client),
        TEST_SHARD(replica_redirects_to_the_primary),
        TEST_SHARD(invalid_redirect_is_harmless),
        TEST_SHARD(redirect_loop_is_retried_until_a_primary_exists),
        TEST_SHARD(retries_back_off_while_there_is_no_primary),
        TEST_SHARD(two_addresses_of_one_node_create_one_session),
        TEST_SHARD(host_name_is_resolved_again_for_each_attempt),
        TEST_SHARD(one_host_name_can_resolve_to_all_nodes),
        TEST_SHARD(members_listed_by_the_primary_are_tried),
        TEST_SHARD(removed_member_is_forgotten_but_configured_node_is_not),
        TEST_SHARD(member_added_later_is_found_after_the_primary_fails),
        TEST_SHARD(writes_in_flight_are_resent_to_the_new_primary),
        TEST_SHARD(writes_rejected_with_moved_are_resent_to_the_new_primary),
        TEST_SHARD(admin_command_is_not_resent),
        TEST_SHARD(resumable_session_can_be_limited_to_shards),
        TEST_SHARD(shard_client_rejects_a_member_that_lost_its_disk),
        TEST_SHARD(shard_client_rejects_another_shard),
        TEST_SHARD(new_client_rejects_a_standalone_node_if_another_node_is_a_replica),
        TEST_SHARD(new_client_accepts_a_standalone_node_after_a_delay),
        TEST_SHARD(primary_that_leaves_its_shard_keeps_its_clients),
        TEST_SHARD(client_switches_from_an_unresponsive_primary_to_the_new_primary),
        TEST_SHARD(waiting_client_discovers_the_shard_and_leaves_an_unresponsive_primary),
        TEST_SHARD(slow_primary_that_replies_to_pings_is_not_suspect),
        TEST_SHARD(reader_prefers_a_replica_and_cannot_write),
        TEST_SHARD(reader_uses_the_primary_if_there_is_no_replica),
        TEST_SHARD(this_node_option_connects_to_a_replica_without_redirect),
        TEST_SHARD(error_lists_each_address_and_its_failure),
        TEST_SHARD(client_waits_for_a_shard_without_a_primary),
        TEST_SHARD(unresponsive_primary_does_not_delay_the_next_sentinel_redirect),
        TEST_SHARD(primary_that_hangs_before_the_session_starts_is_abandoned),
        TEST_SHARD(slow_primary_is_abandoned_for_a_higher_epoch),
        TEST_SHARD(slow_primary_is_not_abandoned_for_a_lower_epoch),
        TEST_SHARD(name_unknown_to_one_sentinel_is_not_a_final_error),
    };
    return cmocka_run_group_tests_name("client_shard", tests, NULL, NULL);
}
