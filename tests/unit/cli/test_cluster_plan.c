/* Tests the plans of `kv cluster` by applying them to a slot map, without any nodes. */
#include "kvcore/cli/cluster/cluster_plan.h"
#include "kvcore/cli/cluster/spread_plan.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

static struct slot_map *map;
static struct link_groups groups;
static struct plan plan;

static int set_up(void **state)
{
    (void)state;
    map = slot_map_new(1);
    link_groups_init(&groups);
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    slot_map_free(map);
    return 0;
}

static void add_shards(int count)
{
    while (count--)
        assert_true(slot_map_add(map, "a:1") > 0);
}

static unsigned count_of(uint32_t shard)
{
    struct slot_set slots;
    slot_map_slots_of(map, shard, &slots);
    return slot_set_count(&slots);
}

static void assert_slots(uint32_t shard, const char *expected)
{
    struct slot_set slots;
    struct buf text = {0};
    slot_map_slots_of(map, shard, &slots);
    assert_int_equal(slots_text(&text, &slots, 4), 0);
    assert_int_equal(buf_append(&text, "", 1), 0);
    assert_string_equal(text.data, expected);
    buf_close(&text);
}

struct outcome {
    unsigned moved, batch_max, parallel_max;
};

/* Executes the plan, and asserts that no migration splits a hard-link group. */
static struct outcome execute_plan(void)
{
    struct outcome outcome = {0};
    struct map_migration migration;
    while (plan_update(&plan, map)) {
        while (plan_next(&plan, map, &groups, &migration)) {
            unsigned count = slot_set_count(&migration.slots);
            assert_int_equal(slot_map_begin_migration(map, migration.from, migration.to, &migration.slots), 0);
            for (unsigned slot = 0; slot < SLOTS; slot++)
                assert_true(slot_set_has(&migration.slots, slot) ==
                            slot_set_has(&migration.slots, link_groups_find(&groups, slot)));
            outcome.moved += count;
            outcome.batch_max = count > outcome.batch_max ? count : outcome.batch_max;
        }
        assert_true(map->migration_count);
        outcome.parallel_max =
            map->migration_count > outcome.parallel_max ? map->migration_count : outcome.parallel_max;
        slot_map_end_migration(map, map->migrations[0].from, true);
    }
    return outcome;
}

static struct outcome rebalance(void)
{
    plan_rebalance(map, &groups, &plan);
    return execute_plan();
}

static void new_shards_get_one_range_each_in_batches(void **state)
{
    (void)state;
    add_shards(3);
    assert_int_equal(rebalance().batch_max, PLAN_BATCH_SLOTS);
    assert_slots(1, "0-5461");
    assert_slots(2, "5462-10922");
    assert_slots(3, "10923-16383");
    assert_int_equal(rebalance().moved, 0);
}

static void added_shard_receives_only_its_share(void **state)
{
    (void)state;
    add_shards(1);
    for (unsigned count = 2; count <= 12; count++) {
        add_shards(1);
        assert_int_equal(rebalance().moved, SLOTS / count);
        for (uint32_t shard = 1; shard <= count; shard++)
            assert_in_range(count_of(shard), SLOTS / count, SLOTS / count + 1);
    }
}

static void migrations_between_distinct_pairs_run_in_parallel(void **state)
{
    (void)state;
    add_shards(3);
    rebalance();
    add_shards(3);
    assert_int_equal(rebalance().parallel_max, 3);
}

/* A fresh plan would choose different slots, so a plan that ignored the migration would move these back. */
static void migration_in_progress_counts_as_done(void **state)
{
    struct slot_set slots = {0};
    (void)state;
    add_shards(2);
    assert_true(slots_parse("0-99", &slots));
    assert_int_equal(slot_map_begin_migration(map, 1, 2, &slots), 0);
    assert_int_equal(rebalance().moved, SLOTS / 2 - 100);
    assert_slots(2, "0-99,8292-16383");
}

static void drain_includes_slots_that_are_being_imported(void **state)
{
    struct slot_set slots = {0};
    (void)state;
    add_shards(2);
    slot_set_add(&slots, 5);
    assert_int_equal(slot_map_begin_migration(map, 1, 2, &slots), 0);
    plan_drain(map, &groups, 2, &plan);
    assert_int_equal(execute_plan().moved, 1);
    assert_slots(2, "");
}

