/* An interval tree: finds the intervals that overlap a range. An AVL tree ordered by start, in which each node also has
 * the greatest end in its subtree (Cormen et al., Introduction to Algorithms, "Interval trees").
 *
 * Each interval has a rank, such as its order of arrival, and each node has the lowest and highest rank in its subtree.
 * So a query skips a subtree whose ranks it excludes. Intervals are embedded in their owners; nothing is allocated.
 */
#ifndef KV_LOCKS_INTERVAL_TREE_H
#define KV_LOCKS_INTERVAL_TREE_H

#include <stdbool.h>
#include <stdint.h>

struct interval {
    uint64_t start, last; /* both inclusive; these and the rank must not change while the interval is in a tree */
    uint64_t rank;        /* above 0 */
    /* The fields below are private. */
    struct interval *left, *right;
    uint64_t max_last, min_rank, max_rank;
    uint64_t pass; /* the last pass that has matched this interval */
    uint8_t height;
    bool is_subtree_matched; /* that pass has matched the whole subtree */
};

/* A tree is a pointer to its root; NULL is the empty tree. */
void interval_insert(struct interval **root, struct interval *interval);
void interval_remove(struct interval **root, struct interval *interval);

struct interval_query {
    uint64_t start, last;
    uint64_t rank_below;   /* only lower ranks match; `accept` may lower it. 0: any */
    uint64_t skipped_rank; /* does not match; 0: none */
    bool prefers_high;     /* higher ranks tend to be visited first; otherwise lower ones */
    /* Queries with the same pass match each interval only once. The tree must not change between them. 0: none. */
    uint64_t pass;
    /* Called for each match, and must not change the tree. True ends the search. NULL accepts the first match. */
    bool (*accept)(struct interval_query *query, struct interval *interval);
    void *user;
    uint64_t steps; /* incremented for each visited node */
};

/* The accepted interval, or NULL. */
struct interval *interval_find(struct interval *root, struct interval_query *query);

#endif
