/* Tests how a successor ends the names that 0.3.0 or 0.4.0 has cached without a timeout. */
#include "kvcore/client/client_internal.h" /* before the global `conn` of the fixture */

#include "fsd/host/proc.h"
#include "fsd/keeper/records.h"
#include "fsd/keeper/slots.h"
#include "fsd/leases/recalls.h"
#include "tests/support/loop_until.h"
#include "tests/support/takeover_fixture.h"

static enum proc_syscall_kind caller_syscall;

enum proc_syscall_kind __wrap_proc_syscall_classify(int thread);

enum proc_syscall_kind __wrap_proc_syscall_classify(int thread)
{
    (void)thread;
    return caller_syscall;
}

static void record_name(enum record_kind kind, const char *name)
{
    journal_append(&journal, (struct journal_record){kind, .ino = FUSE_ROOT_ID}, bytes_of(name));
}

/* The notifier has no thread, so its expiries wait as they do for a directory's lock. */
static void take_over(uint32_t flags)
{
    static struct recalls recalls;
    static struct client client;
    record_name(RECORD_NAME, "name");
    journal.header->flags |= flags;
    crash();
    assert_int_equal(restore(false), 0);
    notifier = (struct notifier){&conn, .mutex = PTHREAD_MUTEX_INITIALIZER, .started = true};
    fs.notifier = &notifier;
    fs.recalls = &recalls;
    fs.client = &client;
    fs.timed_names->is_enabled = true;
    inherited_names_start(&fs, &loop);
    timed_names_inherit(&fs);
    timed_names_on_leases_ended(&fs);
}

static void send_expiries(void)
{
    while (fs.inherited_names->is_pending) {
        notifier.unsent_entries = 0;
        uv_run(&loop, UV_RUN_ONCE);
    }
}

static void each_recorded_name_is_expired_once(void **state)
{
    (void)state;
    record_name(RECORD_RETAINED_NAME, "missing");
    take_over(JOURNAL_HAS_LONG_NAMES);
    send_expiries();
    assert_int_equal(notifier.queued_entries, 2);
    assert_int_equal(notifier.epochs, 0);
    take_over(0);
    assert_false(fs.inherited_names->is_pending);
}

static void names_that_the_old_daemon_has_expired_need_nothing(void **state)
{
    (void)state;
    take_over(JOURNAL_HAS_LONG_NAMES | JOURNAL_EPOCHS_ENDED);
    assert_false(fs.inherited_names->is_pending);
    assert_true(overlays_is_detected(&fs));
    take_over(JOURNAL_LACKS_OVERLAY);
    assert_false(overlays_is_detected(&fs));
}

static void expiry_waits_for_a_stalled_revalidation(void **state)
{
    (void)state;
    records_append(&journal, RECORD_REVALIDATION, ino_of_id(ID), (uint64_t)getpid());
    take_over(JOURNAL_HAS_LONG_NAMES);
    struct sent_reply *reply = sent_replies_next(&fs.sent_replies, SENT_TIMED_NAME, ROOT_ID, &(size_t){0});
    assert_non_null(reply);
    reply->is_unsent = true; /* keeps /proc from showing that this thread runs */
    int64_t end_ms = clock_now_ms() + 2 * TIMED_NAMES_MS;
    loop_until(&loop, clock_now_ms() > end_ms);
    assert_int_equal(notifier.queued_entries, 0);
    sent_replies_on_request(&fs.sent_replies, getpid(), FUSE_GETATTR);
    loop_until(&loop, notifier.queued_entries == 1);
}

static void expiry_waits_for_a_read_that_locks_a_page(void **state)
{
    (void)state;
    const struct fuse_read_in read = {.size = 4096};
    take_over(JOURNAL_HAS_LONG_NAMES);
    store.defer_replies = true;
    request(FUSE_READ, ID, &read, sizeof read);
    /* An interrupt has the number of an older request. */
    slots_accept(&journal, &(struct fuse_in_header){.opcode = FUSE_INTERRUPT, .unique = 1});
    int64_t end_ms = clock_now_ms() + 3 * TIMED_NAMES_MS;
    loop_until(&loop, clock_now_ms() > end_ms);
    assert_int_equal(notifier.queued_entries, 0);
    deliver(&(struct kv_reply){.error = -EIO});
    loop_until(&loop, notifier.queued_entries == 1);
}

static void name_that_a_rename_moves_is_expired_again(void **state)
{
    (void)state;
    take_over(JOURNAL_HAS_LONG_NAMES);
    loop_until(&loop, notifier.queued_entries == 1);
    inherited_names_on_rename(&fs, &(struct fs_dentry){ROOT_ID, .name = "b", .name_len = 1});
    send_expiries();
    assert_int_equal(notifier.queued_entries, 2);
}

static void journal_keeps_the_names_until_they_are_expired(void **state)
{
    (void)state;
    take_over(JOURNAL_HAS_LONG_NAMES);
    for (int i = 0; i < 100; i++)
        record_name(RECORD_NAME, "name");
    fs.recorder->slack_bytes = 0;
    recorder_poll(&fs);
    assert_false(uv_is_active((uv_handle_t *)&fs.recorder->timer));
    send_expiries();
    recorder_poll(&fs);
    assert_true(uv_is_active((uv_handle_t *)&fs.recorder->timer));
}

static enum inherited_names_action admit(enum proc_syscall_kind call)
{
    caller_syscall = call;
    return inherited_names_admit(&fs, getpid());
}

static void system_call_decides_while_the_expiry_is_stuck(void **state)
{
    (void)state;
    take_over(JOURNAL_HAS_LONG_NAMES);
    assert_int_equal(admit(PROC_SYSCALL_NAME_CHANGE), INHERITED_NAMES_WAIT);
    loop_until(&loop, admit(PROC_SYSCALL_GETDENTS) == INHERITED_NAMES_CONTINUE);
    assert_int_equal(admit(PROC_SYSCALL_OTHER), INHERITED_NAMES_WAIT);
    assert_int_equal(admit(PROC_SYSCALL_NAME_CHANGE), INHERITED_NAMES_RESTART);
    assert_int_equal(admit(PROC_SYSCALL_NAME_CHANGE), INHERITED_NAMES_WAIT);
}

static void deadlock_ends_with_an_epoch(void **state)
{
    (void)state;
    take_over(JOURNAL_HAS_LONG_NAMES);
    loop_until(&loop, !fs.inherited_names->is_pending);
    assert_int_equal(notifier.epochs, 1);
}

static void unrecorded_names_need_an_epoch(void **state)
{
    (void)state;
    take_over(JOURNAL_HAS_LONG_NAMES | JOURNAL_NAMES_MISSING);
    send_expiries();
    assert_int_equal(notifier.epochs, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(each_recorded_name_is_expired_once),
        TEST(names_that_the_old_daemon_has_expired_need_nothing),
        TEST(expiry_waits_for_a_stalled_revalidation),
        TEST(expiry_waits_for_a_read_that_locks_a_page),
        TEST(name_that_a_rename_moves_is_expired_again),
        TEST(journal_keeps_the_names_until_they_are_expired),
        TEST(system_call_decides_while_the_expiry_is_stuck),
        TEST(deadlock_ends_with_an_epoch),
        TEST(unrecorded_names_need_an_epoch),
    };
    return cmocka_run_group_tests_name("fsd_inherited_names", tests, NULL, NULL);
}
