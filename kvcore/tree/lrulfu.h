/* The LRU/LFU counter: seven bits per inode that record how recently or how often it was accessed. No I/O.
 *
 *   LRULFU_LRU  The tick of the last access. Ticks measure activity, not time: a tick ends when a sixteenth of all
 *               inodes have been accessed in it, or a sixteenth of the capacity has turned over. An idle store thus
 *               loses no information. A cursor caps every inode's age at LRULFU_AGE_MAX before the counter wraps.
 *   LRULFU_LFU  A logarithmic access count: an access increments the counter with a probability that falls as the
 *               counter rises (Morris, "Counting large numbers of events in small registers", 1978). The maximum
 *               takes about 80,000 accesses. lrulfu_decay lowers it, so formerly popular files are evicted eventually.
 *
 * A directory is never idler than its descendants, so a subtree can be ranked by its top directory.
 *
 * Rejected: an exact LRU list, which would take 16 bytes per key and write to two neighbours on every read.
 */
#ifndef KV_TREE_LRULFU_H
#define KV_TREE_LRULFU_H

#include "kvcore/tree/tree.h"

enum lrulfu_kind { LRULFU_NONE, LRULFU_LRU, LRULFU_LFU };

enum { LRULFU_MAX = 127, LRULFU_AGE_MAX = 95, LRULFU_INITIAL = 5 };

struct lrulfu {
    enum lrulfu_kind kind;
    uint64_t ticks;           /* LRU: the current tick; inodes store its low seven bits */
    uint64_t used;            /* inodes accessed in the current tick */
    uint64_t turnover_bytes;  /* in the current tick */
    struct tree_cursor aging; /* the next inode whose age will be capped */
    uint64_t oldest_tick;     /* of the inodes that this pass of the cursor has seen */
    uint64_t aging_from;      /* the cursor pauses until this tick */
    uint32_t random;          /* state of a non-cryptographic random generator */
};

void lrulfu_init(struct lrulfu *lrulfu, enum lrulfu_kind kind);

/* Record that an inode was created or accessed. Both are cheap, and do nothing with LRULFU_NONE. */
void lrulfu_record_create(struct lrulfu *lrulfu, const struct tree *tree, struct inode *inode);
void lrulfu_record_access(struct lrulfu *lrulfu, const struct tree *tree, struct inode *inode);
/* Records that a store of this capacity has grown by these bytes, or has evicted them. Large files could otherwise
 * replace the cache within one tick, and would look as recent as the many small files of a package that is in use. */
void lrulfu_record_turnover(struct lrulfu *lrulfu, const struct tree *tree, uint64_t bytes, uint64_t capacity);

/* Returns the inode's idleness, from 0 to LRULFU_MAX; the highest is evicted first. For LRU it is the age in ticks. */
unsigned lrulfu_idleness(const struct lrulfu *lrulfu, const struct inode *inode);
/* Lowers the inode's idleness to at most `idleness`. */
void lrulfu_cap_idleness(const struct lrulfu *lrulfu, struct inode *inode, unsigned idleness);

/* Makes the inode one step idler. The caller must do the same to all descendants that would be less idle. Until it has,
 * an access to one of them may leave the inode one step too idle. */
void lrulfu_age(struct lrulfu *lrulfu, struct inode *inode);

/* LFU only: decrements the counter with probability 1/period. */
void lrulfu_decay(struct lrulfu *lrulfu, struct inode *inode, unsigned period);
/* LFU only: resets the counter to that of a new inode. */
void lrulfu_reset(struct inode *inode);
/* Returns true with probability 1/period. */
bool lrulfu_one_in(struct lrulfu *lrulfu, unsigned period);

#endif
