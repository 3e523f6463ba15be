/* Simulates the setting `members` with the real plans (replica/member/formation.h) and the real Paxos. Replication is a
 * model: a node follows a reachable primary in one step, and any member of a cluster replaces a primary without a disk.
 *
 * Nodes crash between any two steps, reports are outdated, and the network splits and loses messages. Each run has a
 * member that must prevent a new store, then forms one, loses single disks, and starts without most or all volumes.
 * There must never be a second store or a second group of sentinels, and the store must recover after each phase.
 *
 * Other runs replace a host, grow to five members, and shrink to three, while removed members keep booting.
 */
#include "kvcore/base/check.h"
#include "kvcore/topology/sentinel_count.h"
#include "replica/member/formation.h"
#include "tests/sim/models/paxos_sim.h"

#include <setjmp.h>

#include <cmocka.h>

enum { NODES_MAX = 5, SEEDS = 60, CHANGE_SEEDS = 15, STEP_MS = 5, FAULT_STEPS = 1000, RECOVERY_STEPS = 20000 };

enum rule {
    RULE_NONE,
    RULE_ALL_REACHABLE,
    RULE_NO_KEYS,
    RULE_SAME_LIST,
    RULE_NOT_POLLED,
    RULE_ALL_SENTINELS,
    RULE_NO_SECOND_BOOTSTRAP,
    RULE_RESUME_REPLACEMENT,
    RULE_STORED_MEMBERS, /* from here on, only run_changes detects the omission */
    RULE_STAY_REMOVED,
    RULE_REMOVE_OWN,
    RULE_COUNT,
};

struct volume {
    bool in_shard, has_keys, has_sentinel;
    uint64_t cluster;
    struct sentinel_list configured;
    struct disk *votes; /* only while the volume is unmounted */
};

struct sim_node {
    struct paxos_machine *machine;
    struct volume volume, unmounted;
    struct formation formation;
    const char *list;
    uint64_t process; /* 0 while the node is down */
    unsigned queried;
    bool admits, is_isolated;
    bool is_member;  /* the shard's membership lists it */
    bool is_removed; /* its id is recorded */
    bool is_absent;  /* it does not start */
};

static struct run {
    struct paxos_sim sim;
    struct sim_node nodes[NODES_MAX];
    unsigned count, primary;
    enum rule omitted;
    bool may_form, is_polled;
    uint64_t registers_id, cluster, list_version;
    struct sentinel_list sentinels; /* the latest list of any acceptor */
    const char *failure;
} run;

static unsigned random_below(unsigned limit) { return (unsigned)rng_below(&run.sim.rng, limit); }

static void require(bool condition, const char *failure)
{
    if (!condition && !run.failure)
        run.failure = failure;
}

/* --- nodes --- */

static struct sim_node *node_at(const char *address) { return &run.nodes[address[0] - 'a']; }

/* Returns the number of members, and writes their list if `ret_list` is not NULL. */
static unsigned list_members(char *ret_list)
{
    unsigned count = 0;
    for (unsigned i = 0; i < run.count; i++) {
        if (run.nodes[i].is_member && ret_list)
            ret_list += sprintf(ret_list, "%s%c:2", count ? "," : "", 'a' + i);
        count += run.nodes[i].is_member;
    }
    return count;
}

static unsigned count_wanted(void) { return sentinel_count_for_members(list_members(NULL)); }

static bool is_excluded(const struct sim_node *node) { return node->is_removed && run.omitted != RULE_STAY_REMOVED; }

static bool reaches(const struct sim_node *from, const struct sim_node *to)
{
    return to->process && !run.sim.cut[from->machine->index][to->machine->index] &&
           (from == to || !(from->is_isolated || to->is_isolated));
}

static void start_sentinel(struct sim_node *node)
{
    node->machine->configured = node->volume.configured;
    CHECK(paxos_machine_start(node->machine) == 0);
}

