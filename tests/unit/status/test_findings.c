/* Findings, derived from statuses that are written as JSON with single quotes. */
#include "kvcore/base/limits.h"
#include "kvcore/status/findings.h"
#include "kvcore/status/row.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

/* Returns the status of one shard with a healthy primary and a second member, after findings_add. */
static json_t *status_with(long long time_ms, const char *member, const char *others, const json_t *previous)
{
    char text[2000];
    snprintf(text, sizeof text,
             "{'time_ms': %lld, 'kind': 'shard', %s 'shards': [{'name': 'cache', 'state': 'ok', 'members': ["
             "{'address': 'a:1', 'role': 'primary', 'state': 'serving', 'up': true, 'in_sync': true},"
             "{'address': 'b:1', 'role': 'replica', 'state': 'following', 'up': true, 'in_sync': true, %s}]}]}",
             time_ms, others, member);
    for (char *quote; (quote = strchr(text, '\''));)
        *quote = '"';
    json_t *status = json_loads(text, 0, NULL);
    assert_non_null(status);
    findings_add(status, previous);
    return status;
}

static const json_t *finding_at(const json_t *status, size_t index)
{
    return json_array_get(json_object_get(status, "findings"), index);
}

static void each_condition_has_its_threshold(void **state)
{
    (void)state;
    static const struct {
        const char *member, *kind, *words;
    } cases[] = {
        {"'behind_records': 9, 'behind_ms': 249", "", ""},
        {"'behind_records': 9, 'behind_ms': 250", "replica-lags", "b:1 of cache lags by 9 records (250ms) and delays"},
        {"'in_sync': false, 'state': 'copying'", "replica-lags", "is out of sync: it is receiving a full sync"},
        {"'in_sync': false, 'state': 'away'", "replica-lags", "is not connected to the primary"},
        {"'evictions_per_s': 9, 'hits_per_s': 8, 'misses_per_s': 2, 'hit_ratio': 0.8", "", ""},
        {"'evictions_per_s': 0, 'hits_per_s': 1, 'misses_per_s': 9, 'hit_ratio': 0.1", "", ""},
        {"'evictions_per_s': 9, 'hits_per_s': 0, 'misses_per_s': 2, 'hit_ratio': 0.0", "", ""},
        {"'evictions_per_s': 9, 'hits_per_s': null, 'hit_ratio': null", "", ""},
        {"'evictions_per_s': 9, 'hits_per_s': 7, 'misses_per_s': 3, 'hit_ratio': 0.7", "cache-too-small", "70%"},
        {"'role': 'primary', 'policy': 'allkeys-lru', 'used_bytes': 100, 'max_bytes': 100", "", ""},
        {"'role': 'primary', 'policy': 'noeviction', 'used_bytes': 89, 'max_bytes': 100", "", ""},
        {"'role': 'primary', 'policy': 'noeviction', 'used_bytes': 90, 'max_bytes': 0", "", ""},
        {"'role': 'primary', 'policy': 'noeviction', 'used_bytes': 90, 'max_bytes': 100", "store-full", "90% full"},
        {"'log_error': 'disk broken'", "log-failed", "disk broken"},
        {"'snapshot_error': 'no space'", "snapshot-failed", "no space"},
        {"'state': 'connecting', 'up': false, 'in_sync': false", "", ""},
        {"'state': 'unreachable', 'error': 'no route'", "unreachable", "cannot be polled from here: no route"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        json_t *status = status_with(0, cases[i].member, "", NULL);
        assert_string_equal(row_text(finding_at(status, 0), "kind"), cases[i].kind);
        assert_non_null(strstr(row_text(finding_at(status, 0), "text"), cases[i].words));
        assert_int_equal(row_is(status, "health", "ok"), !cases[i].kind[0]);
        assert_int_equal(row_is(finding_at(status, 0), "remedy", ""), !cases[i].kind[0]);
        assert_null(finding_at(status, 1));
        json_decref(status);
    }
}

static void an_ended_fault_stays_listed_for_a_while(void **state)
{
    (void)state;
    json_t *during = status_with(1000, "'log_error': 'disk broken'", "", NULL);
    json_t *after = status_with(STATUS_LINGER_MS, "'keys': 0", "", during);
    json_t *later = status_with(STATUS_LINGER_MS + 1000, "'keys': 0", "", after);
    assert_string_equal(row_text(during, "health"), "danger");
    assert_string_equal(row_text(after, "health"), "ok");
    assert_string_equal(row_text(finding_at(after, 0), "text"), row_text(finding_at(during, 0), "text"));
    assert_false(row_flag(finding_at(after, 0), "active"));
    assert_null(finding_at(later, 0));
    json_decref(during);
    json_decref(after);
    json_decref(later);
}

static void evictions_are_not_blamed_on_a_limit_that_was_just_raised(void **state)
{
    (void)state;
#define MISSING "'evictions_per_s': 9, 'hits_per_s': 1, 'misses_per_s': 9, 'hit_ratio': 0.1, 'max_bytes': "
    json_t *small = status_with(1000, MISSING "2097152", "", NULL);
    json_t *raised = status_with(2000, MISSING "4194304", "", small);
    json_t *still_small = status_with(3000, MISSING "4194304", "", raised);
    assert_non_null(strstr(row_text(finding_at(raised, 0), "text"), "limit of 2.0 MiB"));
    assert_false(row_flag(finding_at(raised, 0), "active"));
    assert_non_null(strstr(row_text(finding_at(still_small, 0), "text"), "limit of 4.0 MiB"));
    assert_true(row_flag(finding_at(still_small, 0), "active"));
    json_decref(small);
    json_decref(raised);
    json_decref(still_small);
}

static void faults_come_before_advice_on_the_setup(void **state)
{
    (void)state;
    json_t *status =
        status_with(9000, "'in_sync': false",
                    "'checks': [{'level': 'danger', 'text': 'one machine'}, {'level': 'ok', 'text': 'fine'}],"
                    "'slowlog': [{'time_ms': 5000, 'recall_us': 3000000, 'mount_session': 4, 'mount': 'web:/kv'},"
                    "            {'time_ms': 4000, 'recall_us': 2000000, 'mount_session': 4, 'mount': 'web:/kv'}],",
                    NULL);
    assert_string_equal(row_text(finding_at(status, 0), "kind"), "replica-lags");
    assert_string_equal(row_text(finding_at(status, 1), "subject"), "web:/kv");
    assert_string_equal(row_text(finding_at(status, 2), "text"), "one machine");
    assert_null(finding_at(status, 3));
    assert_string_equal(row_text(status, "health"), "warning");
    json_decref(status);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_condition_has_its_threshold),
        cmocka_unit_test(an_ended_fault_stays_listed_for_a_while),
        cmocka_unit_test(evictions_are_not_blamed_on_a_limit_that_was_just_raised),
        cmocka_unit_test(faults_come_before_advice_on_the_setup),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
