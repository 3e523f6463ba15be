/* Tests that a client finds the primary of a shard, follows when that changes, and neither loses a request nor has one
 * carried out twice. The nodes are peers in the test's own loop. */
#include "tests/support/client_fixture.h"

#include <dlfcn.h>
#include <netdb.h>
#include <stdatomic.h>
#include <sys/socket.h>
#include <unistd.h>

enum { NODES = 3, CHANGES = 50 };

static struct shard {
    struct fixture f; /* first; its own peer is the first node */
    struct peer others[NODES - 1];
    char members[128];
    uint32_t done[CHANGES]; /* ids of the changes that were carried out: every node has them */
    unsigned done_count, repeated;
    int dead; /* a port that nobody listens on */
} * shard;

static struct peer *node(int which) { return which ? &shard->others[which - 1] : &shard->f.peer; }

static char *port_text(int port)
{
    static char texts[8][32];
    static unsigned next;
    char *text = texts[next++ % 8];
    snprintf(text, sizeof texts[0], "127.0.0.1:%d", port);
    return text;
}

static char *name_of(int which) { return port_text(node(which)->port); }

static int unused_port(void)
{
    struct sockaddr_in name = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof name;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&name, len), 0);
    getsockname(fd, (struct sockaddr *)&name, &len);
    close(fd);
    return ntohs(name.sin_port);
}

/* The primary tells who belongs to the shard; the others name it. */
static void lead(int primary)
{
    for (int i = 0; i < NODES; i++) {
        node(i)->moved = i == primary ? NULL : name_of(primary);
        node(i)->members = shard->members;
    }
}

static int setup_shard(void **state)
{
    shard = calloc(1, sizeof *shard);
    fixture_now = &shard->f;
    uv_loop_init(&shard->f.loop);
    for (int i = 0; i < NODES; i++) {
        peer_start(node(i), &shard->f.loop);
        node(i)->shard = 7;
        node(i)->node = (uint64_t)i + 1;
    }
    snprintf(shard->members, sizeof shard->members, "%s %s %s", name_of(0), name_of(1), name_of(2));
    shard->dead = unused_port();
    lead(0);
    *state = shard;
    return 0;
}

static int teardown_shard(void **state)
{
    for (int i = 1; i < NODES; i++)
        peer_stop(node(i));
    run_until(&shard->f, node(1)->conn_count + node(2)->conn_count == 0);
    for (int i = 1; i < NODES; i++)
        peer_end(node(i));
    return teardown(state);
}

static void begin(const char *nodes, const struct client_options *given)
{
    struct address address;
    char text[256];
    struct errmsg errmsg;
    struct client_options options = *given;
    snprintf(text, sizeof text, "%s%s", strstr(nodes, "://") ? "" : "kv://", nodes);
    assert_int_equal(address_parse(text, &address, &errmsg), 0);
    options.name = "test";
    options.on_state = on_state;
    options.user = &shard->f;
    assert_int_equal(client_new(&shard->f.loop, &address, &options, &shard->f.client), 0);
}

static void begin_at(const char *a, const char *b, const char *c)
{
    char nodes[128];
    snprintf(nodes, sizeof nodes, "%s%s%s%s%s", a, b ? "," : "", b ? b : "", c ? "," : "", c ? c : "");
    begin(nodes, &(struct client_options){.resumable = true});
}

static bool is_up(void) { return backend_connected(client_backend(shard->f.client)); }

/* The time until the client is connected. */
static unsigned connect_ms(void)
{
    uint64_t begin_ns = uv_hrtime();
    run_until(&shard->f, is_up());
    return (unsigned)((uv_hrtime() - begin_ns) / 1000000);
}

/* Which node gets the next request? */
static int served_by(void)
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
            peer_answer(&node(i)->requests[before[i]]);
            found = i;
        }
    run_until(&shard->f, call.ended);
    assert_int_equal(call.error, 0);
    return found;
}

/* --- finding the primary ------------------------------------------------------------------------------------- */

