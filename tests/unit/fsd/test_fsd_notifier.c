/* Tests notices to the kernel: their bytes, their order, and when the loop learns that all have been delivered. */
#define FUSE_USE_VERSION 312
#include "fsd/cache/lookup_counts.h"
#include "fsd/cache/notifier.h"

#include <errno.h>
#include <fcntl.h>
#include <fuse_lowlevel.h>
#include <linux/fuse.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cmocka.h>

enum { NOTICES = 1000, FORGOTTEN = 77 /* an inode */ };

static uv_loop_t loop;
static struct notifier notifier;
static struct fuse_session *session;
static bool stopped;
static uv_sem_t gate; /* the kernel lets a notice pass */
static int told_times;
static int misses_left; /* so often the kernel does not know what it is told of */

/* What the kernel was told; written by the notifier's thread, read when it has said that it is done. */
static struct {
    int code;
    uint64_t id;
    int64_t offset;
    char name[16];
} seen[NOTICES + 8];
static int seen_count;

static ssize_t on_read(int fd, void *data, size_t len, void *user)
{
    (void)fd, (void)data, (void)len, (void)user;
    return -1;
}

static ssize_t on_writev(int fd, struct iovec *iov, int count, void *user)
{
    (void)fd, (void)user;
    const struct fuse_out_header *header = iov[0].iov_base;
    if (header->unique == 0) {
        uv_sem_wait(&gate);
        seen[seen_count].code = header->error;
        memcpy(&seen[seen_count].id, iov[1].iov_base, sizeof seen[0].id);
        seen[seen_count].id = id_of_ino(seen[seen_count].id);
        if (header->error == FUSE_NOTIFY_INVAL_INODE)
            seen[seen_count].offset = ((struct fuse_notify_inval_inode_out *)iov[1].iov_base)->off;
        else
            memcpy(seen[seen_count].name, iov[2].iov_base, iov[2].iov_len); /* with its terminator */
        seen_count++;
        if (misses_left) {
            misses_left--;
            errno = ENOENT;
            return -1;
        }
    }
    ssize_t len = 0;
    for (int i = 0; i < count; i++)
        len += (ssize_t)iov[i].iov_len;
    return len;
}

static bool is_known(void *user, uint64_t id)
{
    (void)user;
    return id != FORGOTTEN;
}

static void on_told(void *user)
{
    (void)user;
    told_times++;
}

static void on_stopped(void *user) { (void)user; }

static int begin(void **state)
{
    (void)state;
    static const struct fuse_custom_io io = {.writev = on_writev, .read = on_read};
    static const struct fuse_lowlevel_ops no_ops;
    struct fuse_args args = FUSE_ARGS_INIT(0, NULL);
    assert_int_equal(fuse_opt_add_arg(&args, "test"), 0);
    session = fuse_session_new(&args, &no_ops, sizeof no_ops, NULL);
    fuse_opt_free_args(&args);
    assert_int_equal(fuse_session_custom_io(session, &io, open("/dev/null", O_RDWR)), 0);
    struct {
        struct fuse_in_header header;
        struct fuse_init_in init;
    } message = {{.len = sizeof message, .opcode = FUSE_INIT, .unique = 1}, {.major = 7, .minor = 31}};
    fuse_session_process_buf(session, &(struct fuse_buf){.mem = &message, .size = sizeof message});
    seen_count = told_times = misses_left = 0;
    stopped = false;
    assert_int_equal(uv_sem_init(&gate, 0), 0);
    assert_int_equal(uv_loop_init(&loop), 0);
    return notifier_start(&notifier, &loop, session, is_known, on_told, NULL);
}

static void stop(void)
{
    assert_true(notifier_stop(&notifier, on_stopped));
    stopped = true;
}

static int end(void **state)
{
    (void)state;
    if (!stopped)
        stop();
    uv_run(&loop, UV_RUN_DEFAULT);
    fuse_session_destroy(session);
    uv_sem_destroy(&gate);
    return uv_loop_close(&loop);
}

static void notices_reach_the_kernel_in_order_with_all_they_name(void **state)
{
    (void)state;
    assert_true(notifier_inode(&notifier, 5, true));
    assert_true(notifier_inode(&notifier, 6, false));
    assert_true(notifier_entry(&notifier, 7, bytes_make("name and more", 4)));
    for (int i = 0; i < 3; i++)
        uv_sem_post(&gate);
    while (!told_times)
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

static void loop_hears_that_all_is_told_only_when_it_is(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < NOTICES; i++)
        assert_true(notifier_inode(&notifier, i + 1, true));
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(told_times, 0);
    for (int i = 0; i < NOTICES; i++)
        uv_sem_post(&gate);
    while (!told_times)
        uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(seen_count, NOTICES);
    for (uint64_t i = 0; i < NOTICES; i++)
        assert_int_equal(seen[i].id, i + 1);
}

