/* Requests that wait for the primary's lease.
 *
 * A primary whose lease has ended may have been replaced. Whatever it logged then, it would have to truncate again, and
 * since its tree cannot undo a record, it would have to reload the whole store. So requests are not executed until the
 * lease is back. If the node steps down instead, their connections close and their clients retry at the new primary.
 *
 * Connections are still read meanwhile, so that pings, recall acknowledgements and the operator's requests get through,
 * and the requests of a client that has disconnected are dropped. Its notifications stay if it closed the connection
 * cleanly, because it had no reply to wait for. A connection with many queued requests is paused. Queued bytes count
 * toward the hub's input limit.
 *
 * Waiting requests are replayed in time slices. Meanwhile a new request is queued here if earlier ones of its
 * connection are still to be replayed, from this queue or from the parked requests.
 */
#ifndef KV_SERVER_LEASE_QUEUE_H
#define KV_SERVER_LEASE_QUEUE_H

#include "kvcore/net/conn.h"
#include "kvcore/server/parked.h"

/* One connection's share of the queue. Zeroed, except for `conn`. */
struct lease_waiter {
    struct conn *conn;
    uint64_t count, bytes;
    bool is_paused;
};

struct lease_queue {
    struct parked requests; /* their owners are waiters */
    struct conn_group *hub;
    uint64_t counted_bytes; /* the queue's part of hub->input_bytes */
};

/* The hub is borrowed. */
void lease_queue_init(struct lease_queue *queue, struct conn_group *hub);
/* The queue must be empty. */
void lease_queue_close(struct lease_queue *queue);

/* Copies the request. Closes the connection if there is no memory. */
void lease_queue_add(struct lease_queue *queue, struct lease_waiter *waiter, const struct message *message);
/* As parked_cancel. */
bool lease_queue_cancel(struct lease_queue *queue, struct lease_waiter *waiter, uint32_t id);
/* Drops all requests of a connection that is closing. */
void lease_queue_drop(struct lease_queue *queue, struct lease_waiter *waiter);
/* The same, but keeps its notifications. */
void lease_queue_drop_calls(struct lease_queue *queue, struct lease_waiter *waiter);

/* Runs the oldest request, as parked_run_next; the owner is the waiter. `run` calls lease_waiter_dequeued first. */
void lease_queue_run_next(struct lease_queue *queue, void (*run)(void *waiter, const struct message *message));
/* One of the waiter's requests has left the queue. Resumes its connection after the last one. */
void lease_waiter_dequeued(struct lease_waiter *waiter);

#endif
