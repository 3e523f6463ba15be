/* Answers the server's question about nodes that have lost their last name: which of them does our kernel still know,
 * and so may have open? The server then holds for us the nodes that we name (kvcore/coherence/farewells.h).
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
 * and remove files that are open here. So a question then waits for about twice GONE_PATIENCE_MS at most.
 */
#ifndef KV_FSD_CACHE_INUSE_REPLIES_H
#define KV_FSD_CACHE_INUSE_REPLIES_H

#include "fsd/cache/lookup_counts.h"
#include "kvcore/base/buf.h"
#include "kvcore/rpc/recall.h"
#include "kvcore/rpc/request.h"

enum {
    GONE_PATIENCE_MS = 250,
    GONE_UNPIN_MS = 100, /* the longest wait for the invalidation of dentries */
    GONE_FORGET_MS = 1,  /* after it, to read the kernel's FORGET messages */
};

/* Questions that are answered together. */
struct gone_batch {
    uint64_t number; /* of the last question; 0: there are none */
    struct buf ids;  /* uint64_t each */
    bool unpinning;  /* waits for gone_unpinned */
};

struct gone {
    struct inodes *inodes;
    /* Tells the server which nodes it holds for us from now on, and that all questions up to `number` are answered; 0:
     * none yet, more nodes follow. */
    void (*keep)(void *user, uint64_t number, const struct kv_ref *nodes, size_t count);
    /* Starts to invalidate the dentries that pin the inode. True: there are some, and gone_unpinned will be called.
     * May be NULL. */
    bool (*unpin)(void *user, uint64_t id);
    void *user;
    struct gone_batch asked; /* these wait for the requests of the other era */
    struct gone_batch next;  /* these came since */
    uint64_t overdue;        /* asked.number at the last gone_hurry */
    unsigned era;            /* 0 or 1 */
    size_t telling[2];       /* requests under way, by the era in which they began */
};

/* Borrows the inodes; `keep` is set by whoever has a server. */
void gone_init(struct gone *gone, struct inodes *inodes);
void gone_close(struct gone *gone);

/* If there is no memory for the question, it is not answered: the server goes on after a while. */
void gone_take(struct gone *gone, const struct kv_gone *question);
/* To be called each GONE_PATIENCE_MS: answers the questions that have waited since the last call, whatever is under
 * way. False: no question waits. */
bool gone_hurry(struct gone *gone);
/* The kernel has forgotten the inodes that only dentries had pinned, or GONE_UNPIN_MS have passed. */
void gone_unpinned(struct gone *gone);
/* The session has ended, and with it all questions. */
void gone_forget(struct gone *gone);

/* A request begins to wait for an answer that may tell of a node. Returns its era; pass it to gone_told when the
 * request has ended. */
unsigned gone_tells(struct gone *gone);
void gone_told(struct gone *gone, unsigned era);

#endif