static void start_node(struct sim_node *node)
{
    if (node->process || node->is_absent)
        return;
    node->process = rng_next(&run.sim.rng) | 1;
    node->queried = 0;
    if (node->volume.has_sentinel)
        start_sentinel(node);
}

static void crash(struct sim_node *node)
{
    node->process = 0;
    node->admits = false;
    paxos_machine_stop(node->machine);
}

static void lose_disk(struct sim_node *node)
{
    crash(node);
    paxos_machine_wipe(node->machine);
    node->volume = (struct volume){0};
    node->is_removed = false;
}

static void unmount(struct sim_node *node)
{
    crash(node);
    node->unmounted = node->volume;
    node->unmounted.votes = node->machine->disk;
    node->machine->disk = NULL;
    lose_disk(node);
}

static void remount(struct sim_node *node)
{
    crash(node);
    disk_free(node->machine->disk);
    node->machine->disk = node->unmounted.votes;
    node->volume = node->unmounted;
}

static bool can_vote(const struct sim_node *node)
{
    const struct registers *registers = node->machine->registers;
    return registers && registers->id && !registers->last_error[0];
}

static bool has_primary(const struct sim_node *node)
{
    const struct sim_node *primary = &run.nodes[run.primary];
    return node->volume.in_shard && primary->volume.in_shard && reaches(node, primary) && !is_excluded(node);
}

/* --- reports and steps; an omitted rule falsifies the input of the plan, or overrides its result --- */

static void query(const struct sim_node *from, const struct sim_node *node, struct formation_report *report)
{
    *report = (struct formation_report){0};
    if (!reaches(from, node) && run.omitted != RULE_ALL_REACHABLE) {
        strcpy(report->error, "no reply");
        return;
    }
    strcpy(report->list, run.omitted == RULE_SAME_LIST || !reaches(from, node) ? from->list : node->list);
    if (!reaches(from, node))
        return;
    if (node->volume.cluster && run.omitted != RULE_STORED_MEMBERS)
        list_members(report->list);
    report->can_host = node->volume.cluster && has_primary(node);
    report->process = node->process;
    report->shard = node->volume.in_shard;
    report->cluster = node->volume.cluster;
    report->has_keys = node->volume.has_keys && run.omitted != RULE_NO_KEYS;
    report->is_expected = run.is_polled && run.omitted != RULE_NOT_POLLED;
    report->admits = node->admits;
    report->can_vote = can_vote(node);
    if (node->volume.has_sentinel)
        strcpy(report->sentinel, node->machine->address);
    if (node->volume.in_shard) {
        sprintf(report->address, "%c:2", 'a' + node->machine->index);
        sprintf(report->primary, "%c:2", 'a' + run.primary);
    }
}

static void override_step(const struct sim_node *node, struct formation_step *step)
{
    if (run.omitted == RULE_ALL_SENTINELS && can_vote(node) && !node->volume.cluster)
        step->action = FORMATION_ASSIGN;
    if (run.omitted == RULE_NO_SECOND_BOOTSTRAP && node->volume.cluster && step->action == FORMATION_START_SENTINEL)
        step->sentinels.count = 0;
    if (run.omitted == RULE_RESUME_REPLACEMENT && node->volume.cluster && run.sentinels.count < count_wanted())
        step->action = FORMATION_DONE;
    if (run.omitted == RULE_REMOVE_OWN && step->action == FORMATION_REMOVE_SENTINEL)
        step->action = FORMATION_WAIT;
}

static void follow(struct sim_node *node, struct sim_node *primary)
{
    if (!reaches(node, primary))
        return;
    if (!primary->volume.in_shard && primary->admits) {
        require(run.may_form, "a store was formed although a member had data or another list");
        run.may_form = false;
        run.primary = primary->machine->index;
        primary->volume.in_shard = true;
    } else if (primary->volume.in_shard && primary == &run.nodes[run.primary]) {
        require(!node->volume.has_keys, "a node discarded its keys");
        node->volume.in_shard = node->is_member = true;
    }
}

