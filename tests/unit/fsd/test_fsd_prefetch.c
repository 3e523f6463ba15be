/* Counts the requests that the mount's cache saves by fetching in advance, with a scripted server and virtual time. */
#include "fsd/cache/prefetch.h"
#include "kvcore/base/id.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/notifications.h"

#include <setjmp.h>
#include <stdarg.h>
#include <sys/param.h>

#include <cmocka.h>

enum { UNLISTED_ID = 6, DIR_ID = 7, FIRST_COOKIE = 100, REPLY_ENTRIES_MAX = 4096, ROUND_TRIP_MS = 300 };

static struct meta_cache cache;
static struct prefetch prefetch;
static int64_t now_ms;

/* Each directory has `size` files. A file's name is its cookie. */
static struct {
    uint64_t size;
    int64_t entry_us; /* the time that an entry takes on the link */
    uint64_t requests, entries, longest_page;
} server;

static int64_t read_clock(struct clock *clock)
{
    (void)clock;
    return now_ms;
}

static int setup(void **state)
{
    static struct clock clock = {read_clock, read_clock};
    (void)state;
    now_ms = 1;
    memset(&server, 0, sizeof server);
    meta_cache_init(&cache, 5, &clock);
    prefetch_init(&prefetch, &cache);
    cache.values.bytes_max = 1 << 20;
    meta_cache_set_enabled(&cache, true);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    prefetch_close(&prefetch);
    meta_cache_close(&cache);
    return 0;
}

/* --- the server --- */

static uint64_t file_id(uint64_t dir, uint64_t cookie) { return dir << 32 | cookie; }

static struct kv_attr attr_of(uint64_t id)
{
    return (struct kv_attr){id, .mode = id >> 32 ? S_IFREG : S_IFDIR, .nlink = 2, .leased = true};
}

static struct kv_reply read_page(const struct kv_request *request)
{
    static struct kv_entry entries[REPLY_ENTRIES_MAX];
    size_t count = 0;
    assert_in_range(request->limit, 1, REPLY_ENTRIES_MAX);
    for (uint64_t cookie = MAX(request->cookie + 1, FIRST_COOKIE);
         cookie < FIRST_COOKIE + server.size && count < request->limit; cookie++, count++) {
        entries[count] = (struct kv_entry){bytes_make(&entries[count].cookie, sizeof cookie), .cookie = cookie,
                                           .attr = attr_of(file_id(request->inode.id, cookie))};
        entries[count].attr.leased = request->options & KV_OPT_LEASE;
    }
    server.entries += count;
    server.longest_page = MAX(server.longest_page, count);
    now_ms += (int64_t)count * server.entry_us / 1000;
    return (struct kv_reply){.kind = KV_REPLY_ENTRIES, .entries = entries, .count = count};
}

static struct kv_reply execute(const struct kv_request *request)
{
    struct kv_reply reply = {.kind = KV_REPLY_ATTR, .attr = attr_of(request->inode.id)};
    if (request->op == KV_OP_READDIR)
        reply = read_page(request);
    if (request->inode.kind == KV_REF_NAME) {
        uint64_t cookie;
        memcpy(&cookie, request->inode.name.data, sizeof cookie);
        reply.attr = attr_of(file_id(request->inode.id, cookie));
    }
    server.requests++;
    now_ms += ROUND_TRIP_MS;
    return reply;
}

static struct kv_reply receive(const struct meta_cache_request *sent, const struct kv_request *request)
{
    struct kv_reply reply = execute(request);
    meta_cache_on_reply(&cache, sent, &reply);
    return reply;
}

static void fetch(struct kv_request request)
{
    const struct meta_cache_request sent = meta_cache_on_request(&cache, &request);
    receive(&sent, &request);
}

static void fetch_attr(uint64_t id) { fetch((struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id)}); }

static void recall(uint64_t id, enum kv_invalidation_kind kind)
{
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = id, .kind = kind});
}

/* --- pages of a listing --- */

