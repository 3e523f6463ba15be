/* Tests the transitions of a client's connection, without sockets or a clock. */
#include "kvcore/client/link/link_machine.h"

#include "kvcore/auth/throttle.h"
#include "kvcore/base/error.h"

#include <setjmp.h>
#include <stddef.h>
#include <stdlib.h>

#include <cmocka.h>

enum { KEY = 42, SOCKETS_MAX = 64 };

static struct address address;
static struct link_machine machine;
static struct link_actions actions;
static struct link_socket sockets[SOCKETS_MAX], *socket_to[4]; /* the last socket to each of the nodes a to d */
static unsigned socket_count;
static int64_t now_ms;
static uint64_t session_id;
static int64_t lease_ms, unacknowledged_ms;

static void step(struct link_event event)
{
    event.is_waiting = true;
    event.in_flight.unacknowledged_ms = unacknowledged_ms;
    link_machine_step(&machine, &event, now_ms, &actions);
    for (struct client_node *node; (node = TAILQ_FIRST(&actions.removed)); free(node))
        TAILQ_REMOVE(&actions.removed, node, list);
}

/* Advances to the next deadline, and connects to the nodes that are due. */
static void run_timer(void)
{
    bool timed_out;
    now_ms = actions.due_ms > now_ms ? actions.due_ms : now_ms;
    step((struct link_event){.kind = LINK_TIMER});
    for (struct client_node *node; (node = link_machine_take_due(&machine, &timed_out));) {
        assert_true(!timed_out && socket_count < SOCKETS_MAX);
        struct link_socket *sock = socket_to[node->at.host[0] - 'a'] = &sockets[socket_count++];
        *sock = (struct link_socket){0};
        step((struct link_event){.kind = LINK_CONNECTING, .socket = sock, .node = node});
        step((struct link_event){.kind = LINK_DIALED, .node = node});
        step((struct link_event){.kind = LINK_CONNECTED, .socket = sock});
    }
}

static void accept_hello(unsigned node, uint64_t epoch)
{
    const struct hello_reply reply = {.members = bytes_of("a:1 b:1"),
                                      .identity = {.in_shard = true, .shard = 7, .node = 1 + node, .epoch = epoch},
                                      .session = {.key = KEY, .id = session_id, .lease_ms = lease_ms, .resumed = true}};
    step((struct link_event){.kind = LINK_HELLO_REPLY, .socket = socket_to[node], .reply = &reply});
}

static void refuse(unsigned node)
{
    step((struct link_event){
        .kind = LINK_SOCKET_FAILED, .socket = socket_to[node], .code = -ECONNREFUSED, .reason = "refused"});
}

static void connect_and_become_suspect(void)
{
    accept_hello(0, 1);
    accept_hello(0, 1);
    step((struct link_event){.kind = LINK_EXPECT_REPLY});
    run_timer();
    assert_true(actions.pings);
    assert_int_equal(machine.state, LINK_UP);
    run_timer();
    assert_int_equal(machine.state, LINK_SUSPECT);
    run_timer();
}

static const char *accept_any(const struct link_machine *checked, const struct identity *candidate)
{
    (void)checked, (void)candidate;
    return NULL;
}

static int setup(void **state)
{
    struct errmsg errmsg;
    (void)state;
    now_ms = 1000;
    socket_count = 0;
    memset(socket_to, 0, sizeof socket_to);
    lease_ms = unacknowledged_ms = 0;
    actions.due_ms = 0;
    assert_int_equal(address_parse("kv://a:1,b:1", &address, &errmsg), 0);
    int rc = link_machine_init(&machine, &address, &(struct link_options){.resumable = RESUMABLE_ALWAYS}, accept_any, 1,
                               now_ms);
    run_timer();
    return rc;
}

static int teardown(void **state)
{
    (void)state;
    step((struct link_event){.kind = LINK_CLOSE});
    return machine.state != LINK_CLOSED || actions.due_ms != INT64_MAX || !TAILQ_EMPTY(&machine.sockets);
}

