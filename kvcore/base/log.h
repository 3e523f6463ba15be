/* Writes a daemon's log: to stderr with time and level, or to syslog(3) once the daemon is in the background. Modules
 * return errors. Only daemons log, and the parts that run in them without a caller (a connection, a reconnect). */
#ifndef KV_BASE_LOG_H
#define KV_BASE_LOG_H

enum log_level { LOG_LEVEL_NONE = -1, LOG_LEVEL_ERROR, LOG_LEVEL_WARNING, LOG_LEVEL_INFO, LOG_LEVEL_DEBUG };

extern const char *const log_level_names[]; /* indexed by level; ends with NULL */

/* `name` is the program's name, static. Lines above `level` are dropped. */
void log_open(const char *name, enum log_level level);
/* Sends all further lines to syslog. */
void log_to_syslog(void);

void log_line(enum log_level level, const char *format, ...) __attribute__((format(printf, 2, 3)));

#define log_error(...)   log_line(LOG_LEVEL_ERROR, __VA_ARGS__)
#define log_warning(...) log_line(LOG_LEVEL_WARNING, __VA_ARGS__)
#define log_info(...)    log_line(LOG_LEVEL_INFO, __VA_ARGS__)
#define log_debug(...)   log_line(LOG_LEVEL_DEBUG, __VA_ARGS__)

#endif
