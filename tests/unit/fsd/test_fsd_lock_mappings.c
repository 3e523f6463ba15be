/* Tests which unlocks and grants wait for the mappings of other files. The notifier has no thread here. */
#include "tests/unit/fsd/server_mount_fixture.h"

#include "fsd/ops/lock_mappings.h"
#include "fsd/request/call.h"

static const uint64_t END = INT64_MAX, SQLITE_RESERVED_BYTE = 0x40000001;

static struct recalls recalls;

static void on_wakeup(uv_async_t *) {}

static int start(void **state)
{
    start_mount(state);
    notifier = (struct notifier){.started = true};
    release.mount.write_back_mappings = lock_mappings_write_back;
    return uv_mutex_init(&notifier.mutex) || uv_cond_init(&notifier.work) ||
           uv_async_init(&loop, &notifier.wakeup, on_wakeup);
}

static int stop(void **state)
{
    fs.recalls = NULL;
    notifier.started = false;
    buf_close(&notifier.queue);
    uv_close((uv_handle_t *)&notifier.wakeup, NULL);
    return stop_mount(state);
}

static void drain(void)
{
    notifier.queue.len = 0;
    attr_barrier_on_notified(fs.barrier);
    lock_mappings_on_notified(&fs);
    fs_on_notified(&fs);
}

static struct file open_with_pages(uint64_t id, uint32_t flags)
{
    const struct file file = open_file(id, flags);
    const struct kv_attr attr = {.id = id, .mode = S_IFREG | 0644, .version = 1};
    attr_barrier_record(fs.barrier, id, &(struct inode_event){INODE_FETCHED, &attr, .is_leased = true});
    attr_barrier_record(fs.barrier, id, &(struct inode_event){INODE_PAGES_READ, .end = 4096});
    return file;
}

static struct file open_and_lock(uint64_t id)
{
    const struct file file = open_file(id, O_RDWR);
    take_lock(file, OWNER, F_WRLCK, 0, END);
    return file;
}

static void unlock_waits_for_a_round_that_starts_after_it(void **)
{
    const struct file first = open_and_lock(ID), second = open_and_lock(OTHER_ID);
    open_with_pages(THIRD_ID, O_RDWR);
    send_lock(first, OWNER, F_UNLCK, 0, END);
    send_lock(second, OWNER, F_UNLCK, 0, END);
    assert_int_equal(rpc_count, 0);

    for (int round = 0; round < 2; round++) {
        drain();
        assert_int_equal(rpc_count, 1);
        complete(KV_OP_UNLOCK, 0);
    }
    assert_int_equal(fs.lock_mappings->state, LOCK_MAPPINGS_IDLE);
}

static void release_waits_for_a_round_that_starts_after_it(void **)
{
    const struct file first = open_and_lock(ID), second = open_and_lock(OTHER_ID);
    open_with_pages(THIRD_ID, O_RDWR);
    release_file(first);
    release_file(second);
    assert_int_equal(rpc_count, 0);

    for (int round = 0; round < 2; round++) {
        drain();
        assert_int_equal(rpc_count, 1);
        complete(KV_OP_UNLOCK, 0);
    }
}

static void successor_writes_back_before_it_ends_the_lock_of_a_closed_file(void **)
{
    const struct file file = open_and_lock(ID);
    open_with_pages(OTHER_ID, O_RDWR);
    open_files_remove_owner(&fs.open_files, open_files_first_owner(&fs.open_files, file.id));
    lock_release_resume(&release);
    assert_int_equal(rpc_count, 0);

    drain();
    complete(KV_OP_UNLOCK, 0);
}

static void request_that_meets_a_deferred_unlock_is_repeated(void **)
{
    const struct file closed = open_and_lock(ID), other = open_file(ID, O_RDWR);
    open_with_pages(THIRD_ID, O_RDWR);
    const int *locked = send_lock(other, OTHER_OWNER, F_WRLCK, 0, END);
    release_file(closed);
    complete(KV_OP_LOCK, -EAGAIN);
    assert_int_equal(rpc_count, 0);

    drain();
    complete(KV_OP_UNLOCK, 0);
    complete(KV_OP_LOCK, 0);
    assert_int_equal(*locked, 0);
}

static void unlock_ignores_readers_and_sqlite_and_unlists_them(void **)
{
    const struct file lock = open_and_lock(ID), database = open_with_pages(OTHER_ID, O_RDWR);
    open_with_pages(THIRD_ID, O_RDONLY);
    take_lock(database, OWNER, F_WRLCK, SQLITE_RESERVED_BYTE, SQLITE_RESERVED_BYTE);
    send_lock(lock, OWNER, F_UNLCK, 0, END);
    complete(KV_OP_UNLOCK, 0);
    assert_true(LIST_EMPTY(&fs.open_files.paged));
}

/* Returns a lock request that the store has granted, after a recall of another file that a program reads. */
static const int *grant_after_recall(void)
{
    const struct file lock = open_with_pages(ID, O_RDONLY);
    open_with_pages(OTHER_ID, O_RDONLY);
    fs.recalls = &recalls;
    take_lock(lock, OTHER_OWNER, F_RDLCK, 0, END);

    attr_barrier_note(fs.barrier, OTHER_ID, INODE_LEASE_ENDED);
    inode_refresh_soon(fs.refresh, OTHER_ID);
    const int *locked = send_lock(lock, OWNER, F_RDLCK, 0, END);
    complete(KV_OP_LOCK, 0);
    assert_int_equal(*locked, NO_REPLY);
    assert_true(notifier.queue.len > 0);
    return locked;
}

static void grant_waits_until_stale_pages_of_other_files_are_gone(void **)
{
    const int *locked = grant_after_recall();
    drain();
    assert_int_equal(*locked, 0);
}

static void grant_is_requested_again_if_the_leases_end_during_the_drop(void **)
{
    const int *locked = grant_after_recall();
    recalls.lost++;
    drain();
    assert_int_equal(*locked, NO_REPLY);
    complete(KV_OP_LOCK, 0);
    assert_int_equal(*locked, 0);
}

static void grant_expires_kept_reads(void **)
{
    const struct kept_read read = {.id = OTHER_ID, .size = 4096, .until_ms = UINT64_MAX};
    kept_reads_add(&fs.kept_reads, read, &(struct kv_reply){0});
    fs.recalls = &recalls;
    take_lock(open_with_pages(ID, O_RDONLY), OWNER, F_RDLCK, 0, END);
    assert_null(kept_reads_find(&fs.kept_reads, OTHER_ID, 0));
}

#define CASE(name) cmocka_unit_test_setup_teardown(name, start, stop)

int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(unlock_waits_for_a_round_that_starts_after_it),
        CASE(release_waits_for_a_round_that_starts_after_it),
        CASE(successor_writes_back_before_it_ends_the_lock_of_a_closed_file),
        CASE(request_that_meets_a_deferred_unlock_is_repeated),
        CASE(unlock_ignores_readers_and_sqlite_and_unlists_them),
        CASE(grant_waits_until_stale_pages_of_other_files_are_gone),
        CASE(grant_is_requested_again_if_the_leases_end_during_the_drop),
        CASE(grant_expires_kept_reads),
    };
    return cmocka_run_group_tests_name("fsd_lock_mappings", tests, NULL, NULL);
}
