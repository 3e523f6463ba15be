/* Takes deferred replies from a store's queue, for tests that run without a server. */
#ifndef KV_TESTS_SUPPORT_DEFERRED_NEXT_H
#define KV_TESTS_SUPPORT_DEFERRED_NEXT_H

#include "kvcore/store/state/deferred.h"

/* Dequeues the next ready reply, bulk replies last, or returns NULL. */
static inline struct deferred *deferred_queue_next(struct deferred_queue *queue)
{
    struct deferred *deferred = deferred_queue_next_of(queue, false);
    return deferred ? deferred : deferred_queue_next_of(queue, true);
}

#endif
