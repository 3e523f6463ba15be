/* Tests the detection of lock owners that have closed their file. An eventfd(2) stands in for an open file description
 * on a mount, because both always poll as ready. Process locks use temporary files of this process.
 */
#include "fsd/locks/lock_owners.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

enum { ID = 7, DESCRIPTIONS = 200, STEPS = 20000 };

static struct lock_owners owners;
static uint64_t ended; /* the last owner reported to on_end; 0 if none since take_ended */
static size_t end_count;

static void on_end(void *user, const struct tracked_owner *tracked)
{
    (void)user;
    ended = tracked->number;
    end_count++;
}

static uint64_t take_ended(void)
{
    uint64_t owner = ended;
    ended = 0;
    return owner;
}

static int setup(void **state)
{
    (void)state;
    ended = end_count = 0;
    return lock_owners_init(&owners, on_end, NULL);
}

static int teardown(void **state)
{
    (void)state;
    lock_owners_close(&owners);
    return 0;
}

static struct tracked_owner *make_owner(uint64_t id, uint64_t owner)
{
    struct tracked_owner *tracked = calloc(1, sizeof *tracked);
    assert_non_null(tracked);
    *tracked = (struct tracked_owner){.id = id, .number = owner, .has_locks[false] = true};
    return tracked;
}

static void lock_by_description(uint64_t id, uint64_t owner, int fd)
{
    struct tracked_owner *tracked = make_owner(id, owner);
    assert_int_equal(lock_owners_track_fd(&owners, tracked, fd), 0);
    lock_owners_add(&owners, tracked);
}

/* Adds a lock owned by this process, and returns the file's id. */
static uint64_t lock_by_process(uint64_t owner, int fd)
{
    struct stat file;
    assert_int_equal(fstat(fd, &file), 0);
    struct tracked_owner *tracked = make_owner(file.st_ino, owner);
    tracked->process = (uint32_t)getpid();
    tracked->fd = fd;
    tracked->device = file.st_dev;
    lock_owners_add(&owners, tracked);
    return file.st_ino;
}

static void description_lock_lasts_until_the_last_descriptor_closes(void **state)
{
    (void)state;
    int fd = eventfd(0, 0), copy = dup(fd), other = eventfd(0, 0);
    lock_by_description(ID, 1, fd);
    close(fd);
    assert_false(lock_owners_check(&owners, ID, true));
    close(copy);
    assert_true(lock_owners_check(&owners, ID, false));
    assert_int_equal(take_ended(), 1);
    assert_null(lock_owners_find(&owners, ID, 1));
    close(other);
}

static void owner_without_locks_is_removed_without_a_callback(void **state)
{
    (void)state;
    int fd = eventfd(0, 0);
    lock_by_description(ID, 1, fd);
    lock_owners_find(&owners, ID, 1)->has_locks[false] = false;
    close(fd);
    assert_false(lock_owners_check(&owners, ID, false));
    assert_int_equal(take_ended(), 0);
    assert_int_equal(owners.count, 0);
}

static void close_reported_early_is_detected_by_the_next_check(void **state)
{
    (void)state;
    int fd = eventfd(0, 0);
    lock_by_description(ID, 1, fd);
    lock_owners_on_close(&owners, ID, 1);
    assert_true(lock_owners_check_closed(&owners));
    assert_int_equal(take_ended(), 0);
    close(fd);
    assert_false(lock_owners_check_closed(&owners));
    assert_int_equal(take_ended(), 1);
}

static void process_lock_ends_on_any_close_by_that_process_only(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    uint32_t self = (uint32_t)getpid();
    uint64_t id = lock_by_process(1, fileno(file));
    lock_owners_on_close(&owners, id, self + 1);
    lock_owners_on_close(&owners, id, 0);
    lock_owners_on_close(&owners, id + LOCK_OWNER_SETS, self);
    assert_int_equal(take_ended(), 0);
    lock_owners_on_close(&owners, id, self);
    assert_int_equal(take_ended(), 1);
    assert_non_null(lock_owners_find(&owners, id, 1)); /* the file is still open, so the process may lock again */
    fclose(file);
    lock_owners_on_close(&owners, id, self);
    assert_null(lock_owners_find(&owners, id, 1));
}

