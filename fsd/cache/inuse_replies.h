/* Answers the server's question about nodes that have lost their last name: which of them does our kernel still know,
 * and so may have open? The server then holds for us the nodes that we name (kvcore/coherence/inuse_queries.h).
 *
 * The kernel may be about to learn of a node that it does not know yet: an answer that tells of the node may have
 * waited at the server while the question came. So a question is answered only when every earlier request has been
 * answered whose answer may tell of a node. These requests are counted by eras, of which there are two:
 *
 *   question 7 ──> a new era begins ──> ... the last request of the old one is answered ──> keep [7, ...]
 *                       question 8, 9 ──> wait for that, and then begin the next ──> ...
 *
 * The kernel also knows an inode that no program uses, as long as a cached dentry pins it (dentries.h). So those
 * dentries are invalidated first, and the reply waits until the kernel has forgotten what it can. Otherwise the server
 * would count the memory of those inodes as used until their release, and evict files or reject writes meanwhile. The
 * wait is bounded, since an invalidation needs the directory's lock; an inode that is forgotten later is released then.
 *
 * With several shards a request may wait long for one that is down, while the others would give up on their questions
 * and remove files that are open here. So a question then waits for about twice INUSE_OVERDUE_MS at most.
 */
#ifndef KV_FSD_CACHE_INUSE_REPLIES_H
#define KV_FSD_CACHE_INUSE_REPLIES_H

#include "fsd/cache/lookup_counts.h"
#include "kvcore/base/buf.h"
#include "kvcore/rpc/recall.h"
#include "kvcore/rpc/request.h"

enum {
    INUSE_OVERDUE_MS = 250,
    INUSE_UNPIN_MS = 100, /* the longest wait for the invalidation of dentries */
    INUSE_FORGET_MS = 1,  /* after it, to read the kernel's FORGET messages */
};

/* Questions that are answered together. */
struct inuse_reply_batch {
    uint64_t number; /* of the last question; 0: there are none */
    struct buf ids;  /* uint64_t each */
    bool unpinning;  /* waits for inuse_replies_on_unpinned */
};

struct inuse_replies {
    struct lookup_counts *inodes;
    /* Tells the server which nodes it holds for us from now on, and that all questions up to `number` are answered; 0:
     * none yet, more nodes follow. */
    void (*send_keep)(void *user, uint64_t number, const struct kv_ref *refs, size_t count);
    /* Starts to invalidate the dentries that pin the inode. True: there are some, and inuse_replies_on_unpinned will be
     * called. May be NULL. */
    bool (*unpin)(void *user, uint64_t id);
    void *user;
    struct inuse_reply_batch current; /* these wait for the requests of the other era */
    struct inuse_reply_batch next;    /* these came since */
    uint64_t overdue;                 /* asked.number at the last inuse_replies_send_overdue */
    unsigned generation;              /* 0 or 1 */
    size_t in_flight[2];              /* requests under way, by the era in which they began */
};

/* Borrows the inodes; `keep` is set by whoever has a server. */
void inuse_replies_init(struct inuse_replies *replies, struct lookup_counts *inodes);
void inuse_replies_close(struct inuse_replies *replies);

/* If there is no memory for the question, it is not answered: the server goes on after a while. */
void inuse_replies_add_query(struct inuse_replies *replies, const struct kv_gone *query);
/* To be called each INUSE_OVERDUE_MS: answers the questions that have waited since the last call, whatever is under
 * way. False: no question waits. */
bool inuse_replies_send_overdue(struct inuse_replies *replies);
/* The kernel has forgotten the inodes that only dentries had pinned, or INUSE_UNPIN_MS have passed. */
void inuse_replies_on_unpinned(struct inuse_replies *replies);
/* The session has ended, and with it all questions. */
void inuse_replies_reset(struct inuse_replies *replies);

/* A request begins to wait for an answer that may tell of a node. Returns its era; pass it to inuse_replies_end_request
 * when the request has ended. */
unsigned inuse_replies_begin_request(struct inuse_replies *replies);
void inuse_replies_end_request(struct inuse_replies *replies, unsigned generation);

#endif
