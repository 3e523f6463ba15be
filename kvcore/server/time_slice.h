/* Shares the event loop between connections, so that none can stall the others.
 *
 * A connection whose requests have run for TIME_SLICE_MS in one loop iteration is paused until the next iteration.
 *
 * A request that yields (store_outcome.yields) is copied, and executed again in later iterations until it completes.
 * Its connection stays paused until then, so the client's requests still run in order. One such request runs per
 * iteration. The copies count toward the input limit of the server's connections.
 */
#ifndef KV_SERVER_TIME_SLICE_H
#define KV_SERVER_TIME_SLICE_H

#include "kvcore/net/conn.h"

#include <sys/queue.h>

/* One connection's state. Initialize to zero, except for `conn`. */
struct time_slice {
    struct conn *conn;
    uint64_t loop_ms; /* the loop's time, which identifies the iteration in which the slice started */
    int64_t start_ms;
    struct buf request; /* the request that has yielded, encoded */
    bool is_paused;
    TAILQ_ENTRY(time_slice) list;
};

struct time_slices {
    TAILQ_HEAD(time_slice_list, time_slice) used_up, yielded;
    struct decoder *decoder;
};

void time_slices_init(struct time_slices *slices);
/* All connections must have been dropped. */
void time_slices_close(struct time_slices *slices);

/* Call this after each request, with the request's start time. Returns whether the connection is now paused. */
bool time_slice_check(struct time_slices *slices, struct time_slice *slice, int64_t started_ms);

/* Stores a copy of a request that has yielded, and pauses the connection. Closes the connection if memory runs out. */
void time_slice_yield(struct time_slices *slices, struct time_slice *slice, const struct message *message);

/* Removes a connection that is closing. */
void time_slice_drop(struct time_slices *slices, struct time_slice *slice);

/* Resumes the connections that have used up their slice. */
void time_slices_resume(struct time_slices *slices);

/* Executes the next request that has yielded. `execute` returns true if the request yields again. Returns whether any
 * yielded requests remain. */
bool time_slices_retry(struct time_slices *slices, bool (*execute)(struct conn *conn, const struct message *message));

#endif
