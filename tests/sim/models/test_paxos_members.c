/* Tests how the members of the built-in registers are replaced, and how they move. */
#include "kvcore/topology/slot_map.h"
#include "tests/sim/models/paxos_fixture.h"

/* Exchanges the disks of two stopped machines. */
static void exchange_disks(unsigned one, unsigned other)
{
    struct disk *disk = sim.machines[one].disk;
    sim.machines[one].disk = sim.machines[other].disk;
    sim.machines[other].disk = disk;
}

static void all_members_can_be_replaced(void **state)
{
    (void)state;
    bootstrap(2);
    swap(A, "r", 0);
    for (unsigned i = C; i <= D; i++) {
        paxos_machine_configure(&sim.machines[i], 4);
        start(i);
    }
    assert_int_equal(get(C, "r").version, 1);
    paxos_sim_run(&sim, SOON_MS);
    assert_contains(at(C)->last_error, "run `kv sentinel add c:1`");
    assert_contains(add(C, "c:1").text, "c:1 is now a member");
    assert_contains(add(A, "c:1").text, "c:1 is already a member");
    assert_int_equal(add(A, "d:1").rc, 0);
    assert_int_equal(remove_member(A, "a:1").rc, 0);
    assert_string_equal(remove_member(D, "b:1").text, "b:1 is no longer a member; the sentinels are c:1, d:1");
    paxos_sim_run(&sim, PAXOS_PING_MS + SOON_MS);
    assert_same_list(A, C, 2);
    assert_same_list(B, D, 2);
    assert_contains(at(B)->last_error, "run `kv sentinel add b:1`");
    stop_machine(A);
    stop_machine(B);
    assert_int_equal(get(D, "r").request, 100 + A);
}

static void a_lost_disk_is_replaced_by_add(void **state)
{
    (void)state;
    bootstrap(3);
    swap(A, "r", 0);
    paxos_machine_wipe(&sim.machines[C]);
    start(C);
    paxos_sim_run(&sim, SOON_MS);
    assert_contains(at(C)->last_error, "run `kv sentinel add c:1`");
    assert_int_equal(add(B, "c:1").rc, 0);
    assert_same_list(A, C, 3);
    assert_string_equal(at(C)->last_error, "");
    stop_machine(A);
    assert_int_equal(swap(C, "r", 1).version, 2);
}

static void a_member_that_has_moved_gets_its_new_address(void **state)
{
    (void)state;
    bootstrap(2);
    swap(A, "r", 0);
    stop_machine(B);
    exchange_disks(B, D);
    start(D);
    assert_int_equal(add(A, "d:1").rc, 0);
    assert_same_list(A, D, 2);
    assert_int_equal(paxos_address_find(&at(A)->sentinels, "b:1"), -1);
    assert_int_equal(swap(A, "r", 1).version, 2);
}

/* Restarts A, B and C, each with the next machine's disk, so that each member has its predecessor's address. */
static void members_that_rotate_their_addresses_correct_the_list(void **state)
{
    (void)state;
    bootstrap(3);
    swap(A, "r", 0);
    const struct sentinel_list before = at(A)->sentinels;
    struct disk *first = sim.machines[A].disk;
    for (unsigned i = A; i <= C; i++)
        stop_machine(i);
    for (unsigned i = A; i <= C; i++) {
        sim.machines[i].disk = i == C ? first : sim.machines[i + 1].disk;
        start(i);
    }
    paxos_sim_run(&sim, 5000);
    assert_same_list(A, B, 3);
    assert_same_list(A, C, 3);
    assert_int_equal(paxos_address_find(&at(A)->sentinels, "c:1"), paxos_address_find(&before, "a:1"));
    assert_int_equal(paxos_address_find(&at(A)->sentinels, "a:1"), paxos_address_find(&before, "b:1"));
    stop_machine(B);
    assert_int_equal(swap(A, "r", 1).version, 2);
}

static void a_member_at_the_address_of_a_stopped_one_leaves_it_the_vacated_address(void **state)
{
    (void)state;
    bootstrap(3);
    const struct sentinel_list before = at(A)->sentinels;
    stop_machine(B);
    stop_machine(C);
    exchange_disks(B, C);
    start(C);
    paxos_sim_run(&sim, 8000);
    assert_same_list(A, C, 3);
    assert_int_equal(paxos_address_find(&at(A)->sentinels, "c:1"), paxos_address_find(&before, "b:1"));
    assert_int_equal(paxos_address_find(&at(A)->sentinels, "b:1"), paxos_address_find(&before, "c:1"));
    assert_int_equal(swap(A, "r", 0).version, 1);
}

static void a_reconfiguration_rewrites_a_register_that_has_only_promises(void **state)
{
    (void)state;
    bootstrap(3);
    sim.cut[B][A] = sim.cut[C][A] = true;
    assert_int_equal(swap(A, "r", 0).rc, -ETIMEDOUT);
    assert_int_equal(remove_member(B, "a:1").rc, 0);
    assert_true(paxos_acceptor_find(&sim.machines[C].paxos->acceptor, "r")->accepted.counter > 0);
}

