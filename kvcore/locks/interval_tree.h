/* An interval tree, which finds the intervals that overlap a range. It is an AVL tree ordered by start, in which each
 * node also stores the greatest end in its subtree (Cormen et al., Introduction to Algorithms, "Interval trees").
 *
 * Each interval has a rank, such as its order of arrival. Nodes store the lowest and highest rank in their subtree, so
 * a query can skip subtrees by rank. The tree is intrusive, and allocates nothing.
 */
#ifndef KV_LOCKS_INTERVAL_TREE_H
#define KV_LOCKS_INTERVAL_TREE_H

#include <stdint.h>

struct interval {
    uint64_t start, last; /* both inclusive; these and the rank must not change while the interval is in a tree */
    uint64_t rank;        /* must be positive */
    /* The fields below are private. */
    struct interval *left, *right;
    uint64_t max_last, min_rank, max_rank;
    uint64_t pass; /* the last query pass that matched this interval */
    uint8_t height;
    bool is_subtree_matched; /* that pass matched the whole subtree */
};

/* A tree is represented by a pointer to its root, which is NULL if the tree is empty. */
void interval_insert(struct interval **root, struct interval *interval);
void interval_remove(struct interval **root, struct interval *interval);

struct interval_query {
    uint64_t start, last;
    uint64_t rank_below;   /* only lower ranks match; 0 for no limit; `accept` may lower it */
    uint64_t skipped_rank; /* a rank that does not match, or 0 */
    bool prefers_high;     /* visit higher ranks first, approximately, instead of lower ones */
    /* Queries with the same nonzero pass together match each interval only once. The tree must not change between
     * them. */
    uint64_t pass;
    /* Called for each match; returning true ends the search. Must not modify the tree. If NULL, the first match is
     * accepted. */
    bool (*accept)(struct interval_query *query, struct interval *interval);
    void *user;
    uint64_t steps; /* incremented for each visited node */
};

/* Returns the accepted interval, or NULL if there is none. */
struct interval *interval_find(struct interval *root, struct interval_query *query);

#endif
