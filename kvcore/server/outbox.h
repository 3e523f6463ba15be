/* The answers of one connection that may not leave yet, because what they tell of is not safe enough.
 *
 *   written      The encoded answer is already in the connection's buffer, and its position is noted as a "promise".
 *                Before the hub sends anything (conn.h, gathers), the journal writes, and the promises are dropped. If
 *                the write fails, each promised answer is replaced by an error.
 *   replicated   The encoded answer is held in a queue (reply_queue.h). The queue waits in the journal's gate for its first
 *   synced       answer, and leaves the gate with all that may leave by then. One queue for each of the two, since a
 *                sync takes longer.
 *   the lease    A primary that may have been cut off from its shard must not answer, since there may be another.
 *                Answers are held in a queue of their own until the lease is back, and wait for the rest then.
 *
 * Answers of different queues overtake each other.
 */
#ifndef KV_SERVER_OUTBOX_H
#define KV_SERVER_OUTBOX_H

#include "kvcore/engine/writer/aof_writer.h"
#include "kvcore/net/conn.h"

struct queue;

/* What an answer waits for. Those before OUTBOX_WRITTEN have a queue each. */
enum outbox_reason { OUTBOX_LEASE, OUTBOX_REPLICATED, OUTBOX_SYNCED, OUTBOX_WRITTEN, OUTBOX_NOTHING };

/* Shared by all connections of a server. */
struct outboxes {
    struct aof_writer *journal; /* NULL: no answer ever waits */
    bool (*holds)(void *user);  /* does the lease hold? NULL: the node needs none */
    void *user;                 /* for `holds` */
    bool has_lease;             /* its last answer ... */
    uint64_t asked_reads;       /* ... and conn_group.reads at that time */
    struct outbox *promised;
};

/* The outbox of one connection. */
struct outbox {
    struct outboxes *outboxes;
    struct conn *conn;
    struct buf promises;                  /* array of struct promise */
    struct outbox *next, **link;          /* links in outboxes->promised; link is NULL while not in that list */
    struct queue *queues[OUTBOX_WRITTEN]; /* NULL: never used */
};

/* The hub's before_flush must call outbox_settle. Allocates nothing. */
void outbox_init(struct outbox *outbox, struct outboxes *outboxes, struct conn *conn);
/* Drops all waiting answers. */
void outbox_close(struct outbox *outbox);

/* Encodes an answer, which leaves when `wait` is fulfilled. Negative: the connection must be closed. */
int outbox_answer(struct outbox *outbox, uint32_t id, struct kv_reply *reply, const struct durability_wait *wait);

/* The same in two steps, for an answer that first waits for something else: outbox_encode writes it to `out`, and
 * outbox_take later takes it from there. */
int outbox_encode(struct buf *out, uint32_t id, struct kv_reply *reply);
int outbox_take(struct outbox *outbox, uint32_t id, struct bytes answer, const struct durability_wait *wait);

/* Does the lease hold? Checked once for all requests that have arrived since the last check. */
bool outbox_has_lease(struct outboxes *outboxes, const struct conn_group *hub);

/* The lease is back: lets the answers out that have waited for it, as far as they wait for nothing else. */
void outbox_resume(struct outbox *outbox);

/* Writes the log. Then drops the promises, or replaces the promised answers by errors. Call it before answers leave. */
void outbox_settle(struct outboxes *outboxes);

#endif