static void a_node_that_refuses_costs_nothing(void **state)
{
    (void)state;
    begin_at(port_text(shard->dead), name_of(0), NULL);
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(served_by(), 0);
}

/* It listens, but its process is stopped: the kernel accepts, and nobody answers. */
static void a_node_that_never_answers_costs_nothing(void **state)
{
    (void)state;
    struct sockaddr_in name = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof name;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&name, len), 0);
    assert_int_equal(listen(fd, 1), 0);
    getsockname(fd, (struct sockaddr *)&name, &len);
    begin_at(port_text(ntohs(name.sin_port)), name_of(0), NULL);
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(served_by(), 0);
    close(fd);
}

static void a_node_that_is_not_the_primary_names_it(void **state)
{
    (void)state;
    char expected[96];
    lead(2);
    begin_at(name_of(0), NULL, NULL);
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(served_by(), 2);
    snprintf(expected, sizeof expected, "connected to kv://%s, at 127.0.0.1 port %d", name_of(0), node(2)->port);
    assert_string_equal(shard->f.state, expected);
}

static void a_wrong_hint_does_no_harm(void **state)
{
    (void)state;
    lead(2);
    node(0)->moved = port_text(shard->dead);
    node(1)->moved = "what is no address";
    begin_at(name_of(0), name_of(1), name_of(2));
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(served_by(), 2);
}

/* As while a primary is being changed. */
static void two_nodes_that_name_each_other_are_asked_until_one_leads(void **state)
{
    (void)state;
    node(0)->moved = name_of(1);
    node(1)->moved = name_of(0);
    begin_at(name_of(0), NULL, NULL);
    uint64_t end_ns = uv_hrtime() + 300 * 1000000;
    run_until(&shard->f, uv_hrtime() >= end_ns); /* as fast as the loop can */
    assert_false(is_up());
    assert_in_range(node(0)->accepted, 10, 60);
    assert_in_range(node(1)->accepted, 10, 60);
    assert_non_null(strstr(shard->f.state, "not the primary, which is 127.0.0.1:"));
    lead(1);
    assert_in_range(connect_ms(), 0, 60);
    assert_int_equal(served_by(), 1);
}

/* After the first second nobody expects a primary in the next moment. */
static void nodes_without_a_primary_are_asked_less_often_with_time(void **state)
{
    (void)state;
    for (int i = 0; i < NODES; i++)
        node(i)->moved = "";
    begin_at(name_of(0), NULL, NULL);
    run_for(&shard->f, 1600);
    unsigned early = node(0)->accepted;
    run_for(&shard->f, 1000);
    assert_in_range(node(0)->accepted - early, 1, 8);
}

/* "localhost" may be ::1 and 127.0.0.1, and a session is resumed once. */
static void two_addresses_of_one_node_make_one_session(void **state)
{
    (void)state;
    char port[16], both[64];
    snprintf(port, sizeof port, "%d", node(0)->port);
    snprintf(both, sizeof both, "127.0.0.1:%s,127.1:%s", port, port);
    begin(both, &(struct client_options){.resumable = true});
    run_until(&shard->f, is_up());
    run_for(&shard->f, 50);
    assert_int_equal(node(0)->sessions, 1);
    assert_int_equal(node(0)->conn_count, 1);
}

/* --- names --------------------------------------------------------------------------------------------------- */

/* The name "moving" has `moving_count` of these addresses, starting at index `moving_first`. */
static const char *const moving_hosts[NODES] = {"127.0.53.1", "127.0.53.2", "127.0.53.3"};
static atomic_int moving_first, moving_count;

/* Replaces the C library's. */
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

/* Moves a node to one of the name's addresses. All of them have the same port. */
static void move_node(int which, int host)
{
    peer_deafen(node(which));
    node(which)->host = moving_hosts[host];
    node(which)->port = node(0)->port;
    peer_listen(node(which));
}

