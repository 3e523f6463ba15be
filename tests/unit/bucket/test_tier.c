/* Tests each rule of the tier and of the store's side of it, with 2 MiB of memory and a max-size of 8 MiB. */
#include "kvcore/tree/file_counts.h"
#include "tests/support/tier_files.h"

enum { LISTING_MS = 10 * TIER_RETRY_MS };

static uint64_t object_of(const char *path) { return inode_cold(inode_at(path))->extents[0].object->id; }

static void expect_file(const char *path, struct bytes value)
{
    MUST(GET, key("%s", path));
    expect_bytes(&clients[0].reply, value);
}

static void expect_files(const char *dir, unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        expect_file(key("%s/%u", dir, i).name.data, value_of(i, SIZE));
}

static size_t find_job(enum bucket_verb verb)
{
    size_t i = 0;
    while (i < sim.job_count && sim.jobs[i].job->verb != verb)
        i++;
    assert_true(i < sim.job_count);
    return i;
}

/* Leaves the upload of the file "a" submitted, with those of some newer files. */
static void start_upload(struct bytes value)
{
    sim.hangs[BUCKET_PUT] = true;
    MUST(SET, key("a"), .value = value);
    put_files("newer", 18);
    assert_int_equal(sim.jobs[find_job(BUCKET_PUT)].job->data.len, value.len);
}

static void resume_jobs(void)
{
    memset(sim.hangs, 0, sizeof sim.hangs);
    pass_ms(3 * TIER_TICK_MS);
}

/* --- uploads --- */

static void the_oldest_writes_are_uploaded_above_half_of_the_memory(void **state)
{
    (void)state;
    MUST(SET, key("small"), .value = value_of(0, 4 * KIB));
    put_files("d", 12);
    MUST(WRITE, key("d/0"), .value = value_of(0, 1));
    uint64_t version = inode_at("d/1")->version;
    assert_int_equal(sim.submitted[BUCKET_PUT], 0);

    put_files("e", 8);
    assert_in_range(store_memory_used(&cache.store), LIMIT / 2 - 2 * SIZE, LIMIT / 2);
    assert_int_equal(cold_bytes("d/1"), SIZE);
    assert_int_equal(cold_bytes("d/0") + cold_bytes("e/7") + cold_bytes("small"), 0);
    assert_int_equal(inode_at("d/1")->version, version);
    expect_files("d", 12);
    bucket_sim_expect_exact(&sim);
}

static void nothing_is_uploaded_until_the_format_allows_extents(void **state)
{
    (void)state;
    allows_extents = false;
    put_files("d", 20);
    assert_int_equal(sim.submitted[BUCKET_PUT], 0);
    allows_extents = true;
    pass_ms(TIER_TICK_MS);
    assert_int_equal(cold_bytes("d/0"), SIZE);
}

static void an_upload_of_changed_bytes_is_discarded(void **state)
{
    static char changed[SIZE];
    (void)state;
    start_upload(value_of(1, SIZE));
    memcpy(changed, value_of(1, SIZE).data, SIZE);
    changed[SIZE - 1] ^= 1;
    MUST(WRITE, key("a"), .offset = SIZE - 1, .value = bytes_make(changed + SIZE - 1, 1));
    resume_jobs();
    assert_int_equal(metric("bucket.wasted_puts"), 1);

    push_out();
    assert_int_equal(cold_bytes("a"), SIZE);
    expect_file("a", bytes_make(changed, SIZE));
    bucket_sim_expect_exact(&sim);
}

static void an_upload_does_not_fill_a_new_hole(void **state)
{
    (void)state;
    start_upload(ZEROS(2 * CHUNK_BYTES));
    MUST(FALLOCATE, key("a"), .length = CHUNK_BYTES, .options = KV_OPT_HOLE | KV_OPT_KEEP_SIZE);
    resume_jobs();
    push_out();
    assert_int_equal(cold_bytes("a"), CHUNK_BYTES);
}

static void an_upload_of_a_removed_file_leaves_no_object(void **state)
{
    (void)state;
    start_upload(value_of(1, SIZE));
    MUST(UNLINK, key("a"));
    assert_false(tier_is_empty(sim.tier));
    resume_jobs();
    bucket_sim_expect_exact(&sim);
}

static void no_write_fetches(void **state)
{
    (void)state;
    put_cold("a", value_of(0, 4 * SIZE));
    bucket_sim_fail(&sim, -ENODEV);
    MUST(APPEND, key("a"), .value = bytes_make(noise + 4 * SIZE, 10));
    MUST(WRITE, key("a"), .offset = 100, .value = bytes_make(noise + 100, 10));
    MUST(SET, key("b"), .value = ZEROS(0));
    MUST(COPY, key("a"), .target = key("b"), .length = 4 * SIZE + 10);
    MUST(SETATTR, key("a"), .options = KV_OPT_SIZE, .size = 150);
    MUST(LINK, key("b"), .target = key("c"));
    MUST(UNLINK, key("b"));
    MUST(STAT, key("a"), .options = KV_OPT_VALUE, .limit = 1000);
    assert_int_equal(sim.submitted[BUCKET_GET], 0);

    bucket_sim_fail(&sim, 0);
    expect_file("a", value_of(0, 150));
    expect_file("c", value_of(0, 4 * SIZE + 10));
}

