/* Tests which first bytes of a file count as the primary region of a Berkeley DB environment. */
#include "fsd/locks/bdb_region.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { MAGIC, PANIC, MAJOR, MINOR, PATCH, ID, SIGNATURE, TIME_32, TIME_64, WORDS = 10, NOW_S = 0x6b432060 };

/* Classifies a header of Berkeley DB 5.3.28 with the given magic, in which one more word is changed. */
static enum bdb_region_kind classify(uint32_t magic, int word, uint32_t value, int64_t now_s)
{
    uint32_t head[WORDS] = {magic, 0, 5, 3, 28, 0x9476c3e7, 0x6b2fefb9};
    memcpy(&head[TIME_64], &(int64_t){NOW_S}, sizeof(int64_t));
    head[word] = value;
    assert_int_equal(bdb_region_classify(bytes_make(head, sizeof head - 1), now_s), BDB_REGION_NONE);
    return bdb_region_classify(bytes_make(head, sizeof head), now_s);
}

static void magic_and_version_identify_a_region_of_any_age(void **)
{
    assert_int_equal(classify(0x120897, PANIC, 1, 0), BDB_REGION_READY);
    assert_int_equal(classify(0x120897, MAJOR, 4, 0), BDB_REGION_READY);
    assert_int_equal(classify(0x120897, MAJOR, 18, 0), BDB_REGION_READY);

    assert_int_equal(classify(0x120898, PANIC, 0, NOW_S), BDB_REGION_NONE);
    assert_int_equal(classify(0x120897, MAJOR, 0, NOW_S), BDB_REGION_NONE);
    for (int word = PANIC; word <= PATCH; word++)
        assert_int_equal(classify(0x120897, word, 100, NOW_S), BDB_REGION_NONE);
}

static void region_without_magic_needs_a_signature_and_a_recent_time(void **)
{
    assert_int_equal(classify(0, PANIC, 0, NOW_S + 60), BDB_REGION_NEW);
    assert_int_equal(classify(0, TIME_32, 1000000, 1000000), BDB_REGION_NEW);

    assert_int_equal(classify(0, SIGNATURE, 7, NOW_S), BDB_REGION_NONE);
    assert_int_equal(classify(0, PANIC, 0, NOW_S + 100000), BDB_REGION_NONE);
    assert_int_equal(classify(0, PANIC, 0, NOW_S - 100000), BDB_REGION_NONE);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(magic_and_version_identify_a_region_of_any_age),
        cmocka_unit_test(region_without_magic_needs_a_signature_and_a_recent_time),
    };
    return cmocka_run_group_tests_name("fsd_bdb_region", tests, NULL, NULL);
}
