/* Tests how the members of the built-in registers are replaced, and how they move. */
#include "tests/sim/models/paxos_fixture.h"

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
    struct disk *empty = sim.machines[D].disk;
    sim.machines[D].disk = sim.machines[B].disk;
    sim.machines[B].disk = empty;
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
    struct disk *of_c = sim.machines[C].disk;
    stop_machine(B);
    stop_machine(C);
    sim.machines[C].disk = sim.machines[B].disk;
    sim.machines[B].disk = of_c;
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
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