static void create_sentinel(struct sim_node *node, const struct sentinel_list *others)
{
    struct sentinel_list *list = &node->volume.configured;
    node->volume.has_sentinel = true;
    *list = *others;
    if (!list->count)
        strcpy(list->addresses[list->count++], node->machine->address);
    start_sentinel(node);
}

static void on_enrolled(void *user, int rc, const char *text) { (void)user, (void)rc, (void)text; }

static void enroll(const struct sim_node *node, const struct sentinel_list *others)
{
    const struct sim_node *target = node_at(others->addresses[random_below(others->count)]);
    struct registers *registers = target->machine->registers;
    if (registers && reaches(node, target))
        (void)registers->ops->add(registers, node->machine->address, on_enrolled, NULL);
}

static void dismiss(const struct sim_node *node, const struct sim_node *target)
{
    struct registers *registers = target->machine->registers;
    if (registers)
        (void)registers->ops->remove(registers, node->machine->address, on_enrolled, NULL);
}

static void on_map_stored(void *user, int rc, const struct register_value *value, const char *reason)
{
    struct sim_node *primary = &run.nodes[run.primary];
    (void)reason;
    if (rc < 0 || !reaches(user, primary) || !primary->volume.in_shard)
        return;
    require(!run.cluster || run.cluster == value->request, "the slot map was lost");
    require(run.cluster || run.sentinels.count == count_wanted(), "the store served before it could fail over");
    run.cluster = primary->volume.cluster = value->request;
    primary->volume.has_keys = true;
}

/* The id of the request stands for the cluster's id. */
static void assign_slots(struct sim_node *node)
{
    struct registers *registers = node->machine->registers;
    const struct register_value map = {1, rng_next(&run.sim.rng) | 1, bytes_of("map")};
    (void)registers->ops->swap(registers, "map", 0, &map, on_map_stored, node);
}

static void run_plan(struct sim_node *node)
{
    struct formation *formation = &node->formation;
    struct formation_step step;
    const struct sim_node *primary = &run.nodes[run.primary];
    query(node, node, &formation->own);
    formation->has_primary = has_primary(node);
    formation->is_removed = is_excluded(node);
    formation->may_remove_sentinel = true;
    if (node->volume.cluster)
        formation->sentinels = run.sentinels;
    if (node->machine->registers && node->machine->registers->id)
        formation->voters = node->machine->registers->sentinels;
    formation_plan(formation, &step);
    override_step(node, &step);
    node->admits = step.action == FORMATION_ADMIT;
    if (step.action == FORMATION_FOLLOW)
        follow(node, node_at(step.primary));
    else if (step.action == FORMATION_BOOTSTRAP || step.action == FORMATION_START_SENTINEL)
        create_sentinel(node, &step.sentinels);
    else if (step.action == FORMATION_ENROLL)
        enroll(node, &step.sentinels);
    else if (step.action == FORMATION_REMOVE_SENTINEL)
        dismiss(node, node_at(step.sentinels.addresses[random_below(step.sentinels.count)]));
    else if (step.action == FORMATION_ASSIGN)
        assign_slots(node);
    if (formation->has_primary && primary->volume.cluster) {
        node->volume.cluster = primary->volume.cluster;
        node->volume.has_keys = true;
    }
}

static void observe_sentinel(const struct paxos_machine *machine)
{
    if (!machine->registers || !machine->registers->id)
        return;
    require(!run.registers_id || run.registers_id == machine->registers->id, "there are two groups of sentinels");
    run.registers_id = machine->registers->id;
    if (machine->paxos->members->version > run.list_version) {
        for (const struct sim_node *node = run.nodes; node < run.nodes + run.count; node++)
            require(!node->is_removed || sentinel_list_contains(&run.sentinels, node->machine->address) ||
                        !sentinel_list_contains(&machine->paxos->members->list, node->machine->address),
                    "a removed member votes again");
        run.list_version = machine->paxos->members->version;
        run.sentinels = machine->paxos->members->list;
    }
}

