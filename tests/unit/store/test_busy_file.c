/* Tests how long a key client's write yields for the programs on an embedded mount. */
#include "tests/support/cache_fixture.h"

enum { DEADLINE_MS = 200 };

static struct {
    struct store_holder holder;
    bool is_changing;            /* otherwise each file has readers */
    enum store_reader_wait wait; /* of the last call */
    unsigned calls;
} mount;

static enum store_busy is_busy(struct store_holder *holder, uint64_t id, enum store_reader_wait wait)
{
    (void)holder;
    (void)id;
    mount.wait = wait;
    mount.calls++;
    if (mount.is_changing)
        return BUSY_CHANGING;
    return wait == READER_WAIT_NONE ? BUSY_NONE : BUSY_READERS;
}

static int setup(void **state)
{
    (void)state;
    cache_open(EVICT_NONE);
    DO(SET, key("a"), .value = ZEROS(2));
    DO(SET, key("b"), .value = ZEROS(2));
    mount.holder = (struct store_holder){.is_busy = is_busy};
    mount.is_changing = false;
    cache.store.holder = &mount.holder;
    cache.session.may_yield = true;
    cache.session.busy_until_ms = 0;
    return 0;
}

static bool yields(struct kv_request request)
{
    mount.calls = 0;
    return store_execute(&cache.store, &cache.session, &request, &cache.reply).yields;
}

static bool set_yields(size_t bytes)
{
    return yields((struct kv_request){KV_OP_SET, .inode = key("a"), .value = ZEROS(bytes)});
}

static void longer_value_waits_for_readers_until_the_deadline(void **state)
{
    (void)state;
    assert_true(set_yields(3));
    assert_int_equal(mount.wait, READER_WAIT_FIRST_TRY);

    cache.now_ms += DEADLINE_MS - 1;
    assert_true(set_yields(3));
    assert_int_equal(mount.wait, READER_WAIT_RETRY);

    cache.now_ms++;
    assert_false(set_yields(3));
    assert_int_equal(cache.reply.error, 0);
}

static void write_that_cannot_extend_the_file_waits_for_no_reader(void **state)
{
    (void)state;
    assert_false(set_yields(2));
    assert_false(set_yields(1));
    assert_false(yields((struct kv_request){KV_OP_SET, KV_OPT_NX, .inode = key("a"), .value = ZEROS(9)}));
    assert_false(yields((struct kv_request){KV_OP_SETATTR, KV_OPT_MODE, .inode = key("a"), .mode = 0600}));
    assert_true(yields((struct kv_request){KV_OP_SETATTR, KV_OPT_SIZE, .inode = key("a"), .size = 9}));
}

static void wait_for_a_change_does_not_start_the_deadline(void **state)
{
    (void)state;
    mount.is_changing = true;
    assert_true(set_yields(3));

    cache.now_ms += DEADLINE_MS;
    mount.is_changing = false;
    assert_true(set_yields(3));
    assert_int_equal(mount.wait, READER_WAIT_FIRST_TRY);
}

static void mount_learns_of_every_file_of_a_write(void **state)
{
    const struct kv_ref keys[] = {key("a"), key("b")};
    const struct bytes values[] = {ZEROS(3), ZEROS(3)};
    (void)state;
    assert_true(yields((struct kv_request){KV_OP_MSET, .inodes = keys, .values = values, .inode_count = 2}));
    assert_int_equal(mount.calls, 2);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, cache_close)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(longer_value_waits_for_readers_until_the_deadline),
        TEST(write_that_cannot_extend_the_file_waits_for_no_reader),
        TEST(wait_for_a_change_does_not_start_the_deadline),
        TEST(mount_learns_of_every_file_of_a_write),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
