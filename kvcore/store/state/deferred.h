/* Deferred replies, for requests that block: a `lock` that conflicts with another owner's, and a `watch` with no events
 * yet. Does no I/O.
 *
 * 1. The handler embeds a struct deferred in its request state, calls exec_defer, and returns 0.
 * 2. The sender (the server or the embedded mount) finds the struct in store_outcome, and sets on_reply, owner and id.
 * 3. Later, another request, a timer or the end of a session calls deferred_ready.
 * 4. The sender calls deferred_queue_next, deferred_build_reply, on_reply and deferred_free. It does so from the event
 *    loop, never inside a request.
 *
 * A client can withdraw a request with the operation `cancel` (deferred_cancel). The reply is then EINTR, unless it was
 * already ready. When a connection closes, its deferred requests are dropped (deferred_list_drop), and the client may
 * resend them on its next connection. A session has at most DEFERRED_MAX deferred replies.
 */
#ifndef KV_STORE_STATE_DEFERRED_H
#define KV_STORE_STATE_DEFERRED_H

#include "kvcore/rpc/durability.h"
#include "kvcore/rpc/request.h"

#include <sys/queue.h>

struct deferred;

struct deferred_kind {
    /* Fills the reply, which is empty before the call and valid until the store is next used. May set
     * deferred->commit_wait if the reply reports writes that must be durable first. */
    void (*build_reply)(struct deferred *deferred, struct kv_reply *reply);
    /* Cancels a request whose reply is not ready. Must ensure that deferred_ready is not called afterwards. */
    void (*withdraw)(struct deferred *deferred);
    /* Frees the request. Called in every case. */
    void (*free)(struct deferred *deferred);
};

struct deferred {
    const struct deferred_kind *kind;
    struct deferred_queue *queue;
    struct deferred_list *list; /* the session's list */
    bool ready;
    bool is_bulk; /* set before deferred_ready if the reply is slow to build; other replies may then overtake it */
    bool cancelled;
    LIST_ENTRY(deferred) in_session;
    TAILQ_ENTRY(deferred) in_ready;
    struct durability_wait commit_wait;
    /* set by build_reply if the reply reports writes; it must then wait until no cache has the old state */
    bool reports_writes;
    /* The fields below belong to the sender. */
    void (*on_reply)(struct deferred *deferred, struct kv_reply *reply);
    void *owner;
    uint32_t id; /* message id of the request */
    enum kv_op op;
};

/* The deferred replies of one session. A zeroed list is empty. */
struct deferred_list {
    LIST_HEAD(, deferred) all;
    size_t count;
};

/* The store's ready replies, in the order in which they became ready. */
struct deferred_queue {
    TAILQ_HEAD(, deferred) ready[2];                /* indexed by is_bulk */
    void (*on_ready)(struct deferred_queue *queue); /* called when a list becomes non-empty; may be NULL */
    void *owner;
};

void deferred_queue_init(struct deferred_queue *queue);

/* Zeroes `deferred` and adds it to the session's list. Returns KV_BUSY if the list is full. */
int deferred_begin(struct deferred_queue *queue, struct deferred_list *list, struct deferred *deferred,
                   const struct deferred_kind *kind);

/* Queues the reply for sending. Call this only once. */
void deferred_ready(struct deferred *deferred);

/* Dequeues the next ready bulk or non-bulk reply, or returns NULL. The caller sends it and calls deferred_free. */
struct deferred *deferred_queue_next_of(struct deferred_queue *queue, bool is_bulk);
/* Fills the reply of a dequeued request. */
void deferred_build_reply(struct deferred *deferred, struct kv_reply *reply);
void deferred_free(struct deferred *deferred);

/* Makes the reply EINTR, unless it is already ready. */
void deferred_cancel(struct deferred *deferred);
/* Calls deferred_cancel for the request with this message id, if there is one. */
void deferred_list_cancel(struct deferred_list *list, uint32_t id);

/* Free one deferred request, or all those of a session, without sending a reply. */
void deferred_drop(struct deferred *deferred);
void deferred_list_drop(struct deferred_list *list);

#endif
