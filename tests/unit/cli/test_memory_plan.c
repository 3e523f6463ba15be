/* Tests the plans of `kv cluster rebalance --by memory` on a model of the shards' data, and the advice of `check`. */
#include "kvcore/cli/cluster/memory_advice.h"
#include "kvcore/cli/cluster/memory_plan.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define MIB (1ull << 20)

enum { SHARDS = 12, RANGE = 256 };

static struct slot_map *map;
static struct link_groups links;
static struct memory_plan plan;
static struct shard_memory shards[SHARDS];
static uint64_t slot_bytes[SLOTS];
static struct largest_entries largest;

/* Shard 1 has all slots. The directory "d" is spread over the first RANGE of them. */
static void start(unsigned count, uint64_t limit)
{
    slot_map_free(map);
    map = slot_map_new(1);
    link_groups_init(&links);
    memset(slot_bytes, 0, sizeof slot_bytes);
    largest_entries_close(&largest);
    for (unsigned i = 0; i < count; i++) {
        assert_true(slot_map_add(map, "a:1") > 0);
        shards[i] = (struct shard_memory){.limit_bytes = limit};
    }
    assert_int_equal(slot_map_spread(map, &(struct spread_dir){bytes_of("d"), 1 << 20, 0, RANGE}), 0);
}

static int tear_down(void **state)
{
    (void)state;
    slot_map_free(map);
    largest_entries_close(&largest);
    return 0;
}

static void even_out_slots(void)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        map->owners[slot] = (uint16_t)(1 + (slot < RANGE ? slot * map->shard_count / RANGE
                                                         : (slot - RANGE) * map->shard_count / (SLOTS - RANGE)));
}

static void fill(unsigned first, unsigned count, uint64_t bytes)
{
    while (count--)
        slot_bytes[first++] = bytes;
}

static void measure(void)
{
    for (unsigned i = 0; i < map->shard_count; i++)
        shards[i].used_bytes = 0;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        shards[map->owners[slot] - 1].used_bytes += slot_bytes[slot];
}

/* Plans, checks the plan's promises, and applies it. Returns the bytes that it moves. */
static uint64_t rebalance(void)
{
    uint64_t moved = 0, arriving[SHARDS] = {0};
    measure();
    memory_plan_make(map, &links, slot_bytes, shards, &plan);
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        uint16_t target = plan.plan.targets[slot];
        assert_int_equal(target, plan.plan.targets[link_groups_find(&links, slot)]);
        if (!target)
            continue;
        assert_int_not_equal(target, map->owners[slot]);
        map->owners[slot] = target;
        moved += slot_bytes[slot];
        arriving[target - 1] += slot_bytes[slot];
    }
    for (unsigned i = 0; i < map->shard_count; i++)
        assert_true(!arriving[i] || shards[i].used_bytes + arriving[i] <= shards[i].limit_bytes / 100 * 95 + 100);
    measure();
    return moved;
}

static void assert_used(unsigned shard, uint64_t mib)
{
    assert_in_range(shards[shard - 1].used_bytes, mib * MIB * 97 / 100, mib * MIB * 103 / 100);
}

static unsigned slots_in_range(uint32_t shard) { return range_slots_of(map, &map->spreads.dirs[0], shard); }

static void shards_of_different_sizes_become_equally_full(void **state)
{
    (void)state;
    start(3, 1000 * MIB);
    shards[2].limit_bytes = 2000 * MIB;
    even_out_slots();
    fill(0, RANGE, 3 * MIB);
    assert_in_range(rebalance(), 120 * MIB, 135 * MIB);
    assert_used(1, 192);
    assert_used(3, 384);
    assert_false(plan.obstacle.shard);
    assert_true(memory_explains_range(map, shards, &map->spreads.dirs[0]));
    shards[2].limit_bytes = 1000 * MIB;
    assert_false(memory_explains_range(map, shards, &map->spreads.dirs[0]));
}

static void spread_range_stays_even_if_other_slots_suffice(void **state)
{
    (void)state;
    start(3, 1000 * MIB);
    even_out_slots();
    fill(0, RANGE, MIB);
    fill(1000, 3, 50 * MIB);
    assert_int_equal(rebalance(), 100 * MIB);
    assert_true(slots_in_range(1) == 86 && slots_in_range(2) == 85);
}

static void spread_range_gives_way_to_a_large_directory(void **state)
{
    (void)state;
    start(3, 1000 * MIB);
    even_out_slots();
    fill(0, RANGE, MIB);
    fill(1000, 1, 104 * MIB);
    rebalance();
    assert_int_equal(map->owners[1000], 1);
    assert_used(1, 120);
    assert_used(2, 120);
}

