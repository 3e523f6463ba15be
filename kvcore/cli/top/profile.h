/* Sums the lines of a mount's .kvfs/calls or .kvfs/trace (fsd/control/trace_line.h) over a sliding window. No I/O.
 *
 * The window is a queue of intervals. An interval is an object of tables, and a table is an object of rows:
 *
 *   operations   by program and operation         calls, time_us, waited
 *   paths        by program, operation and path   the same
 *   processes    by pid                           the same, and the counters on which hints.h decides
 *   mount        the single row "all"             like a process, and lost_calls and recalls
 */
#ifndef KV_CLI_TOP_PROFILE_H
#define KV_CLI_TOP_PROFILE_H

#include <jansson.h>
#include <stdbool.h>
#include <sys/types.h>

enum { PROFILE_ROWS_MAX = 1024 }; /* for each table of an interval; further calls share a row */

struct profile {
    bool has_details; /* the lines are from .kvfs/calls */
    bool is_shared;   /* other users may access the mount */
    bool sees_closes; /* the kernel sends each close to the mount */
    uid_t viewer;     /* root sees all paths; other users see only those of their own calls */
    pid_t own_pid;    /* its calls are ignored */
    /* The fields below are private, and start as 0. */
    json_t *intervals, *current;
    json_t *files;   /* by path: what has happened during `second` */
    char second[20]; /* the start time of the last call, without the fraction */
};

void profile_close(struct profile *profile);

/* Adds a line without its newline, and modifies it. Ignores a line that it does not understand. */
void profile_add_line(struct profile *profile, char *line);

/* Ends an interval in which the mount has received `recalls`. Returns the sum of the last `count` intervals, which the
 * caller frees. */
json_t *profile_end_interval(struct profile *profile, json_int_t recalls, size_t count);

#endif
