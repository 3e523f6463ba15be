/* Tests when the write-back of a mapping is repeated after a crash, and when its failure fences the file's locks. */
#include "fsd/restart/recorder.h"
#include "tests/support/takeover_fixture.h"

#include <sys/resource.h>

enum { OFFSET = 1 << 16, DATA_BYTES = 1000 /* more than a slot holds */ };

static int steps_left;
static int repeats; /* the writes that the store has received since the last restart */
static char stored[DATA_BYTES];

static void fill_page(char *data)
{
    for (int i = 0; i < DATA_BYTES; i++)
        data[i] = (char)(1 + i % 127);
}

static const struct kv_reply *check_and_submit(struct backend *backend, const struct kv_request *sent,
                                               struct kv_call *call)
{
    char data[DATA_BYTES];
    static const struct bytes piece = {stored, sizeof stored};
    static const struct kv_reply contents = {.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = DATA_BYTES};
    static const struct kv_reply attr = {.kind = KV_REPLY_ATTR, .attr = {ID, 1, S_IFREG, .size = OFFSET + DATA_BYTES}};
    if (sent->op == KV_OP_STAT || sent->op == KV_OP_READ)
        return sent->op == KV_OP_STAT ? &attr : &contents;

    fill_page(data);
    if (sent->op == KV_OP_WRITE) {
        assert_int_equal(sent->offset, OFFSET);
        assert_true(bytes_equal(sent->value, bytes_make(data, sizeof data)));
        assert_true((sent->options & KV_OPT_OLD) != 0);
        assert_int_equal(!!(sent->options & KV_OPT_LOCKED), locks_has(&release.held.locks, ID));
        repeats++;
    }
    return submit(backend, sent, call);
}

/* The mock store can defer only one reply, so the mount must not send the mark. */
static void skip_mark(void) { open_files_find_inode(&fs.open_files, ID)->mark = MARK_SENT; }

static void open_file(void)
{
    store.replies[store.count] = attr_of(ID, S_IFREG | 0644);
    request(FUSE_LOOKUP, ROOT_ID, "f", 2);
    request(FUSE_OPEN, ID, &(struct fuse_open_in){.flags = O_RDWR}, sizeof(struct fuse_open_in));
    skip_mark();
    memset(stored, 0, sizeof stored);
    twins_record(&fs.twins, ID, OFFSET, 4096, &(struct bytes){stored, sizeof stored}, 1);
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
    struct {
        struct fuse_write_in in;
        char data[DATA_BYTES];
    } body = {.in = {.fh = 1, .offset = OFFSET, .size = DATA_BYTES, .write_flags = flags}};
    fill_page(body.data);
    store.defer_replies = true;
    request(FUSE_WRITE, ID, &body, sizeof body);
}

static struct slot *first_slot(void) { return slots_next(&journal, &(uint32_t){0}); }

static void start_successor(void)
{
    static const struct backend_ops ops = {.submit = check_and_submit, .cancel = cancel, .connected = connected};
    assert_int_equal(restore(false), 0);
    store.backend.ops = &ops;
    repeats = 0;
    skip_mark();
}

static void resume(void)
{
    start_successor();
    takeover_resume(&fs);
    assert_int_equal(kernel.pending, 0);
    assert_null(first_slot());
}

static void restart(void)
{
    crash();
    resume();
}

static void check_repeated(void)
{
    assert_int_equal(kernel.error, 0);
    assert_int_equal(repeats, 1);
    assert_true(lseek(journal.fd, COPY_BYTES, SEEK_DATA) < 0); /* the data is freed */
}

static void check_failed(void)
{
    assert_int_equal(kernel.error, EIO);
    assert_int_equal(repeats, 0);
}

static void check_fenced(void)
{
    check_failed();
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
        resume();
        check_repeated();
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
    start_successor();
    store.defer_replies = true;
    assert_int_equal(takeover_resume(&fs), 0);
    assert_int_equal(repeats, 1);
    restart();
    check_repeated();
}