static void begin_at_moving_name(void)
{
    char text[32];
    snprintf(text, sizeof text, "moving:%d", node(0)->port);
    begin(text, &(struct client_options){.resumable = true});
}

static void a_name_is_looked_up_anew_in_each_attempt(void **state)
{
    (void)state;
    move_node(0, 1);
    moving_first = 0;
    moving_count = 1;
    begin_at_moving_name();
    run_until(&shard->f, shard->f.downs);
    assert_non_null(strstr(shard->f.state, "cannot reach kv://moving:"));
    assert_non_null(strstr(shard->f.state, ": connection refused"));
    moving_first = 1;
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 0);
}

/* As the name of a service in a cluster of containers. */
static void one_name_may_stand_for_all_nodes(void **state)
{
    (void)state;
    lead(2);
    node(0)->moved = node(1)->moved = "";
    for (int i = 0; i < NODES; i++)
        move_node(i, i);
    moving_first = 0;
    moving_count = NODES;
    begin_at_moving_name();
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(served_by(), 2);
}

/* --- following ----------------------------------------------------------------------------------------------- */

/* The user has named one node, which is gone for good. */
static void members_that_the_primary_has_named_are_tried_too(void **state)
{
    (void)state;
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 0);
    lead(1);
    peer_stop(node(0));
    run_until(&shard->f, !is_up());
    assert_in_range(connect_ms(), 0, 100);
    assert_int_equal(served_by(), 1);
}

static void a_member_that_has_left_is_forgotten_and_a_given_node_is_not(void **state)
{
    (void)state;
    begin_at(name_of(0), name_of(1), NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 0);
    snprintf(shard->members, sizeof shard->members, "%s", name_of(0));
    peer_drop(node(0));
    run_until(&shard->f, !is_up());
    run_until(&shard->f, is_up());
    unsigned given = node(1)->accepted, left = node(2)->accepted;
    assert_int_equal(served_by(), 0);
    peer_stop(node(0));
    run_until(&shard->f, !is_up());
    run_for(&shard->f, 100);
    assert_int_equal(node(2)->accepted, left);
    assert_true(node(1)->accepted > given);
}

/* The store had no replica when the client connected. */
static void a_member_that_joins_later_is_found_when_the_primary_is_gone(void **state)
{
    (void)state;
    node(0)->members = NULL;
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 0);
    lead(0);
    run_for(&shard->f, CLIENT_MEMBERS_MS + 50);
    assert_int_equal(node(0)->hellos, 1); /* who asks for nothing need not know */
    assert_int_equal(served_by(), 0);
    run_until(&shard->f, node(0)->hellos == 2);
    run_for(&shard->f, 50);
    assert_int_equal(node(1)->accepted, 0);
    lead(1);
    peer_stop(node(0));
    run_until(&shard->f, !is_up());
    assert_in_range(connect_ms(), 0, 100);
    assert_int_equal(served_by(), 1);
}

/* Carries out a change unless any node has done so already, as the members of a shard know from their log. */
static void on_change(struct peer *peer, struct peer_request *request)
{
    (void)peer;
    if (request->op != KV_OP_APPEND)
        return;
    for (unsigned i = 0; i < shard->done_count; i++)
        if (shard->done[i] == request->id) {
            shard->repeated++;
            return;
        }
    shard->done[shard->done_count++] = request->id;
}

static void start_changes(struct call *calls)
{
    for (int i = 0; i < NODES; i++)
        node(i)->on_request = on_change;
    for (unsigned i = 0; i < CHANGES; i++)
        call_start(&shard->f, &calls[i], KV_OP_APPEND, 100 + i);
}

static void expect_all_done_once(struct call *calls, int primary)
{
    run_until(&shard->f, node(primary)->count >= CHANGES);
    for (size_t i = 0; i < node(primary)->count; i++)
        peer_answer(&node(primary)->requests[i]);
    run_until(&shard->f, shard->f.ended >= CHANGES);
    for (unsigned i = 0; i < CHANGES; i++) {
        assert_int_equal(calls[i].error, 0);
        assert_int_equal(calls[i].ended, 1);
        assert_int_equal(calls[i].number, 100 + i);
    }
    assert_int_equal(shard->done_count, CHANGES);
}

