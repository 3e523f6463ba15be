/* In-use queries: before an unlinked inode is freed, all mounts are queried whether they still use it. No I/O: the
 * caller passes in events and the time, and sends the queries.
 *
 * The server has no record of open files, because a mount's kernel opens a file without sending a request. Each mount
 * does track which inodes its kernel references, so the server queries the mounts, in batches:
 *
 *   unlink x ──> add ──> ... ──> seal ──> gone [7, x, ...] ──> every mount ──> keep [7, inodes in use] ──> done
 *                                                                                                the rest are freed
 *
 * An open file is thus never lost, although the server stores nothing about it. The client that removed the name does
 * not wait for the replies. The wait for a mount's reply times out after INUSE_TIMEOUT_LEASES lease durations, or
 * after INUSE_SHORT_TIMEOUT_MS if a cache needs the memory. Such a cache then stops waiting for that mount until its
 * next reply, so a lost mount delays writes only once.
 *
 * Each query goes to every mount, so a batch stays open longer and grows larger if there are many mounts.
 *
 * A client replies to batches in order. A client that joins after a batch was sealed is not queried about it, because
 * it cannot have looked up an inode that was already unlinked. A client that was disconnected is queried again when it
 * reconnects (inuse_queries_next_pending).
 */
#ifndef KV_COHERENCE_INUSE_QUERIES_H
#define KV_COHERENCE_INUSE_QUERIES_H

#include "kvcore/base/buf.h"

#include <sys/queue.h>

enum {
    INUSE_TIMEOUT_LEASES = 2,
    INUSE_SHORT_TIMEOUT_MS = 1000, /* a healthy mount may delay its reply for half of this (inuse_replies.h) */
};

/* The inodes of one query. */
struct inuse_batch {
    uint64_t number;     /* starts at 1 */
    struct buf ids;      /* uint64_t inode ids */
    uint64_t bytes;      /* total memory of the inodes */
    uint64_t cold_bytes; /* their bytes in a bucket */
    size_t replies_left; /* number of clients that have not replied */
    int64_t since_ms;    /* when it was sealed */
    bool is_aborted;     /* it has timed out early */
    STAILQ_ENTRY(inuse_batch) list;
};

STAILQ_HEAD(inuse_batch_list, inuse_batch);

/* A mount that receives queries. Embedded in the caller's struct. */
struct inuse_client {
    bool joined;
    uint64_t last_replied;    /* number of the last batch that it replied to */
    uint64_t sealed_at_reply; /* last_sealed at its last reply, which may have been partial */
    int64_t paused_ms;        /* when the server last paused its connection, and so could not receive its replies */
    bool is_unresponsive;     /* it has not replied since a batch was aborted without any reply from it */
    LIST_ENTRY(inuse_client) list;
};

struct inuse_queries {
    uint64_t bytes;       /* memory of the inodes in all unfinished batches */
    uint64_t cold_bytes;  /* their bytes in a bucket */
    uint64_t last_sealed; /* number of the last sealed batch */
    size_t client_count;
    /* The fields below are private. */
    struct inuse_batch *open;
    struct inuse_batch_list sealed; /* oldest first */
    LIST_HEAD(, inuse_client) clients;
};

void inuse_queries_init(struct inuse_queries *queries);
void inuse_queries_close(struct inuse_queries *queries);

/* Add and remove a client. Both are idempotent. */
void inuse_queries_join(struct inuse_queries *queries, struct inuse_client *client);
void inuse_queries_leave(struct inuse_queries *queries, struct inuse_client *client);

/* Adds an inode to the open batch. Returns -ENOMEM on failure. */
int inuse_queries_add(struct inuse_queries *queries, uint64_t id, uint64_t bytes, uint64_t cold_bytes);

static inline bool inuse_queries_has_unsent(const struct inuse_queries *queries) { return queries->open; }
static inline size_t inuse_batch_count(const struct inuse_batch *batch) { return batch->ids.len / sizeof(uint64_t); }

static inline uint64_t inuse_queries_unsent_bytes(const struct inuse_queries *queries)
{
    return queries->open ? queries->open->bytes : 0;
}
/* Returns the oldest sealed batch, or NULL. */
static inline const struct inuse_batch *inuse_queries_oldest(const struct inuse_queries *queries)
{
    return STAILQ_FIRST(&queries->sealed);
}

/* Returns whether the open batch must be sent at once. */
bool inuse_queries_is_full(const struct inuse_queries *queries);
/* Returns how long a batch may stay open otherwise. */
uint64_t inuse_queries_delay_ms(const struct inuse_queries *queries, int64_t lease_ms);

/* Seals and returns the open batch, which the caller must send to all clients. Returns NULL if no batch is open. */
const struct inuse_batch *inuse_queries_seal(struct inuse_queries *queries, int64_t now_ms);

/* Returns the first batch after `previous` (or from the start, if NULL) to which the client has yet to reply, or NULL
 * if there is none. */
const struct inuse_batch *inuse_queries_next_pending(const struct inuse_queries *queries,
                                                     const struct inuse_client *client,
                                                     const struct inuse_batch *previous);

/* Records the client's reply to all batches up to `number`. Returns -EINVAL if that batch has not been sealed. */
int inuse_queries_record_reply(struct inuse_queries *queries, struct inuse_client *client, uint64_t number);

/* Times out the oldest batches until the others have at most goal_bytes. Stops at a batch to which a responsive
 * client still has time to reply. */
void inuse_queries_abort_overdue(struct inuse_queries *queries, int64_t now_ms, uint64_t goal_bytes);

/* Removes and returns the oldest batch if it has all its replies or has timed out, and otherwise returns NULL. The
 * caller frees it with inuse_batch_free. */
struct inuse_batch *inuse_queries_next_done(struct inuse_queries *queries, int64_t now_ms, int64_t lease_ms);
void inuse_batch_free(struct inuse_batch *batch);

#endif
