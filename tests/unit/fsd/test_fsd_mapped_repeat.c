/* Tests that the write-back of a mapping survives a crash, or fences the file's locks. */
#include "fsd/restart/recorder.h"
#include "tests/support/takeover_fixture.h"

#include <sys/resource.h>

enum { VERSION = 7, OFFSET = 8192, DATA_BYTES = 1000 /* more than a slot holds */ };

static int steps_left;

static struct kv_reply attr_at(uint64_t version)
{
    struct kv_reply reply = attr_of(ID, S_IFREG | 0644);
    reply.attr.version = version;
    return reply;
}

static void open_file(void)
{
    store.replies[store.count] = attr_at(VERSION);
    request(FUSE_LOOKUP, ROOT_ID, "f", 2);
    request(FUSE_OPEN, ID, &(struct fuse_open_in){.flags = O_RDWR}, sizeof(struct fuse_open_in));
}

static int set_lock(uint64_t owner, uint32_t type, uint64_t end)
{
    const struct fuse_lk_in in = {.fh = 1, .owner = owner, .lk = {.end = end, .type = type}};
    notifier = (struct notifier){
        .mutex = PTHREAD_MUTEX_INITIALIZER, .work = PTHREAD_COND_INITIALIZER, .conn = fs.conn, .started = true};
    fs.notifier = &notifier; /* has no thread */
    request(FUSE_SETLK, ID, &in, sizeof in);
    fs_on_notified(&fs);
    fs.notifier = NULL;
    buf_close(&notifier.queue);
    assert_int_equal(kernel.pending, 0);
    return kernel.error;
}

static void open_and_lock(uint32_t type, uint64_t end)
{
    open_file();
    assert_int_equal(set_lock(OWNER, type, end), 0);
}

static void start_write(uint32_t flags)
{
    const struct {
        struct fuse_write_in in;
        char data[DATA_BYTES];
    } body = {{.fh = 1, .offset = OFFSET, .size = DATA_BYTES, .write_flags = flags}, "new"};
    store.defer_replies = true;
    request(FUSE_WRITE, ID, &body, sizeof body);
}

static struct slot *first_slot(void) { return slots_next(&journal, &(uint32_t){0}); }

/* The store reports `version` to the successor. */
static void resume(uint64_t version)
{
    store.defer_replies = false;
    assert_int_equal(restore(false), 0);
    store.replies[0] = attr_at(version);
    takeover_resume(&fs);
    assert_int_equal(kernel.pending, 0);
    assert_null(first_slot());
}

static void restart(uint64_t version)
{
    crash();
    resume(version);
}

static void check_repeated(size_t index)
{
    assert_int_equal(store.count, index + 1);
    assert_int_equal(store.requests[index].op, KV_OP_WRITE);
    assert_int_equal(store.requests[index].offset, OFFSET);
    assert_int_equal(store.requests[index].value.len, DATA_BYTES);
    assert_true(lseek(journal.fd, COPY_BYTES, SEEK_DATA) < 0); /* the data is freed */
}

static void check_fenced(void)
{
    assert_int_equal(kernel.error, EIO);
    assert_int_equal(store.count, 0);
    assert_true(held_locks_has_lost(&release.held, ID, OWNER));
}

static void on_step(void *user)
{
    (void)user;
    if (--steps_left == 0)
        crash();
}

static void locked_page_is_repeated_after_a_crash_at_any_step(void **state)
{
    for (int step = 1;; step++) {
        open_and_lock(F_WRLCK, INT64_MAX);
        steps_left = step;
        journal.on_step = on_step;
        start_write(FUSE_WRITE_CACHE);
        journal.on_step = NULL;
        if (steps_left > 0)
            crash();
        resume(VERSION + 1);
        assert_int_equal(kernel.error, 0);
        check_repeated(0);
        assert_true(store.requests[0].options & KV_OPT_LOCKED);
        if (steps_left > 0)
            return;
        assert_int_equal(stop_daemon(state), 0);
        begin_mount(state);
    }
}