static void drain_fills_the_smallest_shards_and_migrates_nothing_else(void **state)
{
    (void)state;
    add_shards(4);
    for (unsigned slot = 0; slot < 4000; slot++)
        map->owners[slot] = slot < 1000 ? 2 : slot < 3000 ? 3 : 4;
    plan_drain(map, &groups, 3, &plan);
    assert_int_equal(execute_plan().moved, 2000);
    assert_int_equal(count_of(2), 2000);
    assert_int_equal(count_of(4), 2000);
}

static void linked_slots_migrate_together(void **state)
{
    struct slot_set slots = {0};
    (void)state;
    add_shards(2);
    link_groups_union(&groups, 9000, 7);
    link_groups_union(&groups, 9000, 12000);
    slot_set_add(&slots, 12000);
    plan_move(map, &groups, &slots, 2, &plan);
    execute_plan();
    assert_slots(2, "7,9000,12000");
}

static void shares_are_even_when_every_slot_is_linked(void **state)
{
    (void)state;
    add_shards(4);
    for (unsigned slot = 0; slot < SLOTS / 2; slot++)
        link_groups_union(&groups, slot, SLOTS - 1 - slot);
    assert_int_equal(rebalance().moved, SLOTS / 4 * 3);
    assert_int_equal(count_of(4), SLOTS / 4);
}

static void oversized_link_group_stays_and_the_rest_is_balanced(void **state)
{
    (void)state;
    add_shards(3);
    for (unsigned slot = 1; slot < 12384; slot++)
        link_groups_union(&groups, 0, slot);
    assert_int_equal(rebalance().moved, 4000);
    assert_int_equal(count_of(2), 2000);
    assert_int_equal(count_of(3), 2000);
}

static void random_link_groups_are_never_split_and_a_second_plan_is_empty(void **state)
{
    (void)state;
    struct rng rng = rng_start("plans");
    add_shards(1);
    for (int round = 0; round < 12; round++) {
        for (uint64_t left = rng_below(&rng, 6000); left; left--) {
            unsigned a = (unsigned)rng_below(&rng, SLOTS), b = (unsigned)rng_below(&rng, SLOTS);
            if (map->owners[a] == map->owners[b])
                link_groups_union(&groups, a, b);
        }
        if (map->shard_count > 1 && rng_below(&rng, 3) == 0) {
            uint32_t shard = map->shards[rng_below(&rng, map->shard_count)].number;
            unsigned count = count_of(shard);
            plan_drain(map, &groups, shard, &plan);
            assert_int_equal(execute_plan().moved, count);
            assert_int_equal(slot_map_remove(map, shard), 0);
        } else {
            add_shards(1);
            rebalance();
            assert_int_equal(rebalance().moved, 0);
        }
    }
}

/* --- spread directories --- */

static const struct spread_dir *entry_of(const char *key) { return spread_by_key(&map->spreads, bytes_of(key)); }

/* Carries out one step of `kv cluster spread`. Returns false if it was the last. */
static bool take_step(const char *key, bool undoes)
{
    static uint64_t last_id = 100;
    struct spread_step step;
    if (undoes)
        spread_plan_next_undo(map, bytes_of(key), &step);
    else
        assert_int_equal(spread_plan_next_at(map, bytes_of(key), -1, &step), 0);
    switch (step.kind) {
    case SPREAD_GATHER:
        plan_move(map, &groups, &step.slots, step.shard, &plan);
        assert_true(execute_plan().moved);
        return true;
    case SPREAD_WAIT:
        slot_map_end_migration(map, step.shard, true);
        return true;
    case SPREAD_DECLARE:
    case SPREAD_REMOVE:
        for (uint32_t i = 0; i < step.pin_count; i++)
            step.pins[i].id = ++last_id;
        assert_int_equal(spread_plan_apply(map, &step), 0); /* fails if a key would change its shard */
        return true;
    case SPREAD_DISTRIBUTE:
        plan_distribute(map, &groups, entry_of(key), &plan);
        execute_plan();
        return false;
    default:
        return false;
    }
}

static void run_command(const char *key, bool undoes)
{
    for (unsigned steps = 0; take_step(key, undoes); steps++)
        assert_true(steps < 20);
}

/* The model: each shard has the quotient of a range's length and the number of shards, or one slot more. */
static void assert_even(const struct spread_dir *dir)
{
    unsigned share = dir->count / map->shard_count;
    for (uint32_t i = 0; i < map->shard_count; i++)
        assert_in_range(range_slots_of(map, dir, map->shards[i].number), share, share + 1);
}

static void assert_ranges_even(void)
{
    for (uint32_t i = 0; i < map->spreads.count; i++)
        assert_even(&map->spreads.dirs[i]);
}