/* --- bounds --- */

static void max_size_evicts_the_least_recently_used(void **state)
{
    (void)state;
    put_cold("used", value_of(0, SIZE));
    for (unsigned i = 0; i < 200; i++) {
        MUST(SET, key("d/%u", i), .value = value_of(i, SIZE));
        expect_file("used", value_of(0, SIZE));
        pass_ms(TIER_TICK_MS);
        expect_bounds();
    }
    assert_in_range(count_files("d", 200), MAX_SIZE / SIZE * 3 / 4, MAX_SIZE / SIZE);
    pass_ms(2 * TIER_TICK_MS);
    bucket_sim_expect_exact(&sim);
}

static void small_writes_into_cold_files_evict_nothing(void **state)
{
    (void)state;
    put_files("d", 80);
    push_out();

    /* Each write allocates a chunk whose other bytes are hidden. The truncation then leaves only hidden ones. */
    for (unsigned i = 0; i < 80; i++) {
        MUST(WRITE, key("d/%u", i), .offset = SIZE - 1, .value = value_of(0, 1));
        MUST(SETATTR, key("d/%u", i), .options = KV_OPT_SIZE, .size = SIZE - 1);
        bucket_sim_run(&sim);
    }
    assert_int_equal(count_files("d", 80), 80);
    expect_file("d/7", value_of(7, SIZE - 1));
}

static void a_copy_needs_memory_for_its_extents(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    MUST(SET, key("b"), .value = ZEROS(0));
    MUST(COPY, key("a"), .target = key("b"), .length = 1);

    /* Each copy doubles the number of extents. */
    for (uint64_t size = 1; CALL(COPY, key("b"), .target = key("b"), .target_offset = size, .length = size) == 0;) {
        size += clients[0].reply.uint;
        assert_true(store_memory_used(&cache.store) <= LIMIT);
    }
    assert_int_equal(clients[0].reply.error, -ENOSPC);
}

static void a_writer_waits_for_uploads_instead_of_evicting(void **state)
{
    (void)state;
    unsigned count = fill_until_a_write_waits();
    assert_true(clients[0].outcome.awaits_bucket && tier_needs_backpressure(sim.tier));
    expect_bounds();

    /* A new tier does not know the backlog yet. */
    restart_tier();
    assert_false(client_execute(&clients[0]));

    sim.hangs[BUCKET_PUT] = false;
    assert_int_equal(client_finish(&clients[0]), 0);
    expect_files("d", count + 1);
    assert_false(tier_needs_backpressure(sim.tier));
}

static void check_writes_spare_cold_files(void)
{
    unsigned cold_count = 0;
    for (unsigned i = 0; i < 60; i++)
        cold_count += cold_bytes(key("old/%u", i).name.data) > 0;
    int64_t start_ms = cache.now_ms;
    put_files("new", 100);
    assert_true(cache.now_ms - start_ms <= TIER_STALL_MS + TIER_RETRY_MS);
    assert_false(tier_needs_backpressure(sim.tier));
    assert_true(cold_count > 40 && count_files("old", cold_count) == cold_count);

    bucket_sim_fail(&sim, 0);
    resume_jobs();
    pass_ms(LISTING_MS);
    expect_files("old", cold_count);
    assert_true(store_memory_used(&cache.store) <= LIMIT / 2);
    bucket_sim_expect_exact(&sim);
}

static void an_outage_evicts_no_cold_file(void **state)
{
    (void)state;
    put_files("old", 60);
    bucket_sim_fail(&sim, -EIO);
    check_writes_spare_cold_files();
}

static void uploads_that_hang_evict_no_cold_file(void **state)
{
    (void)state;
    put_files("old", 60);
    sim.hangs[BUCKET_PUT] = true;
    check_writes_spare_cold_files();
}

static void an_outage_at_the_start_evicts_no_cold_file(void **state)
{
    (void)state;
    put_files("old", 60);
    bucket_sim_fail(&sim, -ENODEV);
    restart_tier();
    check_writes_spare_cold_files();
}

static void an_outage_evicts_a_partly_cold_file_that_fills_the_memory(void **state)
{
    (void)state;
    put_cold("old", value_of(0, SIZE));
    put_cold("partial", value_of(1, SIZE));
    bucket_sim_fail(&sim, -ENOSPC);
    while (CALL(APPEND, key("partial"), .value = value_of(0, SIZE)) == 0)
        bucket_sim_run(&sim);

    put_files("new", 4);
    assert_true(exists(key("old")));
}

