/* Replies to the server's queries whether unlinked files are still in use (kvcore/coherence/inuse_queries.h). A query
 * lists inodes that have lost their last link. The reply, a `keep` request, lists those that this host's kernel still
 * references and may therefore have open. The server then keeps these inodes alive for the mount.
 *
 * The kernel may be about to receive an inode that it does not reference yet, because the reply that returns the inode
 * was delayed at the server while the query arrived. So the reply to a query waits for all earlier requests that may
 * return an inode. These requests are counted in two alternating generations:
 *
 *   query 7 ──> a new generation starts ──> ... the last request of the old one completes ──> keep [7, ...]
 *                  queries 8, 9 ──> wait for that, then start the next generation ──> ...
 *
 * The kernel also references an unused inode as long as a cached dentry pins it (dentries.h). So those dentries are
 * invalidated first, and the reply waits for the kernel's FORGET messages. Otherwise the server would count the memory
 * of these inodes as used until their release, and might evict files or reject writes. The wait is bounded, because an
 * invalidation needs the directory's lock. An inode that is forgotten later is released then.
 *
 * In a cluster, a request may wait a long time for a shard that is down. The queries of the other shards would time
 * out, and these shards would delete files that are open here. So in a cluster a query waits at most about twice
 * INUSE_OVERDUE_MS. With a single shard, a request may wait as long for write-back over a slow link. The mount then
 * holds the inodes that the kernel already references, and completes the query later.
 *
 * A query may also list an inode that the server holds for this mount because of a reply that a crashed daemon never
 * received (exec_hold.c). So the inodes that are not in use are reported too, and a successor releases them. An overdue
 * query reports none, because a request in flight may be about to return one as an open O_TMPFILE file.
 */
#ifndef KV_FSD_CACHE_INUSE_REPLIES_H
#define KV_FSD_CACHE_INUSE_REPLIES_H

#include "fsd/cache/lookup_counts.h"
#include "kvcore/base/buf.h"
#include "kvcore/rpc/notifications.h"
#include "kvcore/rpc/request.h"

enum {
    INUSE_OVERDUE_MS = 250,
    INUSE_UNPIN_MS = 100, /* the longest wait for the invalidation of dentries */
    INUSE_FORGET_MS = 1,  /* the time after the invalidation for reading the kernel's FORGET messages */
};

/* Queries that share one reply. */
struct inuse_reply_batch {
    uint64_t number; /* the number of the last query, or 0 if the batch is empty */
    struct buf ids;  /* an array of uint64_t */
    bool unpinning;  /* the batch waits for inuse_replies_on_unpinned */
    bool is_overdue; /* the reply does not wait for all earlier requests */
};

struct inuse_replies {
    struct lookup_counts *inodes;
    /* Sends the server the inodes to hold, and completes all queries up to `number`. If `number` is 0, more inodes
     * follow and no query is complete yet. */
    void (*send_keep)(void *user, uint64_t number, const struct kv_ref *refs, size_t count);
    /* Starts to invalidate the dentries that pin the inode. Returns true if there are any, and
     * inuse_replies_on_unpinned must then be called later. May be NULL. */
    bool (*unpin)(void *user, uint64_t id);
    /* Reports an inode of a query that the kernel neither references nor is about to receive. May be NULL. */
    void (*on_unused)(void *user, uint64_t id);
    void *user;
    struct inuse_reply_batch current; /* queries that wait for the requests of the previous generation */
    struct inuse_reply_batch next;    /* queries that arrived after those */
    uint64_t overdue;                 /* current.number at the last check for overdue queries */
    unsigned generation;              /* 0 or 1 */
    size_t in_flight[2];              /* requests in flight, by the generation in which they were sent */
};

/* Borrows `inodes`. A mount of a server must set `send_keep` afterwards. */
void inuse_replies_init(struct inuse_replies *replies, struct lookup_counts *inodes);

/* Queues a query. If memory runs out, the query gets no reply and times out at the server. */
void inuse_replies_add_query(struct inuse_replies *replies, const struct kv_inuse_query *query);
/* Replies to the queries that have waited since the previous call, regardless of requests in flight. Call it every
 * INUSE_OVERDUE_MS. Returns whether any query is still waiting. */
bool inuse_replies_send_overdue(struct inuse_replies *replies);
/* Like inuse_replies_send_overdue, but the queries stay open for the inodes that requests in flight may return. */
bool inuse_replies_send_partial(struct inuse_replies *replies);
/* Call this when the kernel has forgotten the inodes that only dentries had pinned, or after INUSE_UNPIN_MS. */
void inuse_replies_on_unpinned(struct inuse_replies *replies);
/* Discards all queries, and frees all memory. Call it when the session has ended. */
void inuse_replies_reset(struct inuse_replies *replies);

/* Counts an in-flight request whose reply may return an inode. Returns its generation, which must be passed to
 * inuse_replies_end_request when the request completes. */
unsigned inuse_replies_begin_request(struct inuse_replies *replies);
void inuse_replies_end_request(struct inuse_replies *replies, unsigned generation);

#endif
