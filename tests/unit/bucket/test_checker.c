/* Tests the object `owner`, the periodic check of a bucket, and the reports of its result. */
#include "kvcore/base/log.h"
#include "kvcore/bucket/checker.h"
#include "kvcore/bucket/health.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { START_MS = 100000, SHARD = 7 };

static const struct bucket_owner self = {1, SHARD, 5}, next_epoch = {1, SHARD, 6};
static struct checker checker;
static int64_t now_ms;

static int open_checker(void **state)
{
    (void)state;
    now_ms = START_MS;
    checker = (struct checker){0};
    checker_set_self(&checker, &self, now_ms);
    return 0;
}

static void complete(struct bucket_job *job, int rc, bool has_owner)
{
    assert_non_null(job);
    job->rc = rc;
    job->has_owner = has_owner;
    checker_complete(&checker, job, now_ms);
    bucket_job_free(job);
}

/* Runs the next check, and returns how long it took to become due. */
static int64_t check(int rc, bool has_owner)
{
    int64_t since_ms = now_ms;
    struct bucket_job *job;
    for (; !(job = checker_run(&checker, now_ms)); now_ms++)
        assert_true(now_ms - since_ms < CHECK_PERIOD_MS);
    complete(job, rc, has_owner);
    return now_ms - since_ms;
}

/* --- the owner --- */

static void an_owner_is_one_line_of_fixed_length(void **state)
{
    (void)state;
    const struct bucket_owner owner = {UINT64_MAX, 0xab, 1};
    char text[OWNER_BYTES + 1];
    owner_encode(&owner, BUCKET_SERIES_COUNT - 1, text);
    assert_string_equal(text, "ffffffffffffffff 00000000000000ab 0000000000000001 0000000000000fff\n");
    assert_int_equal(owner_decode_series(text), BUCKET_SERIES_COUNT - 1);

    const struct bucket_owner decoded = owner_decode(text);
    assert_memory_equal(&decoded, &owner, sizeof owner);
}

static void a_damaged_owner_is_no_owner(void **state)
{
    (void)state;
    for (size_t at = 0; at < OWNER_BYTES; at++) {
        char text[OWNER_BYTES + 1];
        owner_encode(&self, 1, text);
        text[at] = at % 2 ? '\0' : '-';
        const struct bucket_owner decoded = owner_decode(text);
        assert_true(owner_equal(&decoded, &(struct bucket_owner){0}));
    }
}

static void an_owner_yields_to_itself_and_to_later_primaries_of_its_shard(void **state)
{
    static const struct {
        struct bucket_owner owner, self;
        bool yields;
    } cases[] = {
        {{0, 0, 0}, {1, 0, 0}, true},          {{1, 0, 0}, {1, 0, 0}, true},
        {{1, 0, 0}, {2, 0, 0}, false},         {{1, 0, 0}, {1, SHARD, 1}, true},
        {{1, 0, 0}, {2, SHARD, 1}, false},     {{1, SHARD, 5}, {1, SHARD, 5}, true},
        {{1, SHARD, 5}, {2, SHARD, 6}, true},  {{1, SHARD, 5}, {2, SHARD, 4}, false},
        {{1, SHARD, 5}, {1, SHARD, 4}, false}, {{1, SHARD, 5}, {2, SHARD + 1, 6}, false},
        {{1, SHARD, 5}, {1, 0, 0}, true},      {{1, SHARD, 5}, {2, 0, 0}, false},
    };
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++)
        if (owner_yields_to(&cases[i].owner, &cases[i].self) != cases[i].yields)
            fail_msg("case %zu", i);
}

/* --- the checker --- */

static void the_next_check_depends_on_the_step_that_has_failed(void **state)
{
    (void)state;
    assert_int_equal(check(0, true), 0);
    assert_int_equal(check(-EIO, false), CHECK_PERIOD_MS);
    assert_int_equal(check(-EIO, true), CHECK_RETRY_MS);
    assert_int_equal(check(0, true), CHECK_PROBE_RETRY_MS);

    checker_hurry(&checker);
    assert_int_equal(check(0, true), CHECK_RETRY_MS);
}

static void a_check_that_hangs_times_out_and_is_not_repeated(void **state)
{
    (void)state;
    struct bucket_job *job = checker_run(&checker, now_ms);
    assert_null(checker_run(&checker, now_ms += CHECK_TIMEOUT_MS - 1));
    assert_int_equal(checker.error.code, 0);
    assert_null(checker_run(&checker, ++now_ms));
    assert_int_equal(checker.error.code, -ETIMEDOUT);

    complete(job, 0, true);
    assert_int_equal(checker.error.code, 0);
}

static void only_another_owner_or_a_missing_one_ends_the_confirmation(void **state)
{
    static const int errors[] = {-EBUSY, -ENODEV, -ESTALE};
    (void)state;
    check(-EIO, false);
    assert_false(checker.is_confirmed);

    for (size_t i = 0; i < sizeof errors / sizeof *errors; i++) {
        check(-EACCES, true);
        check(-ETIMEDOUT, false);
        assert_true(checker.is_confirmed);
        check(errors[i], false);
        assert_false(checker.is_confirmed);
    }
}

static void a_new_epoch_needs_a_check_of_its_own(void **state)
{
    (void)state;
    check(0, true);
    checker_set_self(&checker, &self, now_ms);
    assert_true(checker.is_confirmed);

    struct bucket_job *earlier = checker_run(&checker, now_ms += CHECK_PERIOD_MS);
    checker_set_self(&checker, &next_epoch, now_ms);
    complete(earlier, 0, true);
    assert_false(checker.is_confirmed || checker.has_result);
    assert_int_equal(check(0, true), 0);
    assert_true(checker.is_confirmed && checker.has_result);
}