static void an_outage_evicts_a_partly_cold_unit_but_no_cold_one(void **state)
{
    (void)state;
    DO(MKDIR, key("c"));
    assert_int_equal(SETTING(key("c"), XATTR_EVICT, "unit"), 0);
    MUST(SET, key("c/old/small"), .value = value_of(0, 100));
    put_cold("c/old/cold", value_of(0, SIZE));
    put_cold("c/partial/cold", value_of(1, SIZE));
    bucket_sim_fail(&sim, -ENOSPC);
    for (unsigned i = 0; CALL(SET, key("c/partial/%u", i), .value = value_of(0, SIZE)) == 0; i++) {
        assert_true(i < LIMIT / SIZE);
        pass_ms(TIER_TICK_MS);
    }

    put_files("c/new", 4);
    assert_true(exists(key("c/old/small")) && exists(key("c/old/cold")));
}

static void an_outage_keeps_small_files_and_the_order_of_use(void **state)
{
    (void)state;
    const struct lrulfu *lrulfu = &cache.store.evict.lrulfu;
    for (unsigned i = 0; i < 200; i++)
        MUST(SET, key("small/%u", i), .value = value_of(i, VALUE));
    put_files("old", 60);
    unsigned idleness = lrulfu_idleness(lrulfu, inode_at("old/0"));
    assert_true(cold_bytes("old/0") && idleness > 0);

    bucket_sim_fail(&sim, -ENODEV);
    put_files("new", 100);
    assert_true(count_files("new", 100) < 100);
    assert_int_equal(count_files("small", 200), 200);
    assert_true(lrulfu_idleness(lrulfu, inode_at("old/0")) > lrulfu_idleness(lrulfu, inode_at("new/99")));
    assert_true(lrulfu_idleness(lrulfu, inode_at("old/0")) >= idleness);
}

static void slow_uploads_delay_no_small_write_and_starve_no_large_one(void **state)
{
    (void)state;
    fill_until_a_write_waits();
    for (unsigned i = 0; i < 40; i++)
        assert_true(client_start(&clients[1], REQUEST(SET, key("small/%u", i), .value = value_of(i, VALUE))));
    resume_jobs();
    assert_int_equal(client_finish(&clients[0]), 0);

    /* Each upload makes room for one file, which the other client would take at once. */
    sim.hangs[BUCKET_PUT] = true;
    unsigned count = 0, steps = 0;
    while (client_start(&clients[1], REQUEST(SET, key("large/%u", count++), .value = value_of(0, 4 * SIZE))))
        bucket_sim_run(&sim);
    for (; !client_poll(&clients[1]); steps++) {
        assert_true(steps < 40);
        bucket_sim_step(&sim, 0);
        bucket_sim_run_tier(&sim);
        if (!clients[2].is_waiting || client_poll(&clients[2]))
            client_start(&clients[2], REQUEST(SET, key("other/%u", steps), .value = value_of(0, SIZE)));
    }
    assert_int_equal(clients[1].reply.error, 0);
    assert_int_equal(cache.store.stats.evicted, 0);
}

static void a_failing_bucket_gets_one_upload_a_second(void **state)
{
    (void)state;
    sim.errors[BUCKET_PUT] = -ENOSPC;
    put_files("d", 24);
    uint64_t before = sim.submitted[BUCKET_PUT];
    pass_ms(10 * TIER_RETRY_MS);
    assert_in_range(sim.submitted[BUCKET_PUT] - before, 9, 11);
}

static void a_limit_counts_cold_bytes_also_in_an_outage(void **state)
{
    (void)state;
    DO(MKDIR, key("d"));
    assert_int_equal(SETTING(key("d"), XATTR_LIMIT, "3000000"), 0);
    put_files("d", 40);
    assert_int_equal(file_counts_bytes(tree(), inode_at("d")), 40 * (SIZE + 96));
    push_out();

    bucket_sim_fail(&sim, -ENODEV);
    put_files("other", 16);
    pass_ms(10000);
    put_files("d/new", 8);
    assert_true(file_counts_bytes(tree(), inode_at("d")) <= 3000000);
    assert_int_equal(count_files("d/new", 8), 8);
}

static void a_write_of_most_of_the_memory_evicts_nothing(void **state)
{
    (void)state;
    put_files("d", 40);
    MUST(SET, key("a"), .value = value_of(0, LIMIT / 4 * 3));
    assert_int_equal(CALL(SET, key("b"), .value = value_of(0, LIMIT)), -ENOSPC);
    expect_files("d", 40);
    expect_file("a", value_of(0, LIMIT / 4 * 3));
}

