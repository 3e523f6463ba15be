/* A store for the tests of user.kv.limit. The directory "a" has a limit of MAX bytes. */
#ifndef KV_TESTS_SUPPORT_LIMIT_FIXTURE_H
#define KV_TESTS_SUPPORT_LIMIT_FIXTURE_H

#include "kvcore/tree/file_counts.h"
#include "tests/support/cache_fixture.h"
#include "tests/support/resp_request.h"

enum { MAX = 200000, SIZE = 904, CHARGE = SIZE + 96, FITS = MAX / CHARGE };

static struct resp_builder builder;

static inline void set_limit(const char *dir, const char *size)
{
    DO(MKDIR, key("%s", dir), .options = KV_OPT_PARENTS);
    assert_int_equal(SETTING(key("%s", dir), XATTR_LIMIT, size), 0);
}

static inline void open_limited(enum evict_policy policy)
{
    cache_open(policy);
    cache.store.options.memory_bytes_max = 1 << 30;
    set_limit("a", "200000");
}

static inline int close_limited(void **state)
{
    resp_builder_close(&builder);
    return cache_close(state);
}

static inline const struct inode *inode_at(const char *path)
{
    static struct lookup_result found;
    assert_int_equal(tree_walk(cache.store.state.tree, bytes_of(path), false, INT64_MIN, &found), 0);
    return found.inode;
}

static inline uint64_t usage(const char *dir) { return file_counts_bytes(cache.store.state.tree, inode_at(dir)); }

static inline struct dir_limit *limit_at(const char *dir)
{
    return dir_limit_of(cache.store.state.tree, inode_at(dir));
}

static inline void put_files(const char *dir, unsigned from, unsigned to)
{
    for (unsigned i = from; i < to; i++)
        DO(SET, key("%s/%u", dir, i), .value = ZEROS(SIZE));
}

static inline unsigned count_files(const char *dir, unsigned from, unsigned to)
{
    unsigned count = 0;
    for (unsigned i = from; i < to; i++)
        count += exists(key("%s/%u", dir, i));
    return count;
}

static inline const char *redis(const char *text)
{
    struct kv_request request = resp_build(&builder, text);
    if (cache_run(&request) == -ENOSPC && cache.reply.cause == ERROR_CAUSE_MAXMEMORY)
        return "OOM";
    return resp_reply_text(&builder, &cache.reply);
}

#define LIMIT_TEST(name) cmocka_unit_test_teardown(name, close_limited)

#endif
