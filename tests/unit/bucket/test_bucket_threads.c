/* Tests that the threads run as many jobs at once as the tier relies on. */
#include "kvcore/bucket/bucket_threads.h"

#include <errno.h>
#include <semaphore.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

enum { READ_AHEAD = 32, TIMEOUT_S = 30 };

static sem_t started, released, freed;

static int await(sem_t *semaphore)
{
    return sem_timedwait(semaphore, &(struct timespec){.tv_sec = time(NULL) + TIMEOUT_S});
}

static int hanging_get(struct bucket *bucket, const char *name, char *ret_data, size_t length, struct errmsg *errmsg)
{
    (void)bucket, (void)name, (void)ret_data, (void)length, (void)errmsg;
    sem_post(&started);
    sem_wait(&released);
    return -EIO;
}

static void on_free(struct bucket *bucket)
{
    (void)bucket;
    sem_post(&freed);
}

static void a_fetch_does_not_wait_for_the_read_ahead_of_another_file(void **state)
{
    (void)state;
    static const struct bucket_ops ops = {.get = hanging_get, .free = on_free};
    static struct bucket bucket = {.ops = &ops, .location = "hanging", .limits = {.read_ahead_max = READ_AHEAD}};
    sem_init(&started, 0, 0);
    sem_init(&released, 0, 0);
    sem_init(&freed, 0, 0);

    /* No job ends before bucket_threads_free, so the handle is never used. */
    uv_async_t on_done;
    struct bucket_threads *threads;
    assert_int_equal(bucket_threads_new(&bucket, &on_done, &threads), 0);

    /* One reader's object and its read-ahead, and the other reader's object. */
    enum { JOBS = 1 + READ_AHEAD + 1 };
    for (uint64_t id = 1; id <= JOBS; id++) {
        bucket_threads_submit(threads, bucket_job_new(BUCKET_GET, id, 1));
        assert_int_equal(await(&started), 0);
    }

    bucket_threads_free(threads);
    for (unsigned i = 0; i < JOBS; i++)
        sem_post(&released);
    assert_int_equal(await(&freed), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(a_fetch_does_not_wait_for_the_read_ahead_of_another_file)};
    return cmocka_run_group_tests_name("bucket_threads", tests, NULL, NULL);
}
