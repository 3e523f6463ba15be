/* Tests the consistent hash ring of kv+hash://, and the router's map from inode ids to shards. */
#include "kvcore/base/id.h"
#include "kvcore/client/route/id_shard_map.h"
#include "kvcore/client/route/ring.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stddef.h>

#include <cmocka.h>

static struct slot_map *ring_of(const char *text, uint32_t ejected)
{
    static struct address address;
    struct errmsg errmsg;
    assert_int_equal(address_parse(text, &address, &errmsg), 0);
    struct slot_map *map = ring_new(&address, ejected);
    assert_non_null(map);
    return map;
}

static const char *owner(const struct slot_map *map, unsigned slot)
{
    return slot_map_shard(map, map->owners[slot])->addresses;
}

static void added_node_takes_its_share_and_no_other_slots_move(void **state)
{
    char text[512] = "kv+hash://n1", added[32];
    struct slot_map *before = ring_of(text, 0);
    (void)state;
    for (unsigned n = 2; n <= ADDRESS_NODES_MAX; n++) {
        unsigned moved = 0;
        snprintf(added, sizeof added, "n%u:7400", n);
        snprintf(text + strlen(text), sizeof text - strlen(text), ",%s", added);
        struct slot_map *after = ring_of(text, 0);
        for (unsigned slot = 0; slot < SLOTS; slot++)
            if (strcmp(owner(before, slot), owner(after, slot)) != 0) {
                assert_string_equal(owner(after, slot), added);
                moved++;
            }
        assert_in_range(moved, SLOTS / n * 3 / 4, SLOTS / n * 5 / 4);
        slot_map_free(before);
        before = after;
    }
    slot_map_free(before);
}

static void assert_same_owners(struct slot_map *a, struct slot_map *b)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        assert_string_equal(owner(a, slot), owner(b, slot));
    slot_map_free(a);
    slot_map_free(b);
}

static void order_case_and_default_port_do_not_matter(void **state)
{
    (void)state;
    assert_same_owners(ring_of("kv+hash://a,b:1,[::1]", 0), ring_of("KV+HASH://[::1]:7400,B:1,a:7400", 0));
}

static void ejected_node_is_treated_as_unlisted(void **state)
{
    (void)state;
    assert_same_owners(ring_of("kv+hash://a,b,c", 2), ring_of("kv+hash://a,c", 0));
    assert_same_owners(ring_of("kv+hash://a,b,c", 7), ring_of("kv+hash://a,b,c", 0));
}

/* The ring determines where existing keys are stored, so it must never change. */
static void ring_is_stable_across_versions(void **state)
{
    struct slot_map *map = ring_of("kv+hash://a,b,c", 0);
    char owners[33] = "";
    (void)state;
    for (unsigned slot = 0; slot < 32; slot++)
        owners[slot] = owner(map, slot * 500)[0];
    assert_string_equal(owners, "ccbabcaccabbacacbaacaaccccaaacbb");
    slot_map_free(map);
}

static void id_shard_map_matches_an_array(void **state)
{
    enum { IDS = 500 };
    struct rng rng = rng_start("places");
    struct id_shard_map ids = {0};
    uint32_t model[IDS] = {0};
    (void)state;
    for (uint32_t step = 1; step < 50000; step++) {
        size_t at = rng_below(&rng, IDS);
        uint64_t id = id_make(at % 7, at + 1);
        struct id_shard_entry *found = id_shard_map_find(&ids, id);
        assert_int_equal(found ? found->shard : 0, model[at]);
        model[at] = rng_below(&rng, 2) ? step : 0;
        if (model[at])
            id_shard_map_add(&ids, id)->shard = step;
        else
            id_shard_map_remove(&ids, found);
    }
    id_shard_map_clear(&ids);
}

static void id_shard_map_is_bounded_and_keeps_the_newest_entry(void **state)
{
    struct id_shard_map ids = {.count_max = 128};
    (void)state;
    for (uint64_t id = 1; id < 5000; id++) {
        id_shard_map_add(&ids, id)->shard = 1;
        assert_non_null(id_shard_map_find(&ids, id));
        assert_true(ids.count <= 128 && ids.capacity <= 256);
    }
    id_shard_map_clear(&ids);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(added_node_takes_its_share_and_no_other_slots_move),
        cmocka_unit_test(order_case_and_default_port_do_not_matter),
        cmocka_unit_test(ejected_node_is_treated_as_unlisted),
        cmocka_unit_test(ring_is_stable_across_versions),
        cmocka_unit_test(id_shard_map_matches_an_array),
        cmocka_unit_test(id_shard_map_is_bounded_and_keeps_the_newest_entry),
    };
    return cmocka_run_group_tests_name("ring", tests, NULL, NULL);
}