static void the_session_is_requested_only_from_the_selected_node(void **state)
{
    (void)state;
    assert_false(socket_to[0]->hello.wants_session || socket_to[1]->hello.wants_session);
    accept_hello(0, 1);
    assert_int_equal(machine.state, LINK_SELECTED);
    assert_ptr_equal(TAILQ_FIRST(&actions.closed), socket_to[1]);
    assert_ptr_equal(actions.hello, socket_to[0]);
    assert_true(socket_to[0]->hello.wants_session);
    accept_hello(0, 1);
    assert_int_equal(machine.state, LINK_UP);
    assert_int_equal(actions.report, LINK_REPORT_UP);
}

static void a_tls_connection_is_kept_longer_to_a_member_than_to_a_possible_load_balancer(void **state)
{
    (void)state;
    address.is_secure = true;
    machine.options.checks_store = true;
    step((struct link_event){.kind = LINK_MEMBERS_LISTED, .addresses = bytes_of("b:1")});
    for (unsigned node = 0; node < 2; node++) {
        step((struct link_event){
            .kind = LINK_HELLO_REPLY, .socket = socket_to[node], .reply = &(struct hello_reply){.error = KV_MOVED}});
        assert_int_equal(socket_to[node]->state, SOCKET_IDLE);
    }
    assert_true(socket_to[0]->reuse_until_ms < now_ms + 1000);
    assert_true(socket_to[1]->reuse_until_ms > now_ms + CLIENT_CONNECT_MS);
}

static void only_a_shards_own_list_shows_that_an_address_is_a_member(void **state)
{
    (void)state;
    struct nodes copy = {.list = TAILQ_HEAD_INITIALIZER(copy.list)};
    const struct client_node *node = TAILQ_FIRST(&machine.nodes.list);
    nodes_copy_members(&copy, &machine.nodes);
    bool is_copy_member = TAILQ_FIRST(&copy.list)->is_member;
    nodes_close(&copy);
    nodes_add_members(&machine.nodes, bytes_of("a:1")); /* as a resumed mount does */
    assert_int_equal(is_copy_member + node->is_member, 0);
    accept_hello(0, 1);
    accept_hello(0, 1);
    assert_true(node->is_member);
}

static void a_round_fails_with_its_last_node(void **state)
{
    (void)state;
    refuse(0);
    assert_int_equal(actions.report, LINK_REPORT_NONE);
    refuse(1);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_string_equal(machine.last_error, "a:1, b:1: refused");
    assert_true(actions.due_ms > now_ms && actions.due_ms < INT64_MAX);
}

static void the_owner_learns_of_a_failover_before_the_session_is_resumed(void **state)
{
    (void)state;
    connect_and_become_suspect();
    accept_hello(1, 2);
    assert_int_equal(actions.report, LINK_REPORT_LOST);
    assert_null(actions.hello);
    step((struct link_event){.kind = LINK_CONTINUE});
    assert_ptr_equal(actions.hello, socket_to[1]);
    assert_int_equal(socket_to[1]->hello.session, KEY);
}

static void a_suspect_primary_is_kept_if_it_replies(void **state)
{
    (void)state;
    connect_and_become_suspect();
    link_machine_record_message(&machine);
    run_timer();
    assert_int_equal(machine.state, LINK_UP);
    assert_ptr_equal(TAILQ_FIRST(&actions.closed), socket_to[1]);
}

/* Runs only the timer, until it asks for a redial. Returns false if a second passes without one. */
static bool await_redial(void)
{
    for (int64_t end_ms = now_ms + 1000; actions.due_ms < end_ms;) {
        now_ms = actions.due_ms;
        step((struct link_event){.kind = LINK_TIMER});
        if (actions.redial)
            return true;
    }
    return false;
}

/* Returns the socket that the machine has asked to duplicate. */
static struct link_socket *connect_redial(void)
{
    struct link_socket *first = actions.redial, *second = &sockets[socket_count++];
    *second = (struct link_socket){0};
    socket_to[first->node->at.host[0] - 'a'] = second;
    step((struct link_event){.kind = LINK_CONNECTING, .socket = second, .node = first->node, .is_redial = true});
    step((struct link_event){.kind = LINK_CONNECTED, .socket = second});
    assert_false(second->hello.wants_session);
    return first;
}

