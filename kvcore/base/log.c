/* Standard error is shared with other processes, so O_NONBLOCK must not be set on it. Each kind of file has its own way
 * to write without blocking:
 *
 *    socket (the journal, syslog)   send(2) with MSG_DONTWAIT
 *    pipe or terminal               a private, non-blocking open file description, through /proc/self/fd; if that
 *                                   cannot be opened (the file belongs to another user), poll(2) before the write
 *    regular file                   a plain write(2)
 *
 * Rejected: a queue and a writer thread, which would lose the last lines before a crash.
 */
#include "kvcore/base/log.h"

#include "kvcore/base/utf8.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <syslog.h>
#include <time.h>
#include <unistd.h>

enum { TEXT_BYTES = 1024, LINE_BYTES = TEXT_BYTES + 128, FATAL_WAIT_MS = 250, DAY_S = 24 * 3600 };

const char *const log_level_names[] = {"error", "warning", "info", "debug", NULL};

/* The log destination is process-wide. */
static const char *log_name = "kvfs";
static _Atomic enum log_level log_max = LOG_LEVEL_INFO;
static _Atomic uint64_t dropped;
static _Atomic long utc_offset_s; /* of the local time, as of the last line */
static bool log_syslog;
static const struct sockaddr_un syslog_address = {.sun_family = AF_UNIX, .sun_path = _PATH_LOG};
static int syslog_fd = -1, syslog_stream_fd = -1;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER; /* serializes lines, and protects dropped_reported */
static uint64_t dropped_reported;
static atomic_bool is_mid_line; /* the last line was written only in part */

static void update_utc_offset(void)
{
    struct tm local;
    if (localtime_r(&(time_t){time(NULL)}, &local))
        utc_offset_s = local.tm_gmtoff;
}

void log_open(const char *name, enum log_level level)
{
    log_name = name;
    log_max = level;
    update_utc_offset();
}

void log_set_level(enum log_level level) { log_max = level; }

void log_to_syslog(void)
{
    syslog_fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    log_syslog = true;
}

uint64_t log_dropped_count(void) { return dropped; }

