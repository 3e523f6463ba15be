/* The plans of `kv cluster`, carried out on a map alone. */
#include "kvcore/cli/cluster/cluster_plan.h"
#include "tests/support/seed.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct slot_map *map;
static struct link_groups ties;
static struct plan plan;

static int set_up(void **state)
{
    (void)state;
    map = slot_map_new(1);
    link_groups_init(&ties);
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
    unsigned moved, longest, most_at_once;
};

/* No move may split a group. */
static struct outcome carry_out(void)
{
    struct outcome outcome = {0};
    struct map_migration move;
    while (plan_update(&plan, map)) {
        while (plan_next(&plan, map, &ties, &move)) {
            unsigned count = slot_set_count(&move.slots);
            assert_int_equal(slot_map_begin_migration(map, move.from, move.to, &move.slots), 0);
            for (unsigned slot = 0; slot < SLOTS; slot++)
                assert_true(slot_set_has(&move.slots, slot) ==
                            slot_set_has(&move.slots, link_groups_find(&ties, slot)));
            outcome.moved += count;
            outcome.longest = count > outcome.longest ? count : outcome.longest;
        }
        assert_true(map->migration_count);
        outcome.most_at_once =
            map->migration_count > outcome.most_at_once ? map->migration_count : outcome.most_at_once;
        slot_map_end_migration(map, map->migrations[0].from, true);
    }
    return outcome;
}

static struct outcome rebalance(void)
{
    plan_rebalance(map, &ties, &plan);
    return carry_out();
}

static void new_shards_get_one_range_each_in_pieces(void **state)
{
    (void)state;
    add_shards(3);
    assert_int_equal(rebalance().longest, PLAN_BATCH_SLOTS);
    assert_slots(1, "0-5461");
    assert_slots(2, "5462-10922");
    assert_slots(3, "10923-16383");
    assert_int_equal(rebalance().moved, 0);
}

static void one_shard_more_moves_its_share_and_no_more(void **state)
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

static void moves_between_distinct_pairs_run_side_by_side(void **state)
{
    (void)state;
    add_shards(3);
    rebalance();
    add_shards(3);
    assert_int_equal(rebalance().most_at_once, 3);
}

/* A plan would choose other slots than these, so one that overlooked the move would bring them back. */
static void a_move_under_way_counts_as_done(void **state)
{
    struct slot_set slots = {0};
    (void)state;
    add_shards(2);
    assert_true(slots_parse("0-99", &slots));
    assert_int_equal(slot_map_begin_migration(map, 1, 2, &slots), 0);
    assert_int_equal(rebalance().moved, SLOTS / 2 - 100);
    assert_slots(2, "0-99,8292-16383");
}

static void a_shard_is_drained_of_what_is_still_on_its_way_to_it(void **state)
{
    struct slot_set slots = {0};
    (void)state;
    add_shards(2);
    slot_set_add(&slots, 5);
    assert_int_equal(slot_map_begin_migration(map, 1, 2, &slots), 0);
    plan_drain(map, &ties, 2, &plan);
    assert_int_equal(carry_out().moved, 1);
    assert_slots(2, "");
}

static void a_drain_fills_the_poorest_and_moves_nothing_else(void **state)
{
    (void)state;
    add_shards(4);
    for (unsigned slot = 0; slot < 4000; slot++)
        map->owners[slot] = slot < 1000 ? 2 : slot < 3000 ? 3 : 4;
    plan_drain(map, &ties, 3, &plan);
    assert_int_equal(carry_out().moved, 2000);
    assert_int_equal(count_of(2), 2000);
    assert_int_equal(count_of(4), 2000);
}

static void tied_slots_go_along(void **state)
{
    struct slot_set slots = {0};
    (void)state;
    add_shards(2);
    link_groups_union(&ties, 9000, 7);
    link_groups_union(&ties, 9000, 12000);
    slot_set_add(&slots, 12000);
    plan_move(map, &ties, &slots, 2, &plan);
    carry_out();
    assert_slots(2, "7,9000,12000");
}

static void shares_are_even_although_every_slot_is_tied(void **state)
{
    (void)state;
    add_shards(4);
    for (unsigned slot = 0; slot < SLOTS / 2; slot++)
        link_groups_union(&ties, slot, SLOTS - 1 - slot);
    assert_int_equal(rebalance().moved, SLOTS / 4 * 3);
    assert_int_equal(count_of(4), SLOTS / 4);
}

static void a_group_beyond_any_share_stays_and_the_rest_is_even(void **state)
{
    (void)state;
    add_shards(3);
    for (unsigned slot = 1; slot < 12384; slot++)
        link_groups_union(&ties, 0, slot);
    assert_int_equal(rebalance().moved, 4000);
    assert_int_equal(count_of(2), 2000);
    assert_int_equal(count_of(3), 2000);
}

static void random_ties_are_never_split_and_a_second_plan_is_empty(void **state)
{
    (void)state;
    struct chance chance = chance_start("plans");
    add_shards(1);
    for (int round = 0; round < 12; round++) {
        for (uint64_t left = chance_below(&chance, 6000); left; left--) {
            unsigned a = (unsigned)chance_below(&chance, SLOTS), b = (unsigned)chance_below(&chance, SLOTS);
            if (map->owners[a] == map->owners[b])
                link_groups_union(&ties, a, b);
        }
        if (map->shard_count > 1 && chance_below(&chance, 3) == 0) {
            uint32_t shard = map->shards[chance_below(&chance, map->shard_count)].number;
            unsigned count = count_of(shard);
            plan_drain(map, &ties, shard, &plan);
            assert_int_equal(carry_out().moved, count);
            assert_int_equal(slot_map_remove(map, shard), 0);
        } else {
            add_shards(1);
            rebalance();
            assert_int_equal(rebalance().moved, 0);
        }
    }
}

/* A letter for each node's machine and a digit for its shard; a capital one runs a sentinel. Returns who is chosen. */
static const char *choose(const char *nodes, uint32_t others)
{
    static char chosen[32];
    struct plan_node all[16];
    size_t count = (strlen(nodes) + 1) / 3, len = 0;
    for (size_t i = 0; i < count; i++) {
        uint64_t machine = (uint64_t)(nodes[3 * i] | 0x20);
        all[i] = (struct plan_node){machine, machine, (uint32_t)nodes[3 * i + 1], nodes[3 * i] < 'a', false};
    }
    plan_sentinels(all, count, others);
    chosen[0] = '\0';
    for (size_t i = 0; i < count; i++)
        if (all[i].is_chosen)
            len += (size_t)snprintf(chosen + len, sizeof chosen - len, "%s%.2s", len ? " " : "", nodes + 3 * i);
    return chosen;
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

static void slots_are_read_and_written_as_ranges(void **state)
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
        TEST(new_shards_get_one_range_each_in_pieces),
        TEST(one_shard_more_moves_its_share_and_no_more),
        TEST(moves_between_distinct_pairs_run_side_by_side),
        TEST(a_move_under_way_counts_as_done),
        TEST(a_shard_is_drained_of_what_is_still_on_its_way_to_it),
        TEST(a_drain_fills_the_poorest_and_moves_nothing_else),
        TEST(tied_slots_go_along),
        TEST(shares_are_even_although_every_slot_is_tied),
        TEST(a_group_beyond_any_share_stays_and_the_rest_is_even),
        TEST(random_ties_are_never_split_and_a_second_plan_is_empty),
        TEST(sentinels_are_spread_over_machines_then_shards),
        TEST(sentinels_stay_unless_another_machine_is_free),
        TEST(slots_are_read_and_written_as_ranges),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