static struct link_socket *break_path_and_redial(void)
{
    connect_and_become_suspect();
    assert_false(await_redial()); /* the primary's kernel still sends ACKs */
    unacknowledged_ms = STALL_BROKEN_MS;
    assert_true(await_redial());
    return connect_redial();
}

static void a_broken_path_is_replaced_once_a_new_connection_has_a_reply(void **state)
{
    (void)state;
    struct link_socket *first = break_path_and_redial();
    assert_ptr_equal(machine.current, first);
    accept_hello(0, 1);
    assert_int_equal(actions.report, LINK_REPORT_LOST);
    step((struct link_event){.kind = LINK_CONTINUE});
    assert_ptr_equal(actions.hello, socket_to[0]);
    assert_int_equal(socket_to[0]->hello.session, KEY);
}

static void a_path_that_recovers_before_that_reply_is_kept(void **state)
{
    (void)state;
    struct link_socket *first = break_path_and_redial();
    unacknowledged_ms = 0;
    accept_hello(0, 1);
    assert_int_equal(actions.report, LINK_REPORT_NONE);
    assert_ptr_equal(machine.current, first);
    assert_ptr_equal(TAILQ_FIRST(&actions.closed), socket_to[0]);
}

static void a_client_with_leases_does_not_wait_for_a_socket_that_cannot_connect(void **state)
{
    bool timed_out;
    (void)state;
    machine.options.wants_lease = true;
    lease_ms = 10000;
    accept_hello(0, 1);
    accept_hello(0, 1);
    step((struct link_event){.kind = LINK_REDIRECTED});
    step((struct link_event){.kind = LINK_TIMER});
    struct client_node *node = link_machine_take_due(&machine, &timed_out);
    struct link_socket *first = &sockets[socket_count++];
    *first = (struct link_socket){0};
    assert_non_null(link_machine_take_due(&machine, &timed_out));
    step((struct link_event){.kind = LINK_CONNECTING, .socket = first, .node = node});
    assert_true(await_redial());
    assert_ptr_equal(connect_redial(), first);
    assert_non_null(first->node); /* the link may only be slow */
    accept_hello(0, 1);
    accept_hello(0, 1);
    assert_int_equal(actions.report, LINK_REPORT_UP);
    assert_null(first->node);
}

static bool resumes_with_id(uint64_t id)
{
    session_id = id;
    step((struct link_event){.kind = LINK_REDIRECTED});
    run_timer();
    accept_hello(0, 1);
    accept_hello(0, 1);
    assert_int_equal(actions.report, LINK_REPORT_UP);
    return machine.session.resumed;
}

static void a_new_session_under_the_same_key_does_not_count_as_resumed(void **state)
{
    (void)state;
    session_id = 5;
    accept_hello(0, 1);
    accept_hello(0, 1);
    assert_true(resumes_with_id(5));
    assert_false(resumes_with_id(6));
    assert_true(resumes_with_id(0)); /* an older node */
}

enum { CLUSTER = 5, OTHER_CLUSTER = 6 };

static void cache_node_c(void) { link_machine_add_cached(&machine, CLUSTER, 0, bytes_of("b:1 c:1"), now_ms); }

static void reply_from(unsigned node, struct hello_reply reply)
{
    step((struct link_event){.kind = LINK_HELLO_REPLY, .socket = socket_to[node], .reply = &reply});
}

static void accept_in_cluster(unsigned node, uint64_t cluster)
{
    reply_from(node, (struct hello_reply){.members = bytes_of("c:1 d:1"),
                                          .identity = {.in_shard = true, .shard = cluster, .cluster = cluster}});
}

static void fail_given_nodes(void)
{
    cache_node_c();
    refuse(0);
    refuse(1);
    assert_int_equal(actions.report, LINK_REPORT_NONE);
    assert_int_equal(actions.due_ms, now_ms);
    run_timer();
    assert_false(socket_to[2]->hello.wants_session);
}

static void a_cached_node_is_used_once_the_given_nodes_have_failed(void **state)
{
    (void)state;
    fail_given_nodes();
    accept_in_cluster(2, CLUSTER);
    assert_ptr_equal(machine.current, socket_to[2]);
}

