/* Tracks replies that are delayed until other clients have acknowledged the recall of their leases. Each lease holder
 * has a wait queue, and a reply may be in several queues. No I/O: the caller passes in events and the time, and sends
 * the replies.
 *
 *   waits_prepare       before a request executes; preallocates, so that the calls below cannot fail
 *   waits_add           makes its reply wait until a queue's holder acknowledges a recall; may be repeated
 *   waits_take          after the request; returns the wait on which to park the reply, or NULL if none is needed
 *   waits_acknowledge   when a holder acknowledges; waits_next_ready then returns the replies that can be sent
 *
 * If a reply has been in a queue for a full lease duration (waits_since), the caller ends the holder's session and
 * calls waits_drain. No reply therefore waits longer than one lease duration.
 */
#ifndef KV_COHERENCE_WAITS_H
#define KV_COHERENCE_WAITS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/durability.h"
#include "kvcore/rpc/timing.h"

#include <sys/queue.h>

struct wait_edge;
TAILQ_HEAD(wait_edges, wait_edge);

/* The replies that wait for one lease holder. Embedded in the caller's struct. A zeroed queue is empty. */
struct wait_queue {
    struct wait_edges edges; /* the waiting replies, oldest first */
    struct wait_edge *last;  /* the most recently added edge, which the current request reuses */
    uint64_t recall_seq_max; /* the highest in `edges`, which are not sorted by sequence number */
    size_t count;            /* number of edges */
    void *owner;             /* user data for on_last_ack */
    TAILQ_ENTRY(wait_queue) list;
    bool listed;      /* the queue is non-empty, and is in waits.queues */
    bool is_excluded; /* waits_add_all skips this queue */
};

/* A delayed reply. */
struct wait {
    struct buf reply;
    uint32_t id;                  /* the request's message id */
    struct durability_wait safe;  /* the durability that the reply must wait for next */
    void *owner;                  /* NULL if the reply should be discarded */
    uint64_t output_bytes;        /* for the owner's accounting of pending output */
    struct request_timing timing; /* belongs to the owner */
    int64_t since_ms;
    /* The fields below are private. */
    size_t acks_left;
    bool is_untracked;      /* an edge could not be allocated, so the reply waits a full lease duration */
    TAILQ_ENTRY(wait) list; /* in the list `ready` or `untracked` */
    struct wait *owner_next, **owner_link; /* links in the owner's list */
};

TAILQ_HEAD(wait_list, wait);
TAILQ_HEAD(wait_queue_list, wait_queue);

struct waits {
    size_t count; /* number of waiting replies */
    uint64_t total;
    struct wait *next; /* preallocated for the current request */
    struct wait_list ready, untracked;
    struct wait_queue_list queues;
    /* Called with the last queue that a reply has waited in, while that still exists. May be NULL. */
    void (*on_last_ack)(struct waits *waits, struct wait *wait, struct wait_queue *queue);
};

void waits_init(struct waits *waits);
/* All queues must be empty. */
void waits_close(struct waits *waits);

void wait_queue_init(struct wait_queue *queue);
/* Empties the queue of a holder that will send no more acknowledgements, so that no reply waits for it any longer. */
void waits_drain(struct waits *waits, struct wait_queue *queue);

/* Returns -ENOMEM on failure. */
int waits_prepare(struct waits *waits);
void waits_add(struct waits *waits, struct wait_queue *queue, uint64_t recall_seq, int64_t now_ms);
/* Makes the current reply wait for every acknowledgement that any reply is waiting for, except in the queue `except`,
 * which may be NULL. */
void waits_add_all(struct waits *waits, const struct wait_queue *except, int64_t now_ms);
struct wait *waits_take(struct waits *waits);

void waits_acknowledge(struct waits *waits, struct wait_queue *queue, uint64_t recall_seq);

/* Stores in *ret_ms the time at which the queue's oldest reply started to wait. Returns false if the queue is empty. */
bool waits_since(const struct wait_queue *queue, int64_t *ret_ms);

/* Ends the wait of the untracked replies that have waited for a full lease duration. */
void waits_tick(struct waits *waits, int64_t now_ms, int64_t lease_ms);

/* Returns the next reply that can be sent, in the order in which they became ready, or NULL. The caller sends it and
 * calls wait_free. */
struct wait *waits_next_ready(struct waits *waits);
void wait_free(struct wait *wait);

/* wait_set_owner adds a reply to its owner's list. wait_disown_all discards the replies of an owner that has closed. */
void wait_set_owner(struct wait *wait, void *owner, struct wait **list);
void wait_disown_all(struct wait **list);

#endif
