/* Findings, derived from statuses that are written as JSON with single quotes. */
#include "kvcore/base/limits.h"
#include "kvcore/status/activity.h"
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
             "{'address': 'a:1', 'role': 'primary', 'state': 'serving', 'up': true, 'in_sync': true,"
             " 'used_bytes': 500, 'max_bytes': 1000, 'settings': {'lease': '10s'}},"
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

/* Returns whether the check is final and has a row of this level. */
static bool check_has(const json_t *status, enum findings_view view, int64_t elapsed_ms, const char *level)
{
    json_t *rows = findings_for_check(status, status, &(struct findings_check){view, "", .elapsed_ms = elapsed_ms});
    bool has_level = row_find(rows, "level", level);
    json_decref(rows);
    return has_level;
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
        {"'maxmemory_evictions_per_s': 9, 'evicted_missed_ratio': 0.7, 'hit_ratio': 0.8", "", ""},
        {"'maxmemory_evictions_per_s': 0, 'evictions_per_s': 9, 'evicted_missed_ratio': 0.7", "", ""},
        {"'maxmemory_evictions_per_s': 9, 'evicted_missed_ratio': 0.0, 'hit_ratio': 0.0", "", ""},
        {"'evictions_per_s': 9, 'hits_per_s': 1, 'misses_per_s': 9, 'hit_ratio': 0.1", "", ""},
        {"'maxmemory_evictions_per_s': 9, 'evicted_missed_ratio': 0.7, 'hit_ratio': null", "cache-too-small", "70%"},
        {"'role': 'primary', 'policy': 'allkeys-lru', 'used_bytes': 100, 'max_bytes': 100", "", ""},
        {"'role': 'primary', 'policy': 'noeviction', 'used_bytes': 89, 'max_bytes': 100", "", ""},
        {"'role': 'primary', 'policy': 'noeviction', 'used_bytes': 90, 'max_bytes': 0", "", ""},
        {"'role': 'primary', 'policy': 'noeviction', 'used_bytes': 90, 'max_bytes': 100", "store-full", "90% full"},
        {"'log_error': 'disk broken'", "log-failed", "disk broken"},
        {"'disk_health': 'ok'", "", ""},
        {"'disk_health': 'hung'", "log-failed", "its disk is hung"},
        {"'disk_health': 'failing'", "log-failed", "I/O errors"},
        {"'disk_health': 'full', 'log_error': 'no space'", "log-failed", "disk is full, and rejects writes: no space"},
        {"'rejected_per_s': 1", "store-full", "is full and rejects writes"},
        {"'users_fingerprint': '1f', 'settings': {'lease': '10s'}", "users-differ", "a:1 and b:1"},
        {"'settings': {'lease': '10s', 'save': 'unknown to the primary'}", "", ""},
        {"'settings': {'lease': '5s'}", "settings-differ", "lease is 5s instead of 10s"},
        {"'settings': {'lease': '5s'}, 'role': 'sub-replica'", "", ""},
        {"'max_bytes': 750", "", ""},
        {"'max_bytes': 749", "replica-too-small", "may outgrow it"},
        {"'max_bytes': 499", "replica-too-small", "of data"},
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
        assert_int_equal(check_has(status, VIEW_CLUSTER_CHECK, 1, "fault"), row_is(status, "health", "danger"));
        assert_int_equal(check_has(status, VIEW_CLUSTER_CHECK, 1, "warning"), row_is(status, "health", "warning"));
        assert_int_equal(check_has(status, VIEW_SENTINEL_CHECK, 1, row_text(status, "health")), cases[i].kind[0] != 0);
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
#define MISSING "'maxmemory_evictions_per_s': 9, 'evicted_missed_ratio': 0.9, 'max_bytes': "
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

static void an_unhealthy_disk_is_the_cause_of_being_out_of_sync(void **state)
{
    (void)state;
    json_t *status = status_with(0, "'in_sync': false, 'disk_health': 'hung'", "", NULL);
    assert_string_equal(row_text(finding_at(status, 0), "kind"), "log-failed");
    assert_string_equal(row_text(finding_at(status, 1), "text"),
                        "The replica b:1 of cache is out of sync: its disk is hung.");
    json_decref(status);
}

static void slots_without_an_owner_count_only_if_that_persists(void **state)
{
    (void)state;
    json_t *first = status_with(0, "'keys': 0", "'cluster': {'unserved_slots': '1-9'},", NULL);
    json_t *other = status_with(1000, "'keys': 0", "'cluster': {'unserved_slots': '20'},", first);
    json_t *same = status_with(2000, "'keys': 0", "'cluster': {'unserved_slots': '20'},", other);
    assert_null(finding_at(first, 0));
    assert_null(finding_at(other, 0));
    assert_string_equal(row_text(same, "health"), "danger");
    assert_null(findings_for_check(same, other, &(struct findings_check){VIEW_CLUSTER_CHECK, "", .elapsed_ms = 5999}));
    assert_null(findings_for_check(other, first, &(struct findings_check){VIEW_CLUSTER_CHECK, "", .elapsed_ms = 6000}));
    assert_true(check_has(same, VIEW_CLUSTER_CHECK, 6000, "fault"));
    json_decref(first);
    json_decref(other);
    json_decref(same);
}

static void a_check_waits_until_a_migration_advances_or_is_stuck(void **state)
{
    (void)state;
    json_t *migration = json_object();
    json_t *status = json_pack("{s:[{s:[s],s:b,s:o,s:[{s:s,s:i}]}]}", "shards", "served_by", "a:1", "enrolled", true,
                               "migration", migration, "members", "role", "primary", "lease_ms", 10000);
    const struct findings_check check = {VIEW_CLUSTER_CHECK, "", .elapsed_ms = 0};
    assert_null(findings_for_check(status, NULL, &check));
    row_set_integer(migration, "stalled_ms", 0);
    assert_true(check_has(status, VIEW_CLUSTER_CHECK, 0, "ok"));
    row_set_integer(migration, "stalled_ms", 15999);
    assert_null(findings_for_check(status, NULL, &check));
    row_set_integer(migration, "stalled_ms", 16000);
    assert_true(check_has(status, VIEW_CLUSTER_CHECK, 0, "fault"));
    json_decref(status);
}

static void a_migration_is_not_stuck_because_its_source_hides_its_state(void **state)
{
    (void)state;
    json_t *status = json_pack("{s:[{s:{},s:[{s:s,s:b}]}]}", "shards", "migration", "members", "role", "primary",
                               "restricted", true);
    findings_add(status, NULL);
    assert_string_equal(row_text(status, "health"), "warning");
    json_decref(status);
}

static void a_cluster_check_omits_other_stores_of_its_sentinels(void **state)
{
    (void)state;
    json_t *status = status_with(0, "'rejected_per_s': 1", "'kind': 'cluster',", NULL);
    assert_false(check_has(status, VIEW_CLUSTER_CHECK, 0, "fault"));
    row_set_integer(json_array_get(json_object_get(status, "shards"), 0), "number", 1);
    assert_true(check_has(status, VIEW_CLUSTER_CHECK, 0, "fault"));
    json_decref(status);
}

#define DAEMON(address, role, state) "{'address': '" address "', 'role': '" role "', 'state': '" state "'"
#define UP(address, role)            DAEMON(address, role, "serving") ", 'up': true}"
#define TIMED_OUT(address, role)     DAEMON(address, role, "down") ", 'error': 'no reply', 'error_code': 'ETIMEDOUT'}"
#define KILLED(address, role)        DAEMON(address, role, "down") ", 'error': 'refused'}"
#define HIDDEN(address, role)        DAEMON(address, role, "unreachable") ", 'error': 'no route'}"
#define SHARD(state, members)        "'shards': [{'name': 's', 'state': '" state "', 'members': [" members "]}]"

static json_t *store_with(const char *fields, const json_t *previous)
{
    char text[2000];
    snprintf(text, sizeof text, "{'time_ms': 0, %s}", fields);
    for (char *quote; (quote = strchr(text, '\''));)
        *quote = '"';
    json_t *status = json_loads(text, 0, NULL);
    assert_non_null(status);
    findings_add(status, previous);
    return status;
}

static size_t count_causes(const json_t *status)
{
    size_t count = 0;
    for (size_t i = 0; finding_at(status, i); i++)
        count += row_is(finding_at(status, i), "cause", "");
    return count;
}

static void failed_hosts_are_one_finding_that_hides_no_other_cause(void **state)
{
    (void)state;
    static const struct {
        const char *fields, *level, *text;
        size_t causes, findings;
    } cases[] = {
        {SHARD("down",
               UP("a:1", "primary") "," TIMED_OUT("b:1", "replica") "," TIMED_OUT(
                   "c:1", "replica")) ", 'sentinels': [" TIMED_OUT("b:2",
                                                                   "sentinel") "], 'checks': [{'level': 'danger', "
                                                                               "'unreachable': 'b:2'}]",
         "danger", "The store is down: b and c do not reply.", 1, 6},
        {SHARD("degraded", UP("a:1", "primary") "," KILLED("b:1", "replica")) ", 'sentinels': [" KILLED(
             "b:2", "sentinel") "], 'checks': [{'level': 'warning', 'text': 'expires'},"
                                "{'level': 'warning', 'unreachable': 'a:1'}]",
         "warning", "The store is degraded: b does not reply (refused).", 3, 5},
        {SHARD("down", KILLED("a:1", "primary") "," TIMED_OUT("b:1", "replica")) ", 'sentinels': [" UP("a:2",
                                                                                                       "sentinel") "]",
         "danger", "The store is down: a:1 (refused) and b do not reply.", 1, 4},
        {SHARD("down", TIMED_OUT("a:1", "primary") "," TIMED_OUT("a:3", "replica")), "danger",
         "The store is down: a:1 and a:3 do not reply.", 1, 4},
        {SHARD("ok", UP("a:1", "primary") "," HIDDEN("b:1", "replica") "," HIDDEN("c:1", "replica")), "warning",
         "The view is incomplete: b and c cannot be polled from here (no route).", 1, 3},
        {SHARD("degraded", UP("a:1", "primary") "," KILLED("a:2", "replica")) ", 'sentinels': [" KILLED("a:3",
                                                                                                        "sentinel") "]",
         "warning", "The store is degraded: a:2 and a:3 do not reply (refused).", 1, 3},
        {SHARD("down", KILLED("a:1", "primary")) ", 'sentinels': [" KILLED("b:2", "sentinel") "]", "danger",
         "The store is down: a and b do not reply (refused).", 1, 3},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        json_t *status = store_with(cases[i].fields, NULL);
        assert_string_equal(row_text(finding_at(status, 0), "text"), cases[i].text);
        assert_string_equal(row_text(finding_at(status, 0), "level"), cases[i].level);
        assert_int_equal(count_causes(status), cases[i].causes);
        assert_int_equal(json_array_size(json_object_get(status, "findings")), cases[i].findings);
        json_decref(status);
    }
    json_t *during = store_with(cases[0].fields, NULL), *after = store_with(SHARD("ok", UP("a:1", "primary")), during);
    assert_string_equal(row_text(finding_at(after, 0), "text"), cases[0].text);
    assert_string_equal(row_text(after, "health"), "ok");
    assert_int_equal(count_causes(after), 1);
    json_decref(during);
    json_decref(after);
}

static void a_shard_that_lacks_its_data_is_not_attributed_to_a_failed_host(void **state)
{
    (void)state;
    json_t *status = store_with(
        "'shards': [{'name': 's', 'state': 'down', 'note': 'x lacks data', 'members': [" UP(
            "x:1", "replica") "," KILLED("y:1", "primary") "]}], "
                                                           "'checks': [{'level': 'danger', 'text': 'x lacks data'}, "
                                                           "{'level': 'warning', 'unreachable': 'y:1'}]",
        NULL);
    const json_t *findings = json_object_get(status, "findings");
    assert_string_equal(row_text(row_find(findings, "kind", "hosts-down"), "text"), "y does not reply (refused).");
    assert_true(json_is_null(json_object_get(row_find(findings, "kind", "shard-down"), "cause")));
    json_decref(status);
}

/* An empty node at the primary's address reports that it serves, so only the sentinels know better. */
static void a_shard_that_the_sentinels_wait_for_is_not_called_degraded(void **state)
{
    (void)state;
    json_t *status = store_with("'shards': [{'name': 's', 'state': 'degraded', 'note': 'x lacks data', 'members': [" UP(
                                    "x:1", "primary") "," KILLED("y:1", "") "," KILLED("z:1", "") "]}]",
                                NULL);
    assert_string_equal(row_text(finding_at(status, 0), "text"), "y and z do not reply (refused).");
    json_decref(status);
}

/* Asserts that the check prints one row for this status, given these rows of a sentinel. */
static void assert_one_row(const char *fields, enum findings_view view, const char *level, const char *words)
{
    json_t *status = store_with(fields, NULL);
    json_t *advice = view == VIEW_SENTINEL_CHECK ? json_object_get(status, "checks") : NULL;
    json_t *rows = findings_for_check(status, status, &(struct findings_check){view, "", 9000, advice, true});
    assert_int_equal(count_causes(status), 1);
    assert_int_equal(json_array_size(rows), 1);
    assert_string_equal(row_text(json_array_get(rows, 0), "level"), level);
    if (!strstr(row_text(json_array_get(rows, 0), "text"), words))
        fail_msg("no \"%s\" in: %s", words, row_text(json_array_get(rows, 0), "text"));
    json_decref(rows);
    json_decref(status);
}

#define MEMBERS(state, others)                                                                                         \
    "'shards': [{'name': 's', 'monitored': true, 'state': '" state "', 'members': ["                                   \
    "{'address': 'a:1', 'role': 'primary', 'state': 'serving', 'up': true, 'has_members_setting': true}," others "]}]"
#define SENTINELS(second)                                                                                              \
    ", 'checked_by': 'a:2', 'sentinels': [" UP("a:2", "sentinel") "," second "," UP("c:2", "sentinel") "]"
#define CHECKS(field)                                                                                                  \
    ", 'checks': [{'level': 'warning', " field "}, {'level': 'danger', " field "}, {'level': 'warning', " field "}]"

static void a_check_has_one_row_for_a_cause_with_the_worst_level_of_its_consequences(void **state)
{
    (void)state;
    const char *lost = MEMBERS("degraded", KILLED("b:1", "replica")) SENTINELS(KILLED("b:2", "sentinel"))
        CHECKS("'unreachable': 'b:1'");
    assert_one_row(lost, VIEW_SENTINEL_CHECK, "danger", "may not survive another failure: b does not reply");
    assert_one_row(lost, VIEW_CLUSTER_CHECK, "warning", "`kv setup remove b`");

    const char *full =
        MEMBERS("degraded", DAEMON("b:1", "replica", "away") ", 'in_sync': false, 'disk_health': 'full'}")
            CHECKS("'lagging': 'b:1'");
    assert_one_row(full, VIEW_SENTINEL_CHECK, "danger", "its disk is full");
    assert_one_row(full, VIEW_CLUSTER_CHECK, "fault", "its disk is full");

    const char *copying =
        MEMBERS("degraded", DAEMON("b:1", "replica", "copying") ", 'in_sync': false}") CHECKS("'lagging': 'b:1'");
    assert_one_row(copying, VIEW_SENTINEL_CHECK, "danger", "full sync");

    const char *blocked =
        MEMBERS("ok", UP("b:1", "replica")) SENTINELS(UP("b:2", "sentinel")) CHECKS("'unreachable': 'b:2'");
    assert_one_row(blocked, VIEW_SENTINEL_CHECK, "danger", "a cannot reach b:2;");

    const char *hidden = MEMBERS("degraded", TIMED_OUT("b:1", "replica")) SENTINELS(UP("b:2", "sentinel"))
        CHECKS("'unreachable': 'b:1'");
    assert_one_row(hidden, VIEW_SENTINEL_CHECK, "danger", "firewall blocks b:1");

    assert_one_row(SHARD("down", TIMED_OUT("a:1", "") "," TIMED_OUT("b:1", "")), VIEW_CLUSTER_CHECK, "fault",
                   "Restore onto new hosts");
}

#define LAGGING_SHARD(name, primary, replica)                                                                          \
    "{'name': '" name "', 'monitored': true, 'state': 'degraded', 'members': [" UP(primary, "primary") "," DAEMON(     \
        replica, "replica", "copying") ", 'in_sync': false}]}"

static void a_cause_does_not_take_the_level_of_another_of_its_kind(void **state)
{
    (void)state;
    json_t *status =
        store_with("'checks': [{'level': 'danger', 'lagging': 'b:1'}, {'level': 'warning', 'lagging': 'd:1'}], "
                   "'shards': [" LAGGING_SHARD("s", "a:1", "b:1") "," LAGGING_SHARD("t", "c:1", "d:1") "]",
                   NULL);
    const struct findings_check check = {VIEW_SENTINEL_CHECK, "", 9000, json_object_get(status, "checks"), true};
    json_t *rows = findings_for_check(status, status, &check);
    assert_int_equal(json_array_size(rows), 2);
    assert_string_equal(row_text(row_find(rows, "name", "s"), "level"), "danger");
    assert_string_equal(row_text(row_find(rows, "name", "t"), "level"), "warning");
    assert_non_null(row_find(json_object_get(status, "findings"), "cause_subject", "d:1"));
    json_decref(rows);
    json_decref(status);
}

static void a_mount_is_blocked_only_if_its_own_store_is_down(void **state)
{
    (void)state;
#define TWO_SHARDS(fields, state)                                                                                      \
    "'mounts': [{'node': 'a:1'}, {'node': 'b:1'}], 'shards': [{" fields                                                \
    "'state': 'down', 'members': [{'address': 'a:1'}]},"                                                               \
    "{" fields "'state': '" state "', 'members': [{'address': 'b:1'}]}]"
    const char *const stores[] = {TWO_SHARDS("'slots': 1,", "ok"), TWO_SHARDS("", "ok"),
                                  TWO_SHARDS("'slots': 1,", "down")};
    for (size_t i = 0; i < sizeof stores / sizeof stores[0]; i++) {
        json_t *status = store_with(stores[i], NULL);
        activity_finish(status);
        const json_t *mounts = json_object_get(status, "mounts");
        assert_int_equal(row_flag(row_find(mounts, "node", "a:1"), "blocked"), i >= 1);
        assert_int_equal(row_flag(row_find(mounts, "node", "b:1"), "blocked"), i == 2);
        json_decref(status);
    }
}

static void a_full_store_names_the_holder_of_removed_files_if_they_matter(void **state)
{
    (void)state;
#define HOLDER(node, bytes)                                                                                            \
    "'holders': [{'client': 'web:/kv', 'address': 'm:1', 'node': '" node "', 'held_bytes': " #bytes "}],"
    const char *const holders[] = {HOLDER("b:1", 100), HOLDER("b:1", 99), HOLDER("a:1", 100)};
    for (size_t i = 0; i < sizeof holders / sizeof holders[0]; i++) {
        json_t *status = status_with(0, "'rejected_per_s': 1, 'used_bytes': 1000", holders[i], NULL);
        assert_string_equal(row_text(finding_at(status, 0), "kind"), "store-full");
        assert_int_equal(strstr(row_text(finding_at(status, 0), "text"), "web:/kv (m:1) holds 100 B") != NULL, i == 0);
        assert_int_equal(strstr(row_text(finding_at(status, 0), "remedy"), "lsof") != NULL, i == 0);
        json_decref(status);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_condition_has_its_threshold),
        cmocka_unit_test(an_ended_fault_stays_listed_for_a_while),
        cmocka_unit_test(evictions_are_not_blamed_on_a_limit_that_was_just_raised),
        cmocka_unit_test(faults_come_before_advice_on_the_setup),
        cmocka_unit_test(an_unhealthy_disk_is_the_cause_of_being_out_of_sync),
        cmocka_unit_test(slots_without_an_owner_count_only_if_that_persists),
        cmocka_unit_test(a_check_waits_until_a_migration_advances_or_is_stuck),
        cmocka_unit_test(a_migration_is_not_stuck_because_its_source_hides_its_state),
        cmocka_unit_test(a_cluster_check_omits_other_stores_of_its_sentinels),
        cmocka_unit_test(failed_hosts_are_one_finding_that_hides_no_other_cause),
        cmocka_unit_test(a_shard_that_lacks_its_data_is_not_attributed_to_a_failed_host),
        cmocka_unit_test(a_shard_that_the_sentinels_wait_for_is_not_called_degraded),
        cmocka_unit_test(a_check_has_one_row_for_a_cause_with_the_worst_level_of_its_consequences),
        cmocka_unit_test(a_cause_does_not_take_the_level_of_another_of_its_kind),
        cmocka_unit_test(a_mount_is_blocked_only_if_its_own_store_is_down),
        cmocka_unit_test(a_full_store_names_the_holder_of_removed_files_if_they_matter),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
