/* Tests which holders have given up a lock: descriptors of this process, open file descriptions that are always ready
 * as those of a mount are (eventfd(2)), and files that a process has open.
 */
#include "fsd/locks/lock_owners.h"
#include "tests/support/seed.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

enum { ID = 7, DESCRIPTIONS = 200, STEPS = 20000 };

static struct lock_owners holders;
static uint64_t ended; /* the last owner of which it was heard, 0: none since it was asked */
static size_t end_count;

static void on_end(void *user, const struct tracked_owner *holder)
{
    (void)user;
    ended = holder->number;
    end_count++;
}

static uint64_t who_ended(void)
{
    uint64_t owner = ended;
    ended = 0;
    return owner;
}

static int setup(void **state)
{
    (void)state;
    ended = end_count = 0;
    return lock_owners_init(&holders, on_end, NULL);
}

static int teardown(void **state)
{
    (void)state;
    lock_owners_close(&holders);
    return 0;
}

static struct tracked_owner *make_holder(uint64_t id, uint64_t owner)
{
    struct tracked_owner *holder = calloc(1, sizeof *holder);
    assert_non_null(holder);
    *holder = (struct tracked_owner){.id = id, .number = owner, .has_locks[false] = true};
    return holder;
}

static void lock_by_description(uint64_t id, uint64_t owner, int fd)
{
    struct tracked_owner *holder = make_holder(id, owner);
    assert_int_equal(lock_owners_track_fd(&holders, holder, fd), 0);
    lock_owners_add(&holders, holder);
}

/* Returns the id of the file. */
static uint64_t lock_by_process(uint64_t owner, int fd)
{
    struct stat file;
    assert_int_equal(fstat(fd, &file), 0);
    struct tracked_owner *holder = make_holder(file.st_ino, owner);
    holder->process = (uint32_t)getpid();
    holder->fd = fd;
    holder->device = file.st_dev;
    lock_owners_add(&holders, holder);
    return file.st_ino;
}

static void a_lock_of_an_open_file_lives_as_long_as_any_copy_of_its_descriptor(void **state)
{
    (void)state;
    int fd = eventfd(0, 0), copy = dup(fd), other = eventfd(0, 0);
    lock_by_description(ID, 1, fd);
    close(fd);
    assert_false(lock_owners_check(&holders, ID, true));
    close(copy);
    assert_true(lock_owners_check(&holders, ID, false));
    assert_int_equal(who_ended(), 1);
    assert_null(lock_owners_find(&holders, ID, 1));
    close(other);
}

static void who_has_unlocked_is_forgotten_in_silence(void **state)
{
    (void)state;
    int fd = eventfd(0, 0);
    lock_by_description(ID, 1, fd);
    lock_owners_find(&holders, ID, 1)->has_locks[false] = false;
    close(fd);
    assert_false(lock_owners_check(&holders, ID, false));
    assert_int_equal(who_ended(), 0);
    assert_int_equal(holders.count, 0);
}

static void a_close_that_was_told_too_early_is_seen_at_the_next_look(void **state)
{
    (void)state;
    int fd = eventfd(0, 0);
    lock_by_description(ID, 1, fd);
    lock_owners_on_close(&holders, ID, 1);
    assert_true(lock_owners_check_closed(&holders));
    assert_int_equal(who_ended(), 0);
    close(fd);
    assert_false(lock_owners_check_closed(&holders));
    assert_int_equal(who_ended(), 1);
}

static void a_lock_of_a_process_ends_with_any_close_by_it_and_by_no_other(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    uint32_t self = (uint32_t)getpid();
    uint64_t id = lock_by_process(1, fileno(file));
    lock_owners_on_close(&holders, id, self + 1);
    lock_owners_on_close(&holders, id, 0);
    lock_owners_on_close(&holders, id + LOCK_OWNER_SETS, self);
    assert_int_equal(who_ended(), 0);
    lock_owners_on_close(&holders, id, self);
    assert_int_equal(who_ended(), 1);
    assert_non_null(lock_owners_find(&holders, id, 1)); /* it still has the file open, and may lock again */
    fclose(file);
    lock_owners_on_close(&holders, id, self);
    assert_null(lock_owners_find(&holders, id, 1));
}

