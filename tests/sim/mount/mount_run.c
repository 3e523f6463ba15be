#include "tests/sim/mount/mount_run.h"

#include "tests/sim/mount/fiber.h"

#include <stdarg.h>
#include <unistd.h>

enum { TEXTS = 32, TEXT_BYTES = 512 };

struct mount_run mount_run;

void __gcov_dump(void) __attribute__((weak));

void *run_alloc(size_t bytes)
{
    void *memory = calloc(1, bytes);
    CHECK(memory);
    return memory;
}

char *run_format(const char *format, ...)
{
    static char texts[TEXTS][TEXT_BYTES];
    static unsigned count;
    char *text = texts[count++ % TEXTS];
    va_list args;
    va_start(args, format);
    vsnprintf(text, TEXT_BYTES, format, args);
    va_end(args);
    return text;
}

void run_print(const char *format, ...)
{
    va_list args;
    printf("%9.3f %-11s", (double)fiber_now_us() / 1000, fiber_self()->name);
    va_start(args, format);
    vprintf(format, args);
    va_end(args);
    putchar('\n');
    fflush(stdout);
}

void run_fail(enum mount_violation kind, const char *format, ...)
{
    struct mount_result *result = mount_run.result;
    va_list args;
    if (mount_run.tolerated & 1u << kind) {
        result->tolerated |= 1u << kind;
        return;
    }
    result->violation = kind;
    va_start(args, format);
    vsnprintf(result->text, sizeof result->text, format, args);
    va_end(args);
    TRACE("VIOLATION: %s", result->text);
    run_exit();
}

void run_exit(void)
{
    /* _exit skips the handler that saves the counters of `make coverage`. */
    if (__gcov_dump)
        __gcov_dump();
    _exit(0);
}