/* Returns the number of bytes written, or -1. `len` is at most PIPE_BUF, which a writable pipe takes at once. */
static ssize_t write_without_blocking(int fd, const char *data, size_t len)
{
    struct stat file;
    char path[32];
    if (fstat(fd, &file) < 0 || S_ISREG(file.st_mode))
        return write(fd, data, len);
    if (S_ISSOCK(file.st_mode))
        return send(fd, data, len, MSG_DONTWAIT | MSG_NOSIGNAL);
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    int private_fd = open(path, O_WRONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (private_fd < 0) {
        struct pollfd ready = {.fd = fd, .events = POLLOUT};
        errno = EAGAIN;
        return poll(&ready, 1, 0) == 1 && ready.revents == POLLOUT ? write(fd, data, len) : -1;
    }
    ssize_t written = write(private_fd, data, len);
    close(private_fd);
    return written;
}

void log_print(int fd, const char *format, ...)
{
    char text[4 * PIPE_BUF];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    for (size_t at = 0, len = strlen(text); at < len;) {
        ssize_t written = write_without_blocking(fd, text + at, len - at < PIPE_BUF ? len - at : PIPE_BUF);
        if (written <= 0) {
            dropped++;
            return;
        }
        at += (size_t)written;
    }
}

/* For a syslog daemon that takes no datagrams. A null byte ends each line. */
static bool send_to_syslog_stream(const char *line)
{
    if (send(syslog_stream_fd, line, strlen(line) + 1, MSG_NOSIGNAL) >= 0)
        return true;
    if (errno == EAGAIN)
        return false;
    if (syslog_stream_fd >= 0)
        close(syslog_stream_fd);
    syslog_stream_fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    return connect(syslog_stream_fd, (const struct sockaddr *)&syslog_address, sizeof syslog_address) == 0 &&
           send(syslog_stream_fd, line, strlen(line) + 1, MSG_NOSIGNAL) >= 0;
}

/* Rejected: syslog(3), which takes a lock, and blocks while the syslog daemon does not read. */
static bool send_to_syslog(enum log_level level, const char *text, const struct tm *local)
{
    static const int priorities[] = {LOG_ERR, LOG_WARNING, LOG_INFO, LOG_DEBUG};
    char line[LINE_BYTES], when[32];
    strftime(when, sizeof when, "%b %e %H:%M:%S", local);
    snprintf(line, sizeof line, "<%d>%s %s[%d]: %s", LOG_DAEMON | priorities[level], when, log_name, getpid(), text);
    if (sendto(syslog_fd, line, strlen(line), MSG_NOSIGNAL, (const struct sockaddr *)&syslog_address,
               sizeof syslog_address) >= 0)
        return true;
    return errno == EPROTOTYPE && send_to_syslog_stream(line);
}

/* Like gmtime_r(3), but without its lock, which a thread may hold when it crashes. Valid from 1970 to 2099. */
static struct tm split_time(time_t time_s)
{
    static const int month_days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    int days = (int)(time_s / DAY_S), seconds = (int)(time_s % DAY_S);
    struct tm fields = {.tm_year = 70, .tm_hour = seconds / 3600, .tm_min = seconds / 60 % 60, .tm_sec = seconds % 60};
    for (int length; days >= (length = 365 + (fields.tm_year % 4 == 0)); fields.tm_year++)
        days -= length;
    for (int length; days >= (length = month_days[fields.tm_mon] + (fields.tm_mon == 1 && fields.tm_year % 4 == 0));
         fields.tm_mon++)
        days -= length;
    fields.tm_mday = days + 1;
    return fields;
}

/* Returns whether the whole line was written. */
static bool emit(enum log_level level, const char *text)
{
    struct timespec now;
    char line[LINE_BYTES], when[32];
    clock_gettime(CLOCK_REALTIME, &now);
    struct tm local = split_time(now.tv_sec + utc_offset_s);
    if (log_syslog)
        return send_to_syslog(level, text, &local);
    strftime(when, sizeof when, "%Y-%m-%d %H:%M:%S", &local);
    snprintf(line, sizeof line, "%s%s.%03ld %s %s: %s\n", is_mid_line ? "\n" : "", when, now.tv_nsec / 1000000,
             log_name, log_level_names[level], text);
    ssize_t written = write_without_blocking(STDERR_FILENO, line, strlen(line));
    if (written > 0)
        is_mid_line = line[written - 1] != '\n';
    return written == (ssize_t)strlen(line);
}

/* Returns false if the log still accepts nothing. */
static bool report_dropped(void)
{
    char text[96];
    uint64_t total = dropped;
    if (total == dropped_reported)
        return true;
    snprintf(text, sizeof text, "dropped %llu log lines, because the log was not read or could not be written",
             (unsigned long long)(total - dropped_reported));
    if (!emit(LOG_LEVEL_WARNING, text))
        return false;
    dropped_reported = total;
    return true;
}

void log_line(enum log_level level, const char *format, ...)
{
    if (level > log_max)
        return;
    int saved_errno = errno;
    char text[TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    utf8_escape_message(text, sizeof text);
    update_utc_offset();
    pthread_mutex_lock(&mutex);
    dropped += !report_dropped() || !emit(level, text);
    pthread_mutex_unlock(&mutex);
    errno = saved_errno;
}

void log_fatal(const char *format, ...)
{
    static _Atomic int waited_ms;
    char text[TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    /* A syslog socket may queue as few as ten lines, which is less than a crash report. */
    while (!emit(LOG_LEVEL_ERROR, text) && errno == EAGAIN && waited_ms++ < FATAL_WAIT_MS)
        poll(NULL, 0, 1);
}
