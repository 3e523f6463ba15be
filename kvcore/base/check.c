#include "kvcore/base/check.h"

#include "kvcore/base/log.h"

#include <signal.h>
#include <stdlib.h>
#include <unistd.h>

enum { LOG_TIMEOUT_S = 1 }; /* the log may be a file on a disk that hangs */

static void on_timeout(int number)
{
    (void)number;
    abort();
}

void check_failed(const char *condition, const char *file, int line)
{
    signal(SIGALRM, on_timeout);
    alarm(LOG_TIMEOUT_S);
    log_fatal("crash: %s:%d: assertion failed: %s", file, line, condition);
    alarm(0);
    abort();
}
