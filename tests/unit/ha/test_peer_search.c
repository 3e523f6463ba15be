/* Tests the search for members whose addresses have changed, the underlying locator, and a node's choice of its own
 * address.
 */
#include "kvcore/net/resolver.h"
#include "replica/host/listen_address.h"
#include "replica/member/peer_search.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

enum { A, B, C, NODES };
enum { SHARD = 77, TICK_MS = 20 };

/* A node listens on "ipN:1", where N is `ip`. Its host name ("a:1" and so on) always resolves to its current
 * address. */
struct node {
    struct peer_search search;
    struct membership membership;
    int ip; /* 0 if the node is stopped */
    bool is_loading;
};

static struct node nodes[NODES];
static int64_t now_ms;
static unsigned probes;

static const char *address_of(int node)
{
    static char addresses[NODES][16];
    snprintf(addresses[node], sizeof addresses[node], "ip%d:1", nodes[node].ip);
    return addresses[node];
}

static void start(int node, int ip, const char *seeds)
{
    nodes[node].ip = ip;
    peer_search_init(&nodes[node].search, (uint64_t)node + 1, (uint64_t)node + 100, seeds, now_ms);
}

static int set_up(void **state)
{
    (void)state;
    memset(nodes, 0, sizeof nodes);
    now_ms = 10000;
    for (int i = 0; i < NODES; i++) {
        start(i, i + 1, "");
        nodes[i].membership = (struct membership){
            .shard = SHARD,
            .config = {.version = 5, .primary = 1, .count = NODES, .members = {{.node = 1}, {.node = 2}, {.node = 3}}},
            .addresses = {"ip1:1", "ip2:1", "ip3:1"}};
    }
    return 0;
}

static void probe(int from, const char *address)
{
    struct member_status reply = {0};
    probes++;
    for (int to = 0; to < NODES; to++) {
        if (!nodes[to].ip || (strcmp(address, address_of(to)) != 0 && address[0] != 'a' + to))
            continue;
        reply = (struct member_status){.node = (uint64_t)to + 1,
                                       .membership = nodes[to].membership,
                                       .process = (uint64_t)to + 100,
                                       .is_loading = nodes[to].is_loading};
        strcpy(reply.address, address_of(to));
        if (nodes[from].membership.shard)
            peer_search_hint(&nodes[to].search, address_of(from), now_ms);
    }
    peer_search_report(&nodes[from].search, nodes[from].membership.shard, address, reply.node ? &reply : NULL, now_ms);
}

static void send_probes(int node)
{
    for (const char *address; (address = peer_search_next_probe(&nodes[node].search, now_ms));)
        probe(node, address);
}

static void run(int64_t ms, bool is_complete)
{
    for (int64_t end_ms = now_ms + ms; now_ms < end_ms; now_ms += TICK_MS)
        for (int i = 0; i < NODES; i++) {
            if (!nodes[i].ip)
                continue;
            peer_search_tick(&nodes[i].search, &nodes[i].membership, is_complete, now_ms);
            for (uint32_t member = 0; member < NODES; member++)
                peer_search_correct(&nodes[i].search, &nodes[i].membership, member, now_ms);
            send_probes(i);
        }
}

static void assert_all_found(void)
{
    for (int i = 0; i < NODES; i++)
        for (int member = 0; member < NODES; member++)
            assert_string_equal(nodes[i].membership.addresses[member], address_of(member));
}

/* --- members ------------------------------------------------------------------------------------------------------ */

static void members_that_rotate_their_addresses_are_found_without_seeds(void **state)
{
    (void)state;
    for (int i = 0; i < NODES; i++)
        start(i, (i + 1) % NODES + 1, "");
    run(500, false);
    assert_all_found();
}

static void one_name_connects_members_that_all_have_new_addresses(void **state)
{
    (void)state;
    for (int i = 0; i < NODES; i++)
        start(i, i + 11, i == A ? "" : "a:1");
    run(2500, false);
    assert_all_found();
}

static void node_of_another_shard_is_not_mistaken_for_a_member(void **state)
{
    (void)state;
    nodes[B].membership.shard++;
    start(B, 12, "a:1");
    run(3000, false);
    assert_string_equal(nodes[A].membership.addresses[B], "ip2:1");
}

