/* Builds the lines of .kvfs/trace. The columns with a fixed number of words come first, for awk and sort:
 *
 *   time                        pid  name op     result seconds  path and arguments
 *   2026-03-01T10:15:02.113207Z 4711 cat  read   OK     0.000094 /jobs/1 offset=0 size=4096
 *   2026-03-01T10:15:02.250031Z 4712 mv   rename EACCES 0.000061 /jobs/1 -> '/done/job 1'
 *
 * A line of .kvfs/calls has three more columns before those, for `kv top` (kvcore/cli/top/profile.c):
 *
 *   uid     the caller's user id
 *   reply   `waited` if the reply was deferred, otherwise `inline`
 *   kind    `sync` for a write that is never buffered, `append` for another write with O_APPEND, `dir` for a call on a
 *           directory, otherwise `-`
 */
#ifndef KV_FSD_CONTROL_TRACE_LINE_H
#define KV_FSD_CONTROL_TRACE_LINE_H

#include "fsd/control/call_meter.h"

#include <limits.h>

enum { TRACE_LINE_BYTES = PIPE_BUF };

struct fs;

/* Describes a call before it runs, because it may change the names in its path, and its process may exit. The caller
 * frees the result with free(3). Returns NULL if memory runs out. */
struct trace_call *trace_line_describe(const struct fs *fs, const struct fuse_in_header *header);

struct trace_lines {
    struct bytes detailed, plain; /* for .kvfs/calls and .kvfs/trace */
};

/* Formats a call that has ended. Both lines end with a newline, and point into `text`. */
struct trace_lines trace_line_format(const struct call_result *result, char text[TRACE_LINE_BYTES]);

#endif