/* The old primary has carried out the changes, and steps down before it answers. */
static void changes_in_flight_go_to_the_new_primary(void **state)
{
    (void)state;
    struct call calls[CHANGES];
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    start_changes(calls);
    run_until(&shard->f, node(0)->count == CHANGES);
    node(0)->moved = ""; /* nobody leads for a moment */
    peer_drop(node(0));
    run_for(&shard->f, 50);
    assert_int_equal(shard->f.ended, 0);
    lead(2);
    expect_all_done_once(calls, 2);
    assert_int_equal(shard->repeated, CHANGES);
    assert_int_equal(shard->f.downs, 1);
}

/* The node has not carried them out, and answers each with the new primary's address. */
static void changes_that_are_answered_with_moved_go_to_the_new_primary(void **state)
{
    (void)state;
    struct call calls[CHANGES];
    struct kv_reply moved = {.error = KV_MOVED, .primary = bytes_of(name_of(1))};
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    start_changes(calls);
    run_until(&shard->f, node(0)->count == CHANGES);
    shard->done_count = 0;
    lead(1);
    for (int i = 0; i < CHANGES; i++)
        peer_send(&node(0)->requests[i], &moved);
    expect_all_done_once(calls, 1);
    assert_int_equal(shard->repeated, 0);
}

/* The old primary has handed over and is gone before it could say so. The new one must not hand over in its turn. */
static void an_order_to_a_node_is_not_given_twice(void **state)
{
    (void)state;
    struct call call;
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    call_start(&shard->f, &call, KV_OP_FAILOVER, 0);
    run_until(&shard->f, node(0)->count == 1);
    lead(1);
    peer_drop(node(0));
    run_until(&shard->f, call.ended);
    assert_int_equal(call.error, KV_UNCERTAIN);
    run_until(&shard->f, is_up());
    assert_int_equal(node(1)->count, 0);
}

/* A tool needs no session on a single node, which would have to write it down. */
static void a_session_may_be_asked_for_in_a_shard_only(void **state)
{
    (void)state;
    begin(name_of(0), &(struct client_options){.resumable_in_shard = true});
    run_until(&shard->f, is_up());
    assert_int_equal(node(0)->sessions, 1);
    client_free(shard->f.client, on_client_closed, &shard->f);
    run_until(&shard->f, shard->f.client_closed);
    shard->f.client_closed = false;
    node(1)->members = node(1)->moved = NULL;
    begin(name_of(1), &(struct client_options){.resumable_in_shard = true});
    run_until(&shard->f, is_up());
    assert_int_equal(node(1)->hellos, 1);
    assert_int_equal(node(1)->sessions, 0);
}

/* --- nodes with another store ------------------------------------------------------------------------------- */

static void lose_disk(int which)
{
    node(which)->members = node(which)->moved = NULL;
    node(which)->node += NODES;
}

/* The first node has served the client, and the others know of no primary. */
static void begin_served(void)
{
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 0);
    node(1)->moved = node(2)->moved = "";
}

/* The client asks the first node again and again, and goes to the second as soon as that one leads. */
static void expect_first_refused(void)
{
    unsigned before = node(0)->hellos;
    run_until(&shard->f, node(0)->hellos > before + 3 || is_up());
    assert_false(is_up());
    node(1)->moved = NULL;
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 1);
}

static void break_connection(void)
{
    peer_drop(node(0));
    run_until(&shard->f, !is_up());
}

static void a_client_of_a_shard_refuses_a_member_that_lost_its_disk(void **state)
{
    (void)state;
    begin_served();
    lose_disk(0);
    node(1)->hello_closes = node(2)->hello_closes = 8; /* no other node tells of the shard at first */
    break_connection();
    expect_first_refused();
}

