/* Measures whether more memory would help a cache: the share of evicted keys that clients soon miss. No I/O.
 *
 * A ghost is the hash of an evicted key, as in ARC (Megiddo and Modha, "ARC: A Self-Tuning, Low Overhead Replacement
 * Cache", 2003). It is recent for as long as a store of three times the size would have kept the key. A miss of any
 * other key says nothing about the store's size, because that key may never have existed.
 *
 * The table has a fixed size, so a large store samples its keys by their hashes. A collision overwrites the older
 * ghost, which lowers the result by up to a fifth. The hash covers the whole key, because the parent directory may be
 * evicted too, and then returns with another id.
 */
#ifndef KV_TREE_GHOSTS_H
#define KV_TREE_GHOSTS_H

#include "kvcore/tree/tree.h"

enum { GHOSTS_MAX = 4096 };

/* A zeroed struct is empty. Only `evicted` is public. */
struct ghosts {
    uint64_t evicted; /* files and directories so far */
    uint32_t sampled; /* ghosts that were added lately */
    uint32_t missed;  /* ghosts that were found lately */
    struct ghost {
        uint32_t tag;     /* 0 in an empty entry */
        uint32_t evicted; /* the low bits of ghosts.evicted at its eviction */
    } table[GHOSTS_MAX];
};

/* Call this before a victim is removed. `inodes` includes those below a directory. */
void ghosts_add(struct ghosts *ghosts, const struct tree *tree, const struct inode *victim, uint64_t inodes);
/* Call this when a client needs a key that the lookup has not found. Each eviction counts at most once. */
void ghosts_record_miss(struct ghosts *ghosts, const struct tree *tree, const struct lookup_result *lookup);
/* Returns the share of the recent victims that were missed, or 0 if there have been too few to tell. */
unsigned ghosts_missed_percent(const struct ghosts *ghosts);

#endif