static bool has_cached_node(void)
{
    const struct client_node *node;
    TAILQ_FOREACH(node, &machine.nodes.list, list)
        if (node->origin == NODE_CACHED)
            return true;
    return false;
}

static void a_cached_node_waits_for_the_first_reply_of_a_given_node(void **state)
{
    int64_t start_ms = now_ms;
    (void)state;
    cache_node_c();
    step((struct link_event){.kind = LINK_CONTINUE});
    assert_in_range(actions.due_ms - start_ms, 1001, CLIENT_CONNECT_MS - 1); /* TCP repeats a lost SYN after 1 s */
    now_ms += 100;
    refuse(0);
    refuse(1);
    run_timer();
    assert_int_equal(now_ms - start_ms, 100);
    accept_in_cluster(2, CLUSTER);
    assert_ptr_equal(machine.current, socket_to[2]);
}

static void a_cached_node_waits_for_a_throttled_login(void **state)
{
    struct link_socket *sock = &sockets[socket_count++];
    (void)state;
    strcpy(address.login.password, "secret");
    cache_node_c();
    *sock = (struct link_socket){0};
    step((struct link_event){.kind = LINK_CONNECTING, .socket = sock, .node = socket_to[0]->node});
    step((struct link_event){.kind = LINK_CONNECTED, .socket = sock});
    assert_in_range(actions.due_ms - now_ms, 2 * THROTTLE_LAST_MS + 1, CLIENT_CONNECT_MS - 1);
}

/* Runs the timer until the cached node c is tried. The given node a sends `reply`, or refuses if that is NULL. */
static bool uses_cached_node_after(const struct hello_reply *reply)
{
    for (;; run_timer()) {
        if (socket_to[0]->node && reply)
            reply_from(0, *reply);
        else if (socket_to[0]->node)
            refuse(0);
        if (socket_to[1]->node)
            refuse(1);
        if (socket_to[2] && socket_to[2]->node)
            break;
        assert_true(has_cached_node());
    }
    accept_in_cluster(2, CLUSTER);
    return machine.current == socket_to[2];
}

static void a_cached_node_is_used_while_a_given_node_of_its_cluster_is_loading(void **state)
{
    (void)state;
    cache_node_c();
    assert_true(uses_cached_node_after(&(struct hello_reply){.error = KV_LOADING, .identity.cluster = CLUSTER}));
}

static void a_loading_node_that_lacks_the_slot_map_allows_only_its_own_shard(void **state)
{
    (void)state;
    cache_node_c();
    assert_false(uses_cached_node_after(&(struct hello_reply){.error = KV_LOADING, .identity.shard = OTHER_CLUSTER}));
    assert_int_equal(actions.code, KV_LOADING);
    assert_true(uses_cached_node_after(&(struct hello_reply){.error = KV_LOADING, .identity.shard = CLUSTER}));
}

static void a_loading_node_that_dies_is_unreachable(void **state)
{
    (void)state;
    cache_node_c();
    assert_false(uses_cached_node_after(&(struct hello_reply){.error = KV_LOADING, .identity.shard = OTHER_CLUSTER}));
    assert_true(uses_cached_node_after(NULL));
}

static void a_loading_node_of_another_cluster_overrules_a_cached_node(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.error = KV_LOADING, .identity.cluster = OTHER_CLUSTER});
    assert_false(has_cached_node());
}

static void a_cached_node_waits_until_a_busy_node_is_unreachable(void **state)
{
    (void)state;
    cache_node_c();
    assert_false(uses_cached_node_after(&(struct hello_reply){.error = KV_BUSY}));
    assert_int_equal(actions.code, KV_BUSY);
    assert_true(uses_cached_node_after(NULL));
}

static void a_given_node_that_resets_the_connection_is_unreachable(void **state)
{
    (void)state;
    cache_node_c();
    step((struct link_event){.kind = LINK_SOCKET_FAILED, .socket = socket_to[0], .code = -ECONNRESET, .reason = ""});
    assert_true(uses_cached_node_after(NULL));
}