static void begin_round(struct sim_node *node)
{
    char stored[FORMATION_LIST_BYTES];
    bool uses_stored = node->volume.cluster && node->is_member && run.omitted != RULE_STORED_MEMBERS;
    list_members(stored);
    formation_init(&node->formation, uses_stored ? stored : node->list, 1);
    if (node->volume.cluster && run.sentinels.count < count_wanted())
        node->formation.wanted_sentinels = count_wanted();
}

static void advance(void)
{
    struct sim_node *node = &run.nodes[random_below(run.count)];
    paxos_sim_run(&run.sim, STEP_MS);
    for (unsigned i = 0; i < run.count; i++)
        observe_sentinel(run.nodes[i].machine);
    if (!node->process)
        return;
    if (node->volume.cluster && !run.nodes[run.primary].volume.in_shard && !random_below(20))
        run.primary = node->machine->index;
    if (!node->queried)
        begin_round(node);
    if (node->queried < node->formation.count)
        query(node, node_at(node->formation.names[node->queried]), &node->formation.reports[node->queried]);
    else
        run_plan(node);
    node->queried = (node->queried + 1) % (node->formation.count + 1);
}

/* --- phases --- */

static void inject_faults(void)
{
    run.sim.loss_percent = run.sim.repeat_percent = 5;
    for (unsigned i = 0; i < FAULT_STEPS && !run.failure; i++) {
        struct sim_node *node = &run.nodes[random_below(run.count)];
        unsigned choice = random_below(200);
        if (choice < 3)
            crash(node);
        else if (choice < 5)
            paxos_sim_split(&run.sim, random_below(3) ? 0 : random_below(1u << run.count));
        else if (choice < 50)
            start_node(node);
        advance();
    }
}

static bool is_healthy(void)
{
    for (const struct sim_node *node = run.nodes; node < run.nodes + run.count; node++) {
        bool stays = !node->is_absent && !node->is_removed;
        if (stays && !node->volume.cluster)
            return false;
        if (sentinel_list_contains(&run.sentinels, node->machine->address) &&
            (!stays || !can_vote(node) || node->machine->paxos->members->version != run.list_version))
            return false;
    }
    return run.sentinels.count >= count_wanted();
}

static void recover(void)
{
    run.sim.loss_percent = 0;
    paxos_sim_split(&run.sim, 0);
    for (unsigned i = 0; i < run.count; i++)
        start_node(&run.nodes[i]);
    for (unsigned i = 0; i < RECOVERY_STEPS && !run.failure && !is_healthy(); i++)
        advance();
    require(is_healthy(), "the store did not recover");
    if (!run.failure)
        assign_slots(node_at(run.sentinels.addresses[0])); /* must return the first map */
    paxos_sim_run(&run.sim, REGISTER_CALL_MS);
}

static void start_with_unfit_member(void)
{
    struct sim_node *node = &run.nodes[random_below(run.count)];
    const char *list = node->list;
    node->volume.has_keys = random_below(2);
    if (!node->volume.has_keys)
        node->list = run.count == 3 ? "b:2,a:2,c:2" : "b:2,a:2,c:2,d:2,e:2";
    inject_faults();
    lose_disk(node);
    node->list = list;
}

/* If all volumes are missing, a member that the list lacks still polls the nodes. */
static void start_without_volumes(void)
{
    unsigned kept = random_below(run.count + 1);
    run.is_polled = kept == run.count;
    for (unsigned i = 0; i < run.count; i++)
        if (i == kept)
            run.nodes[i].is_isolated = random_below(2);
        else
            unmount(&run.nodes[i]);
    inject_faults();
    for (unsigned i = 0; i < run.count; i++)
        if (i == kept)
            run.nodes[i].is_isolated = false;
        else
            remount(&run.nodes[i]);
}

