/* Parses and formats a point in a store's past: a time, an age or a log index. kvfs(8) lists the accepted forms. */
#ifndef KV_TEXT_MOMENT_H
#define KV_TEXT_MOMENT_H

#include "kvcore/base/errmsg.h"

#include <stdint.h>

enum moment_kind { MOMENT_NONE, MOMENT_TIME, MOMENT_AGE, MOMENT_INDEX };

struct moment {
    enum moment_kind kind;
    int64_t time_ns; /* for MOMENT_AGE: the current time minus the age */
    uint64_t index;
};

/* A time without a zone is local, and `now_ns` supplies a missing date or year. On failure, returns -EINVAL and sets
 * `errmsg`. */
int moment_parse(const char *text, int64_t now_ns, struct moment *ret_moment, struct errmsg *errmsg);

struct moment_text {
    char text[48];
};
/* Formats a local time for moment_parse. Rounds up to milliseconds, so that the text includes a write at that time. */
struct moment_text moment_format(int64_t time_ns);

#endif