static struct kv_request page_request(uint64_t cookie, bool with_attrs)
{
    return (struct kv_request){.op = KV_OP_READDIR,
                               .options = KV_OPT_LIMIT | (with_attrs ? KV_OPT_LEASE : KV_OPT_SHORT),
                               .inode = kv_ref_id(DIR_ID),
                               .cookie = cookie,
                               .limit = with_attrs ? 64 : 129};
}

/* Handles one READDIR of 4 KiB, and advances the position. Returns false at the end of the listing. */
static bool read_dir(uint64_t *cookie, bool with_attrs)
{
    struct kv_request request = page_request(*cookie, with_attrs || !*cookie);
    struct kv_reply reply;
    meta_cache_extend_page(&cache, &request, ROUND_TRIP_MS);
    if (!meta_cache_serve(&cache, &request, 0, &reply)) {
        const struct meta_cache_request sent = meta_cache_on_request(&cache, &request);
        reply = receive(&sent, &request);
        meta_cache_keep_page(&cache, &sent, &reply);
    }
    for (size_t i = 0; i < MIN(reply.count, request.options & KV_OPT_LEASE ? 25u : 100u); i++) {
        *cookie = MAX(*cookie + 1, FIRST_COOKIE);
        assert_int_equal(reply.entries[i].cookie, *cookie);
        assert_int_equal(reply.entries[i].attr.id, file_id(DIR_ID, *cookie));
        assert_int_equal(reply.entries[i].attr.leased, !!(request.options & KV_OPT_LEASE));
    }
    if (reply.count)
        return true;
    assert_int_equal(*cookie, FIRST_COOKIE + server.size - 1);
    meta_cache_drop_pages(&cache, DIR_ID);
    return false;
}

/* Returns the number of readdir requests. */
static uint64_t list_dir(uint64_t size, bool with_attrs)
{
    server.size = size;
    recall(DIR_ID, KV_INVAL_DATA);
    fetch_attr(DIR_ID);
    server.requests = 0;
    for (uint64_t cookie = 0; read_dir(&cookie, with_attrs);)
        continue;
    return server.requests;
}

static void pages_grow_also_with_a_long_round_trip(void **state)
{
    (void)state;
    assert_int_equal(list_dir(40, false), 2);
    assert_int_equal(list_dir(5000, false), 4);
    assert_int_equal(cache.name_count, 5000 + 64); /* the hashes and the files to read ahead, but no page */
    assert_int_equal(list_dir(5000, true), 8);
    assert_int_equal(list_dir(META_CACHE_INODES + 10000, false), 38);
}

static void pages_stay_short_on_a_narrow_link(void **state)
{
    (void)state;
    server.entry_us = 250;
    list_dir(5000, false);
    assert_int_equal(server.longest_page, 400);
}

static void changing_directory_gets_no_long_page(void **state)
{
    (void)state;
    server.size = 5000;
    for (uint64_t cookie = 0; read_dir(&cookie, false);) {
        recall(DIR_ID, KV_INVAL_DATA);
        fetch_attr(DIR_ID);
    }
    assert_int_equal(server.longest_page, 129);
}

static void readers_at_different_positions_keep_their_pages(void **state)
{
    (void)state;
    uint64_t cookies[] = {0, 10000, 20000, 30000};
    server.size = 40000;
    fetch_attr(DIR_ID);
    for (unsigned i = 0; i < 4 * 80; i++)
        read_dir(&cookies[i % 4], false);
    assert_in_range(server.requests, 1, 1 + 4 * 4);
}

static void page_from_before_the_lease_is_not_kept(void **state)
{
    (void)state;
    struct kv_request request = page_request(0, false);
    const struct meta_cache_request sent = meta_cache_on_request(&cache, &request);
    server.size = 10;
    fetch_attr(DIR_ID);
    fetch(request);
    struct kv_reply reply = receive(&sent, &request);
    meta_cache_keep_page(&cache, &sent, &reply);
    request.cookie = FIRST_COOKIE;
    assert_false(meta_cache_serve(&cache, &request, 0, &reply));
}

/* --- attributes of a listing that the kernel has cached --- */

