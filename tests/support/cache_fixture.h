/* A store with a memory limit and one session, for the tests of eviction and directory policies. */
#ifndef KV_TESTS_SUPPORT_CACHE_FIXTURE_H
#define KV_TESTS_SUPPORT_CACHE_FIXTURE_H

#include "kvcore/base/error.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include <cmocka.h>

enum { LIMIT = 2 << 20, VALUE = 2000, CAPACITY = 900 /* approximate number of VALUE-byte files that fit */ };

static struct {
    struct clock clock;
    int64_t now_ms;
    struct store store;
    struct session session;
    struct kv_reply reply;
    unsigned filled; /* number of files written by fill() */
    char zeros[LIMIT + 1];
} cache;

static inline int64_t cache_mono_ms(struct clock *clock)
{
    (void)clock;
    return cache.now_ms;
}

static inline int64_t cache_real_ns(struct clock *clock) { return (1000000000 + cache_mono_ms(clock)) * 1000000; }

static inline void cache_open(enum evict_policy policy)
{
    cache.clock = (struct clock){cache_real_ns, cache_mono_ms};
    cache.now_ms = 1000;
    cache.filled = 0;
    const struct store_options options = {
        .memory_bytes_max = LIMIT, .eviction = policy, .root_mode = 0755, .clock = &cache.clock};
    assert_int_equal(store_init(&cache.store, &options), 0);
    store_session_begin(&cache.store, &cache.session);
}

static inline int cache_close(void **state)
{
    (void)state;
    tree_verify(cache.store.state.tree);
    store_session_end(&cache.store, &cache.session);
    store_close(&cache.store);
    return 0;
}

/* Formats a key. The result is valid until the eighth call after this one. */
static inline __attribute__((format(printf, 1, 2))) struct kv_ref key(const char *format, ...)
{
    static char texts[8][KEY_BYTES_MAX + 1];
    static unsigned next;
    char *text = texts[next++ % 8];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof texts[0], format, args);
    va_end(args);
    return kv_ref_key(bytes_of(text));
}

static inline int cache_run(const struct kv_request *request)
{
    store_execute(&cache.store, &cache.session, request, &cache.reply);
    return cache.reply.error;
}

#define RUN(operation, ...)       cache_run(&(struct kv_request){.op = KV_OP_##operation, .inode = __VA_ARGS__})
#define DO(...)                   assert_int_equal(RUN(__VA_ARGS__), 0)
#define ZEROS(length)             bytes_make(cache.zeros, length)
#define SETTING(dir, xattr, text) RUN(SETXATTR, dir, .name = bytes_of(xattr), .value = bytes_of(text))

/* Returns whether the key exists. Does not count as an access for eviction. */
static inline bool exists(struct kv_ref ref)
{
    static struct lookup_result found;
    return tree_walk(cache.store.state.tree, ref.name, false, INT64_MIN, &found) == 0 && found.inode;
}

/* Creates `count` files under "fill/". They have a long TTL, so that volatile-ttl can evict them too. */
static inline void fill(unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        DO(SET, key("fill/%u", cache.filled++), .value = ZEROS(VALUE), .options = KV_OPT_TTL, .ttl_ms = 1 << 30);
}

static inline unsigned count_filled(void)
{
    unsigned count = 0;
    for (unsigned i = 0; i < cache.filled; i++)
        count += exists(key("fill/%u", i));
    return count;
}

static inline void advance_ms(int64_t ms)
{
    cache.now_ms += ms;
    while (store_expire(&cache.store, 1000) || store_reap(&cache.store, 1000))
        continue;
}

#endif