static void spreading_moves_only_the_range_in_small_batches(void **state)
{
    (void)state;
    add_shards(3);
    rebalance();
    assert_true(take_step("cache", false));
    assert_false(range_is_even(map, entry_of("cache")));
    plan_distribute(map, &groups, entry_of("cache"), &plan);
    struct outcome outcome = execute_plan();
    assert_int_equal(outcome.moved, 170);
    assert_int_equal(outcome.batch_max, PLAN_BATCH_RANGE_SLOTS);
    assert_true(range_is_even(map, entry_of("cache")));
}

static void every_directory_gets_its_own_even_range_until_the_map_is_full(void **state)
{
    struct spread_step step;
    char key[16];
    (void)state;
    add_shards(7);
    rebalance();
    for (unsigned i = 0; i < SPREAD_DIRS_MAX; i++) {
        snprintf(key, sizeof key, "d%u", i);
        if (i == SPREAD_DIRS_MAX - 1)
            assert_int_equal(spread_plan_next_at(map, bytes_of("two/entries"), -1, &step), -ENOSPC);
        run_command(key, false);
    }
    assert_ranges_even();
    assert_int_equal(spread_plan_next_at(map, bytes_of("another"), -1, &step), -ENOSPC);
    assert_int_equal(spread_plan_next_at(map, bytes_of("d0"), -1, &step), 0);
}

static void undo_keeps_only_the_ancestors_that_are_needed(void **state)
{
    (void)state;
    add_shards(3);
    rebalance();
    run_command("a/b/c", false);
    assert_int_equal(entry_of("a/b")->count, 1);
    run_command("a", false); /* the name a/b gets a new slot, but its entry keeps the old one */
    run_command("a/b", true);
    assert_int_equal(map->spreads.count, 3);
    run_command("a/b/c", true);
    assert_int_equal(map->spreads.count, 1);
    run_command("a/d", false);
    run_command("a", true);
    assert_int_equal(entry_of("a")->count, 1);
    run_command("a/d", true);
    assert_int_equal(map->spreads.count, 0);
}

static void linked_slots_of_a_range_stay_together_and_the_rest_is_distributed(void **state)
{
    (void)state;
    add_shards(3);
    assert_true(take_step("cache", false));
    const struct spread_dir *dir = entry_of("cache");
    for (unsigned i = 0; i < 156; i++)
        link_groups_union(&groups, SLOTS - 1, dir->first + i);
    rebalance();
    assert_int_equal(range_slots_of(map, dir, 2), 50);
    assert_int_equal(range_slots_of(map, dir, 3), 50);
    assert_even(&spread_root);
    assert_int_equal(rebalance().moved, 0);
}

static void random_commands_keep_every_range_even(void **state)
{
    static const char *const keys[] = {"a", "a/b", "a/b/c", "a/d", "e", "f/g/h", "f/i"};
    struct rng rng = rng_start("spread");
    (void)state;
    add_shards(2);
    for (int round = 0; round < 40; round++) {
        const char *key = keys[rng_below(&rng, sizeof keys / sizeof keys[0])];
        uint32_t shard = map->shards[rng_below(&rng, map->shard_count)].number;
        uint64_t choice = rng_below(&rng, 8);
        if (choice == 0 && map->shard_count > 1) {
            plan_drain(map, &groups, shard, &plan);
            execute_plan();
            assert_int_equal(slot_map_remove(map, shard), 0);
        } else if (choice < 2) {
            add_shards(1);
            rebalance();
            assert_even(&spread_root);
            assert_int_equal(rebalance().moved, 0);
        } else {
            struct slot_set name = {0};
            slot_set_add(&name, slot_map_key_slot(map, bytes_of(key)));
            bool undoes = choice > 5;
            /* fails harmlessly if the shard already owns the name */
            (void)slot_map_begin_migration(map, map->owners[slot_map_key_slot(map, bytes_of(key))], shard, &name);
            run_command(key, undoes);
            assert_int_equal(entry_of(key) && entry_of(key)->count > 1, !undoes);
            if (!undoes)
                assert_even(entry_of(key));
            rebalance(); /* the migration of the name may have taken a slot from another range */
        }
        assert_ranges_even();
    }
    for (size_t i = 0; i < sizeof keys / sizeof keys[0]; i++)
        run_command(keys[i], true);
    assert_int_equal(map->spreads.count, 0);
}

/* --- sentinels and text --- */

/* Returns the nodes that are chosen to run a sentinel. A node is written as a letter for its machine and a digit for
 * its shard. The letter is a capital if the node already runs a sentinel. */