static void a_file_larger_than_max_size_does_not_empty_the_cache(void **state)
{
    (void)state;
    put_files("d", 100);
    unsigned count = 0;
    while (CALL(APPEND, key("a"), .value = value_of(0, SIZE)) == 0) {
        assert_true(++count < MAX_SIZE / SIZE);
        pass_ms(TIER_TICK_MS);
    }
    assert_int_equal(clients[0].reply.error, -ENOSPC);
    assert_true(count > MAX_SIZE / SIZE / 4 && count_files("d", 100) > 40);
}

static void entries_are_evicted_whole(void **state)
{
    (void)state;
    enum { ENTRIES = 40, ENTRY_FILES = 6 };
    for (unsigned i = 0; i < ENTRIES; i++) {
        MUST(MKDIR, key("c/tmp"), .options = KV_OPT_PARENTS);
        put_files("c/tmp", ENTRY_FILES);
        MUST(RENAME, key("c/tmp"), .target = key("c/%u", i));
        pass_ms(3000);
    }

    /* An entry that has lost an object is evicted whole too. */
    bucket_sim_lose(&sim, object_of("c/30/2"));
    assert_int_equal(CALL(GET, key("c/30/2")), -EIO);
    pass_ms(2000);
    assert_false(exists(key("c/30/0")));

    unsigned whole = 0;
    for (unsigned i = 0; i < ENTRIES; i++) {
        unsigned count = count_files(key("c/%u", i).name.data, ENTRY_FILES);
        assert_true(count == 0 || count == ENTRY_FILES);
        whole += count > 0;
    }
    assert_in_range(whole, 15, 21);
}

static void an_expired_file_leaves_no_object(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    MUST(EXPIRE, key("a"), .ttl_ms = 1000);
    pass_ms(1500);
    assert_int_equal(bucket_sim_count(&sim), 0);
    assert_true(tier_is_empty(sim.tier));
}

/* --- returning to memory --- */

static void files_below_never_stay_in_memory_or_return(void **state)
{
    (void)state;
    put_cold("set/a", value_of(1, SIZE));
    put_cold("renamed", value_of(2, SIZE));
    put_cold("copied", value_of(3, SIZE));
    assert_int_equal(SETTING(key("set"), XATTR_EVICT, "never"), 0);
    pass_ms(3000);
    assert_int_equal(cold_bytes("set/a"), 0);
    MUST(RENAME, key("renamed"), .target = key("set/b"));
    pass_ms(3000);
    assert_int_equal(cold_bytes("set/b"), 0);
    MUST(SET, key("set/c"), .value = ZEROS(0));
    MUST(COPY, key("copied"), .target = key("set/c"), .length = SIZE);
    pass_ms(3000);

    push_out();
    bucket_sim_fail(&sim, -ENODEV);
    restart_tier();
    expect_file("set/a", value_of(1, SIZE));
    expect_file("set/b", value_of(2, SIZE));
    expect_file("set/c", value_of(3, SIZE));

    bucket_sim_fail(&sim, 0);
    pass_ms(3000);
    MUST(REMOVEXATTR, key("set"), .name = bytes_of(XATTR_EVICT));
    pass_ms(3000);
    push_out();
    assert_int_equal(cold_bytes("set/a"), SIZE);
}

static void never_on_a_large_directory_evicts_nothing(void **state)
{
    (void)state;
    put_files("other", 30);
    put_files("d", 60);
    assert_int_equal(SETTING(key("d"), XATTR_EVICT, "never"), 0);
    pass_ms(10000);
    expect_bounds();
    assert_in_range(metric("bucket.never_bytes"), 2 * MIB, 3 * MIB);
    put_files("new", 10);
    expect_files("other", 30);
    expect_files("d", 60);
}

static void a_max_size_of_maxmemory_empties_the_bucket(void **state)
{
    (void)state;
    put_files("d", 100);
    expect_files("d", 5);
    tier_set_max_size(sim.tier, LIMIT);
    shrink();
    pass_ms(10000);
    assert_true(tier_is_empty(sim.tier));
    assert_int_equal(bucket_sim_count(&sim), 0);
    assert_true(store_memory_used(&cache.store) <= LIMIT);

    bucket_sim_detach(&sim);
    assert_in_range(count_files("d", 100), 20, LIMIT / SIZE);
    for (unsigned i = 0; i < 100; i++)
        if (exists(key("d/%u", i)))
            expect_file(key("d/%u", i).name.data, value_of(i, SIZE));
}

/* --- fetches --- */

static void readers_share_a_fetch_and_write_no_record(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    uint64_t index = cache.store.state.index;
    assert_false(client_start(&clients[1], REQUEST(GET, key("a"))));
    expect_file("a", value_of(0, SIZE));
    assert_true(client_poll(&clients[1]));
    expect_bytes(&clients[1].reply, value_of(0, SIZE));
    assert_int_equal(sim.submitted[BUCKET_GET], 1);
    assert_int_equal(cache.store.state.index, index);
}

