/* An LD_PRELOAD library that makes kvcored's bucket slow and unreliable. faulty_bucket.py builds and controls it.
 *
 * FAULTY_BUCKET names a directory, in which each of these files enables a fault:
 *
 *     slow             calls on objects take a random time
 *     failing          some uploads, deletions and listings fail with EIO
 *     failing-reads    some fetches fail with EIO
 *
 * The bucket's calls are recognized by their relative paths (kvcore/bucket/bucket_dir.c), so the log is not affected.
 */
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#undef _FORTIFY_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <sys/syscall.h>
#include <unistd.h>

enum {
    PARTITION_DIGITS = 2,
    FETCH_DELAY_MAX_US = 60000,
    STEP_DELAY_MAX_US = 10000,
    FETCH_FAILURE_PERIOD = 6,
    STEP_FAILURE_PERIOD = 150, /* an upload has three steps, and its failure pauses all uploads for a second */
};

static _Thread_local bool is_uploader;

static unsigned random_below(unsigned limit)
{
    unsigned value = 0;
    return getrandom(&value, sizeof value, 0) < 0 ? 0 : value % limit;
}

static bool is_enabled(const char *fault)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", getenv("FAULTY_BUCKET"), fault);
    return access(path, F_OK) == 0;
}

static void delay(unsigned max_us)
{
    if (is_enabled("slow"))
        usleep(random_below(max_us));
}

/* Sets errno if it returns true. */
static bool fails(const char *fault, unsigned period)
{
    bool has_failed = is_enabled(fault) && random_below(period) == 0;
    errno = EIO;
    return has_failed;
}

/* Returns whether the path consists of a partition's name and then this character. */
static bool has_partition(const char *path, char next)
{
    return strspn(path, "0123456789abcdef") == PARTITION_DIGITS && path[PARTITION_DIGITS] == next;
}

/* Delays a step of an upload or a deletion. Returns whether it fails. */
static bool step_fails(void)
{
    delay(STEP_DELAY_MAX_US);
    return fails("failing", STEP_FAILURE_PERIOD);
}

static bool open_fails(const char *path, int flags)
{
    if (has_partition(path, '\0'))
        return fails("failing", STEP_FAILURE_PERIOD);
    if (!has_partition(path, '/'))
        return false;

    if (flags & O_CREAT) {
        is_uploader = true;
        return step_fails();
    }
    delay(FETCH_DELAY_MAX_US);
    return fails("failing-reads", FETCH_FAILURE_PERIOD);
}

static int open_file(int dir_fd, const char *path, int flags, va_list arguments)
{
    bool has_mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE;
    mode_t mode = has_mode ? va_arg(arguments, mode_t) : 0;
    return open_fails(path, flags) ? -1 : (int)syscall(SYS_openat, dir_fd, path, flags, mode);
}

int openat(int dir_fd, const char *path, int flags, ...)
{
    va_list arguments;
    va_start(arguments, flags);
    int fd = open_file(dir_fd, path, flags, arguments);
    va_end(arguments);
    return fd;
}

int openat64(int dir_fd, const char *path, int flags, ...) __attribute__((alias("openat")));

int fdatasync(int fd) { return is_uploader && step_fails() ? -1 : (int)syscall(SYS_fdatasync, fd); }

int unlinkat(int dir_fd, const char *path, int flags)
{
    return has_partition(path, '/') && step_fails() ? -1 : (int)syscall(SYS_unlinkat, dir_fd, path, flags);
}