static bool has_kernel_listing(void *user, uint64_t dir)
{
    (void)user;
    return dir != UNLISTED_ID;
}

/* Returns whether the cache has served the lookup. As in the mount, a prefetch precedes the lookup's own request. */
static bool look_up(uint64_t dir, uint64_t file)
{
    uint64_t cookie = FIRST_COOKIE + file;
    struct kv_request page, stat = {.op = KV_OP_STAT, .inode = kv_ref_name(dir, bytes_make(&cookie, sizeof cookie))};
    struct prefetch_sent sent;
    prefetch.has_kernel_listing = has_kernel_listing;
    if (meta_cache_serve(&cache, &stat, 0, &(struct kv_reply){0}))
        return true;
    if (prefetch_next(&prefetch, &page, &sent)) {
        const struct kv_reply reply = execute(&page);
        prefetch_on_reply(&prefetch, &sent, &reply);
    }
    fetch(stat);
    return false;
}

/* Looks up all files of `dirs` directories, and returns the number of requests. */
static uint64_t walk(uint64_t dirs, uint64_t size)
{
    meta_cache_set_enabled(&cache, true);
    now_ms += META_CACHE_LISTED_MS;
    server.size = size;
    server.requests = 0;
    for (uint64_t i = 0; i < dirs * size; i++)
        look_up(DIR_ID + i / size, i % size);
    return server.requests;
}

static void second_walk_takes_two_requests_for_each_page(void **state)
{
    (void)state;
    assert_in_range(walk(10, 1000), 1, 16 + 10 * 4 * 2);
    assert_int_equal(walk(2 * META_CACHE_DIRS, 4), 2 * META_CACHE_DIRS * 2);
    assert_int_equal(walk(1, 100 * 256), 100 * 2);
}

static void walk_after_an_abandoned_one_starts_at_the_first_page(void **state)
{
    (void)state;
    server.size = 10000;
    for (uint64_t i = 0; i < 5000; i++)
        look_up(DIR_ID, i);
    assert_int_equal(walk(1, 10000), 40 * 2);
}

static void random_lookups_fetch_few_pages(void **state)
{
    (void)state;
    server.size = 1000000;
    for (uint64_t i = 0; i < 10000; i++)
        look_up(DIR_ID, (i + 1) * 7919 % server.size);
    assert_in_range(server.entries, 1, 10000 / 3);
}

static void unlisted_directory_and_recalled_file_fetch_no_page(void **state)
{
    (void)state;
    walk(1, 1000);
    server.entries = 0;
    for (uint64_t i = 0; i < 100; i++) {
        recall(file_id(DIR_ID, FIRST_COOKIE), KV_INVAL_DATA);
        assert_false(look_up(DIR_ID, 0));
        assert_false(look_up(UNLISTED_ID, i));
    }
    assert_int_equal(server.entries, 0);
}

/* --- fetching again after a recall --- */

/* Recalls the inode if it is leased. Returns whether it was, so that the writer has waited. */
static bool change(uint64_t id, enum kv_invalidation_kind kind)
{
    struct kv_request request;
    if (!meta_cache_has_inode(&cache, id))
        return false;
    recall(id, kind);
    if (prefetch_recalled_plan(&prefetch, &(struct kv_invalidation){.id = id, .kind = kind}, UINT32_MAX, &request))
        fetch(request);
    return true;
}

struct waits {
    unsigned reader; /* in the last round */
    unsigned writer; /* in all rounds */
};

/* In each round, a writer changes each file `changes` times, and then a program uses each file. */
static struct waits alternate(unsigned rounds, unsigned files, unsigned changes, enum kv_invalidation_kind kind)
{
    struct waits waits = {0};
    while (rounds--) {
        waits.reader = 0;
        for (unsigned i = 0; i < files * changes; i++)
            waits.writer += change(file_id(DIR_ID, i / changes), kind);
        for (unsigned i = 0; i < files; i++)
            if (!meta_cache_attr(&cache, file_id(DIR_ID, i))) {
                fetch_attr(file_id(DIR_ID, i));
                waits.reader++;
            }
    }
    return waits;
}