static void a_failed_fetch_fails_one_read_and_removes_nothing(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    bucket_sim_fail(&sim, -ENODEV);
    assert_int_equal(CALL(GET, key("a")), -EIO);
    assert_non_null(strstr(clients[0].reply.text, "mount its disk"));
    pass_ms(LISTING_MS);
    assert_int_equal(CALL(GET, key("a")), -EIO);
    bucket_sim_fail(&sim, 0);
    expect_file("a", value_of(0, SIZE));
}

static void a_fetch_that_hangs_times_out(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    sim.hangs[BUCKET_GET] = true;
    assert_int_equal(CALL(GET, key("a")), -EIO);
    assert_in_range(cache.now_ms - clients[0].since_ms, TIER_FETCH_TIMEOUT_MS, TIER_FETCH_TIMEOUT_MS + 500);
    resume_jobs();
    expect_file("a", value_of(0, SIZE));
}

static void a_file_that_changes_during_a_fetch_is_not_lost(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    sim.hangs[BUCKET_GET] = true;
    assert_false(client_start(&clients[1], REQUEST(GET, key("a"))));
    MUST(SET, key("a"), .value = value_of(1, SIZE));
    bucket_sim_run(&sim);
    bucket_sim_run(&sim);
    assert_int_equal(bucket_sim_count(&sim), 0);

    resume_jobs();
    client_finish(&clients[1]);
    expect_bytes(&clients[1].reply, value_of(1, SIZE));
    assert_int_equal(metric("bucket.lost"), 0);
}

/* The object cache has its minimum of 4 MiB, so only one of the two large files fits. */
static void put_large_files(void)
{
    tier_set_max_size(sim.tier, 64 * MIB);
    put_cold("a", value_of(1, 3 * MIB));
    put_cold("b", value_of(2, 3 * MIB));
    put_cold("small", value_of(3, SIZE));
}

static void a_request_fetches_all_or_none_and_is_not_starved(void **state)
{
    (void)state;
    put_large_files();
    assert_false(client_start(&clients[1], REQUEST(GET, key("a"))));
    uint64_t fetches = sim.submitted[BUCKET_GET];
    assert_int_equal(fetches, inode_cold(inode_at("a"))->count);
    assert_false(client_start(&clients[2], REQUEST(GET, key("b"))));
    assert_false(client_start(&clients[3], REQUEST(GET, key("small"))));
    assert_int_equal(sim.submitted[BUCKET_GET], fetches);

    int64_t start_ms = cache.now_ms;
    for (unsigned i = 1; i <= 3; i++) {
        client_finish(&clients[i]);
        expect_bytes(&clients[i].reply, value_of(i, i < 3 ? 3 * MIB : SIZE));
    }
    assert_true(cache.now_ms - start_ms <= 500);
    assert_int_equal(sim.fetched_bytes, 6 * MIB + SIZE);
    assert_true(metric("bucket.cache_bytes") <= 4 * MIB);
}

/* Reads more files than fit, and returns how many of them the object cache keeps. */
static uint64_t count_kept_files(uint64_t connection_bytes, unsigned count)
{
    sim.bucket.limits.connection_bytes = connection_bytes;
    restart_tier();
    bucket_sim_run(&sim);
    for (unsigned i = 0; i < count; i++)
        MUST(GET, key("d/%u", i));
    pass_ms(TIER_TICK_MS);
    return metric("bucket.cache_bytes") / (SIZE + SIZE / 4);
}

static void the_object_cache_leaves_room_for_padding_and_connections(void **state)
{
    (void)state;
    enum { COUNT = 120, LENGTH = SIZE + 1, BLOCK = SIZE + SIZE / 4, MEMORY = 8 * MIB };
    tier_set_max_size(sim.tier, 64 * MIB);
    for (unsigned i = 0; i < COUNT; i++) {
        MUST(SET, key("d/%u", i), .value = value_of(i, LENGTH));
        bucket_sim_run(&sim);
    }
    push_out();
    cache.store.options.memory_bytes_max = MEMORY;

    /* The connections take at most an eighth of the memory. */
    const uint64_t connections[][2] = {{0, 0}, {MIB / 2, MIB / 2}, {16 * MIB, MEMORY / 8}};
    for (size_t i = 0; i < 3; i++) {
        uint64_t kept = count_kept_files(connections[i][0], COUNT);
        uint64_t fitting = (MEMORY - tree()->mem.used - connections[i][1]) / BLOCK;
        assert_in_range(kept, fitting - 1, fitting);

        uint64_t fetches = sim.submitted[BUCKET_GET];
        MUST(GET, key("d/%u", COUNT - 3 - (unsigned)fitting));
        assert_true(sim.submitted[BUCKET_GET] > fetches);
    }
}

