/* Counts the round trips to the bucket and the fetches of programs that read many cold files. */
#include "tests/support/tier_fixture.h"

#include <stdlib.h>

enum { FILES = 600, FILE_BYTES = 8 * KIB, AHEAD_MAX = 32 };

enum order { BY_COOKIE, BY_NAME, BY_ID, ORDERS };

static uint64_t ids[FILES]; /* of the cold files, in the order in which a test reads them */
static size_t id_count;
static enum order sort_order;

/* Writes the files in an order that differs from that of their names. Each has a neighbour that stays in memory. */
static void put_tree(unsigned files_per_dir)
{
    tier_set_max_size(sim.tier, 64 * MIB);
    for (unsigned i = 0; i < FILES; i++) {
        unsigned number = i * 7 % FILES, dir = number / files_per_dir;
        MUST(SET, key("t/%u/%u/%u", dir / 10, dir, number), .value = value_of(number, FILE_BYTES));
        MUST(SET, key("t/%u/%u/%u.small", dir / 10, dir, number), .value = value_of(0, 10));
        bucket_sim_run(&sim);
    }
    push_out();
}

static int compare_entries(const void *left, const void *right)
{
    const struct dir_scan_entry *a = left, *b = right;
    if (sort_order == BY_NAME)
        return bytes_compare(dentry_name(a->dentry), dentry_name(b->dentry));
    if (sort_order == BY_ID)
        return dentry_inode(a->dentry)->id < dentry_inode(b->dentry)->id ? -1 : 1;
    return a->cookie < b->cookie ? -1 : 1;
}

static void add_files(const struct inode *dir)
{
    struct dir_scan_entry entries[2 * FILES];
    size_t count = dir_scan(inode_dir(dir), 0, entries, 2 * FILES);
    assert_int_equal(count, dir_count(inode_dir(dir)));
    qsort(entries, count, sizeof *entries, compare_entries);

    for (size_t i = 0; i < count; i++) {
        const struct inode *inode = dentry_inode(entries[i].dentry);
        if (inode_is_dir(inode))
            add_files(inode);
        else if (inode_cold(inode))
            ids[id_count++] = inode->id;
    }
}

/* Fills `ids`, and empties the object cache. */
static void plan_reads(enum order order)
{
    sort_order = order;
    id_count = 0;
    add_files(inode_at("t"));
    assert_int_equal(id_count, FILES);

    restart_tier();
    bucket_sim_run(&sim);
    sim.submitted[BUCKET_GET] = 0;
}

/* Returns whether the read had to wait. All fetches that are in flight end during such a round trip, and no others. */
static bool read_file(uint64_t id)
{
    bool waits = !client_start(&clients[0], REQUEST(READ, kv_ref_id(id), .length = FILE_BYTES));
    assert_int_equal(client_finish(&clients[0]), 0);
    assert_int_equal(clients[0].reply.bytes, FILE_BYTES);
    return waits;
}

static void check_each_order(unsigned files_per_dir)
{
    put_tree(files_per_dir);
    for (enum order order = 0; order < ORDERS; order++) {
        plan_reads(order);
        unsigned round_trips = 0;
        for (size_t i = 0; i < FILES; i++)
            round_trips += read_file(ids[i]);
        assert_in_range(round_trips, 1, FILES / 12);

        /* The first two files may fit several orders, and a wrong guess fetches some files too early to keep them. */
        assert_in_range(sim.submitted[BUCKET_GET], FILES, FILES + FILES / 20);
    }
}

static void a_large_directory_takes_few_round_trips(void **state)
{
    (void)state;
    check_each_order(FILES);
}

static void small_directories_take_few_round_trips(void **state)
{
    (void)state;
    check_each_order(4);
}

static void directories_of_one_file_take_few_round_trips(void **state)
{
    (void)state;
    check_each_order(1);
}

static void two_programs_that_alternate_take_few_round_trips(void **state)
{
    (void)state;
    put_tree(20);
    plan_reads(BY_NAME);
    unsigned round_trips = 0;
    for (size_t i = 0; i < FILES / 2; i++) {
        round_trips += read_file(ids[i]);
        round_trips += read_file(ids[FILES / 2 + i]);
    }
    assert_in_range(round_trips, 1, FILES / 12);
}

static void a_program_that_stops_wastes_at_most_what_it_has_read(void **state)
{
    (void)state;
    put_tree(20);
    plan_reads(BY_COOKIE);
    for (size_t count = 1; count < 4 * AHEAD_MAX; count++) {
        read_file(ids[count - 1]);
        assert_in_range(sim.submitted[BUCKET_GET], count, count + (count < AHEAD_MAX ? count : AHEAD_MAX));
    }
}

static void random_reads_fetch_little_more_than_they_read(void **state)
{
    (void)state;
    enum { READS = FILES / 4 };
    struct rng rng = {1};
    put_tree(20);
    plan_reads(BY_NAME);
    for (size_t left = FILES; left > FILES - READS; left--) {
        size_t index = rng_next(&rng) % left;
        read_file(ids[index]);
        ids[index] = ids[left - 1];
    }
    assert_in_range(sim.submitted[BUCKET_GET], READS, READS + READS / 10);
}

static void a_failed_prefetch_fails_no_later_read(void **state)
{
    (void)state;
    put_tree(20);
    plan_reads(BY_NAME);
    read_file(ids[0]);

    bucket_sim_fail(&sim, -ENODEV);
    assert_int_equal(CALL(GET, kv_ref_id(ids[1])), -EIO);
    assert_true(sim.submitted[BUCKET_GET] > 2);

    bucket_sim_fail(&sim, 0);
    read_file(ids[2]);
}

static void a_stream_survives_the_removal_of_its_files(void **state)
{
    (void)state;
    put_tree(FILES);
    plan_reads(BY_NAME);
    for (size_t i = 0; i < AHEAD_MAX; i++)
        read_file(ids[i]);

    for (size_t i = AHEAD_MAX + 2; i < FILES / 2; i++) {
        struct bytes name = dentry_name(inode_first_dentry(tree_find(tree(), ids[i])));
        MUST(UNLINK, key("t/0/0/%.*s", (int)name.len, name.data));
    }

    unsigned round_trips = read_file(ids[AHEAD_MAX]);
    for (size_t i = FILES / 2; i < FILES; i++)
        round_trips += read_file(ids[i]);
    assert_in_range(round_trips, 1, FILES / 20);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TIER_TEST(a_large_directory_takes_few_round_trips),
        TIER_TEST(small_directories_take_few_round_trips),
        TIER_TEST(directories_of_one_file_take_few_round_trips),
        TIER_TEST(two_programs_that_alternate_take_few_round_trips),
        TIER_TEST(a_program_that_stops_wastes_at_most_what_it_has_read),
        TIER_TEST(random_reads_fetch_little_more_than_they_read),
        TIER_TEST(a_failed_prefetch_fails_no_later_read),
        TIER_TEST(a_stream_survives_the_removal_of_its_files),
    };
    return cmocka_run_group_tests_name("prefetcher", tests, NULL, NULL);
}