static void begin_run(uint64_t seed, enum rule omitted, unsigned count, unsigned members)
{
    memset(&run, 0, sizeof run);
    run.count = count;
    run.omitted = omitted;
    paxos_sim_init(&run.sim, seed, 0);
    run.sim.delay_ms = 10;
    for (unsigned i = 0; i < run.count; i++) {
        run.nodes[i].machine = &run.sim.machines[i];
        run.nodes[i].list = members == 3 ? "a:2,b:2,c:2" : "a:2,b:2,c:2,d:2,e:2";
        run.nodes[i].is_member = i < members;
        run.nodes[i].is_absent = i >= members;
    }
}

static void add_member(struct sim_node *node, const char *list)
{
    lose_disk(node);
    node->list = list;
    node->is_absent = false;
}

static void remove_member(struct sim_node *node)
{
    node->is_removed = true;
    node->is_member = false;
    while (!run.nodes[run.primary].is_member)
        run.primary = random_below(run.count);
}

/* A lost host cannot remove its own sentinel, so the operator does. */
static void remove_lost_member(struct sim_node *node)
{
    crash(node);
    remove_member(node);
    for (unsigned i = 0; i < RECOVERY_STEPS && sentinel_list_contains(&run.sentinels, node->machine->address); i++) {
        dismiss(node, node_at(run.sentinels.addresses[random_below(run.sentinels.count)]));
        advance();
    }
}

static void inject_faults_and_recover(void)
{
    inject_faults();
    recover();
}

/* No node's setting ever changes. The fifth lists only one of the first three members. */
static const char *run_changes(uint64_t seed, enum rule omitted)
{
    struct sim_node *lost = &run.nodes[seed % 2];
    begin_run(seed, omitted, NODES_MAX, 3);
    run.may_form = true;
    recover();
    add_member(&run.nodes[3], "a:2,b:2,c:2,d:2");
    recover();
    require(run.sentinels.count == 3, "four members have more than three sentinels");
    remove_lost_member(lost);
    inject_faults_and_recover();
    add_member(&run.nodes[4], seed % 2 ? "c:2,d:2,e:2" : "b:2,d:2,e:2");
    recover();
    add_member(lost, "a:2,b:2,c:2,d:2,e:2");
    inject_faults_and_recover();
    require(run.sentinels.count == 5, "five members lack a sentinel");
    for (unsigned i = 0; i < 2; i++) {
        remove_member(&run.nodes[(seed / 2 + i) % NODES_MAX]);
        inject_faults_and_recover();
    }
    paxos_sim_close(&run.sim);
    return run.failure;
}

static const char *run_seed(uint64_t seed, enum rule omitted)
{
    unsigned count = seed % 4 ? 3 : NODES_MAX;
    begin_run(seed, omitted, count, count);
    start_with_unfit_member();
    run.may_form = true;
    inject_faults();
    recover();
    for (unsigned i = 0; i < run.count; i++) {
        lose_disk(&run.nodes[(seed + i) % run.count]);
        inject_faults();
        recover();
    }
    start_without_volumes();
    recover();
    paxos_sim_close(&run.sim);
    return run.failure;
}

static void members_form_one_store_and_rejoin_it(void **state)
{
    (void)state;
    for (uint64_t seed = rng_seed(); seed < rng_seed() + rng_seed_count(SEEDS); seed++)
        if (run_seed(seed, RULE_NONE))
            fail_msg("KV_TEST_SEED=%llu: %s", (unsigned long long)seed, run.failure);
}

static void sentinels_follow_the_members(void **state)
{
    (void)state;
    for (uint64_t seed = rng_seed(); seed < rng_seed() + rng_seed_count(CHANGE_SEEDS); seed++)
        if (run_changes(seed, RULE_NONE))
            fail_msg("KV_TEST_SEED=%llu: %s", (unsigned long long)seed, run.failure);
}

static void every_omitted_rule_is_detected(void **state)
{
    (void)state;
    for (enum rule rule = RULE_NONE + 1; rule < RULE_COUNT; rule++) {
        unsigned seed = 1;
        while (!(rule < RULE_STORED_MEMBERS ? run_seed : run_changes)(seed, rule))
            if (++seed > SEEDS)
                fail_msg("the omission of rule %d was not detected", rule);
        print_message("# without rule %d, seed %u: %s\n", rule, seed, run.failure);
    }
}