static void files_that_are_used_after_each_change_are_fetched_again(void **state)
{
    (void)state;
    assert_int_equal(alternate(3, 1, 1, KV_INVAL_DATA).reader, 0);
    assert_in_range(alternate(7, 50, 1, KV_INVAL_DATA).reader, 0, 2); /* two files may share a slot */
}

static void writer_of_bursts_rarely_waits_more(void **state)
{
    (void)state;
    assert_in_range(alternate(1001, 1, 5, KV_INVAL_DATA).writer, 1000, 1006);
    assert_in_range(alternate(6, 1000, 2, KV_INVAL_DATA).writer, 5000, 5000 + 5000 / 25);
}

static void recall_of_attributes_causes_no_fetch(void **state)
{
    (void)state;
    alternate(5, 1, 1, KV_INVAL_DATA);
    assert_int_equal(alternate(5, 1, 1, KV_INVAL_ATTR).reader, 1);
    assert_int_equal(alternate(5, 1, 1, KV_INVAL_NAMES).reader, 1);
}

static void program_that_comes_before_the_reply_causes_few_fetches(void **state)
{
    (void)state;
    const struct kv_invalidation item = {.id = DIR_ID, .kind = KV_INVAL_DATA};
    unsigned fetches = 0;
    for (unsigned i = 0; i < 300; i++) {
        fetches += prefetch_recalled_plan(&prefetch, &item, UINT32_MAX, &(struct kv_request){0});
        assert_null(meta_cache_attr(&cache, DIR_ID));
    }
    assert_in_range(fetches, 2, 15);
}

static void root_is_fetched_again_only_if_it_was_not_listed(void **state)
{
    (void)state;
    const struct kv_invalidation item = {.id = ROOT_ID, .kind = KV_INVAL_DATA};
    struct kv_request request;
    for (unsigned i = 0; i < 3; i++) {
        if (i == 1)
            fetch((struct kv_request){.op = KV_OP_READDIR, .inode = kv_ref_id(ROOT_ID), .limit = 64});
        meta_cache_attr(&cache, ROOT_ID);
        meta_cache_recall(&cache, &item);
        assert_int_equal(prefetch_recalled_plan(&prefetch, &item, UINT32_MAX, &request), i == 2);
    }
    assert_true(request.options & KV_OPT_TRAVERSE);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(pages_grow_also_with_a_long_round_trip, setup, teardown),
        cmocka_unit_test_setup_teardown(pages_stay_short_on_a_narrow_link, setup, teardown),
        cmocka_unit_test_setup_teardown(changing_directory_gets_no_long_page, setup, teardown),
        cmocka_unit_test_setup_teardown(readers_at_different_positions_keep_their_pages, setup, teardown),
        cmocka_unit_test_setup_teardown(page_from_before_the_lease_is_not_kept, setup, teardown),
        cmocka_unit_test_setup_teardown(second_walk_takes_two_requests_for_each_page, setup, teardown),
        cmocka_unit_test_setup_teardown(walk_after_an_abandoned_one_starts_at_the_first_page, setup, teardown),
        cmocka_unit_test_setup_teardown(random_lookups_fetch_few_pages, setup, teardown),
        cmocka_unit_test_setup_teardown(unlisted_directory_and_recalled_file_fetch_no_page, setup, teardown),
        cmocka_unit_test_setup_teardown(files_that_are_used_after_each_change_are_fetched_again, setup, teardown),
        cmocka_unit_test_setup_teardown(writer_of_bursts_rarely_waits_more, setup, teardown),
        cmocka_unit_test_setup_teardown(recall_of_attributes_causes_no_fetch, setup, teardown),
        cmocka_unit_test_setup_teardown(program_that_comes_before_the_reply_causes_few_fetches, setup, teardown),
        cmocka_unit_test_setup_teardown(root_is_fetched_again_only_if_it_was_not_listed, setup, teardown),
    };
    return cmocka_run_group_tests_name("fsd_prefetch", tests, NULL, NULL);
}
