#include "kvcore/bucket/bucket_threads.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/param.h>

enum { STACK_BYTES = 256 << 10 };

STAILQ_HEAD(job_list, bucket_job);

struct job_queue {
    struct bucket_threads *threads;
    struct job_list jobs;
    pthread_cond_t has_job;
};

struct bucket_threads {
    struct bucket *bucket;
    pthread_mutex_t mutex; /* for all fields below */
    struct job_queue queues[BUCKET_VERBS];
    struct job_list done;
    uv_async_t *on_done; /* NULL after bucket_threads_free */
    unsigned references; /* one for each thread, and one for the owner */
};

static struct bucket_job *take_first(struct job_list *list)
{
    struct bucket_job *job = STAILQ_FIRST(list);
    if (job)
        STAILQ_REMOVE_HEAD(list, link);
    return job;
}

static void free_jobs(struct job_list *list)
{
    for (struct bucket_job *job; (job = take_first(list));)
        bucket_job_free(job);
}

/* The caller holds the mutex, which this releases. */
static void unlock_and_unref(struct bucket_threads *threads)
{
    bool is_last = --threads->references == 0;
    pthread_mutex_unlock(&threads->mutex);
    if (!is_last)
        return;

    for (unsigned verb = 0; verb < BUCKET_VERBS; verb++) {
        free_jobs(&threads->queues[verb].jobs);
        pthread_cond_destroy(&threads->queues[verb].has_job);
    }
    free_jobs(&threads->done);
    pthread_mutex_destroy(&threads->mutex);
    threads->bucket->ops->free(threads->bucket);
    free(threads);
}

static void *run_thread(void *argument)
{
    struct job_queue *queue = argument;
    struct bucket_threads *threads = queue->threads;
    pthread_mutex_lock(&threads->mutex);
    while (threads->on_done) {
        struct bucket_job *job = take_first(&queue->jobs);
        if (!job) {
            pthread_cond_wait(&queue->has_job, &threads->mutex);
            continue;
        }

        pthread_mutex_unlock(&threads->mutex);
        bucket_job_run(job, threads->bucket);
        pthread_mutex_lock(&threads->mutex);

        STAILQ_INSERT_TAIL(&threads->done, job, link);
        if (threads->on_done)
            uv_async_send(threads->on_done);
    }
    unlock_and_unref(threads);
    return NULL;
}

static int start_threads(struct bucket_threads *threads)
{
    /* Parallel uploads share their syncs, and parallel fetches keep the disk's queue filled. One reader's read-ahead
     * must leave threads for the others. */
    const struct bucket_limits *limits = &threads->bucket->limits;
    const unsigned thread_counts[BUCKET_VERBS] = {[BUCKET_PUT] = 16,
                                                  [BUCKET_GET] = MAX(16, limits->read_ahead_max * 3 / 2),
                                                  [BUCKET_LIST] = 1,
                                                  [BUCKET_DELETE] = limits->deletions_max,
                                                  [BUCKET_CHECK] = 1};
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
    pthread_attr_setstacksize(&attributes, STACK_BYTES);

    int rc = 0;
    pthread_mutex_lock(&threads->mutex);
    for (unsigned verb = 0; verb < BUCKET_VERBS; verb++) {
        for (unsigned i = 0; rc == 0 && i < thread_counts[verb]; i++) {
            pthread_t thread;
            rc = -pthread_create(&thread, &attributes, run_thread, &threads->queues[verb]);
            threads->references += rc == 0;
        }
    }
    pthread_mutex_unlock(&threads->mutex);

    pthread_attr_destroy(&attributes);
    return rc;
}

int bucket_threads_new(struct bucket *bucket, uv_async_t *on_done, struct bucket_threads **ret_threads)
{
    struct bucket_threads *threads = malloc(sizeof *threads);
    if (!threads) {
        bucket->ops->free(bucket);
        return -ENOMEM;
    }

    *threads = (struct bucket_threads){.bucket = bucket, .on_done = on_done, .references = 1};
    pthread_mutex_init(&threads->mutex, NULL);
    STAILQ_INIT(&threads->done);
    for (unsigned verb = 0; verb < BUCKET_VERBS; verb++) {
        threads->queues[verb].threads = threads;
        STAILQ_INIT(&threads->queues[verb].jobs);
        pthread_cond_init(&threads->queues[verb].has_job, NULL);
    }

    int rc = start_threads(threads);
    if (rc < 0)
        bucket_threads_free(threads);
    else
        *ret_threads = threads;
    return rc;
}

void bucket_threads_submit(struct bucket_threads *threads, struct bucket_job *job)
{
    struct job_queue *queue = &threads->queues[job->verb];
    pthread_mutex_lock(&threads->mutex);
    STAILQ_INSERT_TAIL(&queue->jobs, job, link);
    pthread_mutex_unlock(&threads->mutex);
    pthread_cond_signal(&queue->has_job);
}

struct bucket_job *bucket_threads_take(struct bucket_threads *threads)
{
    pthread_mutex_lock(&threads->mutex);
    struct bucket_job *job = take_first(&threads->done);
    pthread_mutex_unlock(&threads->mutex);
    return job;
}

void bucket_threads_free(struct bucket_threads *threads)
{
    pthread_mutex_lock(&threads->mutex);
    threads->on_done = NULL;
    for (unsigned verb = 0; verb < BUCKET_VERBS; verb++)
        pthread_cond_broadcast(&threads->queues[verb].has_job);
    unlock_and_unref(threads);
}
