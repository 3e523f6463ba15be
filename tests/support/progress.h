/* Counts the progress that the calling thread reports (kvcore/base/liveness.h). */
#ifndef KV_TESTS_SUPPORT_PROGRESS_H
#define KV_TESTS_SUPPORT_PROGRESS_H

#include "kvcore/base/liveness.h"

/* Enough items for several reports. */
enum { PROGRESS_ITEMS = 8 * LIVENESS_STEP_BYTES / LIVENESS_ITEM_BYTES };

static size_t progress_items;

static inline void progress_count(void *user)
{
    (void)user;
    progress_items += LIVENESS_STEP_BYTES / LIVENESS_ITEM_BYTES;
}

static inline void progress_begin(void)
{
    liveness_report(LIVENESS_STEP_BYTES); /* discards the remainder of earlier work */
    progress_items = 0;
    liveness_observe((struct liveness_observer){progress_count, NULL});
}

/* Returns the progress since progress_begin, in items, rounded down to whole reports. */
static inline size_t progress_end(void)
{
    liveness_observe((struct liveness_observer){0});
    return progress_items;
}

#endif