static void a_client_that_disconnects_does_not_keep_its_objects(void **state)
{
    (void)state;
    put_large_files();
    assert_false(client_start(&clients[1], REQUEST(GET, key("a"))));
    assert_false(client_start(&clients[2], REQUEST(GET, key("b"))));
    expect_file("b", value_of(2, 3 * MIB));
    assert_true(cache.now_ms - clients[0].since_ms < 5000);
}

static void a_request_that_waits_for_room_times_out_too(void **state)
{
    (void)state;
    put_large_files();
    sim.hangs[BUCKET_GET] = true;
    assert_false(client_start(&clients[1], REQUEST(GET, key("a"))));
    assert_int_equal(CALL(GET, key("b")), -EIO);
}

static void a_fetch_that_hangs_fails_no_request_that_fits_beside_it(void **state)
{
    (void)state;
    put_large_files();
    sim.hangs[BUCKET_GET] = true;
    assert_int_equal(CALL(GET, key("small")), -EIO);
    pass_ms(1000);

    assert_false(client_start(&clients[1], REQUEST(GET, key("a"))));
    assert_false(client_start(&clients[2], REQUEST(GET, key("b"))));
    sim.hangs[BUCKET_GET] = false;
    assert_int_equal(client_finish(&clients[1]), 0);
    assert_int_equal(client_finish(&clients[2]), 0);
}

static void a_file_larger_than_the_memory_is_read_only_in_parts(void **state)
{
    (void)state;
    enum { BYTES = 7 * MIB, STEP = 128 * KIB };
    tier_set_max_size(sim.tier, 64 * MIB);
    put_cold("a", value_of(0, BYTES));
    assert_int_equal(CALL(GET, key("a")), -EFBIG);
    assert_int_equal(sim.submitted[BUCKET_GET], 0);

    MUST(READ, key("a"), .length = 100);
    bucket_sim_run(&sim);
    for (uint64_t at = 0; at < BYTES; at += STEP) {
        assert_true(client_start(&clients[0], REQUEST(READ, key("a"), .offset = at, .length = STEP)));
        expect_bytes(&clients[0].reply, bytes_make(noise + at, STEP));
        bucket_sim_run(&sim);
    }
    assert_int_equal(sim.fetched_bytes, BYTES);

    /* Even with room for the whole file, a random read fetches one object, and a header fetches two. */
    restart_tier();
    cache.store.options.memory_bytes_max = 32 * MIB;
    uint64_t before = sim.submitted[BUCKET_GET];
    MUST(READ, key("a"), .offset = 4 * MIB + 100, .length = 100);
    assert_int_equal(sim.submitted[BUCKET_GET] - before, 1);
    MUST(READ, key("a"), .length = 100);
    assert_int_equal(sim.submitted[BUCKET_GET] - before, 3);
}

static void a_large_request_waits_until_uploads_have_made_room(void **state)
{
    (void)state;
    enum { BYTES = 7 * MIB }; /* more than the uploads would free without a waiting request */
    tier_set_max_size(sim.tier, 64 * MIB);
    put_cold("a", value_of(0, BYTES));
    cache.store.options.memory_bytes_max = 8 * MIB;
    sim.hangs[BUCKET_PUT] = true;
    for (unsigned i = 0; i < 5; i++)
        MUST(SET, key("d/%u", i), .value = value_of(i, MIB));

    assert_false(client_start(&clients[0], REQUEST(GET, key("a"))));
    assert_int_equal(sim.submitted[BUCKET_GET], 0);

    sim.hangs[BUCKET_PUT] = false;
    client_finish(&clients[0]);
    expect_bytes(&clients[0].reply, value_of(0, BYTES));
}

static void parallel_readers_fetch_little_more_than_they_read(void **state)
{
    (void)state;
    enum { BYTES = 4 * MIB, STEP = 256 * KIB, READERS = 2 };
    tier_set_max_size(sim.tier, 64 * MIB);
    for (unsigned i = 0; i < READERS; i++)
        put_cold(i ? "1" : "0", value_of(0, BYTES));
    for (uint64_t at = 0; at < BYTES; at += STEP) {
        for (unsigned i = 0; i < READERS; i++) {
            MUST(READ, key("%u", i), .offset = at, .length = STEP);
            expect_bytes(&clients[0].reply, bytes_make(noise + at, STEP));
        }
    }
    assert_in_range(sim.fetched_bytes, READERS * BYTES, READERS * BYTES / 2 * 3);
}

/* --- lost objects --- */