static void a_reconfiguration_that_loses_its_majority_fails_and_can_be_retried(void **state)
{
    (void)state;
    bootstrap(3);
    disk_sim_set_budget(sim.machines[B].disk, 1);
    disk_sim_set_budget(sim.machines[C].disk, 1);
    assert_contains(remove_member(A, "c:1").text, "may still take effect");
    disk_sim_set_budget(sim.machines[B].disk, 0);
    assert_int_equal(remove_member(A, "c:1").rc, 0);
}

static void a_reconfiguration_fails_if_the_stored_list_is_missing(void **state)
{
    (void)state;
    bootstrap(2);
    assert_int_equal(remove_member(A, "b:1").rc, 0);
    stop_machine(A);
    assert_int_equal(disk_remove(sim.machines[A].disk, "register-" PAXOS_MEMBERS_NAME), 0);
    start(A);
    assert_int_equal(add(A, "b:1").rc, -EBADMSG);
}

static void an_unsafe_reconfiguration_is_rejected(void **state)
{
    (void)state;
    bootstrap(3);
    sim.machines[E].configured = (struct sentinel_list){1, {"e:1"}};
    start(E);
    assert_contains(add(A, "d:1").text, "no sentinel replies at d:1");
    assert_contains(add(A, "e:1").text, "e:1 belongs to other registers");
    assert_contains(remove_member(E, "e:1").text, "e:1 is the last sentinel");
    assert_contains(remove_member(A, "d:1").text, "d:1 is not a member; the sentinels are ");
    stop_machine(C);
    assert_contains(remove_member(A, "b:1").text,
                    "no majority of the sentinels would be reachable: first start or remove c:1");
    assert_int_equal(at(A)->sentinels.count, 3);
    assert_int_equal(remove_member(A, "c:1").rc, 0);
    stop_machine(B);
    paxos_sim_run(&sim, 10); /* its last replies arrive */
    assert_contains(remove_member(A, "b:1").text, "does not reply: start b:1");
}

static void an_eighth_member_is_rejected(void **state)
{
    (void)state;
    bootstrap(SENTINELS_MAX);
    start(SENTINELS_MAX);
    assert_int_equal(add(A, sim.machines[SENTINELS_MAX].address).rc, -ENOSPC);
}

static void a_member_that_has_moved_needs_no_free_entry(void **state)
{
    (void)state;
    bootstrap(SENTINELS_MAX);
    stop_machine(B);
    exchange_disks(B, SENTINELS_MAX);
    start(SENTINELS_MAX);
    assert_int_equal(add(A, sim.machines[SENTINELS_MAX].address).rc, 0);
    assert_same_list(A, SENTINELS_MAX, SENTINELS_MAX);
}

static void a_rejected_request_is_reported_with_its_reason(void **state)
{
    struct outcome outcome = {0};
    (void)state;
    paxos_sim_init(&sim, 1, 2);
    start(A);
    struct paxos *paxos = sim.machines[A].paxos;
    for (int ms = 0; ms < PAXOS_PING_MS + SOON_MS; ms++) {
        assert_true(paxos_report_rejection(paxos, "b:1", "wrong password"));
        paxos_sim_run(&sim, 1);
    }
    assert_contains(at(A)->last_error, "b:1 replied: wrong password");
    assert_false(paxos_report_rejection(paxos, "d:1", "a guessed address"));

    start(B);
    paxos_sim_run(&sim, PAXOS_PING_MS + SOON_MS);
    int rc = at(A)->ops->add(at(A), "c:1", on_done, &outcome);
    assert_true(paxos_report_rejection(paxos, "c:1", "not a sentinel"));
    paxos_report_rejection(paxos, "d:1", "a guessed address");
    assert_contains(await(rc, &outcome, REGISTER_CHANGE_MS).text, "c:1 replied: not a sentinel");
}

/* One acceptor would otherwise count twice toward a majority. */
static void a_list_that_names_an_acceptor_twice_is_invalid(void **state)
{
    (void)state;
    bootstrap(2);
    for (int is_duplicate = 0; is_duplicate <= 1; is_duplicate++) {
        struct paxos_members members = *sim.machines[A].paxos->members;
        struct buf bytes = {0};
        members.ids[1] = is_duplicate ? members.ids[0] : members.ids[1];
        assert_int_equal(paxos_members_encode(&bytes, &members), 0);
        struct decode decode = {bytes.data, bytes.data + bytes.len, false};
        paxos_members_decode(&decode, &members);
        assert_int_equal(decode.bad, is_duplicate);
        buf_close(&bytes);
    }
}

static void a_sole_member_that_has_moved_gets_its_new_address(void **state)
{
    (void)state;
    bootstrap(1);
    swap(A, "r", 0);
    stop_machine(A);
    exchange_disks(A, D);
    start(D);
    paxos_sim_run(&sim, 3000);
    assert_string_equal(add(D, "d:1").text, "d:1 is now a member; the sentinels are d:1");
    assert_string_equal(add(D, "d:1").text, "d:1 is already a member; the sentinels are d:1");
    assert_int_equal(swap(D, "r", 1).version, 2);
}

