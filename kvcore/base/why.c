#include "kvcore/base/why.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>

int why_invalid(char *why, size_t why_bytes, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(why, why_bytes, format, args);
    va_end(args);
    return -EINVAL;
}
