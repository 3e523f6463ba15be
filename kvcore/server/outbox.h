/* Delays a connection's replies until the data in them is durable enough. A reply can wait for:
 *
 *    written      The encoded reply is already in the connection's output buffer, and its position is recorded. Before
 *                 any output is sent (conn.h), the log is written. If the write fails, each such reply is replaced by
 *                 an error.
 *    replicated   The encoded reply is kept in a struct reply_queue, which waits in the commit queue for its first
 *    synced       reply, and then releases all replies that are ready. Each of the two levels has its own queue,
 *                 because a sync takes longer.
 *    the disk     Throttled replies (flow_control.h) have two more such queues, so that they delay no other reply.
 *    the lease    A primary without a lease must not reply, because it may have been replaced. Replies stay in a
 *                 separate queue until the lease is renewed, and then wait for their durability level.
 *
 * Replies in different queues can overtake each other. Those to a Redis client leave the queues through
 * redis_conn_send, which restores their order. If such a reply waits for the log write but is not the next in order, it
 * cannot be placed in the output buffer, and waits in a further queue.
 */
#ifndef KV_SERVER_OUTBOX_H
#define KV_SERVER_OUTBOX_H

#include "kvcore/engine/writer/aof_writer.h"
#include "kvcore/net/conn.h"
#include "kvcore/redis/redis_conn.h"

#include <sys/queue.h>

struct outbox;
struct outbox_queue;

/* What a reply waits for. Each reason before OUTBOX_WRITTEN has its own queue. */
enum outbox_reason {
    OUTBOX_LEASE,
    OUTBOX_REPLICATED,
    OUTBOX_SYNCED,
    OUTBOX_THROTTLED,
    OUTBOX_THROTTLED_SYNCED,
    OUTBOX_WRITTEN,
    OUTBOX_NOTHING,
};

/* State shared by the outboxes of all connections of a server. */
struct outboxes {
    struct aof_writer *writer;       /* NULL if replies never wait */
    bool (*check_lease)(void *user); /* returns whether the lease is valid; NULL if the node needs none */
    void *user;                      /* argument of check_lease */
    bool has_lease;                  /* cached result of check_lease */
    uint64_t checked_reads;          /* the connections' read count when has_lease was cached */
    LIST_HEAD(, outbox) unflushed;
    /* Called when a queue has released its replies up to `index`, or has resolved all after the log's `error`. */
    void (*on_release)(struct outbox *outbox, enum outbox_reason reason, uint64_t index, int error);
};

/* The outbox of one connection. */
struct outbox {
    struct outboxes *outboxes;
    struct conn *conn;
    struct redis_conn *redis; /* used if conn_is_redis */
    struct buf unflushed;     /* array of struct unflushed_reply */
    LIST_ENTRY(outbox) list;  /* in outboxes->unflushed, if is_listed */
    bool is_listed;
    uint64_t throttled_bytes;                    /* logged by the requests that outbox_limit_writer has counted */
    struct outbox_queue *queues[OUTBOX_NOTHING]; /* allocated on first use */
};

/* Allocates nothing. The connection's before_flush callback must call outbox_flush_log. */
void outbox_init(struct outbox *outbox, struct outboxes *outboxes, struct conn *conn, struct redis_conn *redis);
/* Drops all waiting replies. */
void outbox_close(struct outbox *outbox);

/* Encodes a reply, which is sent once `wait` is satisfied. Returns the enum outbox_reason. After a negative result,
 * the caller must close the connection. */
int outbox_add_reply(struct outbox *outbox, uint32_t id, struct kv_reply *reply, const struct durability_wait *wait);

/* outbox_add_reply in two steps, for a reply that first waits for something else: outbox_encode writes the reply to
 * `out`, and outbox_add_encoded later copies it into the outbox. */
int outbox_encode(struct outbox *outbox, struct buf *out, uint32_t id, struct kv_reply *reply);
int outbox_add_encoded(struct outbox *outbox, uint32_t id, struct bytes encoded, const struct durability_wait *wait);

/* Call this after adding the reply to a request that has logged `bytes`. A client may send more without reading its
 * throttled replies. After a few MiB, its connection is therefore paused until the first of them is released. */
void outbox_limit_writer(struct outbox *outbox, uint64_t bytes);

/* Returns what a reply that is added now would wait for. */
enum outbox_reason outbox_reason_of(struct outbox *outbox, const struct durability_wait *wait);

/* Returns whether the lease is valid. One check covers all requests that have arrived since the previous check. */
bool outbox_has_lease(struct outboxes *outboxes, const struct conn_group *group);

/* Call this when the lease has been renewed. Releases the replies that waited for it, unless they also wait for
 * durability. */
void outbox_resume(struct outbox *outbox);

/* Writes the log. If that fails, replaces the replies that waited for the write by errors, and returns the error. Call
 * this before sending any output. */
int outbox_flush_log(struct outboxes *outboxes);

#endif