static void a_failed_login_at_a_given_node_ends_the_attempt_at_a_cached_one(void **state)
{
    (void)state;
    cache_node_c();
    step((struct link_event){.kind = LINK_CONTINUE});
    run_timer();
    assert_non_null(socket_to[2]->node);
    reply_from(0, (struct hello_reply){.error = KV_NOAUTH, .rejected = true});
    assert_null(socket_to[2]->node);
    refuse(1);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_int_equal(actions.code, KV_NOAUTH);
}

static void fail_tls(unsigned node, enum error_cause cause)
{
    step((struct link_event){.kind = LINK_SOCKET_FAILED,
                             .socket = socket_to[node],
                             .code = KV_TLS,
                             .cause = cause,
                             .rejected = true,
                             .reason = "certificate"});
}

static void a_given_node_with_another_authority_overrules_a_cached_node(void **state)
{
    (void)state;
    cache_node_c();
    fail_tls(0, ERROR_CAUSE_SERVER_CERT_OTHER);
    refuse(1);
    assert_false(has_cached_node());
    assert_int_equal(actions.code, KV_TLS);
}

static void a_certificate_for_another_name_is_no_reply_of_a_given_node(void **state)
{
    (void)state;
    cache_node_c();
    fail_tls(0, ERROR_CAUSE_SERVER_CERT_NAME);
    refuse(1);
    run_timer();
    accept_in_cluster(2, CLUSTER);
    assert_ptr_equal(machine.current, socket_to[2]);
}

static void a_server_of_another_kind_at_a_given_address_overrules_a_cached_node(void **state)
{
    (void)state;
    cache_node_c();
    step((struct link_event){
        .kind = LINK_NODE_FAILED, .node = socket_to[0]->node, .code = -EPROTO, .rejected = true, .reason = "a Redis"});
    assert_false(has_cached_node());
}

static void a_given_replica_of_the_cached_store_need_not_know_its_primary(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.error = KV_MOVED});
    accept_in_cluster(0, CLUSTER); /* the query for its store */
    refuse(1);
    run_timer();
    accept_in_cluster(2, CLUSTER);
    assert_ptr_equal(machine.current, socket_to[2]);
}

static void a_cached_node_of_another_shard_is_rejected(void **state)
{
    (void)state;
    link_machine_add_cached(&machine, 0, 7, bytes_of("c:1"), now_ms);
    refuse(0);
    refuse(1);
    run_timer();
    accept_in_cluster(2, CLUSTER);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
}

static void a_cached_node_of_another_store_is_rejected(void **state)
{
    (void)state;
    fail_given_nodes();
    accept_in_cluster(2, OTHER_CLUSTER);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_int_equal(machine.nodes.count, 3);
}

static void the_redirect_of_a_cached_node_leads_to_no_other_store(void **state)
{
    (void)state;
    fail_given_nodes();
    reply_from(2, (struct hello_reply){.error = KV_MOVED, .primary = bytes_of("d:1")});
    accept_in_cluster(2, CLUSTER); /* the query for its store */
    run_timer();
    accept_in_cluster(3, OTHER_CLUSTER);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
}

static void the_redirect_of_a_cached_replica_of_another_store_is_ignored(void **state)
{
    (void)state;
    fail_given_nodes();
    reply_from(2, (struct hello_reply){.error = KV_MOVED, .primary = bytes_of("d:1")});
    assert_ptr_equal(actions.hello, socket_to[2]);
    accept_in_cluster(2, OTHER_CLUSTER);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_int_equal(actions.code, -ECONNREFUSED);
    assert_int_equal(machine.nodes.count, 3);
    assert_false(nodes_lack_primary(&machine.nodes));
}

static void a_cached_replica_that_lacks_the_slot_map_leads_to_its_primary(void **state)
{
    (void)state;
    fail_given_nodes();
    reply_from(2, (struct hello_reply){.error = KV_MOVED, .primary = bytes_of("d:1")});
    reply_from(2, (struct hello_reply){.identity = {.in_shard = true, .is_replica = true, .shard = CLUSTER}});
    run_timer();
    accept_in_cluster(3, CLUSTER);
    assert_ptr_equal(machine.current, socket_to[3]);
}

