/* Tests the rules that a tier follows on a shard's primary. tests/sim/shard runs them through real failovers. */
#include "kvcore/bucket/tier_internal.h"
#include "tests/support/tier_fixture.h"

enum { SHARD = 7, EPOCH = 2 };

static bool has_lease;

static bool check_lease(void *user)
{
    (void)user;
    return has_lease;
}

static void set_owner(struct bucket_owner owner)
{
    char text[OWNER_BYTES + 1];
    owner_encode(&owner, owner_decode_series(sim.owner), text);
    memcpy(sim.owner, text, OWNER_BYTES);
}

static void set_epoch(uint64_t epoch)
{
    checker_set_self(tier_checker(sim.tier), &(struct bucket_owner){1, SHARD, epoch}, cache.now_ms);
}

/* Replaces the tier by that of a new primary, which has not run yet. */
static void promote(void)
{
    restart_tier();
    set_epoch(EPOCH);
}

static int open_primary(void **state)
{
    tier_open(state);
    has_lease = true;
    cache.store.may_log = check_lease;
    promote();
    bucket_sim_run(&sim);
    return 0;
}

static uint64_t put_cold(const char *path)
{
    MUST(SET, key("%s", path), .value = value_of(0, SIZE));
    push_out();
    return inode_cold(inode_at(path))->extents[0].object->id;
}

/* Writes enough to start uploads, but too little to fill the memory. Does not run the tier. */
static void write_files(void)
{
    for (unsigned i = 0; i < 22; i++)
        MUST(SET, key("d/%u", i), .value = value_of(i, SIZE));
}

/* Adds an object to the bucket, as another primary would. */
static void upload_elsewhere(uint64_t id)
{
    struct bucket_job *job = bucket_job_new(BUCKET_PUT, id, 0);
    job->data = (struct buf){.data = strdup("x"), .len = 1};
    bucket_job_run(job, &sim.bucket);
    assert_int_equal(job->rc, 0);
    bucket_job_free(job);
}

static size_t count_jobs(enum bucket_verb verb)
{
    size_t count = 0;
    for (size_t i = 0; i < sim.job_count; i++)
        count += sim.jobs[i].job->verb == verb;
    return count;
}

/* --- the commit index --- */

static void a_deletion_waits_for_both_the_commit_and_the_sync(void **state)
{
    (void)state;
    for (int commits_first = 0; commits_first <= 1; commits_first++) {
        cache.store.is_replicated = false;
        sync_limit = UINT64_MAX;
        uint64_t id = put_cold("a");
        cache.store.is_replicated = true;
        cache.store.committed = sync_limit = cache.store.state.index;
        MUST(UNLINK, key("a"));

        (*(commits_first ? &cache.store.committed : &sync_limit))++;
        pass_ms(1000);
        assert_non_null(bucket_sim_find(&sim, id));
        (*(commits_first ? &sync_limit : &cache.store.committed))++;
        pass_ms(1000);
        assert_null(bucket_sim_find(&sim, id));
    }
}

/* --- the lease --- */

static void a_listing_that_ends_without_the_lease_is_repeated(void **state)
{
    (void)state;
    uint64_t deleted = put_cold("a"), added = deleted + BUCKET_PARTITIONS * BUCKET_RUN_IDS * 1000;
    promote();
    bucket_sim_run_tier(&sim);
    while (sim.jobs[0].job->verb != BUCKET_LIST || sim.jobs[0].job->id != bucket_partition_of(added)) {
        bucket_sim_step(&sim, 0);
        bucket_sim_run_tier(&sim);
    }

    has_lease = false;
    upload_elsewhere(added);
    bucket_sim_lose(&sim, deleted);
    uint64_t listings = sim.submitted[BUCKET_LIST];
    pass_ms(1000);
    assert_non_null(bucket_sim_find(&sim, added));
    assert_int_equal(sim.tier->stats.lost, 0);
    assert_int_equal(sim.submitted[BUCKET_LIST], listings);

    has_lease = true;
    pass_ms(1000);
    assert_null(bucket_sim_find(&sim, added));
    assert_int_equal(sim.tier->stats.lost, 1);
}

static void no_upload_starts_without_the_lease_and_that_is_no_stall(void **state)
{
    (void)state;
    write_files();
    has_lease = false;
    pass_ms(2 * TIER_STALL_MS);
    assert_int_equal(sim.submitted[BUCKET_PUT], 0);
    assert_int_equal(tier_error(sim.tier).code, 0);

    has_lease = true;
    pass_ms(TIER_TICK_MS);
    assert_true(cold_bytes("d/0") > 0);
}

static void an_upload_that_ends_without_the_lease_is_not_logged(void **state)
{
    (void)state;
    write_files();
    bucket_sim_run_tier(&sim);
    assert_true(count_jobs(BUCKET_PUT) > 0);

    uint64_t index = cache.store.state.index;
    has_lease = false;
    pass_ms(1000);
    assert_int_equal(cache.store.state.index, index);
    assert_int_equal(bucket_sim_count(&sim), 0);
}