static void a_sole_member_that_has_moved_does_not_confirm_its_old_address(void **state)
{
    (void)state;
    bootstrap(1);
    stop_machine(A);
    exchange_disks(A, D);
    start(D);
    paxos_sim_run(&sim, 3000);
    assert_contains(add(D, "a:1").text, "no sentinel replies at a:1");

    paxos_machine_configure(&sim.machines[A], 4);
    start(A);
    assert_contains(add(D, "a:1").text, "a:1 is the last member, and another sentinel replies there");
}

/* Bootstraps two members, and moves the second one to machine D. */
static void move_second_member(const struct sentinel_list *list, const char *shard_addresses)
{
    paxos_sim_init(&sim, 1, 0);
    for (unsigned i = A; i <= D; i++)
        sim.machines[i].configured = *list;
    start(A);
    start(B);
    paxos_sim_run(&sim, SOON_MS);

    struct slot_map *map = slot_map_new(1);
    struct buf bytes = {0};
    map->group = (struct sentinel_group){at(A)->id, 1, "cluster", *list};
    assert_true(slot_map_add(map, "1.0.0.1:7400") > 0 && slot_map_add(map, shard_addresses) > 0);
    assert_int_equal(slot_map_encode(&bytes, map), 0);
    assert_int_equal(swap_bytes(A, CLUSTER_REGISTER, 0, buf_bytes(&bytes)).rc, 0);
    buf_close(&bytes);
    slot_map_free(map);

    stop_machine(B);
    exchange_disks(B, D);
    start(D);
    paxos_sim_run(&sim, 8000);
}

static const struct sentinel_list by_ip = {2, {"1.0.0.1:1", "2.0.0.1:1"}}, by_name = {2, {"a:1", "b:1"}};

static void a_member_with_an_ip_address_is_found_on_a_host_of_the_slot_map(void **state)
{
    (void)state;
    move_second_member(&by_ip, "3.0.0.1:7400 4.0.0.1:7400");
    assert_same_list(A, D, 2);
    assert_true(sentinel_list_contains(&at(A)->sentinels, "4.0.0.1:1"));
    assert_int_equal(swap(A, "r", 0).version, 1);
}

static void a_member_with_an_ip_address_is_found_on_the_host_that_it_connects_from(void **state)
{
    (void)state;
    move_second_member(&by_ip, "3.0.0.1:7400");
    assert_true(at(A)->has_missing_members && sentinel_list_contains(&at(A)->sentinels, "2.0.0.1:1"));

    at(A)->ops->try_host(at(A), bytes_of("4.0.0.1"));
    paxos_sim_run(&sim, 4000);
    assert_true(!at(A)->has_missing_members && sentinel_list_contains(&at(A)->sentinels, "4.0.0.1:1"));
}

static void a_host_name_is_replaced_only_by_a_configured_address(void **state)
{
    (void)state;
    move_second_member(&by_name, "d:7400");
    locator_add(&sim.machines[A].paxos->search.locator, "d:1", false, sim.now_ms);
    paxos_sim_run(&sim, 4000);
    assert_true(sentinel_list_contains(&at(A)->sentinels, "b:1"));

    stop_machine(A);
    sim.machines[A].configured = (struct sentinel_list){2, {"a:1", "d:1"}};
    start(A);
    paxos_sim_run(&sim, 8000);
    assert_true(sentinel_list_contains(&at(A)->sentinels, "d:1"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(all_members_can_be_replaced),
        TEST(a_lost_disk_is_replaced_by_add),
        TEST(a_member_that_has_moved_gets_its_new_address),
        TEST(members_that_rotate_their_addresses_correct_the_list),
        TEST(a_member_at_the_address_of_a_stopped_one_leaves_it_the_vacated_address),
        TEST(a_reconfiguration_rewrites_a_register_that_has_only_promises),
        TEST(a_reconfiguration_that_loses_its_majority_fails_and_can_be_retried),
        TEST(a_reconfiguration_fails_if_the_stored_list_is_missing),
        TEST(an_unsafe_reconfiguration_is_rejected),
        TEST(an_eighth_member_is_rejected),
        TEST(a_member_that_has_moved_needs_no_free_entry),
        TEST(a_rejected_request_is_reported_with_its_reason),
        TEST(a_list_that_names_an_acceptor_twice_is_invalid),
        TEST(a_sole_member_that_has_moved_gets_its_new_address),
        TEST(a_sole_member_that_has_moved_does_not_confirm_its_old_address),
        TEST(a_member_with_an_ip_address_is_found_on_a_host_of_the_slot_map),
        TEST(a_member_with_an_ip_address_is_found_on_the_host_that_it_connects_from),
        TEST(a_host_name_is_replaced_only_by_a_configured_address),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