static void a_client_that_prefers_a_replica_tries_a_cached_one_that_the_primary_lists(void **state)
{
    const struct identity primary = {.in_shard = true, .shard = 7, .cluster = CLUSTER};
    const struct identity replica = {.in_shard = true, .shard = 7, .cluster = CLUSTER, .is_replica = true};
    const struct bytes members = bytes_of("a:1 c:1");
    (void)state;
    machine.options.mode = CONNECT_REPLICA;
    cache_node_c();
    step((struct link_event){.kind = LINK_CONTINUE});
    refuse(1);
    reply_from(0, (struct hello_reply){.members = members, .identity = primary});
    assert_null(machine.current);
    run_timer();
    reply_from(2, (struct hello_reply){.members = members, .identity = replica});
    assert_ptr_equal(machine.current, socket_to[2]);
}

static void a_failed_login_at_a_cached_node_is_reported(void **state)
{
    (void)state;
    fail_given_nodes();
    reply_from(2, (struct hello_reply){.error = KV_NOAUTH, .rejected = true});
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_true(actions.rejected);
}

static void a_tls_error_at_a_cached_node_is_no_rejection(void **state)
{
    (void)state;
    fail_given_nodes();
    reply_from(2, (struct hello_reply){.error = KV_TLS, .rejected = true});
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_false(actions.rejected);
    assert_null(nodes_find_login_error(&machine.nodes));
}

static void a_cached_node_is_used_before_an_unresponsive_node_times_out(void **state)
{
    int64_t start_ms = now_ms;
    (void)state;
    cache_node_c();
    machine.in_shard = true;
    machine.fast_retry_until_ms = now_ms + CLIENT_CONNECT_MS;
    step((struct link_event){.kind = LINK_CONTINUE});
    for (int attempts = 0; !machine.current; attempts++) {
        assert_true(attempts < 10);
        run_timer();
        accept_in_cluster(2, CLUSTER);
    }
    assert_int_equal(now_ms - start_ms, CLIENT_CONNECT_MS / 2);
}

static void a_given_node_may_redirect_to_a_new_store_at_a_cached_address(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.error = KV_MOVED, .primary = bytes_of("c:1")});
    accept_in_cluster(0, OTHER_CLUSTER); /* the query for its store */
    refuse(1);
    run_timer();
    accept_in_cluster(2, OTHER_CLUSTER);
    assert_ptr_equal(machine.current, socket_to[2]);
}

static void a_failed_redirect_to_a_cached_node_keeps_it_cached(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.error = KV_MOVED, .primary = bytes_of("c:1")});
    accept_in_cluster(0, CLUSTER); /* the query for its store */
    refuse(1);
    run_timer();
    refuse(2);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_true(has_cached_node());
}

static void the_end_of_a_round_does_not_affect_a_redirect_in_flight(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.error = KV_MOVED, .primary = bytes_of("c:1")});
    accept_in_cluster(0, CLUSTER); /* the query for its store */
    run_timer();
    refuse(2);
    while (!socket_to[2]->node)
        run_timer();
    reply_from(1, (struct hello_reply){.error = KV_BUSY});
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    accept_in_cluster(2, CLUSTER);
    assert_int_equal(socket_to[2]->state, SOCKET_SELECTED);
}

static void a_failed_redirect_from_another_store_restores_no_cached_node(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.error = KV_MOVED, .primary = bytes_of("c:1")});
    accept_in_cluster(0, OTHER_CLUSTER); /* the query for its store */
    refuse(1);
    run_timer();
    refuse(2);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_false(has_cached_node());
}

static void a_given_replica_of_another_store_overrules_a_cached_node(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.error = KV_MOVED});
    accept_in_cluster(0, OTHER_CLUSTER);
    refuse(1);
    assert_false(has_cached_node());
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
}

