/* Tests the spread directories of a slot map: the slots of keys, the conditions for a change, and the encoding. */
#include "kvcore/topology/slot_map.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

static struct slot_map *map;

static int setup(void **state)
{
    (void)state;
    map = slot_map_new(7);
    assert_int_equal(slot_map_add(map, "a:1"), 1);
    assert_int_equal(slot_map_add(map, "b:2"), 2);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    slot_map_free(map);
    return 0;
}

static int spread(const char *key, uint64_t id, uint32_t first, uint32_t count)
{
    return slot_map_spread(map, &(struct spread_dir){bytes_of(key), id, first, count});
}

static int unspread(const char *key) { return slot_map_unspread(map, bytes_of(key)); }

static unsigned slot_of(const char *key) { return slot_map_key_slot(map, bytes_of(key)); }

static unsigned hash_of(const char *name) { return key_slot(bytes_of(name)); }

static void longest_spread_prefix_decides_the_slot(void **state)
{
    (void)state;
    assert_int_equal(spread("a", 10, 256, 256), 0);
    assert_int_equal(spread("a-z", 11, 512, 256), 0); /* sorted between "a" and "a/b" */
    assert_int_equal(spread("a/b", 12, 1000, 10), 0);
    assert_int_equal(slot_of("a"), hash_of("a"));
    assert_int_equal(slot_of("ab/x"), hash_of("ab"));
    assert_int_equal(slot_of("a/x/y"), 256 + hash_of("x") % 256);
    assert_int_equal(slot_of("a/1{x}"), slot_of("a/x"));
    assert_int_equal(slot_of("a/b"), 256 + hash_of("b") % 256);
    assert_int_equal(slot_of("a/b/x/y"), 1000 + hash_of("x") % 10);
    assert_int_equal(spread_name_slot(spread_by_id(&map->spreads, 12), bytes_of("x")), slot_of("a/b/x"));
    assert_int_equal(spread_name_slot(spread_by_id(&map->spreads, 1), bytes_of("x")), hash_of("x"));
    assert_null(spread_by_id(&map->spreads, 13));
    assert_int_equal(spread_by_name(&map->spreads, 10, bytes_of("b"))->id, 12);
    assert_null(spread_by_name(&map->spreads, 11, bytes_of("b")));
    assert_null(spread_by_name(&map->spreads, 1, bytes_of("a/b")));
}

static void entry_changes_only_while_one_idle_shard_owns_all_its_slots(void **state)
{
    struct slot_set slots = {0};
    (void)state;
    map->owners[300] = 2;
    assert_int_equal(spread("a", 10, 256, 256), -EXDEV);
    assert_int_equal(spread("a", 10, 512, 256), 0);
    map->owners[600] = 2;
    assert_int_equal(unspread("a"), -EXDEV);
    assert_int_equal(spread("a", 10, 1024, 256), -EXDEV);
    map->owners[600] = 1;
    slot_set_add(&slots, 300);
    assert_int_equal(slot_map_begin_migration(map, 2, 1, &slots), 0);
    assert_int_equal(unspread("a"), -EBUSY);
    assert_int_equal(spread("b", 11, 1024, 256), -EBUSY);
    slot_map_end_migration(map, 1, true);
    assert_int_equal(unspread("a"), 0);
    assert_int_equal(unspread("a"), -ENOENT);
    assert_int_equal(unspread(""), -ENOENT);
}

static void invalid_entries_are_rejected(void **state)
{
    char key[16];
    (void)state;
    assert_int_equal(spread("a", 10, 0, 256), 0);
    assert_int_equal(spread("", 11, 0, 256), -EINVAL);
    assert_int_equal(spread("a/", 11, 0, 256), -EINVAL);
    assert_int_equal(spread("a/..", 11, 0, 256), -EINVAL);
    assert_int_equal(spread("b", 1, 0, 256), -EINVAL);
    assert_int_equal(spread("b", 11, 0, 0), -EINVAL);
    assert_int_equal(spread("b", 11, SLOTS - 1, 2), -EINVAL);
    assert_int_equal(spread("b/c", 11, 0, 256), -ENOENT);
    assert_int_equal(spread("b", 10, 0, 256), -EEXIST);
    assert_int_equal(spread("a", 11, 0, 256), -EEXIST);
    for (int i = 1; i <= SPREAD_DIRS_MAX; i++) {
        snprintf(key, sizeof key, "d%d", i);
        assert_int_equal(spread(key, 100u + (unsigned)i, 0, 256), i < SPREAD_DIRS_MAX ? 0 : -ENOSPC);
    }
}

static void undo_keeps_ancestors_only_while_they_are_needed(void **state)
{
    (void)state;
    assert_int_equal(spread("a", 10, 256, 256), 0);
    assert_int_equal(spread("a/b", 11, slot_of("a/b"), 1), 0);
    assert_int_equal(spread("a/b/c", 12, 512, 256), 0);
    assert_int_equal(unspread("a"), 0);
    assert_int_equal(map->spreads.count, 3);
    assert_int_equal(slot_of("a/x"), hash_of("a"));
    assert_int_equal(unspread("a/b/c"), 0);
    assert_int_equal(map->spreads.count, 0);
}

static void format_changes_only_while_the_map_has_entries(void **state)
{
    struct buf plain = {0}, with = {0}, after = {0};
    struct slot_map *decoded;
    (void)state;
    assert_int_equal(slot_map_encode(&plain, map), 0);
    assert_int_equal(spread("a", 10, 256, 256), 0);
    assert_int_equal(spread("a/b", 11, 512, 3), 0);
    assert_int_equal(slot_map_encode(&with, map), 0);
    assert_true(plain.data[0] == 1 && with.data[0] == 2);
    for (size_t len = 0; len < with.len; len++)
        assert_int_equal(slot_map_decode(bytes_make(with.data, len), &decoded), -EPROTO);
    assert_int_equal(slot_map_decode(buf_bytes(&with), &decoded), 0);
    struct slot_map *next = slot_map_next(decoded);
    slot_map_free(decoded);
    assert_true(spread_table_equal(&next->spreads, &map->spreads));
    assert_int_equal(unspread("a/b"), 0);
    assert_false(spread_table_equal(&next->spreads, &map->spreads));
    assert_int_equal(unspread("a"), 0);
    assert_int_equal(slot_map_encode(&after, map), 0);
    assert_true(bytes_equal(buf_bytes(&plain), buf_bytes(&after)));
    slot_map_free(next);
    buf_close(&plain);
    buf_close(&with);
    buf_close(&after);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(longest_spread_prefix_decides_the_slot),
        TEST(entry_changes_only_while_one_idle_shard_owns_all_its_slots),
        TEST(invalid_entries_are_rejected),
        TEST(undo_keeps_ancestors_only_while_they_are_needed),
        TEST(format_changes_only_while_the_map_has_entries),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
