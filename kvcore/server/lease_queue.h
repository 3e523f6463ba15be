/* Queues requests while the primary's leader lease has expired, so that a primary that may have been replaced does not
 * execute them.
 *
 * A primary whose lease has expired may have been replaced. It would have to truncate anything that it logged in that
 * state, and because the tree cannot undo a record, it would have to reload the whole store. Requests are therefore not
 * executed until the lease is renewed. If the node steps down instead, the connections close and the clients retry at
 * the new primary.
 *
 * Connections are still read, so that pings, recall acknowledgements and admin commands get through, and so that the
 * requests of a disconnected client are dropped. A client's notifications stay queued if it closed the connection
 * cleanly, because it had no reply to wait for. A connection with many queued requests is paused. Queued bytes count
 * toward the input limit of the server's connections.
 *
 * Queued requests are replayed in time slices. During the replay, a new request is queued here if earlier requests of
 * its connection are still waiting, either in this queue or as parked requests.
 */
#ifndef KV_SERVER_LEASE_QUEUE_H
#define KV_SERVER_LEASE_QUEUE_H

#include "kvcore/net/conn.h"
#include "kvcore/server/parked.h"

/* One connection's share of the queue. Initialize to zero, except for `conn`. */
struct lease_waiter {
    struct conn *conn;
    uint64_t count, bytes;
    bool is_paused;
};

struct lease_queue {
    struct parked requests; /* each owner is a struct lease_waiter */
    struct conn_group *group;
    uint64_t counted_bytes; /* the queue's part of group->input_bytes */
};

/* Borrows `group`. */
void lease_queue_init(struct lease_queue *queue, struct conn_group *group);
/* The queue must be empty. */
void lease_queue_close(struct lease_queue *queue);

/* Queues a copy of the request. Closes the connection if memory runs out. */
void lease_queue_add(struct lease_queue *queue, struct lease_waiter *waiter, const struct message *message,
                     const struct request_times *times);
/* Removes a cancellable request. Returns false if there is none with this id. */
bool lease_queue_cancel(struct lease_queue *queue, struct lease_waiter *waiter, uint32_t id);
/* Drops all requests of a connection that is closing. */
void lease_queue_drop(struct lease_queue *queue, struct lease_waiter *waiter);
/* Like lease_queue_drop, but keeps the connection's notifications. */
void lease_queue_drop_calls(struct lease_queue *queue, struct lease_waiter *waiter);

/* Runs the oldest request, like parked_run_next. `run` must call lease_waiter_dequeued first. */
void lease_queue_run_next(struct lease_queue *queue, parked_run *run);
/* Records that one of the waiter's requests has left the queue. Resumes the connection after the last one. */
void lease_waiter_dequeued(struct lease_waiter *waiter);

#endif
