/* Writes files to the store of tier_fixture.h, and checks its bounds and metrics. */
#ifndef KV_TESTS_SUPPORT_TIER_FILES_H
#define KV_TESTS_SUPPORT_TIER_FILES_H

#include "kvcore/rpc/fields.h"
#include "tests/support/tier_fixture.h"

static inline uint64_t metric(const char *name)
{
    MUST(INFO, {0});
    for (size_t i = 0; i < clients[0].reply.count; i++)
        if (strcmp(clients[0].reply.fields[i].name, name) == 0)
            return clients[0].reply.fields[i].number;
    fail_msg("no field %s", name);
    return 0;
}

static inline void expect_bounds(void)
{
    assert_true(store_memory_used(&cache.store) <= cache.store.options.memory_bytes_max / 8 * 7);
    assert_true(store_size(&cache.store) <= cache.store.tier->max_bytes);
}

static inline void put_files(const char *dir, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        MUST(SET, key("%s/%u", dir, i), .value = value_of(i, SIZE));
        bucket_sim_run(&sim);
        expect_bounds();
    }
}

static inline void put_cold(const char *path, struct bytes value)
{
    for (size_t at = 0; at < value.len; at += 256 * KIB) {
        struct bytes part = bytes_make(value.data + at, value.len - at < 256 * KIB ? value.len - at : 256 * KIB);
        MUST(APPEND, key("%s", path), .value = part);
    }
    push_out();
    assert_int_equal(cold_bytes(path), value.len);
}

#endif
