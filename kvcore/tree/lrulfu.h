/* Heat: seven bits in each inode that record how recently (LRU) or how often (LFU) it was used. Pure.
 *
 *   HEAT_LRU  The tick of the last use. A tick is not a time: it ends when a sixteenth of all inodes have been used in
 *             it, so an idle store forgets nothing. A cursor caps the age of all inodes at HEAT_AGE_MAX before the
 *             counter wraps around.
 *   HEAT_LFU  The logarithm of the number of uses: a use raises the heat with a probability that falls as the heat
 *             rises (about 80,000 uses for the highest; Morris, "Counting large numbers of events in small registers",
 *             1978). heat_decay lowers it, so files that were popular once are evicted eventually.
 *
 * A directory is at least as hot as the inodes below it, so a subtree can be ranked by its top directory.
 *
 * Rejected: an exact list in order of use, which would take 16 bytes a key, and write to two neighbours at each read.
 */
#ifndef KV_TREE_LRULFU_H
#define KV_TREE_LRULFU_H

#include "kvcore/tree/tree.h"

enum heat_kind { HEAT_NONE, HEAT_LRU, HEAT_LFU };

enum { HEAT_MAX = 127, HEAT_AGE_MAX = 95, HEAT_BORN = 5 };

struct heat {
    enum heat_kind kind;
    uint64_t ticks;           /* HEAT_LRU: the present tick; inodes store its lowest seven bits */
    uint64_t used;            /* inodes that were used in the present tick */
    struct tree_cursor aging; /* the next inode whose age is capped */
    uint32_t random;          /* state of a small random generator, which need not be secret */
};

void heat_init(struct heat *heat, enum heat_kind kind);

/* Call these when an inode was created or used. Cheap; with HEAT_NONE they do nothing. */
void heat_born(struct heat *heat, const struct tree *tree, struct node *node);
void heat_use(struct heat *heat, const struct tree *tree, struct node *node);

/* 0 to HEAT_MAX; the highest is evicted first. With HEAT_LRU it is the age in ticks. */
unsigned heat_coldness(const struct heat *heat, const struct node *node);
/* Lowers the inode's coldness to at most this value. */
void heat_limit_coldness(const struct heat *heat, struct node *node, unsigned coldness);

/* HEAT_LFU: lowers the heat by one, once in `period` calls on average. */
void heat_decay(struct heat *heat, struct node *node, unsigned period);
/* HEAT_LFU: gives the inode the heat of a new one. */
void heat_reset(struct node *node);
/* True once in `period` calls on average. */
bool heat_one_in(struct heat *heat, unsigned period);

#endif
