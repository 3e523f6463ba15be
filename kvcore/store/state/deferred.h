/* Answers that come after their request has run: for a lock that another owner has, and for a watch without news. Pure.
 *
 *   a handler:   embeds a struct deferred in its request's state, calls exec_defer(exec, &x->deferred, &kind), and
 *                returns 0
 *   its sender:  finds the struct in the outcome, and sets how to answer (on_answer, owner, id)
 *   ... later another request, a timer or the end of a session calls deferred_ready(&x->deferred)
 *   its sender:  deferred_queue_next -> kind->answer -> on_answer -> deferred_free, in the loop, never inside a request
 *
 * A client can withdraw such a request by the operation `cancel` (deferred_cancel). The answer is then EINTR, unless it
 * was already ready. When the connection ends there is nobody to answer, and the requests are dropped
 * (deferred_list_drop); the client may send them again over its next connection. A session has at most DEFERRED_MAX
 * deferred answers.
 */
#ifndef KV_STORE_STATE_DEFERRED_H
#define KV_STORE_STATE_DEFERRED_H

#include "kvcore/rpc/durability.h"
#include "kvcore/rpc/request.h"

#include <sys/queue.h>

struct deferred;

struct deferred_kind {
    /* The answer is ready: fills the reply, which is empty before the call and borrowed until the store is next used.
     * May set deferred->safe: how far the changes that the answer tells of must be on their way to the disk. */
    void (*answer)(struct deferred *deferred, struct kv_reply *reply);
    /* The answer is no longer wanted, and was not ready. Must make sure that nobody calls deferred_ready afterwards. */
    void (*leave)(struct deferred *deferred);
    /* Frees the memory; called in every case. */
    void (*free)(struct deferred *deferred);
};

struct deferred {
    const struct deferred_kind *kind;
    struct deferred_queue *queue;
    struct deferred_list *list; /* the session's list */
    bool ready;
    bool is_bulk; /* to be set before deferred_ready: the reply takes long to build, so others may overtake it */
    bool cancelled;
    LIST_ENTRY(deferred) of_session;
    TAILQ_ENTRY(deferred) in_ready;
    struct store_wait safe;
    bool news; /* set by `answer`: the reply tells of changes, so it must wait until no cache has the old state */
    /* The fields below belong to the sender. */
    void (*on_answer)(struct deferred *deferred, struct kv_reply *reply);
    void *owner;
    uint32_t id; /* the message's id */
};

/* The deferred answers of one session. Zeroed: none. */
struct deferred_list {
    LIST_HEAD(, deferred) all;
    size_t count;
};

/* The answers of a whole store that are ready, in the order in which they became ready. */
struct deferred_queue {
    TAILQ_HEAD(, deferred) ready[2];                /* by is_bulk */
    void (*on_ready)(struct deferred_queue *queue); /* called when a list is no longer empty; may be NULL */
    void *owner;
};

void deferred_queue_init(struct deferred_queue *queue);

/* Zeroes `deferred` and adds it to the session's list. KV_BUSY: the session has too many. */
int deferred_begin(struct deferred_queue *queue, struct deferred_list *list, struct deferred *deferred,
                   const struct deferred_kind *kind);

/* Puts the answer into the queue. Call it once. */
void deferred_ready(struct deferred *deferred);

/* Removes the next answer from the queue. The caller sends it and calls deferred_free. */
struct deferred *deferred_queue_next(struct deferred_queue *queue);
/* The same among the bulk replies, or among the others. */
struct deferred *deferred_queue_next_of(struct deferred_queue *queue, bool is_bulk);
/* Fills the reply. */
void deferred_answer(struct deferred *deferred, struct kv_reply *reply);
void deferred_free(struct deferred *deferred);

/* Makes the answer EINTR, unless it is ready already. */
void deferred_cancel(struct deferred *deferred);
/* The same for the answer to this message, if there is one. */
void deferred_list_cancel(struct deferred_list *list, uint32_t id);

/* End one deferred answer, or all of a session, without sending anything. */
void deferred_drop(struct deferred *deferred);
void deferred_list_drop(struct deferred_list *list);

#endif