static void a_restart_needs_a_check_that_begins_after_it(void **state)
{
    (void)state;
    check(0, true);
    now_ms += CHECK_PERIOD_MS;
    struct bucket_job *running = checker_run(&checker, now_ms);

    checker_restart(&checker);
    assert_false(checker.has_result);
    complete(running, 0, true);
    assert_false(checker.has_result);

    assert_int_equal(check(0, true), CHECK_RETRY_MS);
    assert_true(checker.has_result);
}

static void a_restored_store_forces_its_claim_only_until_it_is_the_owner(void **state)
{
    (void)state;
    checker.claim = BUCKET_CLAIM_FORCE;
    check(-EIO, false);
    assert_int_equal(checker.claim, BUCKET_CLAIM_FORCE);
    check(-EIO, true);
    assert_int_equal(checker.claim, BUCKET_CLAIM_OWN);
}

static void a_replica_gives_a_new_primary_time_to_write_the_owner(void **state)
{
    (void)state;
    checker.claim = BUCKET_CLAIM_NONE;
    while (now_ms < START_MS + CHECK_GRACE_MS) {
        assert_false(checker.has_result || checker.error.code);
        check(-ESTALE, false);
    }
    assert_int_equal(checker.error.code, -ESTALE);
}

/* --- reports --- */

static void expect_description(const char *location, struct bucket_error error, const char *part)
{
    char text[ERROR_TEXT_BYTES];
    health_describe(location, &error, text);
    if (!strstr(text, part))
        fail_msg("'%s' lacks '%s'", text, part);
}

static void a_description_names_the_step_and_the_remedy_for_the_kind_of_bucket(void **state)
{
    (void)state;
    expect_description("/d", (struct bucket_error){.code = -ENODEV}, "'/d' is missing; mount its disk");
    expect_description("s3://b", (struct bucket_error){.code = -ENODEV}, "check the setting bucket");
    expect_description("/d", (struct bucket_error){.code = -ETIMEDOUT}, "check its disk");
    expect_description("s3://b", (struct bucket_error){.code = -ETIMEDOUT}, "the network");
    expect_description("/d", (struct bucket_error){.code = -EBUSY}, "a copy of this store");
    expect_description("/d", (struct bucket_error){.code = -ESTALE}, "the same bucket");
    expect_description("/d", (struct bucket_error){.code = -EDQUOT}, "lower max-size");
    expect_description("", (struct bucket_error){.code = -EDESTADDRREQ}, "lacks the settings");
    expect_description("/d", (struct bucket_error){-EACCES, "delete from", ""}, "cannot delete from the bucket '/d'");
    expect_description("s3://b", (struct bucket_error){-ETIMEDOUT, "list", "SlowDown"},
                       "cannot list the bucket 's3://b': SlowDown");
}

static void expect_state(int error, const char *expected)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text, .section = bytes_of("bucket")};
    struct kv_reply reply = {0};
    health_add_info("/d", "checking", &(struct bucket_error){.code = error}, &fields);
    assert_int_equal(fields_finish(&fields, &reply), 0);

    assert_string_equal(reply.fields[1].name, "bucket.state");
    assert_true(bytes_equal(reply.fields[1].text, bytes_of(expected)));
    assert_int_equal(reply.fields[2].text.len > 0, error != 0);
    buf_close(&rows);
    buf_close(&text);
}

static void an_error_replaces_the_state(void **state)
{
    (void)state;
    expect_state(0, "checking");
    expect_state(-ENOSPC, "full");
    expect_state(-EIO, "failing");
}

static void a_bucket_that_fails_at_times_is_logged_once_a_minute(void **state)
{
    const struct bucket_error failure = {.code = -EIO}, none = {0};
    struct health_log log = {0};
    (void)state;
    log_open("checker", LOG_LEVEL_NONE);
    health_log_update(&log, "/d", &failure, START_MS);
    assert_int_equal(log.logged_error, -EIO);

    health_log_update(&log, "/d", &none, START_MS + 1);
    health_log_update(&log, "/d", &failure, START_MS + 59999);
    assert_int_equal(log.logged_error, 0);
    health_log_update(&log, "/d", &failure, START_MS + 60000);
    assert_int_equal(log.logged_error, -EIO);
}

#define CHECKER_TEST(name) cmocka_unit_test_setup(name, open_checker)

int main(void)
{
    const struct CMUnitTest tests[] = {
        CHECKER_TEST(an_owner_is_one_line_of_fixed_length),
        CHECKER_TEST(a_damaged_owner_is_no_owner),
        CHECKER_TEST(an_owner_yields_to_itself_and_to_later_primaries_of_its_shard),
        CHECKER_TEST(the_next_check_depends_on_the_step_that_has_failed),
        CHECKER_TEST(a_check_that_hangs_times_out_and_is_not_repeated),
        CHECKER_TEST(only_another_owner_or_a_missing_one_ends_the_confirmation),
        CHECKER_TEST(a_new_epoch_needs_a_check_of_its_own),
        CHECKER_TEST(a_restart_needs_a_check_that_begins_after_it),
        CHECKER_TEST(a_restored_store_forces_its_claim_only_until_it_is_the_owner),
        CHECKER_TEST(a_replica_gives_a_new_primary_time_to_write_the_owner),
        CHECKER_TEST(a_description_names_the_step_and_the_remedy_for_the_kind_of_bucket),
        CHECKER_TEST(an_error_replaces_the_state),
        CHECKER_TEST(a_bucket_that_fails_at_times_is_logged_once_a_minute),
    };
    return cmocka_run_group_tests_name("checker", tests, NULL, NULL);
}
