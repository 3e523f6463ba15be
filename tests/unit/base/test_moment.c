/* Tests the forms of the mount option at. */
#include "kvcore/text/moment.h"

#include <setjmp.h>
#include <stdlib.h>

#include <cmocka.h>

static const int64_t NOW_NS = 1740836400000000000; /* 2025-03-01 14:40 CET */

static void each_form_gives_the_same_time(void **state)
{
    static const char *const texts[] = {"14:30",
                                        "2:30pm",
                                        "today 14:30:00",
                                        "13:30Z",
                                        "-10m",
                                        "@1740835800.0",
                                        "2025-03-01 14:30:00.000",
                                        "2025-03-01T14:30:00,000000000+01:00",
                                        "2025-03-01T14:30:00.000+0100",
                                        "2025-03-01 13:30 UTC",
                                        "2025/03/01 08:30 -05",
                                        "Mar  1 14:30:00",
                                        "1 Mar 14:30",
                                        "Sat Mar  1 14:30:00 CET 2025",
                                        "Sat Mar  1 14:30:00 2025",
                                        "Sat Mar  1 01:30:00 PM UTC 2025",
                                        "Sat 01 Mar 2025 02:30:00 PM CET",
                                        "Sat  1 Mar 13:30:00 GMT 2025",
                                        "Sat, 01 Mar 2025 14:30:00 +0100",
                                        "Sat 2025-03-01 14:30:00 CET",
                                        "Sat Mar  1 10:30:00 -03 2025"};
    struct moment moment;
    (void)state;
    for (size_t i = 0; i < sizeof texts / sizeof texts[0]; i++)
        if (moment_parse(texts[i], NOW_NS, &moment, NULL) < 0 || moment.time_ns != NOW_NS - 600000000000)
            fail_msg("%s", texts[i]);
}

static void missing_parts_are_completed(void **state)
{
    static const char *const pairs[][2] = {{"yesterday 12:05am", "2025-02-28T00:05:00.000+0100"},
                                           {"Dec 31 23:00:00.0001", "2024-12-31T23:00:00.001+0100"},
                                           {"2024-07-01", "2024-07-01T00:00:00.000+0200"},
                                           {"2024-10-27 02:30 CEST", "2024-10-27T02:30:00.000+0200"}};
    struct moment moment;
    (void)state;
    for (size_t i = 0; i < sizeof pairs / sizeof pairs[0]; i++) {
        assert_int_equal(moment_parse(pairs[i][0], NOW_NS, &moment, NULL), 0);
        struct moment_text found = moment_format(moment.time_ns);
        assert_string_equal(found.text, pairs[i][1]);
    }
}

static void invalid_and_ambiguous_times_are_rejected(void **state)
{
    static const char *const texts[] = {"",
                                        "-",
                                        "@",
                                        "10m",
                                        "+10m",
                                        "25:00",
                                        "14:30 pm",
                                        "0:30 am",
                                        "14:30 CEST",
                                        "@1x",
                                        "14:30 XYZ",
                                        "yesterday",
                                        "2025-02-30",
                                        "2024-03-31 02:30",
                                        "2024-10-27 02:30",
                                        "9999-01-01",
                                        "99999999999999999999"};
    struct moment moment;
    (void)state;
    for (size_t i = 0; i < sizeof texts / sizeof texts[0]; i++)
        if (moment_parse(texts[i], NOW_NS, &moment, NULL) == 0)
            fail_msg("%s", texts[i]);
}

static void expect_time(const char *text, int64_t now_ns, const char *expected)
{
    struct moment moment;
    assert_int_equal(moment_parse(text, now_ns, &moment, NULL), 0);
    struct moment_text found = moment_format(moment.time_ns);
    assert_string_equal(found.text, expected);
}

static void today_is_the_date_in_the_given_zone(void **state)
{
    const int64_t night_ns = NOW_NS + 10 * 3600000000000; /* 2025-03-02 00:40 CET */
    (void)state;
    expect_time("01:30+12:00", NOW_NS, "2025-03-01T14:30:00.000+0100");
    expect_time("yesterday 01:30+12:00", NOW_NS, "2025-02-28T14:30:00.000+0100");
    expect_time("23:30 UTC", night_ns, "2025-03-02T00:30:00.000+0100");
    expect_time("00:30", night_ns, "2025-03-02T00:30:00.000+0100");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_form_gives_the_same_time),
        cmocka_unit_test(missing_parts_are_completed),
        cmocka_unit_test(invalid_and_ambiguous_times_are_rejected),
        cmocka_unit_test(today_is_the_date_in_the_given_zone),
    };
    setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3", 1);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
