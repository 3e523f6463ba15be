/* Recovers a store as it was at an earlier moment. Only reads the data directory, in which a node may be running. */
#ifndef KV_ENGINE_PAST_H
#define KV_ENGINE_PAST_H

#include "kvcore/os/clock.h"
#include "kvcore/text/moment.h"

struct disk;
struct engine_loading;

struct past {
    struct clock clock;     /* must be first; stands still at the moment */
    int64_t time_ns;        /* the moment, on the expiry clock */
    int64_t wall_offset_ns; /* the wall clock minus the expiry clock at that time */
};

/* Runs recovery into `loading`, up to the moment. Logs a warning if the files do not determine the state exactly. On
 * failure, sets `errmsg` and returns -ERANGE if the moment is outside the history, or an error of recovery_run. */
int past_recover(struct disk *disk, const struct moment *moment, struct engine_loading *loading, struct past *ret_past,
                 struct errmsg *errmsg);

#endif