static void a_client_of_a_shard_refuses_another_shard(void **state)
{
    (void)state;
    begin_served();
    node(0)->node += NODES;
    node(0)->shard++;
    break_connection();
    expect_first_refused();
}

static void a_new_client_refuses_a_node_in_no_shard_beside_a_replica(void **state)
{
    (void)state;
    lose_disk(0);
    begin_at(name_of(0), name_of(1), NULL);
    expect_first_refused();
}

static void a_new_client_takes_a_node_in_no_shard_after_a_moment(void **state)
{
    (void)state;
    lose_disk(0);
    node(1)->hello_silent = true;
    begin_at(name_of(0), name_of(1), NULL);
    assert_in_range(connect_ms(), 200, CLIENT_CONNECT_MS / 2);
    assert_int_equal(served_by(), 0);
}

static void a_primary_that_has_left_its_shard_keeps_its_clients(void **state)
{
    (void)state;
    begin_served();
    lose_disk(1); /* such a node must not be taken in its place */
    peer_stop(node(2));
    node(0)->members = NULL;
    break_connection();
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 0);
}

/* --- silence ------------------------------------------------------------------------------------------------- */

/* Its machine has lost its power, or its process is stopped: no connection breaks. */
static void a_primary_that_falls_silent_is_left_for_the_new_one(void **state)
{
    (void)state;
    struct call call;
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    call_start(&shard->f, &call, KV_OP_APPEND, 5);
    run_until(&shard->f, node(0)->count == 1);
    lead(1);
    run_until(&shard->f, node(1)->count == 1);
    assert_int_equal(node(1)->requests[0].id, node(0)->requests[0].id);
    peer_answer(&node(1)->requests[0]);
    run_until(&shard->f, call.ended);
    assert_int_equal(call.error, 0);
}

/* The request is a watch, for example, and was sent when the store had no replica. */
static void a_client_that_only_waits_learns_of_the_shard_and_leaves_a_silent_primary(void **state)
{
    (void)state;
    struct call call;
    node(0)->members = NULL;
    begin_at(name_of(0), NULL, NULL);
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_until(&shard->f, node(0)->count == 1);
    lead(0);
    run_until(&shard->f, node(0)->hellos == 2);
    lead(1);
    run_until(&shard->f, node(1)->count == 1);
    peer_answer(&node(1)->requests[0]);
    run_until(&shard->f, call.ended);
    assert_int_equal(call.error, 0);
}

static void on_ping(struct peer *peer, struct peer_request *request)
{
    (void)peer;
    if (request->op == KV_OP_PING)
        peer_answer(request);
}

/* Somebody else has the lock, for example. */
static void a_primary_that_only_takes_its_time_is_not_doubted(void **state)
{
    (void)state;
    struct call call;
    node(0)->on_request = on_ping;
    begin_at(name_of(0), NULL, NULL);
    run_until(&shard->f, is_up());
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_for(&shard->f, 1200);
    assert_true(node(0)->count > 1);
    assert_int_equal(node(1)->accepted + node(2)->accepted, 0);
    peer_answer(&node(0)->requests[0]);
    run_until(&shard->f, call.ended);
    size_t asked = node(0)->count;
    run_for(&shard->f, 600);
    assert_int_equal(node(0)->count, asked); /* who waits for nothing need not ask */
}

/* --- other nodes than the primary ---------------------------------------------------------------------------- */

static void a_reader_prefers_a_replica_and_changes_nothing(void **state)
{
    (void)state;
    struct call call;
    begin(name_of(0), &(struct client_options){.from_replica = true});
    const struct kv_reply *refusal = call_submit_value(&shard->f, &call, KV_OP_SET, 3, bytes_of(""));
    assert_non_null(refusal);
    assert_int_equal(refusal->error, KV_READONLY);
    run_until(&shard->f, is_up());
    assert_int_not_equal(served_by(), 0);
}

static void a_reader_takes_the_primary_if_there_is_no_replica(void **state)
{
    (void)state;
    peer_deafen(node(1));
    peer_deafen(node(2));
    begin(name_of(0), &(struct client_options){.from_replica = true});
    assert_in_range(connect_ms(), 0, 500);
    assert_int_equal(served_by(), 0);
}

