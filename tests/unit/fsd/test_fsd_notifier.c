/* Tests FUSE notifications: their encoding, their order, and when the event loop learns that the queue has drained. */
#include "fsd/cache/lookup_counts.h"
#include "fsd/cache/notifier.h"
#include "fsd/fuse/kernel_notify.h"

#include <errno.h>
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cmocka.h>

enum { NOTIFICATIONS = 1000, FORGOTTEN = 77 /* an inode that the kernel has forgotten */ };

static uv_loop_t loop;
static struct notifier notifier;
static bool stopped;
static uv_sem_t permits; /* each post lets one notification complete */
static int drain_count, epoch_count;
static int misses_left; /* how many more notifications fail with ENOENT */

/* The notifications that the kernel received. Written by the notifier's thread, and read after on_drained. */
static struct {
    int code;
    uint64_t id;
    int64_t offset;
    char name[16];
} seen[NOTIFICATIONS + 8];
static int seen_count;

static int on_send(struct kernel_conn *conn, const struct iovec *iov, int count)
{
    (void)conn, (void)count;
    const struct fuse_out_header *header = iov[0].iov_base;
    if (header->error == FUSE_NOTIFY_INC_EPOCH) {
        epoch_count++;
        return 0;
    }
    uv_sem_wait(&permits);
    seen[seen_count].code = header->error;
    memcpy(&seen[seen_count].id, iov[1].iov_base, sizeof seen[0].id);
    seen[seen_count].id = id_of_ino(seen[seen_count].id);
    if (header->error == FUSE_NOTIFY_INVAL_INODE)
        seen[seen_count].offset = ((struct fuse_notify_inval_inode_out *)iov[1].iov_base)->off;
    else
        memcpy(seen[seen_count].name, iov[2].iov_base, iov[2].iov_len); /* including the NUL */
    seen_count++;
    if (!misses_left)
        return 0;
    misses_left--;
    return -ENOENT;
}

static bool has_inode(void *user, uint64_t id)
{
    (void)user;
    return id != FORGOTTEN;
}

static void on_drained(void *user)
{
    (void)user;
    drain_count++;
}

static void on_stopped(void *user) { (void)user; }

static int setup(void **state)
{
    (void)state;
    static struct kernel_conn conn = {.send = on_send};
    seen_count = drain_count = misses_left = 0;
    stopped = false;
    assert_int_equal(uv_sem_init(&permits, 0), 0);
    assert_int_equal(uv_loop_init(&loop), 0);
    return notifier_start(&notifier, &loop, &conn, has_inode, on_drained, NULL);
}

static void stop_notifier(void)
{
    assert_true(notifier_stop(&notifier, on_stopped));
    stopped = true;
}

static int teardown(void **state)
{
    (void)state;
    if (!stopped)
        stop_notifier();
    uv_run(&loop, UV_RUN_DEFAULT);
    uv_sem_destroy(&permits);
    return uv_loop_close(&loop);
}

static void notifications_reach_the_kernel_complete_and_in_order(void **state)
{
    (void)state;
    assert_true(notifier_inode(&notifier, 5, true));
    assert_true(notifier_inode(&notifier, 6, false));
    assert_true(notifier_entry(&notifier, 7, bytes_make("name and more", 4)));
    for (int i = 0; i < 3; i++)
        uv_sem_post(&permits);
    while (!drain_count)
        uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(seen_count, 3);
    assert_int_equal(seen[0].code, FUSE_NOTIFY_INVAL_INODE);
    assert_int_equal(seen[0].id, 5);
    assert_int_equal(seen[0].offset, 0);
    assert_int_equal(seen[1].id, 6);
    assert_true(seen[1].offset < 0); /* attributes only */
    assert_int_equal(seen[2].code, FUSE_NOTIFY_INVAL_ENTRY);
    assert_int_equal(seen[2].id, 7);
    assert_string_equal(seen[2].name, "name");
}

