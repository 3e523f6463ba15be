/* Diagnostic logging for daemons: to stderr with a timestamp and level, or to syslog after daemonizing.
 *
 * Modules return errors instead of logging them. Only daemons log, along with event-driven code that has no caller to
 * return an error to, such as a connection or a reconnect.
 *
 * Logging never waits for a reader. A line that a full or closed pipe, socket or terminal does not accept is dropped,
 * and the number of dropped lines is logged before the next line that is accepted. The process must ignore SIGPIPE.
 */
#ifndef KV_BASE_LOG_H
#define KV_BASE_LOG_H

#include <stdint.h>

enum log_level { LOG_LEVEL_NONE = -1, LOG_LEVEL_ERROR, LOG_LEVEL_WARNING, LOG_LEVEL_INFO, LOG_LEVEL_DEBUG };

extern const char *const log_level_names[]; /* indexed by level; NULL-terminated */

/* Sets the program name, which must be a static string. Messages more verbose than `level` are dropped. */
void log_open(const char *name, enum log_level level);
void log_set_level(enum log_level level);
/* Sends all further messages to syslog. */
void log_to_syslog(void);

void log_line(enum log_level level, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Logs an error of a process that is about to crash, at any log level. Takes no lock and allocates nothing, so a signal
 * handler may call it. Unlike other lines, these wait for a slow reader, for a quarter of a second in total. */
void log_fatal(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Like dprintf(3), but drops what `fd` does not accept at once: for a daemon's ready line and its fatal errors. */
void log_print(int fd, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* Returns the number of lines dropped since the start. */
uint64_t log_dropped_count(void);

#define log_error(...)   log_line(LOG_LEVEL_ERROR, __VA_ARGS__)
#define log_warning(...) log_line(LOG_LEVEL_WARNING, __VA_ARGS__)
#define log_info(...)    log_line(LOG_LEVEL_INFO, __VA_ARGS__)
#define log_debug(...)   log_line(LOG_LEVEL_DEBUG, __VA_ARGS__)

#endif
