/* Tests what a cache with a bucket evicts if small or protected files fill its memory. */
#include "kvcore/engine/memory.h"
#include "kvcore/locks/wal_index.h"
#include "kvcore/store/exec/chooser.h"
#include "tests/support/tier_files.h"

#include <unistd.h>

/* Writes three times as many small files as fit in memory. A file that is in use meanwhile must stay. */
static void put_small_files(void)
{
    for (unsigned i = 0; i < 3000; i++) {
        MUST(SET, key("small/%u", i), .value = value_of(i, VALUE));
        MUST(GET, key("small/0"));
        advance_ms(10);
        bucket_sim_run(&sim);
        assert_true(store_memory_used(&cache.store) <= store_limit(&cache.store) + LIMIT / 64);
    }
}

static void check_small_files_spare_cold_ones(void)
{
    enum { FILES = 400 };
    tier_set_max_size(sim.tier, 4 * MAX_SIZE);
    put_files("old", FILES);
    push_out();
    uint64_t write_waits = metric("bucket.write_waits");
    put_small_files();
    assert_int_equal(metric("bucket.write_waits"), write_waits);
    assert_in_range(count_files("old", FILES), FILES - 2, FILES); /* the newest may still be in memory */
    assert_true(count_files("small", 3000) > CAPACITY / 2);

    /* They are not kept once max-size is the bound. */
    for (unsigned i = 0; i < 3 * FILES; i++) {
        MUST(SET, key("new/%u", i), .value = value_of(i, SIZE));
        pass_ms(TIER_TICK_MS);
    }
    assert_true(count_files("old", FILES) < FILES / 2);
}

static void small_files_that_fill_the_memory_evict_no_large_cold_file(void **state)
{
    (void)state;
    check_small_files_spare_cold_ones();
}

/* LFU spares the newest files, and must not take all small files for those. */
static void small_files_evict_no_large_cold_file_under_lfu(void **state)
{
    (void)state;
    evict_set_policy(&cache.store.evict, EVICT_LFU);
    check_small_files_spare_cold_ones();
}

static void a_unit_is_spared_only_if_it_frees_little_memory(void **state)
{
    (void)state;
    DO(MKDIR, key("c"));
    assert_int_equal(SETTING(key("c"), XATTR_EVICT, "unit"), 0);
    MUST(SET, key("c/cold/small"), .value = value_of(0, VALUE));
    put_files("c/cold", 40);
    for (unsigned i = 0; i < 100; i++)
        MUST(SET, key("c/mixed/%u", i), .value = value_of(i, VALUE));
    put_cold("c/mixed/large", value_of(0, SIZE));

    put_small_files();
    assert_int_equal(count_files("c/cold", 40), 40);
    assert_false(exists(key("c/mixed")));
}

/* The copies share one object, so only the memory limits their number. */
static void cold_files_whose_inodes_fill_the_memory_are_evicted(void **state)
{
    (void)state;
    enum { COPIES = 5000 };
    put_cold("a", value_of(0, SIZE));
    for (unsigned i = 0; i < COPIES; i++) {
        MUST(SET, key("copies/%u", i), .value = ZEROS(0));
        MUST(COPY, key("a"), .target = key("copies/%u", i), .length = SIZE);
    }
    assert_true(store_memory_used(&cache.store) > LIMIT / 3);

    put_small_files();
    assert_true(count_files("copies", COPIES) < COPIES / 2);
    assert_true(count_files("small", 3000) > CAPACITY / 2);
}

static void the_walk_of_a_cold_unit_counts_as_steps_of_the_search(void **state)
{
    (void)state;
    enum { FILES = 2000, SPARE_STEPS = 64 };
    DO(MKDIR, key("c"));
    assert_int_equal(SETTING(key("c"), XATTR_EVICT, "unit"), 0);
    for (unsigned i = 0; i < FILES; i++)
        MUST(SET, key("c/unit/%u", i), .value = ZEROS(0));
    put_cold("c/unit/cold", value_of(0, SIZE));
    DO(MKDIR, key("protected"));
    bucket_sim_fail(&sim, -ENODEV);
    restart_tier();

    /* The search has the steps for one whole pass, but not for the walk too. */
    const struct memory_need need = {0};
    struct chooser chooser = chooser_of(&cache.store, &need, NULL);
    uint64_t steps = tree()->inode_count + SPARE_STEPS;
    evict_init(&cache.store.evict, EVICT_LRU);
    assert_null(evict_next(&cache.store.evict, tree(), &chooser.owner, &steps));
    assert_int_equal(cache.store.evict.last.protected_bytes, 0); /* the pass has not ended */

    steps = FILES;
    evict_next(&cache.store.evict, tree(), &chooser.owner, &steps);
    assert_true(cache.store.evict.last.protected_bytes > 0);
}

