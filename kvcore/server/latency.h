/* Measures the latency of a server's requests, from reading a request to releasing its reply (rpc/timing.h).
 *
 * The clock is read once after each request, and that reading is also the start of the next request of the batch. The
 * time slices need it anyway. Consecutive requests of one operation, read together and waiting for the same thing,
 * share one record, so a pipelined request costs a few comparisons. A request that ran for long gets its own record,
 * so that the slow log names its key. A get of a short value cannot run for long, so several share one reading.
 *
 * Each record waits where its replies do (outbox.h):
 *
 *    in conn->out        in server.latency.unsent, until the batch ends or the log has been written
 *    in an outbox queue  in the connection's list for that queue, until the last of its replies is released
 *    for recalls         in the struct wait, and afterwards in one of the above
 *
 * A request that blocks on purpose (deferred.h) is finished when it starts to block.
 */
#ifndef KV_SERVER_LATENCY_H
#define KV_SERVER_LATENCY_H

#include "kvcore/coherence/waits.h"
#include "kvcore/rpc/timing.h"
#include "kvcore/server/outbox.h"

struct client_conn;
struct server;

struct latency_record {
    struct client_conn *client;
    enum outbox_reason reason;
    struct durability_wait wait; /* of the reply that waits longest */
    struct request_timing timing;
};

/* A server's state. Initialize to zero. */
struct latency {
    int64_t next_warning_ms[64];   /* when a slow mount may be logged again, indexed by its session id */
    int64_t next_table_warning_ms; /* when a full lease table may be logged again */
    uint64_t evicted_leases;       /* leases.evicted at the last such warning */
    int64_t now_ns;                /* the end of the batch's last request; 0 if the next request must read the clock */
    bool is_now_old;               /* short gets have run since now_ns */
    bool in_batch;
    bool are_replies_paused;
    struct buf unsent;           /* array of struct latency_record */
    struct latency_record *last; /* the record that was added last; NULL once any record has been removed */
};

/* A connection's state. Initialize to zero. */
struct conn_latency {
    int64_t read_ns; /* when the requests that are being handled were read */
    /* conn->bytes_in at which the connection was paused with requests still to handle; otherwise 0 */
    uint64_t paused_bytes_in;
    struct buf queued[OUTBOX_WRITTEN]; /* arrays of struct latency_record */
};

/* Call these around each batch of a connection's messages. latency_begin_batch returns the time. */
int64_t latency_begin_batch(struct client_conn *client);
void latency_end_batch(struct client_conn *client);

/* Call this when a request has run since times->mark_ns, and its reply waits in the outbox for `reason`. */
void latency_add(struct client_conn *client, const struct kv_request *request, const struct request_times *times,
                 enum outbox_reason reason, const struct durability_wait *wait);

/* The same for a reply that waits for recalls first. latency_end_recalls follows when they are acknowledged; `reason`
 * is ignored if the client has gone. */
void latency_begin_recalls(struct client_conn *client, const struct kv_request *request,
                           const struct request_times *times, struct wait *wait);
void latency_end_recalls(struct server *server, struct wait *wait, enum outbox_reason reason);

/* Callback of struct waits: notes which mount the reply waited for last. */
void latency_on_last_ack(struct waits *waits, struct wait *wait, struct wait_queue *queue);

/* Logs a warning if the lease table has overflowed since the last one, at most once a minute. */
void latency_log_lease_evictions(struct latency *latency, uint64_t evicted, int64_t now_ms);

/* Callback of struct outboxes: finishes the records of the released replies. */
void latency_on_release(struct outbox *outbox, enum outbox_reason reason, uint64_t index, int error);

/* Writes the log with outbox_flush_log, and finishes the records of the replies that waited for that. */
void latency_flush_log(struct server *server);

/* Call these after outbox_resume, and with server_pause_replies. */
void latency_resume(struct client_conn *client);
void latency_pause_replies(struct server *server, bool paused);

/* Finishes the records of a connection that is closing, while it still has its session. */
void latency_detach(struct client_conn *client);

#endif
