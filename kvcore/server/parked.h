/* Requests that wait for a slot or a file that is migrating to another shard (store_outcome.parks), or for a bucket
 * (bucket_wait.c). The requests of all connections are stored encoded in one queue, and are executed again in arrival
 * order. One pass over the queue is called a run. Does no I/O.
 */
#ifndef KV_SERVER_PARKED_H
#define KV_SERVER_PARKED_H

#include "kvcore/rpc/message.h"
#include "kvcore/rpc/timing.h"

#include <sys/queue.h>

/* Why a request waits for the bucket. Zeroed if it waits for something else. */
struct bucket_wait {
    bool is_active;
    bool blocks_stream; /* the later requests of its stream must wait too */
    uint64_t object_id; /* as store_outcome.awaited_object */
};

struct parked_request {
    void *owner;
    uint32_t id;
    bool is_request, is_cancellable;
    struct buf frame;
    struct request_times times;
    struct bucket_wait bucket_wait;
    TAILQ_ENTRY(parked_request) list;
};

TAILQ_HEAD(parked_list, parked_request);

struct parked {
    struct parked_list waiting;
    struct parked_list running; /* requests that the current run has not reached yet */
    uint64_t count, bytes;
    uint64_t bucket_count; /* how many of them wait for the bucket */
    uint64_t run_number;
    struct decoder *decoder;
};

void parked_init(struct parked *parked);
/* The queue must be empty. */
void parked_close(struct parked *parked);

/* Queues a copy of the request. Returns -ENOMEM on failure. The caller must enforce PARKED_BYTES_MAX. */
int parked_add(struct parked *parked, void *owner, const struct message *message, const struct request_times *times);
/* Marks the request that parked_add has just added. */
void parked_set_bucket_wait(struct parked *parked, struct bucket_wait wait);
/* Drops all requests of an owner. */
void parked_drop(struct parked *parked, const void *owner);
/* Like parked_drop, but keeps the owner's notifications. Returns the number of requests dropped. */
uint64_t parked_drop_calls(struct parked *parked, const void *owner);
/* Drops a cancellable request (KV_OP_T). Returns false if there is none with this id. */
bool parked_cancel(struct parked *parked, const void *owner, uint32_t id);

/* Starts a run over all requests. If a run is in progress, the requests that were added during it come first. */
void parked_start_run(struct parked *parked);
static inline bool parked_is_running(const struct parked *parked) { return !TAILQ_EMPTY(&parked->running); }

typedef void parked_run(void *owner, const struct message *message, struct request_times *times);

/* Removes the next request of the current run and passes it to `run`, which may add and drop requests. `message` is
 * NULL if there was no memory to decode it. */
void parked_run_next(struct parked *parked, parked_run *run);
/* Leaves the next request of the current run parked, without decoding it. */
void parked_skip_next(struct parked *parked);

#endif
