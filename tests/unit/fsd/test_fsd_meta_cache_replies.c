/* Tests the mount's cache with scripted replies, without a store. */
#include "fsd/cache/meta_cache.h"
#include "kvcore/base/id.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/notifications.h"

#include <setjmp.h>
#include <stdarg.h>
#include <sys/stat.h>

#include <cmocka.h>

static void root_stays_listed_if_a_recall_overtakes_its_readdir(void **state)
{
    (void)state;
    const struct kv_request readdir = {.op = KV_OP_READDIR, .inode = kv_ref_id(ROOT_ID)};
    const struct kv_reply listing = {.kind = KV_REPLY_ENTRIES};
    const struct kv_invalidation recall = {.id = ROOT_ID, .kind = KV_INVAL_DATA};
    struct meta_cache cache;
    meta_cache_init(&cache, 5, clock_system());
    meta_cache_set_enabled(&cache, true);
    struct meta_cache_request first = meta_cache_on_request(&cache, &readdir),
                              second = meta_cache_on_request(&cache, &readdir);

    meta_cache_recall(&cache, &recall);
    assert_true(meta_cache_is_root_listed(&cache));
    meta_cache_on_reply(&cache, &second, &listing);
    meta_cache_recall(&cache, &recall);
    meta_cache_on_reply(&cache, &first, &listing);
    assert_true(meta_cache_is_root_listed(&cache));

    meta_cache_recall(&cache, &recall);
    assert_false(meta_cache_is_root_listed(&cache));
    meta_cache_close(&cache);
}

/* The router's empty page has no array. clang's sanitizer rejects even NULL + 0. */
static void an_empty_page_completes_a_directory(void **state)
{
    (void)state;
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_id(ROOT_ID)};
    const struct kv_reply root = {.kind = KV_REPLY_ATTR,
                                  .attr = {.id = ROOT_ID, .mode = S_IFDIR | 0755, .leased = true}};
    const struct kv_request readdir = {
        .op = KV_OP_READDIR, .inode = kv_ref_id(ROOT_ID), .options = KV_OPT_LEASE | KV_OPT_LIMIT, .limit = 10};
    struct meta_cache cache;
    meta_cache_init(&cache, 5, clock_system());
    cache.values.bytes_max = 1 << 20;
    meta_cache_set_enabled(&cache, true);
    struct meta_cache_request sent = meta_cache_on_request(&cache, &stat);
    meta_cache_on_reply(&cache, &sent, &root);
    sent = meta_cache_on_request(&cache, &readdir);

    meta_cache_on_reply(&cache, &sent, &(struct kv_reply){.kind = KV_REPLY_ENTRIES});

    assert_true(meta_cache_is_absent(&cache, ROOT_ID, bytes_of("x")));
    meta_cache_close(&cache);
}

static void only_the_least_recently_used_inodes_are_dropped(void **state)
{
    (void)state;
    struct meta_cache cache;
    meta_cache_init(&cache, 5, clock_system());
    meta_cache_set_enabled(&cache, true);
    for (uint64_t id = 1; id <= META_CACHE_INODES + 1; id++) {
        const struct kv_request stat = {.op = KV_OP_STAT};
        const struct kv_reply reply = {.kind = KV_REPLY_ATTR, .attr = {.id = id, .mode = 0644, .leased = true}};
        struct meta_cache_request sent = meta_cache_on_request(&cache, &stat);
        meta_cache_on_reply(&cache, &sent, &reply);
        assert_non_null(meta_cache_attr(&cache, 1));
    }
    for (uint64_t id = 1; id <= META_CACHE_INODES + 1; id++)
        assert_int_equal(meta_cache_attr(&cache, id) != NULL, id != 2);
    meta_cache_close(&cache);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(root_stays_listed_if_a_recall_overtakes_its_readdir),
        cmocka_unit_test(an_empty_page_completes_a_directory),
        cmocka_unit_test(only_the_least_recently_used_inodes_are_dropped),
    };
    return cmocka_run_group_tests_name("fsd_meta_cache_replies", tests, NULL, NULL);
}