static void a_question_about_a_node_is_answered_by_that_node(void **state)
{
    (void)state;
    begin(name_of(1), &(struct client_options){.this_node = true});
    run_until(&shard->f, is_up());
    assert_int_equal(served_by(), 1);
    assert_int_equal(node(0)->accepted, 0);
}

/* --- texts --------------------------------------------------------------------------------------------------- */

static void an_error_names_all_that_was_tried_and_why(void **state)
{
    (void)state;
    struct call call;
    char nodes[128], expected[ERROR_TEXT_BYTES];
    int dead = unused_port();
    node(1)->hello_error = -EIO;
    snprintf(nodes, sizeof nodes, "%s,%s,%s", port_text(shard->dead), name_of(1), port_text(dead));
    begin(nodes, &(struct client_options){.fail_fast = true});
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_until(&shard->f, call.ended);
    snprintf(expected, sizeof expected, "kv://%s: %s, %s: connection refused; %s: no entry", nodes,
             port_text(shard->dead), port_text(dead), name_of(1));
    assert_string_equal(call.text, expected);
}

/* While a primary is being changed, a tool has no reason to give up. */
static void a_shard_without_a_primary_is_waited_for(void **state)
{
    (void)state;
    struct call call;
    for (int i = 0; i < NODES; i++)
        node(i)->moved = "";
    begin(name_of(0), &(struct client_options){.fail_fast = true, .timeout_ms = 300});
    call_start(&shard->f, &call, KV_OP_GET, 5);
    run_until(&shard->f, call.ended);
    assert_int_equal(call.error, -ETIMEDOUT);
    assert_non_null(strstr(call.text, "last: not the primary, and it knows of none"));
    call_start(&shard->f, &call, KV_OP_GET, 5);
    lead(0);
    run_until(&shard->f, node(0)->count == 1);
    peer_answer(&node(0)->requests[0]);
    run_until(&shard->f, call.ended == 1);
    assert_int_equal(call.error, 0);
}

#define TEST_SHARD(test) cmocka_unit_test_setup_teardown(test, setup_shard, teardown_shard)

/* The last node plays a sentinel, beside one that is down. */
static void begin_at_sentinels(void)
{
    char text[128];
    snprintf(shard->members, sizeof shard->members, "%s %s", name_of(0), name_of(1));
    snprintf(text, sizeof text, "kv+sentinel://%s,%s/cache", port_text(shard->dead), name_of(2));
    begin(text, &(struct client_options){.resumable = true});
}

/* The attempt at the first primary lasts CLIENT_CONNECT_MS, and no round ends meanwhile. */
static void a_silent_primary_does_not_hold_up_the_one_that_sentinels_name_next(void **state)
{
    (void)state;
    node(0)->hello_silent = true;
    begin_at_sentinels();
    run_until(&shard->f, node(0)->hellos == 1);
    lead(1);
    assert_in_range(connect_ms(), 0, CLIENT_CONNECT_MS / 3);
    assert_int_equal(node(2)->sessions, 0);
}

static void a_primary_that_falls_silent_before_the_session_begins_is_left(void **state)
{
    (void)state;
    begin_at_sentinels();
    while (!node(0)->hellos)
        uv_run(&shard->f.loop, UV_RUN_ONCE);
    node(0)->hello_silent = true;
    run_until(&shard->f, node(0)->sessions == 1);
    lead(1);
    assert_in_range(connect_ms(), 0, CLIENT_CONNECT_MS / 3);
    assert_int_equal(node(1)->sessions, 1);
}

/* Is a primary of epoch 5 that is slow to begin the session left at once for one of this epoch? */
static bool is_left_for(uint64_t epoch)
{
    node(0)->epoch = 5;
    node(1)->epoch = epoch;
    begin_at_sentinels();
    while (!node(0)->hellos)
        uv_run(&shard->f.loop, UV_RUN_ONCE);
    node(0)->hello_silent = true;
    run_until(&shard->f, node(0)->sessions == 1);
    lead(1);
    return connect_ms() < CLIENT_CONNECT_MS / 2;
}