static void empty_slots_follow_the_data_to_a_new_shard(void **state)
{
    struct slot_set slots;
    (void)state;
    start(2, 1000 * MIB);
    for (unsigned slot = RANGE; slot < SLOTS; slot += 64)
        slot_bytes[slot] = MIB;
    rebalance();
    slot_map_slots_of(map, 2, &slots);
    assert_in_range(slot_set_count(&slots), 7900, 8300);
}

static void dominant_directory_stays_and_is_reported(void **state)
{
    (void)state;
    start(3, 1000 * MIB);
    fill(1000, 1, 600 * MIB);
    fill(2000, 100, MIB);
    assert_in_range(rebalance(), 97 * MIB, 100 * MIB);
    assert_used(2, 50);
    assert_true(plan.obstacle.shard == 1 && plan.obstacle.bytes == 600 * MIB);
    assert_true(slot_set_has(&plan.obstacle.slots, 1000) && slot_set_count(&plan.obstacle.slots) == 1);
    shards[2].limit_bytes = 20000 * MIB;
    rebalance();
    assert_true(map->owners[1000] == 3 && !plan.obstacle.shard);
}

static void small_slots_make_way_for_a_second_large_one(void **state)
{
    (void)state;
    start(3, 1000 * MIB);
    even_out_slots();
    fill(1000, 2, 200 * MIB);
    fill(7000, 200, MIB);
    fill(13000, 200, MIB);
    rebalance();
    for (unsigned shard = 1; shard <= 3; shard++)
        assert_used(shard, 266);
}

static void small_gain_moves_nothing(void **state)
{
    (void)state;
    start(3, 1000 * MIB);
    assert_int_equal(rebalance(), 0);
    fill(1000, 100, 100);
    assert_int_equal(rebalance(), 0);
    even_out_slots();
    fill(0, RANGE, MIB);
    fill(1000, 3, MIB);
    assert_int_equal(rebalance(), 0);
    assert_false(plan.obstacle.shard);
}

static double highest_fill(void)
{
    double highest = 0;
    for (unsigned i = 0; i < map->shard_count; i++)
        if ((double)shards[i].used_bytes / (double)shards[i].limit_bytes > highest)
            highest = (double)shards[i].used_bytes / (double)shards[i].limit_bytes;
    return highest;
}

static void make_random_cluster(struct rng *rng, bool has_large)
{
    start(2 + (unsigned)rng_below(rng, SHARDS - 1), 0);
    if (rng_below(rng, 2))
        even_out_slots();
    for (unsigned count = 3000; count--;)
        slot_bytes[rng_below(rng, rng_below(rng, 2) ? RANGE * 8 : SLOTS)] += rng_below(rng, MIB);
    for (uint64_t count = has_large ? rng_below(rng, 20) : 0; count--;)
        slot_bytes[rng_below(rng, SLOTS)] += rng_below(rng, MIB << rng_below(rng, 12));
    for (uint64_t count = has_large ? rng_below(rng, 200) : 0; count--;) {
        unsigned slot = (unsigned)rng_below(rng, RANGE * 4), other = (unsigned)rng_below(rng, RANGE * 4);
        if (map->owners[slot] == map->owners[other])
            link_groups_union(&links, slot, other);
    }
    measure();
    for (unsigned i = 0; i < map->shard_count; i++)
        shards[i].limit_bytes =
            has_large ? shards[i].used_bytes + MIB + rng_below(rng, 3000 * MIB) : (4000 * MIB) << rng_below(rng, 2);
}

static void random_clusters_converge_and_move_only_their_surplus(void **state)
{
    struct rng rng = rng_start(__func__);
    (void)state;
    for (int round = 0; round < 20; round++) {
        bool has_large = round % 4;
        uint64_t surplus = 0;
        make_random_cluster(&rng, has_large);
        for (unsigned i = 0; i < map->shard_count; i++) {
            uint64_t fair = memory_fair_bytes(shards, map->shard_count, i);
            surplus += shards[i].used_bytes > fair ? shards[i].used_bytes - fair : 0;
        }
        double before = highest_fill();
        uint64_t moved = rebalance();
        for (int plans = 1; plan.lacks_room && rebalance(); plans++)
            assert_true(plans < 8);
        assert_int_equal(rebalance(), 0);
        assert_true(highest_fill() <= before * 1.06);
        bool is_balanced = true;
        for (unsigned i = 0; i < map->shard_count; i++)
            is_balanced &= shards[i].used_bytes <= memory_fair_bytes(shards, map->shard_count, i) * 11 / 10 + 20000;
        assert_true(is_balanced || plan.obstacle.shard);
        assert_true(has_large || (is_balanced && moved <= surplus + SHARDS * 5 * MIB));
    }
}