static void an_outdated_dns_record_does_not_rename_a_member(void **state)
{
    static struct formation formation;
    struct formation_step step;
    (void)state;
    formation_init(&formation, "a:2,b:2", 1);
    formation.own = (struct formation_report){.list = "a:2,b:2", .process = 1, .shard = 1, .address = "a:2"};
    formation.reports[0] = (struct formation_report){.error = "unknown host"};
    formation.reports[1] = formation.own;
    formation_plan(&formation, &step);
    assert_string_equal(step.name, "a:2");
    formation.reports[0] = formation.own;
    formation_plan(&formation, &step);
    assert_null(step.name);
    assert_non_null(strstr(step.text, "lead to the same node"));
}

static void a_list_with_one_node_of_another_store_does_not_join_it(void **state)
{
    static struct formation formation;
    struct formation_step step;
    (void)state;
    formation_init(&formation, "x:2,a:2", 1);
    formation.reports[0] = formation.own = (struct formation_report){.list = "x:2,a:2", .process = 1};
    formation.reports[1] = (struct formation_report){
        .list = "a:2,b:2,c:2", .process = 2, .shard = 1, .cluster = 1, .address = "a:2", .primary = "a:2"};
    formation_plan(&formation, &step);
    assert_int_equal(step.action, FORMATION_WAIT);
    assert_non_null(strstr(step.text, "must list this node and \"a:2,b:2,c:2\""));
}

static void a_node_joins_only_if_it_lists_more_than_half_of_the_members(void **state)
{
    static const struct {
        const char *list;
        enum formation_action action;
    } cases[] = {
        {"a:2,b:2,c:2,d:2", FORMATION_WAIT},
        {"a:2,c:2", FORMATION_WAIT},
        {"a:2,b:2,c:2", FORMATION_FOLLOW},
    };
    static struct formation formation;
    struct formation_step step;
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        formation_init(&formation, "x:2,a:2,b:2", 1);
        formation.reports[0] = formation.own = (struct formation_report){.list = "x:2,a:2,b:2", .process = 1};
        formation.reports[1] =
            (struct formation_report){.process = 2, .shard = 1, .cluster = 1, .address = "a:2", .primary = "a:2"};
        strcpy(formation.reports[1].list, cases[i].list);
        formation.reports[2] = (struct formation_report){.error = "no reply"};
        formation_plan(&formation, &step);
        assert_int_equal(step.action, cases[i].action);
    }
}

/* --- single plans; the members are in a cluster whose sentinels are a:1 and b:1 --- */

static struct formation cluster;

static void init_cluster(const char *members, const char *others)
{
    formation_init(&cluster, members, 1);
    formation_add_others(&cluster, others);
    cluster.sentinels = cluster.voters = (struct sentinel_list){2, {"a:1", "b:1"}};
    cluster.wanted_sentinels = 3;
    cluster.has_primary = true;
    for (uint32_t i = 0; i < cluster.count + cluster.other_count; i++) {
        struct formation_report *report = &cluster.reports[i];
        *report = (struct formation_report){.process = i + 1, .shard = 1, .cluster = 1, .can_host = true};
        strcpy(report->address, cluster.names[i]);
        report->can_vote = report->address[0] <= 'b';
        if (report->can_vote)
            sprintf(report->sentinel, "%c:1", report->address[0]);
    }
}

static enum formation_action plan_at(uint32_t index)
{
    struct formation_step step;
    cluster.own = cluster.reports[index];
    formation_plan(&cluster, &step);
    return step.action;
}