static void a_damaged_object_fails_a_read_and_evicts_all_its_files(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    put_cold("other", value_of(1, SIZE));
    MUST(LINK, key("a"), .target = key("link"));
    MUST(SET, key("copy"), .value = ZEROS(0));
    MUST(COPY, key("a"), .target = key("copy"), .length = 1000);
    bucket_sim_find(&sim, object_of("a"))->data[SIZE - 1] ^= 1;

    assert_int_equal(CALL(GET, key("a")), -EIO);
    bucket_sim_run(&sim);
    assert_false(exists(key("a")) || exists(key("link")));
    pass_ms(2000);
    assert_false(exists(key("copy")));
    expect_file("other", value_of(1, SIZE));
    assert_int_equal(metric("bucket.lost"), 1);
    bucket_sim_expect_exact(&sim);
}

static void a_lost_file_that_is_written_again_at_once_stays(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    bucket_sim_lose(&sim, object_of("a"));
    assert_int_equal(CALL(GET, key("a")), -EIO);
    MUST(WRITE, key("a"), .value = value_of(1, SIZE));
    pass_ms(2000);
    expect_file("a", value_of(1, SIZE));
}

static void a_lost_object_evicts_its_whole_unit(void **state)
{
    (void)state;
    DO(MKDIR, key("c"));
    assert_int_equal(SETTING(key("c"), XATTR_EVICT, "unit"), 0);
    put_files("c/one", 3);
    put_files("c/two", 3);
    push_out();
    bucket_sim_lose(&sim, object_of("c/one/1"));
    assert_int_equal(CALL(GET, key("c/one/1")), -EIO);
    pass_ms(2000);
    assert_int_equal(count_files("c/one", 3), 0);
    expect_files("c/two", 3);
    bucket_sim_expect_exact(&sim);
}

static void a_lost_file_stays_while_it_is_locked(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    DO(LOCK, key("a"));
    bucket_sim_lose(&sim, object_of("a"));
    assert_int_equal(CALL(GET, key("a")), -EIO);
    pass_ms(3000);
    assert_int_equal(CALL(GET, key("a")), -EIO);
    assert_int_equal(sim.submitted[BUCKET_GET], 1);

    DO(UNLOCK, key("a"));
    pass_ms(3000);
    assert_false(exists(key("a")));
}

/* --- deletions and listings --- */

static void a_deletion_waits_until_the_log_is_synced(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    put_cold("b", value_of(1, SIZE));
    uint64_t second = object_of("b");
    sync_limit = cache.store.state.index;
    MUST(UNLINK, key("a"));
    pass_ms(1000);
    MUST(UNLINK, key("b"));
    restart_tier(); /* the listing finds both objects */
    pass_ms(1000);
    assert_int_equal(bucket_sim_count(&sim), 2);
    assert_false(tier_is_empty(sim.tier));

    sync_limit++;
    pass_ms(1000);
    assert_non_null(bucket_sim_find(&sim, second));
    sync_limit++;
    pass_ms(1000);
    assert_int_equal(bucket_sim_count(&sim), 0);
}

static void a_failed_deletion_is_repeated(void **state)
{
    (void)state;
    put_cold("a", value_of(0, SIZE));
    sim.errors[BUCKET_DELETE] = -EIO;
    MUST(UNLINK, key("a"));
    pass_ms(LISTING_MS);
    assert_int_equal(bucket_sim_count(&sim), 1);

    sim.errors[BUCKET_DELETE] = 0;
    pass_ms(LISTING_MS);
    assert_int_equal(bucket_sim_count(&sim), 0);
    assert_true(tier_is_empty(sim.tier));
}

static void a_missing_bucket_gets_only_one_check_a_second(void **state)
{
    (void)state;
    put_cold("file", value_of(0, SIZE));
    bucket_sim_fail(&sim, -ENODEV);
    restart_tier();
    pass_ms(12000);
    assert_int_equal(metric("bucket.errors"), 12);
}

static void the_listing_finds_lost_objects_in_each_partition(void **state)
{
    (void)state;
    put_files("d", 30);
    assert_int_not_equal(bucket_partition_of(object_of("d/0")), bucket_partition_of(object_of("d/9")));
    bucket_sim_lose(&sim, object_of("d/0"));
    bucket_sim_lose(&sim, object_of("d/9"));
    advance_ms(TIER_LISTING_PERIOD_MS);
    pass_ms(2000);
    assert_int_equal(count_files("d", 30), 28);
    assert_int_equal(sim.submitted[BUCKET_GET], 0);
}

/* Starts uploads and the listing of partition 0, to which all but the first five belong. */
static void start_uploads_and_listing(void)
{
    sim.hangs[BUCKET_PUT] = sim.hangs[BUCKET_LIST] = true;
    restart_tier();
    put_files("d", 25);
    assert_true(sim.submitted[BUCKET_PUT] > 6);
}

static void the_listing_takes_no_upload_for_garbage(void **state)
{
    (void)state;
    start_uploads_and_listing();
    for (size_t i = 0; i < sim.job_count; i++)
        if (sim.jobs[i].job->verb == BUCKET_PUT)
            bucket_sim_step(&sim, i);
    sim.hangs[BUCKET_LIST] = false;
    pass_ms(1000);
    resume_jobs();
    expect_files("d", 25);
}