static void a_slow_primary_is_left_for_a_later_one(void **state)
{
    (void)state;
    assert_true(is_left_for(6));
}

static void a_slow_primary_is_not_left_for_a_deposed_one(void **state)
{
    (void)state;
    assert_false(is_left_for(4));
}

static void a_name_that_one_sentinel_does_not_know_is_no_refusal(void **state)
{
    (void)state;
    struct errmsg errmsg;
    node(2)->hello_error = -ENOENT;
    begin_at_sentinels();
    assert_int_equal(client_await(shard->f.client, 5000, &errmsg), -ECONNREFUSED);
    assert_non_null(strstr(errmsg.text, "no shard is monitored under the name 'cache'"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST_SHARD(a_node_that_refuses_costs_nothing),
        TEST_SHARD(a_node_that_never_answers_costs_nothing),
        TEST_SHARD(a_node_that_is_not_the_primary_names_it),
        TEST_SHARD(a_wrong_hint_does_no_harm),
        TEST_SHARD(two_nodes_that_name_each_other_are_asked_until_one_leads),
        TEST_SHARD(nodes_without_a_primary_are_asked_less_often_with_time),
        TEST_SHARD(two_addresses_of_one_node_make_one_session),
        TEST_SHARD(a_name_is_looked_up_anew_in_each_attempt),
        TEST_SHARD(one_name_may_stand_for_all_nodes),
        TEST_SHARD(members_that_the_primary_has_named_are_tried_too),
        TEST_SHARD(a_member_that_has_left_is_forgotten_and_a_given_node_is_not),
        TEST_SHARD(a_member_that_joins_later_is_found_when_the_primary_is_gone),
        TEST_SHARD(changes_in_flight_go_to_the_new_primary),
        TEST_SHARD(changes_that_are_answered_with_moved_go_to_the_new_primary),
        TEST_SHARD(an_order_to_a_node_is_not_given_twice),
        TEST_SHARD(a_session_may_be_asked_for_in_a_shard_only),
        TEST_SHARD(a_client_of_a_shard_refuses_a_member_that_lost_its_disk),
        TEST_SHARD(a_client_of_a_shard_refuses_another_shard),
        TEST_SHARD(a_new_client_refuses_a_node_in_no_shard_beside_a_replica),
        TEST_SHARD(a_new_client_takes_a_node_in_no_shard_after_a_moment),
        TEST_SHARD(a_primary_that_has_left_its_shard_keeps_its_clients),
        TEST_SHARD(a_primary_that_falls_silent_is_left_for_the_new_one),
        TEST_SHARD(a_client_that_only_waits_learns_of_the_shard_and_leaves_a_silent_primary),
        TEST_SHARD(a_primary_that_only_takes_its_time_is_not_doubted),
        TEST_SHARD(a_reader_prefers_a_replica_and_changes_nothing),
        TEST_SHARD(a_reader_takes_the_primary_if_there_is_no_replica),
        TEST_SHARD(a_question_about_a_node_is_answered_by_that_node),
        TEST_SHARD(an_error_names_all_that_was_tried_and_why),
        TEST_SHARD(a_shard_without_a_primary_is_waited_for),
        TEST_SHARD(a_silent_primary_does_not_hold_up_the_one_that_sentinels_name_next),
        TEST_SHARD(a_primary_that_falls_silent_before_the_session_begins_is_left),
        TEST_SHARD(a_slow_primary_is_left_for_a_later_one),
        TEST_SHARD(a_slow_primary_is_not_left_for_a_deposed_one),
        TEST_SHARD(a_name_that_one_sentinel_does_not_know_is_no_refusal),
    };
    return cmocka_run_group_tests_name("client_shard", tests, NULL, NULL);
}
