/* Requests that wait for a slot or a file that is on its way to another shard (store_outcome.parks). They are kept
 * encoded, those of all connections in one queue, and run again in the order of their arrival. Pure. */
#ifndef KV_SERVER_PARKED_H
#define KV_SERVER_PARKED_H

#include "kvcore/rpc/message.h"

#include <sys/queue.h>

struct parked_request {
    void *owner;
    uint32_t id;
    bool is_request, takes_time;
    struct buf frame;
    TAILQ_ENTRY(parked_request) list;
};

TAILQ_HEAD(parked_list, parked_request);

struct parked {
    struct parked_list waiting;
    struct parked_list running; /* those of a run that have not had their turn */
    uint64_t count, bytes;
    struct decoder *decoder;
};

void parked_init(struct parked *parked);
/* No request may be left. */
void parked_close(struct parked *parked);

/* -ENOMEM. The caller minds PARKED_BYTES_MAX. */
int parked_add(struct parked *parked, void *owner, const struct message *message);
/* Drops all requests of an owner. */
void parked_drop(struct parked *parked, const void *owner);
/* The same, but keeps its notifications. Returns how many requests were dropped. */
uint64_t parked_drop_calls(struct parked *parked, const void *owner);
/* Drops a request that a client may take back (KV_OP_T). False: there is none with this id. */
bool parked_cancel(struct parked *parked, const void *owner, uint32_t id);

/* Starts a run over all requests. If a run is in progress, the requests that were added during it come first. */
void parked_start_run(struct parked *parked);
static inline bool parked_is_running(const struct parked *parked) { return !TAILQ_EMPTY(&parked->running); }

/* Removes the next request of the run in progress and passes it to `run`, which may add and drop requests. `message`
 * NULL: there was no memory to decode it. */
void parked_run_next(struct parked *parked, void (*run)(void *owner, const struct message *message));

#endif