static void unlocked_page_is_repeated(void **)
{
    open_file();
    start_write(FUSE_WRITE_CACHE);
    restart();
    check_repeated();
}

static void equal_bytes_may_be_another_hosts_without_a_lock(void **)
{
    open_file();
    start_write(FUSE_WRITE_CACHE);
    fill_page(stored);
    restart();
    check_failed();
}

static void locked_page_that_the_store_has_got_is_not_written_again(void **)
{
    open_and_lock(F_RDLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    fill_page(stored);
    restart();
    assert_int_equal(kernel.error, 0);
    assert_int_equal(repeats, 0);
}

static void repeat_does_not_undo_a_later_write(void **)
{
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    fill_page(stored);
    stored[5] = '!';
    restart();
    check_fenced();
}

static void write_call_is_not_repeated_and_keeps_the_locks(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(0);
    restart();
    assert_int_equal(kernel.error, EIO);
    assert_int_equal(store.count, 0);
    assert_false(held_locks_has_lost(&release.held, ID, OWNER));
}

static void page_that_the_keeper_has_failed_fences_the_locks(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    assert_int_equal(slots_fail_blocking(&journal, &conn), 1);
    assert_int_equal(slots_fail_blocking(&journal, &conn), 0);
    kernel.completed = unique;
    restart();
    check_fenced();
}

static void page_that_an_earlier_keeper_has_accepted_is_repeated(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    first_slot()->write_state = SLOT_WRITE_UNKNOWN;
    journal_discard_message(&journal, 1);
    restart();
    check_repeated();
}

static void page_that_an_earlier_release_has_dropped_fences_the_locks(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    first_slot()->write_state = SLOT_WRITE_UNKNOWN;
    request(FUSE_FORGET, ROOT_ID, &(struct fuse_forget_in){0}, sizeof(struct fuse_forget_in));
    kernel.pending = first_slot()->message.unique;
    restart();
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
    restart();
    check_fenced();
    assert_true(lseek(journal.fd, COPY_BYTES, SEEK_DATA) < 0);
}

/* Acts as a keeper of 0.4.0, which frees the slot of a finished request and ignores its saved message. */
static void crash_after_reply(void *user)
{
    struct slot *slot = first_slot();
    (void)user;
    if (kernel.pending)
        return;
    journal.on_step = NULL;
    slot->is_used = false;
    crash();
    slot->is_used = true;
}

static void finished_page_keeps_the_locks_under_an_earlier_keeper(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    journal.on_step = crash_after_reply;
    deliver(&(struct kv_reply){0});
    resume();
    assert_false(held_locks_has_lost(&release.held, ID, OWNER));
}

static void crash_before_reply(void *user)
{
    (void)user;
    journal.on_step = NULL;
    crash();
}

static void page_survives_a_crash_just_before_its_reply(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    journal.on_step = crash_before_reply;
    deliver(&(struct kv_reply){0});
    resume();
    check_repeated();
}

static void restart_after_write_with_size_limit(rlim_t bytes)
{
    struct rlimit limit;
    open_and_lock(F_WRLCK, 0);
    assert_int_equal(getrlimit(RLIMIT_FSIZE, &limit), 0);
    assert_int_equal(setrlimit(RLIMIT_FSIZE, &(struct rlimit){bytes, limit.rlim_max}), 0);
    start_write(FUSE_WRITE_CACHE);
    assert_int_equal(setrlimit(RLIMIT_FSIZE, &limit), 0);
    restart();
}

static void page_is_repeated_under_a_file_size_limit(void **state)
{
    (void)state;
    restart_after_write_with_size_limit(10 << 20);
    check_repeated();
    assert_null(journal_map_chunk(&journal, 0, 10)); /* it would overlap the saved messages */
}

static void page_that_the_journal_cannot_save_fences_the_locks(void **state)
{
    (void)state;
    restart_after_write_with_size_limit(COPY_BYTES);
    check_fenced();
}

static void reject_page(int error)
{
    start_write(FUSE_WRITE_CACHE);
    deliver(&(struct kv_reply){.error = error});
    store.defer_replies = false;
}

static void rejected_page_keeps_a_lock_on_the_whole_file(void **state)
{
    (void)state;
    open_and_lock(F_RDLCK, INT64_MAX);
    reject_page(-EDQUOT);
    assert_int_equal(kernel.error, EDQUOT);
    assert_false(held_locks_has_lost(&release.held, ID, OWNER));
    assert_int_equal(set_lock(OWNER + 1, F_RDLCK, INT64_MAX), 0);
    assert_int_equal(set_lock(OWNER, F_UNLCK, INT64_MAX), 0);
}

static void fenced_pages_report_the_first_error(void **state)
{
    (void)state;
    open_and_lock(F_RDLCK, 0);
    reject_page(-EDQUOT);
    start_write(FUSE_WRITE_CACHE);
    assert_int_equal(kernel.pending, 0);
    assert_int_equal(kernel.error, EDQUOT);
}

static void close_after_a_rejected_page_waits_for_buffered_writes(void **state)
{
    const struct kv_request change = {.op = KV_OP_WRITE, .inode = kv_ref_id(OTHER_ID), .value = bytes_of("new")};
    const struct kv_request unlock = lock_release_make_posix_unlock(ID, OWNER);
    (void)state;
    open_and_lock(F_RDLCK, 0);
    reject_page(-EDQUOT);
    assert_true(write_buffer_add(&writeback.buffer, &change, 0, 0));
    assert_true(writeback_delay_unlock(&fs, &unlock));
}

static void rejected_page_fails_new_locks_and_its_unlock_across_restarts(void **state)
{
    (void)state;
    open_and_lock(F_RDLCK, 0);
    reject_page(-ENOSPC);
    restart();
    recorder_compact_step(&fs);
    restart();
    assert_int_equal(set_lock(OWNER + 1, F_RDLCK, 0), EIO);
    assert_int_equal(set_lock(OWNER, F_UNLCK, 0), EIO);
    assert_int_equal(store.requests[store.count - 1].op, KV_OP_UNLOCK);
    restart();
    assert_int_equal(set_lock(OWNER + 1, F_RDLCK, 0), 0);
}

static void unlock_fails_if_the_lock_has_expired_before_the_repeat(void **state)
{
    (void)state;
    open_and_lock(F_WRLCK, 0);
    start_write(FUSE_WRITE_CACHE);
    crash();
    start_successor();
    store.replies[0] = store.replies[1] = (struct kv_reply){.error = KV_LOCKLOST};
    takeover_resume(&fs);
    assert_int_equal(kernel.error, EIO);
    restart();
    assert_int_equal(set_lock(OWNER, F_UNLCK, 0), EIO);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(locked_page_is_repeated_after_a_crash_at_any_step),
        TEST(page_survives_a_crash_during_its_repeat),
        TEST(unlocked_page_is_repeated),
        TEST(equal_bytes_may_be_another_hosts_without_a_lock),
        TEST(locked_page_that_the_store_has_got_is_not_written_again),
        TEST(repeat_does_not_undo_a_later_write),
        TEST(write_call_is_not_repeated_and_keeps_the_locks),
        TEST(page_that_the_keeper_has_failed_fences_the_locks),
        TEST(page_that_an_earlier_keeper_has_accepted_is_repeated),
        TEST(page_that_an_earlier_release_has_dropped_fences_the_locks),
        TEST(page_that_an_earlier_keeper_has_failed_fences_the_locks),
        TEST(finished_page_keeps_the_locks_under_an_earlier_keeper),
        TEST(page_survives_a_crash_just_before_its_reply),
        TEST(page_is_repeated_under_a_file_size_limit),
        TEST(page_that_the_journal_cannot_save_fences_the_locks),
        TEST(rejected_page_keeps_a_lock_on_the_whole_file),
        TEST(fenced_pages_report_the_first_error),
        TEST(close_after_a_rejected_page_waits_for_buffered_writes),
        TEST(rejected_page_fails_new_locks_and_its_unlock_across_restarts),
        TEST(unlock_fails_if_the_lock_has_expired_before_the_repeat),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