static void page_survives_a_crash_during_its_repeat(void **state)
{
    (void)state;
    open_and_lock(F_RDLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    crash();
    assert_int_equal(restore(true), 0);
    store.defer_replies = true;
    assert_int_equal(takeover_resume(&fs), 0);
    restart(VERSION + 1);
    assert_int_equal(kernel.error, 0);
    check_repeated(0);
}

static void unlocked_page_is_repeated_if_the_file_is_unchanged(void **state)
{
    (void)state;
    open_file();
    start_write(FUSE_WRITE_CACHE);
    restart(VERSION);
    assert_int_equal(kernel.error, 0);
    check_repeated(1);
}

static void page_does_not_overwrite_a_host_that_shares_the_lock(void **state)
{
    (void)state;
    open_and_lock(F_RDLCK, INT64_MAX);
    start_write(FUSE_WRITE_CACHE);
    restart(VERSION + 2);
    assert_int_equal(kernel.error, EIO);
    assert_int_equal(store.count, 1);
    assert_int_equal(store.requests[0].op, KV_OP_STAT);
    assert_true(held_locks_has_lost(&release.held, ID, OWNER));
}

static void write_call_is_not_repeated_and_keeps_the_locks(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(0);
    restart(VERSION);
    assert_int_equal(kernel.error, EIO);
    assert_int_equal(store.count, 0);
    assert_false(held_locks_has_lost(&release.held, ID, OWNER));
}

static void page_that_the_keeper_has_failed_is_repeated(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    assert_int_equal(slots_fail_blocking(&journal, &conn), 1);
    assert_int_equal(slots_fail_blocking(&journal, &conn), 0);
    kernel.completed = unique;
    restart(VERSION);
    check_repeated(0);
}

static void page_that_an_earlier_keeper_has_accepted_is_repeated(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    first_slot()->write.state = SLOT_WRITE_UNKNOWN;
    journal_discard_message(&journal, 1);
    restart(VERSION);
    check_repeated(0);
}

static void page_that_an_earlier_release_has_dropped_fences_the_locks(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    first_slot()->write.state = SLOT_WRITE_UNKNOWN;
    request(FUSE_FORGET, ROOT_ID, &(struct fuse_forget_in){0}, sizeof(struct fuse_forget_in));
    kernel.pending = first_slot()->message.unique;
    restart(VERSION);
    check_fenced();
}

static void page_that_an_earlier_keeper_has_failed_fences_the_locks(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    kernel_conn_reject(&conn, unique, EIO);
    kernel.completed = unique;
    first_slot()->is_used = false;
    restart(VERSION);
    check_fenced();
    assert_true(lseek(journal.fd, COPY_BYTES, SEEK_DATA) < 0);
}

static void page_that_the_journal_cannot_save_fences_the_locks(void **state)
{
    struct rlimit limit;
    (void)state;
    open_and_lock(F_WRLCK, 0);
    assert_int_equal(getrlimit(RLIMIT_FSIZE, &limit), 0);
    assert_int_equal(setrlimit(RLIMIT_FSIZE, &(struct rlimit){COPY_BYTES, limit.rlim_max}), 0);
    start_write(FUSE_WRITE_CACHE);
    assert_int_equal(setrlimit(RLIMIT_FSIZE, &limit), 0);
    restart(VERSION);
    check_fenced();
}

static void rejected_page_fails_new_locks_and_its_unlock_across_restarts(void **state)
{
    (void)state;
    open_and_lock(F_RDLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    deliver(&(struct kv_reply){.error = -ENOSPC});
    restart(VERSION);
    recorder_compact_step(&fs);
    restart(VERSION);
    assert_int_equal(set_lock(OWNER + 1, F_RDLCK, 0), EIO);
    assert_int_equal(set_lock(OWNER, F_UNLCK, 0), EIO);
    assert_int_equal(store.requests[store.count - 1].op, KV_OP_UNLOCK);
    restart(VERSION);
    assert_int_equal(set_lock(OWNER + 1, F_RDLCK, 0), 0);
}

static void unlock_fails_if_the_lock_has_expired_before_the_repeat(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    crash();
    assert_int_equal(restore(false), 0);
    store.replies[0] = store.replies[1] = (struct kv_reply){.error = KV_LOCKLOST};
    takeover_resume(&fs);
    assert_int_equal(kernel.error, EIO);
    restart(VERSION);
    assert_int_equal(set_lock(OWNER, F_UNLCK, 0), EIO);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(locked_page_is_repeated_after_a_crash_at_any_step),
        TEST(page_survives_a_crash_during_its_repeat),
        TEST(unlocked_page_is_repeated_if_the_file_is_unchanged),
        TEST(page_does_not_overwrite_a_host_that_shares_the_lock),
        TEST(write_call_is_not_repeated_and_keeps_the_locks),
        TEST(page_that_the_keeper_has_failed_is_repeated),
        TEST(page_that_an_earlier_keeper_has_accepted_is_repeated),
        TEST(page_that_an_earlier_release_has_dropped_fences_the_locks),
        TEST(page_that_an_earlier_keeper_has_failed_fences_the_locks),
        TEST(page_that_the_journal_cannot_save_fences_the_locks),
        TEST(rejected_page_fails_new_locks_and_its_unlock_across_restarts),
        TEST(unlock_fails_if_the_lock_has_expired_before_the_repeat),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
