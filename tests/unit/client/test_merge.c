/* Tests the merging of the shards' pages against a sorted list. */
#include "kvcore/client/route/merge.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

enum { SHARDS = 4, NAMES = 60, NAME_BYTES = 24 };

static int compare_names(const void *a, const void *b) { return strcmp(a, b); }

/* Most bytes are equal, so that names share long prefixes, and some are prefixes of others. */
static void make_sorted_names(struct rng *rng, char names[NAMES][NAME_BYTES])
{
    size_t shared = rng_below(rng, 6);
    memset(names, 0, (size_t)NAMES * NAME_BYTES);
    for (size_t i = 0; i < NAMES; i++)
        for (size_t at = 0, len = shared + 1 + rng_below(rng, 16); at < len; at++)
            names[i][at] = "\x01\xffmmmmmmmmmm"[at < shared ? 2 : rng_below(rng, 12)];
    qsort(names, NAMES, NAME_BYTES, compare_names);
}

static void pages_are_merged_in_order_of_name_or_cookie(void **state)
{
    static struct kv_entry entries[SHARDS][NAMES];
    struct rng rng = rng_start("merge");
    char names[NAMES][NAME_BYTES];
    (void)state;
    for (int round = 0; round < 1000; round++) {
        struct merged_page page = {.by_cookie = round % 2};
        size_t counts[SHARDS] = {0}, shards = 1 + rng_below(&rng, SHARDS);
        make_sorted_names(&rng, names);
        for (size_t i = 0; i < NAMES; i++) {
            size_t shard = rng_below(&rng, shards);
            const char *name = names[page.by_cookie ? NAMES - 1 - i : i];
            entries[shard][counts[shard]++] = (struct kv_entry){.name = bytes_of(name), .cookie = i << 58};
        }
        for (size_t shard = 0; shard < SHARDS; shard++) {
            const struct kv_reply part = {.entries = entries[shard], .count = counts[shard]};
            assert_int_equal(merged_page_add(&page, &part, true, NULL), 0);
        }
        assert_int_equal(merged_page_finish(&page, NAMES), 0);
        assert_int_equal(page.count, NAMES);
        const struct kv_entry *merged = (const void *)page.entries.data;
        for (size_t i = 0; i < NAMES; i++)
            assert_string_equal(merged[i].name.data, names[page.by_cookie ? NAMES - 1 - i : i]);
        merged_page_close(&page);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(pages_are_merged_in_order_of_name_or_cookie)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