static void protected_files_that_block_the_emptying_are_logged_once(void **state)
{
    (void)state;
    put_files("d", 60);
    assert_int_equal(SETTING(key("d"), XATTR_EVICT, "never"), 0);
    tier_set_max_size(sim.tier, LIMIT);
    pass_ms(3000);
    assert_int_equal(CALL(SET, key("a"), .value = value_of(0, SIZE)), -ENOSPC);
    assert_non_null(strstr(clients[0].reply.text, "raise max-size"));

    uv_loop_t loop;
    struct memory memory;
    uv_loop_init(&loop);
    memory_open(&memory, LIMIT);
    memory_begin(&memory, &loop, &cache.store);

    FILE *log = tmpfile();
    int saved = dup(STDERR_FILENO);
    dup2(fileno(log), STDERR_FILENO);
    log_set_level(LOG_LEVEL_WARNING);
    for (unsigned i = 0; i < 20; i++) {
        cache.store.evict.exhausted = false;
        memory.timer.timer_cb(&memory.timer);
    }
    dup2(saved, STDERR_FILENO);
    close(saved);
    memory_end(&memory);
    uv_run(&loop, UV_RUN_DEFAULT);
    uv_loop_close(&loop);

    char line[1024];
    unsigned count = 0;
    for (rewind(log); fgets(line, sizeof line, log);)
        count += strstr(line, "can evict nothing") && strstr(line, "raise max-size");
    fclose(log);
    assert_int_equal(count, 1);
}

/* Each upload frees the memory of one small file, and the small writer is always served first. */
static void the_memory_that_uploads_free_goes_to_the_first_waiting_write(void **state)
{
    (void)state;
    fill_until_a_write_waits();
    while (!client_poll(&clients[0])) {
        bucket_sim_step(&sim, 0);
        bucket_sim_run_tier(&sim);
    }

    assert_false(client_start(&clients[1], REQUEST(SET, key("large"), .value = value_of(0, 4 * SIZE))));
    for (unsigned steps = 0; clients[1].is_waiting; steps++) {
        assert_true(steps < 40);
        bucket_sim_step(&sim, 0);
        bucket_sim_run_tier(&sim);
        if (!clients[2].is_waiting || client_poll(&clients[2]))
            client_start(&clients[2], REQUEST(SET, key("small/%u", steps), .value = value_of(0, SIZE)));
        client_poll(&clients[1]);
    }
    assert_int_equal(clients[1].reply.error, 0);
    assert_int_equal(cache.store.stats.evicted, 0);
}

/* The lock table reads the index's header for each lock, and would take a cold one for an ordinary file. */
static void an_sqlite_index_stays_in_memory(void **)
{
    const struct wal_write magic = wal_index_make_magic();
    MUST(SET, key("db-shm"), .value = value_of(1, SIZE));
    MUST(WRITE, key("db-shm"), .offset = magic.offset, .value = magic.data);
    MUST(SET, key("other-shm"), .value = value_of(1, SIZE));

    push_out();
    assert_int_equal(cold_bytes("other-shm"), SIZE);
    assert_int_equal(cold_bytes("db-shm"), 0);
    assert_int_equal(cache.store.locks.find_index(&cache.store.locks, inode_at("db-shm")->id), LOCK_INDEX_SHARED);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TIER_TEST(small_files_that_fill_the_memory_evict_no_large_cold_file),
        TIER_TEST(small_files_evict_no_large_cold_file_under_lfu),
        TIER_TEST(a_unit_is_spared_only_if_it_frees_little_memory),
        TIER_TEST(cold_files_whose_inodes_fill_the_memory_are_evicted),
        TIER_TEST(the_walk_of_a_cold_unit_counts_as_steps_of_the_search),
        TIER_TEST(protected_files_that_block_the_emptying_are_logged_once),
        TIER_TEST(the_memory_that_uploads_free_goes_to_the_first_waiting_write),
        TIER_TEST(an_sqlite_index_stays_in_memory),
    };
    return cmocka_run_group_tests_name("tier_eviction", tests, NULL, NULL);
}
