#include "kvcore/base/check.h"

#include "kvcore/base/log.h"

#include <signal.h>
#include <stdlib.h>
#include <time.h>

enum { LOG_TIMEOUT_S = 1 };

/* A timer aborts if the write to the log blocks. alarm(2) would replace the timeout of another thread's report. */
void check_failed(const char *condition, const char *file, int line)
{
    struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGABRT};
    timer_t timer;
    bool has_timer = timer_create(CLOCK_MONOTONIC, &event, &timer) == 0;
    if (has_timer)
        timer_settime(timer, 0, &(struct itimerspec){.it_value.tv_sec = LOG_TIMEOUT_S}, NULL);
    log_fatal("crash: %s:%d: assertion failed: %s", file, line, condition);
    if (has_timer)
        timer_delete(timer);
    abort();
}