static void the_listing_takes_no_newer_object_for_lost(void **state)
{
    (void)state;
    start_uploads_and_listing();

    /* The second listing starts while the uploads are in flight, and reads the bucket before they do. */
    sim.hangs[BUCKET_LIST] = false;
    bucket_sim_run(&sim);
    advance_ms(TIER_LISTING_PERIOD_MS);
    sim.hangs[BUCKET_LIST] = true;
    bucket_sim_run(&sim);
    bucket_sim_step(&sim, find_job(BUCKET_LIST));

    sim.hangs[BUCKET_PUT] = false;
    bucket_sim_run(&sim);
    put_files("later", 5);
    resume_jobs();
    assert_int_equal(metric("bucket.lost"), 0);
    expect_files("d", 25);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TIER_TEST(the_oldest_writes_are_uploaded_above_half_of_the_memory),
        TIER_TEST(nothing_is_uploaded_until_the_format_allows_extents),
        TIER_TEST(an_upload_of_changed_bytes_is_discarded),
        TIER_TEST(an_upload_does_not_fill_a_new_hole),
        TIER_TEST(an_upload_of_a_removed_file_leaves_no_object),
        TIER_TEST(no_write_fetches),
        TIER_TEST(max_size_evicts_the_least_recently_used),
        TIER_TEST(small_writes_into_cold_files_evict_nothing),
        TIER_TEST(a_copy_needs_memory_for_its_extents),
        TIER_TEST(a_writer_waits_for_uploads_instead_of_evicting),
        TIER_TEST(an_outage_evicts_no_cold_file),
        TIER_TEST(uploads_that_hang_evict_no_cold_file),
        TIER_TEST(an_outage_at_the_start_evicts_no_cold_file),
        TIER_TEST(an_outage_evicts_a_partly_cold_file_that_fills_the_memory),
        TIER_TEST(an_outage_evicts_a_partly_cold_unit_but_no_cold_one),
        TIER_TEST(an_outage_keeps_small_files_and_the_order_of_use),
        TIER_TEST(slow_uploads_delay_no_small_write_and_starve_no_large_one),
        TIER_TEST(a_failing_bucket_gets_one_upload_a_second),
        TIER_TEST(a_limit_counts_cold_bytes_also_in_an_outage),
        TIER_TEST(a_write_of_most_of_the_memory_evicts_nothing),
        TIER_TEST(a_file_larger_than_max_size_does_not_empty_the_cache),
        TIER_TEST(entries_are_evicted_whole),
        TIER_TEST(an_expired_file_leaves_no_object),
        TIER_TEST(files_below_never_stay_in_memory_or_return),
        TIER_TEST(never_on_a_large_directory_evicts_nothing),
        TIER_TEST(a_max_size_of_maxmemory_empties_the_bucket),
        TIER_TEST(readers_share_a_fetch_and_write_no_record),
        TIER_TEST(a_failed_fetch_fails_one_read_and_removes_nothing),
        TIER_TEST(a_fetch_that_hangs_times_out),
        TIER_TEST(a_file_that_changes_during_a_fetch_is_not_lost),
        TIER_TEST(a_request_fetches_all_or_none_and_is_not_starved),
        TIER_TEST(the_object_cache_leaves_room_for_padding_and_connections),
        TIER_TEST(a_client_that_disconnects_does_not_keep_its_objects),
        TIER_TEST(a_request_that_waits_for_room_times_out_too),
        TIER_TEST(a_fetch_that_hangs_fails_no_request_that_fits_beside_it),
        TIER_TEST(a_file_larger_than_the_memory_is_read_only_in_parts),
        TIER_TEST(a_large_request_waits_until_uploads_have_made_room),
        TIER_TEST(parallel_readers_fetch_little_more_than_they_read),
        TIER_TEST(a_damaged_object_fails_a_read_and_evicts_all_its_files),
        TIER_TEST(a_lost_file_that_is_written_again_at_once_stays),
        TIER_TEST(a_lost_object_evicts_its_whole_unit),
        TIER_TEST(a_lost_file_stays_while_it_is_locked),
        TIER_TEST(a_deletion_waits_until_the_log_is_synced),
        TIER_TEST(a_failed_deletion_is_repeated),
        TIER_TEST(a_missing_bucket_gets_only_one_check_a_second),
        TIER_TEST(the_listing_finds_lost_objects_in_each_partition),
        TIER_TEST(the_listing_takes_no_upload_for_garbage),
        TIER_TEST(the_listing_takes_no_newer_object_for_lost),
    };
    return cmocka_run_group_tests_name("tier", tests, NULL, NULL);
}