/* munmap(2) of what another descriptor, long closed, had mapped, looks the same. */
static void a_lock_of_a_process_that_had_mapped_the_file_ends_with_its_descriptor_alone(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    uint64_t id = lock_by_process(1, fileno(file));
    lock_owners_find(&holders, id, 1)->is_mapped = true;
    lock_owners_on_close(&holders, id, (uint32_t)getpid());
    assert_int_equal(who_ended(), 0);
    fclose(file);
    lock_owners_on_close(&holders, id, (uint32_t)getpid());
    assert_int_equal(who_ended(), 1);
}

static void who_is_gone_is_seen_in_time_where_nothing_is_told(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    int fd = eventfd(0, 0);
    lock_by_description(ID, 2, fd);
    lock_by_process(1, fileno(file));
    close(fd);
    fclose(file);
    lock_owners_check_next(&holders, true);
    assert_null(lock_owners_find(&holders, ID, 2));
    for (int i = 1; i < LOCK_OWNER_PARTS; i++)
        lock_owners_check_next(&holders, false);
    assert_int_equal(end_count, 2);
    assert_int_equal(holders.count, 0);
}

static void a_lock_of_a_process_ends_with_its_descriptor_where_nobody_tells_of_the_close(void **state)
{
    (void)state;
    FILE *file = tmpfile();
    int copy = dup(fileno(file));
    uint64_t id = lock_by_process(1, fileno(file));
    assert_false(lock_owners_check(&holders, id, true));
    fclose(file);
    assert_false(lock_owners_check(&holders, id, false));
    assert_true(lock_owners_check(&holders, id, true));
    assert_int_equal(who_ended(), 1);
    close(copy);
}

/* On two files of one set, more than the kernel lists at once. */
static void of_many_that_open_lock_copy_and_close_exactly_those_are_heard_of_that_are_gone(void **state)
{
    (void)state;
    struct chance chance = chance_start("test_fsd_lock_owners");
    int fds[DESCRIPTIONS][2] = {{0}}; /* 0: not open */
    for (int step = 0; step < STEPS; step++) {
        size_t i = chance_below(&chance, DESCRIPTIONS), count = end_count;
        uint64_t id = ID + (i % 2 ? LOCK_OWNER_SETS : 0);
        int *fd = fds[i], *first = fd[0] ? &fd[0] : &fd[1];
        bool close_it = *first && chance_below(&chance, 4) == 0;
        if (close_it) {
            close(*first);
            *first = 0;
        } else if (!*first) {
            *first = eventfd(0, 0);
            lock_by_description(id, 1 + i, *first);
        } else if (!fd[0] || !fd[1]) {
            *(fd[0] ? &fd[1] : &fd[0]) = dup(*first);
        }
        bool gone = close_it && !fd[0] && !fd[1];
        assert_int_equal(lock_owners_check(&holders, ID, false), gone);
        assert_int_equal(who_ended(), gone ? 1 + i : 0);
        assert_int_equal(end_count, count + gone);
    }
    assert_in_range(holders.count, 65, DESCRIPTIONS);
    for (size_t i = 0; i < DESCRIPTIONS; i++)
        for (int j = 0; j < 2; j++)
            if (fds[i][j])
                close(fds[i][j]);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_lock_of_an_open_file_lives_as_long_as_any_copy_of_its_descriptor, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(who_has_unlocked_is_forgotten_in_silence, setup, teardown),
        cmocka_unit_test_setup_teardown(a_close_that_was_told_too_early_is_seen_at_the_next_look, setup, teardown),
        cmocka_unit_test_setup_teardown(a_lock_of_a_process_ends_with_any_close_by_it_and_by_no_other, setup, teardown),
        cmocka_unit_test_setup_teardown(a_lock_of_a_process_that_had_mapped_the_file_ends_with_its_descriptor_alone,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(who_is_gone_is_seen_in_time_where_nothing_is_told, setup, teardown),
        cmocka_unit_test_setup_teardown(a_lock_of_a_process_ends_with_its_descriptor_where_nobody_tells_of_the_close,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(of_many_that_open_lock_copy_and_close_exactly_those_are_heard_of_that_are_gone,
                                        setup, teardown),
    };
    return cmocka_run_group_tests_name("fsd_holders", tests, NULL, NULL);
}
