#include "kvcore/os/blocking.h"

#include "kvcore/base/check.h"

#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdlib.h>
#include <time.h>

enum { NS_PER_MS = 1000000, NS_PER_S = 1000000000 };

struct observed_thread {
    blocking_observer *on_blocked;
    void *user;
    pthread_t poller;
    sem_t stop;
    pthread_mutex_t running; /* held by the observed thread, except during a system call */
};

/* Thread-local for the same reason as the observer in kvcore/base/liveness.h. */
static thread_local struct observed_thread *current;

/* Returns false if the poller must stop. */
static bool sleep_until_next_poll(struct observed_thread *observed)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    time.tv_nsec += BLOCKING_POLL_MS * NS_PER_MS;
    time.tv_sec += time.tv_nsec / NS_PER_S;
    time.tv_nsec %= NS_PER_S;
    return sem_clockwait(&observed->stop, CLOCK_MONOTONIC, &time) != 0;
}

static void *run_poller(void *user)
{
    struct observed_thread *observed = user;
    while (sleep_until_next_poll(observed)) {
        if (pthread_mutex_trylock(&observed->running) != 0)
            continue;
        observed->on_blocked(observed->user);
        pthread_mutex_unlock(&observed->running);
    }
    return NULL;
}

/* The poller blocks all signals, so that it never consumes one that the program is waiting for. */
static int start_poller(struct observed_thread *observed)
{
    sigset_t all, previous;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &previous);
    int rc = -pthread_create(&observed->poller, NULL, run_poller, observed);
    pthread_sigmask(SIG_SETMASK, &previous, NULL);
    return rc;
}

static void observed_free(struct observed_thread *observed)
{
    pthread_mutex_unlock(&observed->running);
    pthread_mutex_destroy(&observed->running);
    sem_destroy(&observed->stop);
    free(observed);
}

int blocking_observe_start(blocking_observer *on_blocked, void *user)
{
    CHECK(!current);
    struct observed_thread *observed = malloc(sizeof *observed);
    if (!observed)
        return -ENOMEM;
    *observed = (struct observed_thread){.on_blocked = on_blocked, .user = user};
    sem_init(&observed->stop, 0, 0);
    pthread_mutex_init(&observed->running, NULL);
    pthread_mutex_lock(&observed->running);
    int rc = start_poller(observed);
    if (rc < 0) {
        observed_free(observed);
        return rc;
    }
    current = observed;
    return 0;
}

void blocking_observe_stop(void)
{
    if (!current)
        return;
    sem_post(&current->stop);
    pthread_join(current->poller, NULL);
    observed_free(current);
    current = NULL;
}

void blocking_begin(void)
{
    if (current)
        pthread_mutex_unlock(&current->running);
}

void blocking_end(void)
{
    if (!current)
        return;
    int error = errno;
    pthread_mutex_lock(&current->running);
    errno = error;
}