/* A close cannot be told from the munmap(2) of a mapping whose own descriptor was closed long ago. */
static void process_lock_on_a_mapped_file_ends_only_with_its_descriptor(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    uint64_t id = lock_by_process(1, fileno(file));
    lock_owners_find(&owners, id, 1)->is_mapped = true;
    lock_owners_on_close(&owners, id, (uint32_t)getpid());
    assert_int_equal(take_ended(), 0);
    fclose(file);
    lock_owners_on_close(&owners, id, (uint32_t)getpid());
    assert_int_equal(take_ended(), 1);
}

static void periodic_check_detects_unreported_closes(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    int fd = eventfd(0, 0);
    lock_by_description(ID, 2, fd);
    lock_by_process(1, fileno(file));
    close(fd);
    fclose(file);
    lock_owners_check_next(&owners, true);
    assert_null(lock_owners_find(&owners, ID, 2));
    for (int i = 1; i < LOCK_OWNER_PARTS; i++)
        lock_owners_check_next(&owners, false);
    assert_int_equal(end_count, 2);
    assert_int_equal(owners.count, 0);
}

static void process_lock_ends_with_its_descriptor_if_the_close_is_unreported(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    int copy = dup(fileno(file));
    uint64_t id = lock_by_process(1, fileno(file));
    assert_false(lock_owners_check(&owners, id, true));
    fclose(file);
    assert_false(lock_owners_check(&owners, id, false));
    assert_true(lock_owners_check(&owners, id, true));
    assert_int_equal(take_ended(), 1);
    close(copy);
}

/* Uses two files of the same set, and more descriptions than the kernel lists in one call. */
static void exactly_the_closed_owners_are_reported_under_random_operations(void **state)
{
    (void)state;
    struct rng rng = rng_start("test_fsd_lock_owners");
    int fds[DESCRIPTIONS][2] = {{0}}; /* 0 if not open */
    for (int step = 0; step < STEPS; step++) {
        size_t i = rng_below(&rng, DESCRIPTIONS), count = end_count;
        uint64_t id = ID + (i % 2 ? LOCK_OWNER_SETS : 0);
        int *fd = fds[i], *first = fd[0] ? &fd[0] : &fd[1];
        bool close_it = *first && rng_below(&rng, 4) == 0;
        if (close_it) {
            close(*first);
            *first = 0;
        } else if (!*first) {
            *first = eventfd(0, 0);
            lock_by_description(id, 1 + i, *first);
        } else if (!fd[0] || !fd[1]) {
            *(fd[0] ? &fd[1] : &fd[0]) = dup(*first);
        }
        bool is_closed = close_it && !fd[0] && !fd[1];
        assert_int_equal(lock_owners_check(&owners, ID, false), is_closed);
        assert_int_equal(take_ended(), is_closed ? 1 + i : 0);
        assert_int_equal(end_count, count + is_closed);
    }
    assert_in_range(owners.count, 65, DESCRIPTIONS);
    for (size_t i = 0; i < DESCRIPTIONS; i++)
        for (int j = 0; j < 2; j++)
            if (fds[i][j])
                close(fds[i][j]);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(description_lock_lasts_until_the_last_descriptor_closes, setup, teardown),
        cmocka_unit_test_setup_teardown(owner_without_locks_is_removed_without_a_callback, setup, teardown),
        cmocka_unit_test_setup_teardown(close_reported_early_is_detected_by_the_next_check, setup, teardown),
        cmocka_unit_test_setup_teardown(process_lock_ends_on_any_close_by_that_process_only, setup, teardown),
        cmocka_unit_test_setup_teardown(process_lock_on_a_mapped_file_ends_only_with_its_descriptor, setup, teardown),
        cmocka_unit_test_setup_teardown(periodic_check_detects_unreported_closes, setup, teardown),
        cmocka_unit_test_setup_teardown(process_lock_ends_with_its_descriptor_if_the_close_is_unreported, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(exactly_the_closed_owners_are_reported_under_random_operations, setup,
                                        teardown),
    };
    return cmocka_run_group_tests_name("fsd_lock_owners", tests, NULL, NULL);
}