static void an_object_that_is_missing_without_the_lease_is_not_lost(void **state)
{
    (void)state;
    uint64_t id = put_cold("a");
    assert_false(client_start(&clients[0], REQUEST(GET, key("a"))));
    has_lease = false;
    bucket_sim_lose(&sim, id); /* the next primary has removed the file */
    pass_ms(TIER_TICK_MS);
    assert_int_equal(sim.tier->stats.lost, 0);

    has_lease = true;
    assert_int_equal(client_finish(&clients[0]), -EIO);
    assert_int_equal(sim.tier->stats.lost, 1);
}

/* --- the owner --- */

static void nothing_is_uploaded_or_listed_before_the_owner_is_written(void **state)
{
    (void)state;
    uint64_t listings = sim.submitted[BUCKET_LIST];
    sim.hangs[BUCKET_CHECK] = true;
    promote();
    write_files();
    pass_ms(1000);
    assert_int_equal(sim.submitted[BUCKET_PUT], 0);
    assert_int_equal(sim.submitted[BUCKET_LIST], listings);

    sim.hangs[BUCKET_CHECK] = false;
    pass_ms(TIER_TICK_MS);
    assert_true(cold_bytes("d/0") > 0);
}

static void a_later_owner_stops_a_primary_that_still_has_its_lease(void **state)
{
    (void)state;
    uint64_t id = put_cold("a"), uploads = sim.submitted[BUCKET_PUT];
    set_owner((struct bucket_owner){2, SHARD, EPOCH + 1});
    MUST(UNLINK, key("a"));
    pass_ms(2 * CHECK_RETRY_MS);
    assert_non_null(bucket_sim_find(&sim, id));

    write_files();
    pass_ms(2 * TIER_STALL_MS);
    assert_int_equal(sim.submitted[BUCKET_PUT], uploads);
    assert_int_equal(tier_error(sim.tier).code, -EBUSY);
    assert_int_equal(owner_decode(sim.owner).node, 2);
}

static void a_listing_that_ends_under_another_owner_finds_no_loss(void **state)
{
    (void)state;
    promote();
    sim.hangs[BUCKET_LIST] = true;
    for (unsigned i = 0; i < 6; i++) /* the sixth is in the partition that is being listed */
        MUST(SET, key("%u", i), .value = value_of(i, SIZE));
    uint64_t id = put_cold("a");
    assert_int_equal(bucket_partition_of(id), 0);
    sim.tier->collector.first_unlisted_id = sim.tier->uploader.next_id;

    set_owner((struct bucket_owner){.node = 2});
    bucket_sim_lose(&sim, id);
    pass_ms(CHECK_PERIOD_MS);
    sim.hangs[BUCKET_LIST] = false;
    pass_ms(TIER_TICK_MS);
    assert_int_equal(sim.tier->stats.lost, 0);
}

static void a_primary_repairs_an_owner_that_its_predecessor_has_written_late(void **state)
{
    (void)state;
    set_owner((struct bucket_owner){2, SHARD, EPOCH - 1});
    pass_ms(CHECK_PERIOD_MS);
    assert_int_equal(owner_decode(sim.owner).epoch, EPOCH);
}

/* --- listings after a failover --- */

static void expect_second_listing(void)
{
    upload_elsewhere(1);
    pass_ms(TIER_SECOND_LISTING_MS + TIER_TICK_MS);
    assert_int_equal(bucket_sim_count(&sim), 0);

    uint64_t listings = sim.submitted[BUCKET_LIST];
    pass_ms(2 * TIER_SECOND_LISTING_MS);
    assert_int_equal(sim.submitted[BUCKET_LIST], listings);
}

static void the_second_listing_finds_a_late_upload_of_the_former_primary(void **state)
{
    (void)state;
    expect_second_listing();
}

static void an_earlier_listing_does_not_replace_the_second_one(void **state)
{
    (void)state;
    set_epoch(EPOCH + 1);
    pass_ms(1000);
    expect_second_listing();
}

static void a_single_server_lists_once(void **state)
{
    (void)state;
    pass_ms(2 * TIER_SECOND_LISTING_MS);
    assert_int_equal(sim.submitted[BUCKET_LIST], BUCKET_PARTITIONS);
}

/* --- deletions --- */

static void deletions_run_in_parallel_up_to_the_limit_of_the_bucket(void **state)
{
    (void)state;
    for (uint64_t id = 1; id < 1000; id++)
        upload_elsewhere(id);
    sim.bucket.limits.deletions_max = 3;
    sim.hangs[BUCKET_DELETE] = true;
    promote();
    pass_ms(1000);
    assert_int_equal(count_jobs(BUCKET_DELETE), 3);
    assert_false(tier_is_empty(sim.tier));

    sim.hangs[BUCKET_DELETE] = false;
    pass_ms(1000);
    assert_int_equal(bucket_sim_count(&sim), 0);
    assert_true(tier_is_empty(sim.tier));
}