static int overfull_of(uint64_t limit_mib, uint64_t first_mib, uint64_t others_mib)
{
    const struct shard_memory other = {others_mib * MIB, limit_mib * MIB};
    return memory_find_overfull((struct shard_memory[]){other, {first_mib * MIB, limit_mib * MIB}, other}, 3);
}

static void only_a_clear_lead_with_real_data_counts_as_overfull(void **state)
{
    (void)state;
    assert_int_equal(overfull_of(100, 50, 20), 1);
    assert_int_equal(overfull_of(100, 50, 30), -1);
    assert_int_equal(overfull_of(100, 100, 65), 1);
    assert_int_equal(overfull_of(100, 100, 100), -1);
    assert_int_equal(overfull_of(100, 5, 0), -1);
    assert_int_equal(overfull_of(100000, 100, 0), 1);
    assert_int_equal(memory_find_overfull(&(struct shard_memory){MIB, MIB}, 1), -1);
}

/* `entries` is a list of KEY=MIB, separated by semicolons. */
static void assert_advice(const char *entries, const char *expected)
{
    struct slot_set all;
    char *text;
    size_t len;
    largest_entries_close(&largest);
    for (unsigned i = 0; i < 2 * LARGEST_ENTRIES_MAX; i++)
        largest_entries_add(&largest, bytes_of("tiny"), i);
    for (char *end; *entries; entries = end + (*end == ';')) {
        size_t key_len = strcspn(entries, "=");
        largest_entries_add(&largest, bytes_make(entries, key_len), strtoull(entries + key_len + 1, &end, 10) * MIB);
    }
    slot_map_slots_of(map, 1, &all);
    FILE *out = open_memstream(&text, &len);
    uint64_t bytes = memory_advice_write(out, &largest, &map->spreads, &all, 10 * MIB);
    fclose(out);
    if (expected ? !strstr(text, expected) : bytes || len)
        fail_msg("the advice is: %s", text);
    free(text);
}

static void advice_names_the_level_that_has_many_names(void **state)
{
    (void)state;
    start(1, MIB);
    assert_advice("a/=100;a/x/=7;a/y/=6;b/=20", "'a' holds about 100.0 MiB on one shard: `kv cluster spread a`");
    assert_advice("a/=100;a/c/=95;a/c/x=1;a/log=5", "'a/c' holds about 95.0 MiB on one shard: `kv cluster spread a/c`");
    assert_advice("a/=100;a/x/=50;a/y/=49", "`kv cluster spread a/x a/y`");
    assert_advice("a/=100;a/x/=50", "`kv cluster spread a a/x`");
    assert_advice("a/=100;a/x=25;a/y=25;a/z=25", "`kv cluster spread a`");
    assert_advice("a/=100;a/x/=90;a/x/iso=80", "the file 'a/x/iso' holds 80.0 MiB");
    assert_advice("iso=80", "the file 'iso'");
    assert_advice("a/=9;b/=9", NULL);
    assert_advice("-it's/=100", "`kv cluster spread -- '-it'\\''s'`");
    assert_advice("{a,b}/=100", "`kv cluster spread '{a,b}'`");
}

static void advice_skips_what_is_spread_already(void **state)
{
    (void)state;
    start(1, MIB);
    assert_advice("d/=100;d/x/=5", NULL);
    assert_advice("d/=100;d/x/=60", "`kv cluster spread d/x`");
    assert_int_equal(slot_map_spread(map, &(struct spread_dir){bytes_of("up"), 2 << 20, key_slot(bytes_of("up")), 1}),
                     0);
    assert_int_equal(slot_map_spread(map, &(struct spread_dir){bytes_of("up/e"), 3 << 20, RANGE, RANGE}), 0);
    assert_advice("up/=100;up/e/=95", NULL);
    assert_advice("up/=100;up/e/=60;up/f/=39", "`kv cluster spread up/f`");
    assert_advice("up/=100;up/e/=60", "'up' holds about 40.0 MiB on one shard: `kv cluster spread up`");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(shards_of_different_sizes_become_equally_full),
        cmocka_unit_test(spread_range_stays_even_if_other_slots_suffice),
        cmocka_unit_test(spread_range_gives_way_to_a_large_directory),
        cmocka_unit_test(empty_slots_follow_the_data_to_a_new_shard),
        cmocka_unit_test(dominant_directory_stays_and_is_reported),
        cmocka_unit_test(small_slots_make_way_for_a_second_large_one),
        cmocka_unit_test(small_gain_moves_nothing),
        cmocka_unit_test(random_clusters_converge_and_move_only_their_surplus),
        cmocka_unit_test(only_a_clear_lead_with_real_data_counts_as_overfull),
        cmocka_unit_test(advice_names_the_level_that_has_many_names),
        cmocka_unit_test(advice_skips_what_is_spread_already),
    };
    return cmocka_run_group_tests_name("memory_plan", tests, NULL, tear_down);
}
