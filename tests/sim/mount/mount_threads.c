#include "tests/sim/mount/mount_threads.h"

#include "tests/sim/mount/mount_run.h"

#include <unistd.h>
#include <uv.h>

enum { MUTEX_RETRY_US = 10 };

WRAP(uv_queue_work);
WRAP(uv_thread_create);
WRAP(uv_mutex_lock);
WRAP(uv_cond_wait);
WRAP(uv_cond_signal);
WRAP(uv_async_send);
WRAP(usleep);
WRAP(gettid);

struct job {
    uv_work_t *work;
    uv_work_cb on_work;
    uv_after_work_cb on_end;
    TAILQ_ENTRY(job) link;
};

struct thread_pool {
    TAILQ_HEAD(, job) queued, finished;
    unsigned threads, jobs;
};

static void start_thread(const char *name, void (*run)(void *user), void *user)
{
    const struct fiber *parent = fiber_self();
    struct fiber *thread = fiber_start(parent->host, run_format("%c.%s", parent->host->name, name), run, user);
    thread->uid = parent->uid;
    thread->is_hidden = parent->is_hidden;
    thread->is_daemon = parent->is_daemon;
}

static void run_jobs(void *user)
{
    struct thread_pool *pool = user;
    for (;;) {
        struct job *job;
        while (!(job = TAILQ_FIRST(&pool->queued)))
            fiber_wait(pool, "work", FIBER_FOREVER);
        TAILQ_REMOVE(&pool->queued, job, link);
        fiber_yield("start work");
        job->on_work(job->work);
        fiber_yield("end work");
        pool->jobs--;
        TAILQ_INSERT_TAIL(&pool->finished, job, link);
        host_wake(fiber_self()->host);
    }
}

/* The pool has a thread for each job, because kvfs enlarges the real one for its workers. */
int __wrap_uv_queue_work(uv_loop_t *loop, uv_work_t *work, uv_work_cb on_work, uv_after_work_cb on_end)
{
    struct thread_pool *pool = fiber_self()->host->pool;
    struct job *job = run_alloc(sizeof *job);
    if (!pool) {
        pool = fiber_self()->host->pool = run_alloc(sizeof *pool);
        TAILQ_INIT(&pool->queued);
        TAILQ_INIT(&pool->finished);
    }
    work->loop = loop;
    *job = (struct job){.work = work, .on_work = on_work, .on_end = on_end};
    TAILQ_INSERT_TAIL(&pool->queued, job, link);
    if (++pool->jobs > pool->threads)
        start_thread(run_format("worker%u", ++pool->threads), run_jobs, pool);
    fiber_wake(pool);
    return 0;
}

bool threads_have_results(const struct host *host) { return host->pool && !TAILQ_EMPTY(&host->pool->finished); }

void threads_deliver_results(struct host *host)
{
    for (struct job *job; (job = TAILQ_FIRST(&host->pool->finished));) {
        TAILQ_REMOVE(&host->pool->finished, job, link);
        TRACE("  learns that a worker has finished");
        job->on_end(job->work, 0);
        free(job);
    }
}

int __wrap_uv_thread_create(uv_thread_t *thread, uv_thread_cb run, void *user)
{
    (void)thread;
    start_thread("notifier", run, user);
    return 0;
}

void __wrap_uv_mutex_lock(uv_mutex_t *mutex)
{
    while (uv_mutex_trylock(mutex) < 0)
        fiber_sleep(MUTEX_RETRY_US);
}

void __wrap_uv_cond_wait(uv_cond_t *condition, uv_mutex_t *mutex)
{
    uv_mutex_unlock(mutex);
    fiber_wait(condition, "work", FIBER_FOREVER);
    __wrap_uv_mutex_lock(mutex);
}

void __wrap_uv_cond_signal(uv_cond_t *condition) { fiber_wake(condition); }

int __wrap_uv_async_send(uv_async_t *async)
{
    host_wake(fiber_self()->host);
    return __real_uv_async_send(async);
}

int __wrap_usleep(useconds_t us)
{
    fiber_sleep(us);
    return 0;
}

pid_t __wrap_gettid(void) { return (pid_t)fiber_self()->tid; }