static void a_complete_shard_stops_probing(void **state)
{
    (void)state;
    run(1000, false);
    run(3 * LOCATOR_EXPIRY_MS, true);
    probes = 0;
    run(LOCATOR_EXPIRY_MS, true);
    assert_int_equal(probes, 0);
}

/* --- the locator -------------------------------------------------------------------------------------------------- */

static void send_all(struct locator *locator)
{
    while (locator_next_probe(locator, now_ms))
        continue;
}

static void a_failure_counts_only_if_it_follows_the_reply_at_the_candidate(void **state)
{
    struct locator *locator = &nodes[A].search.locator;
    (void)state;
    locator_add(locator, "old:1", false, now_ms);
    locator_add(locator, "new:1", false, now_ms);
    send_all(locator);
    locator_report(locator, "new:1", 7, now_ms);
    locator_report(locator, "old:1", 0, now_ms);
    assert_null(locator_find_moved(locator, 7, "old:1", now_ms));
    assert_string_equal(locator_next_probe(locator, now_ms), "old:1");
    now_ms += LOCATOR_PROBE_MS; /* the probe times out */
    send_all(locator);
    assert_string_equal(locator_find_moved(locator, 7, "old:1", now_ms), "new:1");
    locator_report(locator, "old:1", 7, now_ms);
    assert_null(locator_find_moved(locator, 7, "old:1", now_ms));
}

static void neither_a_seed_nor_loopback_replaces_an_address(void **state)
{
    struct locator *locator = &nodes[A].search.locator;
    (void)state;
    locator_add(locator, "balancer:1", true, now_ms);
    locator_add(locator, "127.0.0.1:1", false, now_ms);
    locator_report(locator, "balancer:1", 7, now_ms);
    locator_report(locator, "127.0.0.1:1", 7, now_ms);
    locator_add(locator, "old:1", false, now_ms);
    send_all(locator);
    locator_report(locator, "old:1", 0, now_ms);
    assert_null(locator_find_moved(locator, 7, "old:1", now_ms));
    locator_add(locator, "balancer:1", false, now_ms);
    assert_string_equal(locator_find_moved(locator, 7, "old:1", now_ms), "balancer:1");
}

/* --- joining ------------------------------------------------------------------------------------------------------ */

static const char *seed;

static enum join_action join_for(int node, int64_t ms)
{
    for (int64_t end_ms = now_ms + ms; now_ms < end_ms; now_ms += TICK_MS) {
        peer_search_join(&nodes[node].search, now_ms, &seed);
        send_probes(node);
    }
    return peer_search_join(&nodes[node].search, now_ms, &seed);
}

static void start_empty(void)
{
    for (int i = 0; i < NODES; i++) {
        nodes[i].membership = (struct membership){0};
        start(i, i + 1, "a:1,b:1,c:1");
    }
}

static void only_the_first_seed_bootstraps_a_shard(void **state)
{
    (void)state;
    start_empty();
    nodes[C].ip = 0;
    assert_int_equal(join_for(A, PEER_SEARCH_BOOTSTRAP_MS - TICK_MS), JOIN_WAIT);
    assert_int_equal(join_for(A, TICK_MS), JOIN_BOOTSTRAP);
    nodes[A].ip = 0;
    assert_int_equal(join_for(B, 60000), JOIN_FOLLOW);
    assert_string_equal(seed, "a:1");
}

static void the_first_seed_waits_for_a_loading_seed_and_joins_its_shard(void **state)
{
    (void)state;
    start_empty();
    nodes[C].is_loading = true;
    assert_int_equal(join_for(A, 60000), JOIN_WAIT);
    nodes[C].membership.shard = SHARD;
    assert_int_equal(join_for(A, LOCATOR_PROBE_MS + TICK_MS), JOIN_FOLLOW);
    assert_string_equal(seed, "c:1");
}

/* --- a node's own address ----------------------------------------------------------------------------------------- */

static union socket_address numeric(const char *host, int port)
{
    struct resolver_result result;
    assert_true(resolver_parse_numeric(host, port, &result));
    return result.addresses[0];
}