static void drain_is_reported_only_after_all_notifications_are_sent(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < NOTIFICATIONS; i++)
        assert_true(notifier_inode(&notifier, i + 1, true));
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(drain_count, 0);
    for (int i = 0; i < NOTIFICATIONS; i++)
        uv_sem_post(&permits);
    while (!drain_count)
        uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(seen_count, NOTIFICATIONS);
    for (uint64_t i = 0; i < NOTIFICATIONS; i++)
        assert_int_equal(seen[i].id, i + 1);
}

/* While the kernel blocks one notification, queueing more does not block, and stopping drops the queued ones. */
static void blocked_notification_does_not_block_the_loop(void **state)
{
    (void)state;
    assert_true(notifier_inode(&notifier, 1, true));
    for (int i = 0; i < 100; i++)
        assert_true(notifier_entry(&notifier, 1, bytes_of("x")));
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(drain_count, 0);
    stop_notifier();
    for (int i = 0; i < 101; i++)
        uv_sem_post(&permits);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_in_range(seen_count, 0, 1);
    assert_int_equal(drain_count, 0);
}

/* The kernel is creating the inode from a reply that predates the write. */
static void notification_is_retried_until_the_kernel_has_created_the_inode(void **state)
{
    (void)state;
    misses_left = 4;
    for (int i = 0; i < 8; i++)
        uv_sem_post(&permits);
    assert_true(notifier_inode(&notifier, FORGOTTEN, true));
    assert_true(notifier_inode(&notifier, 5, true));
    while (!drain_count)
        uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(seen_count, 5); /* both inodes, then three retries for inode 5 */
    assert_int_equal(seen[0].id, FORGOTTEN);
    for (int i = 1; i < seen_count; i++)
        assert_int_equal(seen[i].id, 5);
    assert_int_equal(drain_count, 1);
}

/* Invalidates an inode that is still missing at the last retry. Returns how often the FUSE epoch was incremented. */
static int count_epochs_after_last_retry(void)
{
    int drains_before = drain_count;
    epoch_count = 0;
    misses_left = 1;
    notifier.retries = NOTIFIER_RETRIES_MAX;
    uv_sem_post(&permits);
    assert_true(notifier_inode(&notifier, 5, true));
    while (drain_count == drains_before)
        uv_run(&loop, UV_RUN_ONCE);
    return epoch_count;
}

static void epoch_is_incremented_if_the_inode_is_never_created(void **state)
{
    (void)state;
    assert_int_equal(count_epochs_after_last_retry(), 1);
    notifier.has_timed_names = true;
    assert_int_equal(count_epochs_after_last_retry(), 0);
    assert_int_equal(notifier.epochs, 1);
}

/* The thread has sent the first notification, but a second is queued before the loop handles the wakeup. */
static void stale_drain_is_not_reported(void **state)
{
    (void)state;
    assert_true(notifier_inode(&notifier, 1, true));
    uv_sem_post(&permits);
    uv_sleep(50); /* too short a sleep weakens the test, but cannot fail it */
    assert_true(notifier_inode(&notifier, 2, true));
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(drain_count, 0);
    uv_sem_post(&permits);
    while (!drain_count)
        uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(seen_count, 2);
}

static void notifier_that_was_never_started_sends_nothing(void **state)
{
    (void)state;
    struct notifier idle = {0};
    assert_false(notifier_inode(&idle, 1, true));
    assert_false(notifier_entry(&idle, 1, bytes_of("x")));
    assert_false(notifier_stop(&idle, on_stopped));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(notifications_reach_the_kernel_complete_and_in_order, setup, teardown),
        cmocka_unit_test_setup_teardown(drain_is_reported_only_after_all_notifications_are_sent, setup, teardown),
        cmocka_unit_test_setup_teardown(stale_drain_is_not_reported, setup, teardown),
        cmocka_unit_test_setup_teardown(blocked_notification_does_not_block_the_loop, setup, teardown),
        cmocka_unit_test_setup_teardown(notification_is_retried_until_the_kernel_has_created_the_inode, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(epoch_is_incremented_if_the_inode_is_never_created, setup, teardown),
        cmocka_unit_test(notifier_that_was_never_started_sends_nothing),
    };
    return cmocka_run_group_tests_name("fsd_notifier", tests, NULL, NULL);
}
