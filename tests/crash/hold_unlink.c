/* An LD_PRELOAD library that keeps the thread pool from removing a log segment while the file $HOLD_UNLINK exists. */
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { STEP_US = 1000 };

int unlinkat(int fd, const char *name, int flag)
{
    const char *hold = getenv("HOLD_UNLINK");
    while (hold && strstr(name, "log-0") && syscall(SYS_gettid) != getpid() && access(hold, F_OK) == 0)
        usleep(STEP_US);
    return (int)syscall(SYS_unlinkat, fd, name, flag);
}