static void node_announces_an_address_on_which_it_listens(void **state)
{
    static const struct {
        const char *first, *second, *source, *expected;
    } cases[] = {{"0.0.0.0", NULL, "192.0.2.1", ":1"},
                 {"::", NULL, "192.0.2.1", ":1"},
                 {"127.0.0.1", "192.0.2.1", "192.0.2.1", ":2"},
                 {"127.0.0.1", "192.0.2.2", "192.0.2.1", "192.0.2.2:2"},
                 {"127.0.0.2", NULL, "127.0.0.1", "127.0.0.2:1"},
                 {"127.0.0.1", NULL, "192.0.2.1", ":1"},
                 {"2001:db8::2", NULL, "192.0.2.1", "[2001:db8::2]:1"},
                 {"0.0.0.0", NULL, NULL, ":1"},
                 {"192.0.2.2", NULL, NULL, "192.0.2.2:1"}};
    char address[MEMBER_ADDRESS_BYTES];
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        union socket_address bound[2] = {numeric(cases[i].first, 1)};
        struct listen_addresses listens = {bound, 1};
        union socket_address source = numeric(cases[i].source ? cases[i].source : "::", 40000);
        if (cases[i].second)
            bound[listens.count++] = numeric(cases[i].second, 2);
        listen_address_choose(&listens, cases[i].source ? &source : NULL, address);
        assert_string_equal(address, cases[i].expected);
    }
}

/* Runs the search of A, a node without replicas that the slot map lists at `recorded`. Returns its last result. */
static const char *find_self(const char *recorded, int64_t ms)
{
    const char *moved = NULL;
    for (int64_t end_ms = now_ms + ms; now_ms < end_ms; now_ms += TICK_MS) {
        moved = peer_search_find_self(&nodes[A].search, recorded, now_ms);
        send_probes(A);
    }
    return moved;
}

static void a_node_without_replicas_finds_itself_at_a_hinted_address(void **state)
{
    (void)state;
    start(A, 9, "");
    nodes[A].membership = (struct membership){0};
    probes = 0;
    assert_null(find_self("ip1:1", 500));
    assert_int_equal(probes, 0);

    peer_search_hint(&nodes[A].search, "ip9:1", now_ms);
    assert_string_equal(find_self("ip1:1", 2500), "ip9:1");
    assert_string_equal(find_self("ip1:1", 60000), "ip9:1");
    assert_null(find_self("ip9:1", TICK_MS)); /* the slot map has been corrected */
}

static void a_node_that_returns_to_its_listed_address_has_not_moved(void **state)
{
    (void)state;
    start(A, 9, "");
    nodes[A].membership = (struct membership){0};
    peer_search_hint(&nodes[A].search, "ip9:1", now_ms);
    assert_string_equal(find_self("ip1:1", 500), "ip9:1");

    nodes[A].ip = 1;
    peer_search_hint(&nodes[A].search, "ip8:1", now_ms);
    assert_null(find_self("ip1:1", 2500));
}

static void members_are_found_at_the_addresses_of_another_shard(void **state)
{
    (void)state;
    for (int i = 0; i < NODES; i++)
        start(i, i + 11, "");
    run(500, false);
    assert_string_equal(nodes[A].membership.addresses[C], "ip3:1");

    peer_search_try_shard(&nodes[A].search, &(struct map_shard){2, "ip12:1 ip13:1"}, now_ms);
    run(2500, false);
    assert_all_found();
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup(name, set_up)
    const struct CMUnitTest tests[] = {
        TEST(members_that_rotate_their_addresses_are_found_without_seeds),
        TEST(one_name_connects_members_that_all_have_new_addresses),
        TEST(node_of_another_shard_is_not_mistaken_for_a_member),
        TEST(a_complete_shard_stops_probing),
        TEST(a_failure_counts_only_if_it_follows_the_reply_at_the_candidate),
        TEST(neither_a_seed_nor_loopback_replaces_an_address),
        TEST(only_the_first_seed_bootstraps_a_shard),
        TEST(the_first_seed_waits_for_a_loading_seed_and_joins_its_shard),
        TEST(node_announces_an_address_on_which_it_listens),
        TEST(a_node_without_replicas_finds_itself_at_a_hinted_address),
        TEST(a_node_that_returns_to_its_listed_address_has_not_moved),
        TEST(members_are_found_at_the_addresses_of_another_shard),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