static void a_failed_check_stops_deletions_unless_the_bucket_is_full(void **state)
{
    (void)state;
    put_cold("a");
    sim.errors[BUCKET_CHECK] = -EIO;
    pass_ms(CHECK_PERIOD_MS);
    uint64_t deletions = sim.submitted[BUCKET_DELETE];
    MUST(UNLINK, key("a"));
    pass_ms(2 * CHECK_RETRY_MS);
    assert_int_equal(sim.submitted[BUCKET_DELETE], deletions);

    sim.errors[BUCKET_CHECK] = -ENOSPC;
    pass_ms(2 * CHECK_RETRY_MS);
    assert_int_equal(sim.submitted[BUCKET_DELETE], deletions + 1);
}

static int put_over_quota(struct bucket *bucket, const char *name, struct bytes data, uint64_t log_bytes,
                          struct errmsg *errmsg)
{
    (void)bucket, (void)name, (void)data, (void)log_bytes, (void)errmsg;
    return -ENOSPC;
}

static void a_new_primary_deletes_from_a_bucket_that_is_too_full_for_its_owner(void **state)
{
    (void)state;
    static struct bucket_ops full_ops;
    uint64_t id = put_cold("a"), listings = sim.submitted[BUCKET_LIST];
    full_ops = *sim.bucket.ops;
    full_ops.put = put_over_quota;
    sim.bucket.ops = &full_ops;
    restart_tier();
    set_epoch(EPOCH + 1);

    MUST(UNLINK, key("a"));
    pass_ms(2 * CHECK_RETRY_MS);
    assert_null(bucket_sim_find(&sim, id));
    assert_int_equal(sim.submitted[BUCKET_LIST], listings);
}

/* A provider charges for each listing, and a client may keep reading an archived object. */
static void a_failed_fetch_causes_no_listing(void **state)
{
    (void)state;
    put_cold("a");
    uint64_t listings = sim.submitted[BUCKET_LIST];
    sim.errors[BUCKET_GET] = -EACCES;
    assert_false(client_start(&clients[0], REQUEST(GET, key("a"))));
    assert_int_equal(client_finish(&clients[0]), -EIO);

    pass_ms(TIER_SECOND_LISTING_MS / 2);
    assert_int_equal(sim.submitted[BUCKET_LIST], listings);
}

/* An idle cache may send no further request that would replace the error. */
static void a_failed_fetch_is_reported_only_for_a_while(void **state)
{
    (void)state;
    put_cold("a");
    sim.errors[BUCKET_GET] = -EACCES;
    assert_false(client_start(&clients[0], REQUEST(GET, key("a"))));
    assert_int_equal(client_finish(&clients[0]), -EIO);
    assert_int_equal(tier_error(sim.tier).code, -EACCES);

    sim.errors[BUCKET_GET] = 0;
    pass_ms(CHECK_PROBE_RETRY_MS);
    assert_int_equal(tier_error(sim.tier).code, 0);
}

#define PRIMARY_TEST(name) cmocka_unit_test_setup_teardown(name, open_primary, tier_close)

int main(void)
{
    const struct CMUnitTest tests[] = {
        PRIMARY_TEST(a_deletion_waits_for_both_the_commit_and_the_sync),
        PRIMARY_TEST(a_listing_that_ends_without_the_lease_is_repeated),
        PRIMARY_TEST(no_upload_starts_without_the_lease_and_that_is_no_stall),
        PRIMARY_TEST(an_upload_that_ends_without_the_lease_is_not_logged),
        PRIMARY_TEST(an_object_that_is_missing_without_the_lease_is_not_lost),
        PRIMARY_TEST(nothing_is_uploaded_or_listed_before_the_owner_is_written),
        PRIMARY_TEST(a_later_owner_stops_a_primary_that_still_has_its_lease),
        PRIMARY_TEST(a_listing_that_ends_under_another_owner_finds_no_loss),
        PRIMARY_TEST(a_primary_repairs_an_owner_that_its_predecessor_has_written_late),
        PRIMARY_TEST(the_second_listing_finds_a_late_upload_of_the_former_primary),
        PRIMARY_TEST(an_earlier_listing_does_not_replace_the_second_one),
        TIER_TEST(a_single_server_lists_once),
        PRIMARY_TEST(deletions_run_in_parallel_up_to_the_limit_of_the_bucket),
        PRIMARY_TEST(a_failed_check_stops_deletions_unless_the_bucket_is_full),
        PRIMARY_TEST(a_new_primary_deletes_from_a_bucket_that_is_too_full_for_its_owner),
        PRIMARY_TEST(a_failed_fetch_causes_no_listing),
        PRIMARY_TEST(a_failed_fetch_is_reported_only_for_a_while),
    };
    return cmocka_run_group_tests_name("tier_failover", tests, NULL, NULL);
}