/* The kernel holds one notice up: giving others takes no time, and stopping drops those behind it. */
static void notice_that_the_kernel_holds_up_holds_up_nobody_else(void **state)
{
    (void)state;
    assert_true(notifier_inode(&notifier, 1, true));
    for (int i = 0; i < 100; i++)
        assert_true(notifier_entry(&notifier, 1, bytes_of("x")));
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(told_times, 0);
    stop();
    for (int i = 0; i < 101; i++)
        uv_sem_post(&gate);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_in_range(seen_count, 0, 1);
    assert_int_equal(told_times, 0);
}

/* From an answer that was given before the change. */
static void inode_that_the_kernel_is_just_making_is_told_again_until_it_knows_it(void **state)
{
    (void)state;
    misses_left = 4;
    for (int i = 0; i < 8; i++)
        uv_sem_post(&gate);
    assert_true(notifier_inode(&notifier, FORGOTTEN, true));
    assert_true(notifier_inode(&notifier, 5, true));
    while (!told_times)
        uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(seen_count, 5); /* both, and the one of them three times more */
    assert_int_equal(seen[0].id, FORGOTTEN);
    for (int i = 1; i < seen_count; i++)
        assert_int_equal(seen[i].id, 5);
    assert_int_equal(told_times, 1);
}

/* Tells of an inode that the kernel is making for longer than anybody waits. Returns how often names became invalid. */
static int epochs_at_the_last_try(void)
{
    struct fuse_out_header header;
    int device[2], epochs = 0, told_before = told_times;
    assert_int_equal(pipe2(device, O_NONBLOCK), 0);
    assert_true(dup2(device[1], fuse_session_fd(session)) >= 0);
    misses_left = 1;
    notifier.retries = NOTIFIER_RETRIES_MAX;
    uv_sem_post(&gate);
    assert_true(notifier_inode(&notifier, 5, true));
    while (told_times == told_before)
        uv_run(&loop, UV_RUN_ONCE);
    while (read(device[0], &header, sizeof header) == sizeof header)
        epochs++;
    close(device[0]);
    close(device[1]);
    return epochs;
}

static void names_that_are_kept_become_invalid_when_an_inode_is_never_made(void **state)
{
    (void)state;
    assert_int_equal(epochs_at_the_last_try(), 1);
    notifier.no_epochs = true;
    assert_int_equal(epochs_at_the_last_try(), 0);
}

/* The thread was done with the first, but when the loop gets to hear of it there is a second. */
static void loop_does_not_hear_of_an_end_that_is_none_any_more(void **state)
{
    (void)state;
    assert_true(notifier_inode(&notifier, 1, true));
    uv_sem_post(&gate);
    uv_sleep(50); /* if that is too short the test proves less, but does not fail */
    assert_true(notifier_inode(&notifier, 2, true));
    uv_run(&loop, UV_RUN_NOWAIT);
    assert_int_equal(told_times, 0);
    uv_sem_post(&gate);
    while (!told_times)
        uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(seen_count, 2);
}

static void notifier_that_was_never_started_tells_nothing(void **state)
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
        cmocka_unit_test_setup_teardown(notices_reach_the_kernel_in_order_with_all_they_name, begin, end),
        cmocka_unit_test_setup_teardown(loop_hears_that_all_is_told_only_when_it_is, begin, end),
        cmocka_unit_test_setup_teardown(loop_does_not_hear_of_an_end_that_is_none_any_more, begin, end),
        cmocka_unit_test_setup_teardown(notice_that_the_kernel_holds_up_holds_up_nobody_else, begin, end),
        cmocka_unit_test_setup_teardown(inode_that_the_kernel_is_just_making_is_told_again_until_it_knows_it, begin,
                                        end),
        cmocka_unit_test_setup_teardown(names_that_are_kept_become_invalid_when_an_inode_is_never_made, begin, end),
        cmocka_unit_test(notifier_that_was_never_started_tells_nothing),
    };
    return cmocka_run_group_tests_name("fsd_notifier", tests, NULL, NULL);
}