static void only_one_member_starts_a_missing_sentinel(void **state)
{
    (void)state;
    init_cluster("a:2,b:2,e:2,d:2", "");
    assert_int_equal(plan_at(2), FORMATION_DONE);
    assert_int_equal(plan_at(3), FORMATION_START_SENTINEL);
    cluster.reports[3].can_host = false;
    assert_int_equal(plan_at(2), FORMATION_START_SENTINEL);
    assert_int_equal(plan_at(3), FORMATION_DONE);
    cluster.reports[3].can_host = true;
    strcpy(cluster.reports[2].sentinel, "e:1");
    assert_int_equal(plan_at(2), FORMATION_ENROLL);
    assert_int_equal(plan_at(3), FORMATION_DONE);
    init_cluster("a:2,b:2,e:2", "f:2 d:2");
    assert_int_equal(plan_at(2), FORMATION_DONE);
}

static void no_member_joins_separate_sentinels(void **state)
{
    (void)state;
    init_cluster("c:2,d:2,e:2", "");
    assert_int_equal(plan_at(0), FORMATION_DONE);
}

static void a_sentinel_follows_its_renamed_member(void **state)
{
    (void)state;
    init_cluster("a:2,b2:2", "");
    assert_int_equal(plan_at(1), FORMATION_DONE);
    strcpy(cluster.reports[1].sentinel, "b2:1");
    assert_int_equal(plan_at(1), FORMATION_ENROLL);
}

static void an_outdated_map_does_not_undo_the_removal_of_a_sentinel(void **state)
{
    (void)state;
    init_cluster("a:2,b:2,c:2", "");
    cluster.wanted_sentinels = 0;
    cluster.sentinels = (struct sentinel_list){3, {"a:1", "b:1", "c:1"}};
    strcpy(cluster.reports[2].sentinel, "c:1");
    assert_int_equal(plan_at(2), FORMATION_WAIT);
    cluster.voters = cluster.sentinels; /* c has lost its disk, so its address has another acceptor's id */
    assert_int_equal(plan_at(2), FORMATION_ENROLL);
    cluster.voters.count = 0;
    assert_int_equal(plan_at(2), FORMATION_ENROLL);
    cluster.sentinels.count = 2;
    assert_int_equal(plan_at(2), FORMATION_DONE);
    cluster.voters = cluster.sentinels; /* a replacement has only removed the lost acceptor */
    cluster.wanted_sentinels = 3;
    assert_int_equal(plan_at(2), FORMATION_ENROLL);
}

static void a_member_with_an_outdated_list_replaces_its_disk(void **state)
{
    (void)state;
    init_cluster("a:2,c:2", "");
    strcpy(cluster.reports[0].list, "a:2,c:2,d:2,e:2,f:2");
    strcpy(cluster.reports[0].primary, "d:2");
    cluster.reports[1] = (struct formation_report){.list = "a:2,c:2", .process = 2};
    assert_int_equal(plan_at(1), FORMATION_FOLLOW);
}

static void a_removed_host_joins_again_with_its_first_list(void **state)
{
    (void)state;
    init_cluster("a:2,c:2", "");
    strcpy(cluster.reports[0].list, "a:2,d:2,e:2");
    strcpy(cluster.reports[0].primary, "d:2");
    cluster.reports[1] = (struct formation_report){.list = "a:2,c:2", .process = 2};
    assert_int_equal(plan_at(1), FORMATION_WAIT);
    strcpy(cluster.reports[0].setting, "a:2,b:2,c:2");
    assert_int_equal(plan_at(1), FORMATION_FOLLOW);
}

static void a_node_that_lists_two_shards_joins_only_its_own(void **state)
{
    struct formation_step step;
    (void)state;
    init_cluster("a:2,b:2,d:2", "");
    cluster.own = cluster.reports[1] = (struct formation_report){.list = "a:2,b:2,d:2", .process = 2};
    strcpy(cluster.reports[0].list, "a:2,b:2");
    strcpy(cluster.reports[0].primary, "a:2");
    strcpy(cluster.reports[2].list, "d:2");
    strcpy(cluster.reports[2].primary, "d:2");
    cluster.reports[2].shard = 2;
    formation_plan(&cluster, &step);
    assert_int_equal(step.action, FORMATION_FOLLOW);
    assert_string_equal(step.primary, "a:2");

    strcpy(cluster.reports[0].list, "a:2");
    formation_plan(&cluster, &step);
    assert_non_null(strstr(step.text, "only one shard"));

    cluster.reports[0] = (struct formation_report){.error = "no reply"};
    strcpy(cluster.reports[2].others, "a:2 b:2 ");
    assert_int_equal(plan_at(1), FORMATION_WAIT);
}

