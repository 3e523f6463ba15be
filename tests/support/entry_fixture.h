/* Writes packages into the store of cache_fixture.h, and checks that they stay whole. */
#ifndef KV_TESTS_SUPPORT_ENTRY_FIXTURE_H
#define KV_TESTS_SUPPORT_ENTRY_FIXTURE_H

#include "tests/support/cache_fixture.h"

enum { FILES = 20, HOUR_MS = 3600 * 1000 };

static const enum evict_policy policies[] = {EVICT_LRU, EVICT_LFU};

#define FOR_EACH_POLICY(state) for (size_t p = 0; p < 2 && (cache_open(policies[p]), true); cache_close(state), p++)

static inline void unpack(const char *dir, unsigned from, unsigned to)
{
    DO(MKDIR, key("%s/sub", dir), .options = KV_OPT_PARENTS);
    for (unsigned i = from; i < to; i++)
        DO(SET, key("%s/%s%u", dir, i % 2 ? "sub/" : "", i), .value = ZEROS(VALUE));
}

static inline unsigned count_files(const char *dir, unsigned count)
{
    unsigned found = 0;
    for (unsigned i = 0; i < count; i++)
        found += exists(key("%s/%s%u", dir, i % 2 ? "sub/" : "", i));
    return found;
}

static inline void publish(const char *dir, unsigned count)
{
    unpack("c/tmp", 0, count);
    DO(RENAME, key("c/tmp"), .target = key("%s", dir));
}

static inline bool is_entry(const char *dir)
{
    return RUN(GETXATTR, key("%s", dir), .name = bytes_of(XATTR_ENTRY)) == 0;
}

/* Turns the store over while one file of the directory is in use, and returns how many of its files remain. */
static inline unsigned survivors_beside_hot_file(const char *dir, unsigned count)
{
    advance_ms(10000);
    for (unsigned i = 0; i < 300; i++) {
        DO(GET, key("%s/0", dir));
        fill(10);
    }
    return count_files(dir, count);
}

static inline void expect_whole_until_evicted(const char *dir, unsigned count)
{
    advance_ms(10000);
    for (unsigned left = 20 * CAPACITY; exists(key("%s", dir)); fill(1)) {
        assert_int_equal(count_files(dir, count), count);
        assert_true(--left);
    }
}

#endif