static const char *choose_for_members(const char *nodes, uint32_t others, uint32_t members)
{
    static char chosen[32];
    struct plan_node all[16];
    size_t count = (strlen(nodes) + 1) / 3, len = 0;
    for (size_t i = 0; i < count; i++) {
        uint64_t machine = (uint64_t)(nodes[3 * i] | 0x20);
        all[i] = (struct plan_node){machine, machine, (uint32_t)nodes[3 * i + 1], nodes[3 * i] < 'a', false};
    }
    plan_sentinels(all, count, others, members);
    chosen[0] = '\0';
    for (size_t i = 0; i < count; i++)
        if (all[i].is_chosen)
            len += (size_t)snprintf(chosen + len, sizeof chosen - len, "%s%.2s", len ? " " : "", nodes + 3 * i);
    return chosen;
}

static const char *choose(const char *nodes, uint32_t others) { return choose_for_members(nodes, others, 0); }

static void members_count_instead_of_machines(void **state)
{
    (void)state;
    assert_string_equal(choose_for_members("A1 A1 A1 A1 A1", 0, 5), "A1 A1 A1 A1 A1");
    assert_string_equal(choose_for_members("A1 B1 C1", 1, 4), "A1 B1 C1"); /* the fourth member is down */
    assert_string_equal(choose_for_members("A1 B1 d1", 1, 4), "A1 B1");
    assert_string_equal(choose_for_members("A1 B1 C1 d1", 0, 5), "A1 B1 C1 d1");
    assert_string_equal(choose_for_members("A1 B1 C1 D1", 0, 4), "A1 B1 C1");
}

static void sentinels_are_spread_over_machines_then_shards(void **state)
{
    (void)state;
    assert_string_equal(choose("a1 a2", 0), "a1 a2");
    assert_string_equal(choose("a1 a1 a2 a2 a3 a3", 0), "a1 a2 a3");
    assert_string_equal(choose("a1 b1 a2 b2 a3 c3", 0), "a1 b2 c3");
    assert_string_equal(choose("a1 b1 c2 d2 e3 f3", 0), "a1 b1 c2 d2 e3");
    assert_string_equal(choose("a1 b2 c3", 2), "a1 b2 c3");
    assert_string_equal(choose("a1 a2 a3", 2), "a1");
}

static void sentinels_stay_unless_another_machine_is_free(void **state)
{
    (void)state;
    assert_string_equal(choose("a2 A1 A1 A1 a3", 0), "A1 A1 A1");
    assert_string_equal(choose("A1 A1 A2 b3 c3", 0), "A1 b3 c3");
}

static void slot_ranges_are_parsed_and_formatted(void **state)
{
    static const char *const wrong[] = {"", "a", "1,", ",1", "5-4", "1-", "-1", "16384", "0-16384", "1 2", "1-2-3"};
    struct slot_set slots = {0};
    struct buf text = {0};
    (void)state;
    assert_true(slots_parse("16383,0-9,10,12", &slots));
    assert_int_equal(slot_set_count(&slots), 13);
    assert_int_equal(slots_text(&text, &slots, 2), 0);
    assert_true(bytes_equal(buf_bytes(&text), bytes_of("0-10,12,...")));
    buf_close(&text);
    for (size_t i = 0; i < sizeof wrong / sizeof wrong[0]; i++)
        assert_false(slots_parse(wrong[i], &slots));
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(new_shards_get_one_range_each_in_batches),
        TEST(added_shard_receives_only_its_share),
        TEST(migrations_between_distinct_pairs_run_in_parallel),
        TEST(migration_in_progress_counts_as_done),
        TEST(drain_includes_slots_that_are_being_imported),
        TEST(drain_fills_the_smallest_shards_and_migrates_nothing_else),
        TEST(linked_slots_migrate_together),
        TEST(shares_are_even_when_every_slot_is_linked),
        TEST(oversized_link_group_stays_and_the_rest_is_balanced),
        TEST(random_link_groups_are_never_split_and_a_second_plan_is_empty),
        TEST(spreading_moves_only_the_range_in_small_batches),
        TEST(every_directory_gets_its_own_even_range_until_the_map_is_full),
        TEST(undo_keeps_only_the_ancestors_that_are_needed),
        TEST(linked_slots_of_a_range_stay_together_and_the_rest_is_distributed),
        TEST(random_commands_keep_every_range_even),
        TEST(members_count_instead_of_machines),
        TEST(sentinels_are_spread_over_machines_then_shards),
        TEST(sentinels_stay_unless_another_machine_is_free),
        TEST(slot_ranges_are_parsed_and_formatted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