static void an_empty_node_rejoins_a_shard_outside_a_cluster_that_polls_it(void **state)
{
    (void)state;
    init_cluster("c:2,d:2", "");
    cluster.reports[0] = (struct formation_report){.list = "c:2,d:2", .process = 1};
    cluster.reports[1].cluster = 0;
    cluster.reports[1].has_keys = true;
    assert_int_equal(plan_at(0), FORMATION_WAIT);
    cluster.polling_primary = "d:2";
    assert_int_equal(plan_at(0), FORMATION_FOLLOW);
    cluster.reports[0].shard = 1; /* it has no keys yet */
    assert_int_equal(plan_at(0), FORMATION_SERVE);
}

static void a_shard_outside_a_cluster_is_served_or_waits_to_be_added(void **state)
{
    (void)state;
    init_cluster("c:2,d:2", "");
    cluster.reports[0].cluster = cluster.reports[1].cluster = 0;
    assert_int_equal(plan_at(0), FORMATION_BOOTSTRAP);
    cluster.reports[1].awaits_add = true;
    assert_int_equal(plan_at(0), FORMATION_WAIT);
    cluster.has_unmanaged_shard = true;
    assert_int_equal(plan_at(0), FORMATION_SERVE);
    cluster.has_unmanaged_shard = false;
    cluster.reports[0].has_keys = true;
    assert_int_equal(plan_at(0), FORMATION_SERVE);
}

static void a_joining_node_belongs_to_the_cluster_of_its_shard(void **state)
{
    static struct formation formation;
    struct formation_step step;
    (void)state;
    for (uint64_t other_cluster = 7; other_cluster <= 8; other_cluster++) {
        formation_init(&formation, "x:2,a:2,b:2", 1);
        formation.own = formation.reports[0] = (struct formation_report){.process = 1, .shard = 1, .address = "x:2"};
        formation.reports[1] = (struct formation_report){.process = 2, .shard = 1, .cluster = 7};
        formation.reports[2] = (struct formation_report){.process = 3, .shard = 2, .cluster = other_cluster};
        formation_plan(&formation, &step);
        assert_non_null(strstr(step.text, other_cluster == 7 ? "the primary's data" : "different stores"));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(members_form_one_store_and_rejoin_it),
        cmocka_unit_test(sentinels_follow_the_members),
        cmocka_unit_test(only_one_member_starts_a_missing_sentinel),
        cmocka_unit_test(no_member_joins_separate_sentinels),
        cmocka_unit_test(a_sentinel_follows_its_renamed_member),
        cmocka_unit_test(an_outdated_map_does_not_undo_the_removal_of_a_sentinel),
        cmocka_unit_test(a_member_with_an_outdated_list_replaces_its_disk),
        cmocka_unit_test(a_shard_outside_a_cluster_is_served_or_waits_to_be_added),
        cmocka_unit_test(a_removed_host_joins_again_with_its_first_list),
        cmocka_unit_test(a_node_that_lists_two_shards_joins_only_its_own),
        cmocka_unit_test(a_joining_node_belongs_to_the_cluster_of_its_shard),
        cmocka_unit_test(an_empty_node_rejoins_a_shard_outside_a_cluster_that_polls_it),
        cmocka_unit_test(every_omitted_rule_is_detected),
        cmocka_unit_test(an_outdated_dns_record_does_not_rename_a_member),
        cmocka_unit_test(a_list_with_one_node_of_another_store_does_not_join_it),
        cmocka_unit_test(a_node_joins_only_if_it_lists_more_than_half_of_the_members),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