static void a_tie_is_reported_although_one_of_the_stores_is_cached(void **state)
{
    (void)state;
    cache_node_c();
    reply_from(0, (struct hello_reply){.identity = {.in_shard = true, .shard = CLUSTER, .cluster = CLUSTER}});
    reply_from(1, (struct hello_reply){.identity = {.in_shard = true, .shard = 1, .cluster = OTHER_CLUSTER}});
    assert_null(machine.current);
    assert_int_equal(actions.report, LINK_REPORT_FAILED);
    assert_string_equal(machine.last_error, "the address lists nodes of two stores; remove either a:1 or b:1");
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

static void a_replica_repeats_a_connect_that_gets_no_reply(void **state)
{
    bool timed_out;
    (void)state;
    machine.options.is_unmonitored = true;
    refuse(0);
    now_ms = actions.due_ms;
    step((struct link_event){.kind = LINK_TIMER});
    struct client_node *node = link_machine_take_due(&machine, &timed_out);
    struct link_socket *sock = &sockets[socket_count++];
    *sock = (struct link_socket){0};
    step((struct link_event){.kind = LINK_CONNECTING, .socket = sock, .node = node});
    step((struct link_event){.kind = LINK_DIALED, .node = node});
    int64_t start_ms = now_ms;
    assert_true(await_redial());
    assert_in_range(now_ms - start_ms, 100, 300);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_session_is_requested_only_from_the_selected_node),
        TEST(a_tls_connection_is_kept_longer_to_a_member_than_to_a_possible_load_balancer),
        TEST(only_a_shards_own_list_shows_that_an_address_is_a_member),
        TEST(a_round_fails_with_its_last_node),
        TEST(the_owner_learns_of_a_failover_before_the_session_is_resumed),
        TEST(a_suspect_primary_is_kept_if_it_replies),
        TEST(a_broken_path_is_replaced_once_a_new_connection_has_a_reply),
        TEST(a_path_that_recovers_before_that_reply_is_kept),
        TEST(a_client_with_leases_does_not_wait_for_a_socket_that_cannot_connect),
        TEST(a_new_session_under_the_same_key_does_not_count_as_resumed),
        TEST(a_cached_node_is_used_once_the_given_nodes_have_failed),
        TEST(a_cached_node_waits_for_the_first_reply_of_a_given_node),
        TEST(a_cached_node_is_used_while_a_given_node_of_its_cluster_is_loading),
        TEST(a_loading_node_that_lacks_the_slot_map_allows_only_its_own_shard),
        TEST(a_loading_node_that_dies_is_unreachable),
        TEST(a_loading_node_of_another_cluster_overrules_a_cached_node),
        TEST(a_cached_node_waits_until_a_busy_node_is_unreachable),
        TEST(a_given_node_that_resets_the_connection_is_unreachable),
        TEST(a_cached_node_waits_for_a_throttled_login),
        TEST(a_failed_login_at_a_given_node_ends_the_attempt_at_a_cached_one),
        TEST(a_given_node_with_another_authority_overrules_a_cached_node),
        TEST(a_certificate_for_another_name_is_no_reply_of_a_given_node),
        TEST(a_server_of_another_kind_at_a_given_address_overrules_a_cached_node),
        TEST(a_given_replica_of_the_cached_store_need_not_know_its_primary),
        TEST(a_tie_is_reported_although_one_of_the_stores_is_cached),
        TEST(a_cached_node_of_another_shard_is_rejected),
        TEST(a_cached_node_of_another_store_is_rejected),
        TEST(the_redirect_of_a_cached_node_leads_to_no_other_store),
        TEST(the_redirect_of_a_cached_replica_of_another_store_is_ignored),
        TEST(a_cached_replica_that_lacks_the_slot_map_leads_to_its_primary),
        TEST(a_client_that_prefers_a_replica_tries_a_cached_one_that_the_primary_lists),
        TEST(a_failed_login_at_a_cached_node_is_reported),
        TEST(a_tls_error_at_a_cached_node_is_no_rejection),
        TEST(a_cached_node_is_used_before_an_unresponsive_node_times_out),
        TEST(a_given_node_may_redirect_to_a_new_store_at_a_cached_address),
        TEST(a_failed_redirect_to_a_cached_node_keeps_it_cached),
        TEST(a_replica_repeats_a_connect_that_gets_no_reply),
        TEST(the_end_of_a_round_does_not_affect_a_redirect_in_flight),
        TEST(a_failed_redirect_from_another_store_restores_no_cached_node),
        TEST(a_given_replica_of_another_store_overrules_a_cached_node),
    };
    return cmocka_run_group_tests_name("link_machine", tests, NULL, NULL);
}
