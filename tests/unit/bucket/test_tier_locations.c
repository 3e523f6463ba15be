/* Tests a tier whose bucket's path leads to another location for a while, as when a disk is mounted or unmounted. */
#include "kvcore/bucket/tier_internal.h"
#include "tests/support/tier_files.h"

enum { FILES = 30, LISTING_MS = 10 * TIER_RETRY_MS };

struct location {
    char owner[OWNER_BYTES];
    bool has_owner;
    struct buf objects;
};

/* Exchanges the bucket's contents with those of *other, as mounting or unmounting a disk does. */
static void swap_location(struct location *other)
{
    struct location current = {.has_owner = sim.has_owner, .objects = sim.objects};
    memcpy(current.owner, sim.owner, OWNER_BYTES);

    memcpy(sim.owner, other->owner, OWNER_BYTES);
    sim.has_owner = other->has_owner;
    sim.objects = other->objects;
    *other = current;
}

/* Mounts an empty disk on the bucket of the empty store, and moves files there. Returns what the disk hides. */
static struct location fill_disk_over_owner(bool restarts)
{
    struct location hidden = {0};
    swap_location(&hidden);
    assert_true(hidden.has_owner);
    sim.location_hash = UINT64_MAX;
    if (restarts)
        restart_tier();
    pass_ms(CHECK_PERIOD_MS + 2 * CHECK_RETRY_MS);

    put_files("d", FILES);
    push_out();
    assert_int_equal(bucket_sim_count(&sim), FILES);
    return hidden;
}

static void expect_unmount_to_lose_nothing(struct location *hidden, bool restarts)
{
    swap_location(hidden);
    if (restarts)
        restart_tier();
    assert_int_equal(CALL(GET, key("d/0")), -EIO);
    advance_ms(TIER_LISTING_PERIOD_MS);
    pass_ms(LISTING_MS);
    assert_int_equal(tier_error(sim.tier).code, -ENODEV);
    assert_int_equal(metric("bucket.lost"), 0);

    swap_location(hidden);
    pass_ms(LISTING_MS);
    for (unsigned i = 0; i < FILES; i++) {
        MUST(GET, key("d/%u", i));
        expect_bytes(&clients[0].reply, value_of(i, SIZE));
    }
}

static void an_owner_below_a_mount_point_is_not_the_bucket(void **state)
{
    (void)state;
    struct location hidden = fill_disk_over_owner(false);
    expect_unmount_to_lose_nothing(&hidden, false);
}

static void an_owner_below_a_mount_point_is_not_the_bucket_after_restarts(void **state)
{
    (void)state;
    struct location hidden = fill_disk_over_owner(true);
    expect_unmount_to_lose_nothing(&hidden, true);
}

static void an_emptied_owner_makes_another_location_the_bucket(void **state)
{
    (void)state;
    struct location other = fill_disk_over_owner(false);
    swap_location(&other);
    memset(sim.owner, 0, OWNER_BYTES);
    pass_ms(CHECK_PERIOD_MS);
    advance_ms(TIER_LISTING_PERIOD_MS);
    pass_ms(LISTING_MS);
    assert_int_equal(count_files("d", FILES), 0);
    assert_int_equal(tier_error(sim.tier).code, 0);

    swap_location(&other); /* the fixture frees the objects */
}

static void a_listing_of_a_bucket_without_an_owner_finds_no_loss(void **state)
{
    (void)state;
    put_files("d", FILES);
    push_out();
    sim.hangs[BUCKET_CHECK] = true;

    struct location other = {0};
    swap_location(&other);
    sim.tier->collector.listing_due_ms = 0;
    pass_ms(LISTING_MS);
    assert_int_equal(count_files("d", FILES), FILES);

    swap_location(&other);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TIER_TEST(an_owner_below_a_mount_point_is_not_the_bucket),
        TIER_TEST(an_owner_below_a_mount_point_is_not_the_bucket_after_restarts),
        TIER_TEST(an_emptied_owner_makes_another_location_the_bucket),
        TIER_TEST(a_listing_of_a_bucket_without_an_owner_finds_no_loss),
    };
    return cmocka_run_group_tests_name("tier_locations", tests, NULL, NULL);
}
