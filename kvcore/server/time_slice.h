/* Shares the event loop between connections, so that none can stall the others.
 *
 * A connection whose requests have run for TIME_SLICE_MS in one loop iteration is paused until the next iteration.
 *
 * A request that yields (store_outcome.yields) is copied, and executed again in later iterations until it completes.
 * Its connection stays paused until then, so the client's requests still run in order. One such request runs per
 * iteration. Large reads wait in a separate list, for their own budget (read_budget.c), and so do requests that
 * wait for the bucket. The copies count toward the
 * input limit of the server's connections.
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
    bool is_large_read; /* set by the caller before a request yields */
    bool awaits_bucket; /* likewise, with the next field (store_outcome) */
    uint64_t awaited_object;
    struct time_slice_list *list; /* NULL unless the connection is paused */
    TAILQ_ENTRY(time_slice) link;
};

struct time_slices {
    TAILQ_HEAD(time_slice_list, time_slice) used_up, yielded, large_reads, bucket_waits;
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
void time_slice_drop(struct time_slice *slice);

/* Lets a request in `bucket_waits` run again. */
void time_slice_wake(struct time_slices *slices, struct time_slice *slice);

/* Resumes the connections that have used up their slice. */
void time_slices_resume(struct time_slices *slices);

/* Executes a request that has yielded. `execute` returns true if the request yields again; it then moves to the end of
 * its list. */
void time_slice_retry(struct time_slices *slices, struct time_slice *slice,
                      bool (*execute)(struct conn *conn, const struct message *message));

#endif
