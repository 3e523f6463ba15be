#include "kvcore/base/check.h"

#include "kvcore/base/log.h"

#include <stdlib.h>

void check_failed(const char *condition, const char *file, int line)
{
    log_fatal("crash: %s:%d: assertion failed: %s", file, line, condition);
    abort();
}
