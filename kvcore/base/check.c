#include "kvcore/base/check.h"

#include "kvcore/base/log.h"

#include <stdlib.h>
#include <unistd.h>

void check_failed(const char *condition, const char *file, int line)
{
    log_print(STDERR_FILENO,
              "%s:%d: assertion failed: %s. This is a bug in kvfs; please report it with the core dump.\n", file, line,
              condition);
    abort();
}
