/* The store's side of the interface in kvcore/tree/evict.h: tells a clock hand which inodes are locked, open or spared,
 * and probes those that clients have cached. Internal to eviction. */
#ifndef KV_STORE_EXEC_CHOOSER_H
#define KV_STORE_EXEC_CHOOSER_H

#include "kvcore/store/exec/entries.h"

struct chooser {
    struct evict_owner owner; /* must be first */
    struct store *store;
    const struct memory_need *need; /* NULL if the clock hand only scans */
    uint64_t reserved_bytes;        /* reserved for another request; counts as used */
    uint64_t request_bytes;         /* memory of the request's own inodes, unless they count as protected */
    uint64_t growing_id;            /* the file or unit that the request extends, or 0 */
    uint64_t displaced_bytes;       /* memory evicted for growing_id so far */
    struct dir_limit *limit;        /* the limit below which victims are chosen, or NULL for the whole store */
    uint64_t blocked_entry_bytes;   /* of the largest dissolvable entry that is in use, or 0 */
    struct spared_files spared;
};

/* Returns a chooser for the whole store, or for `limit` if that is not NULL. */
struct chooser chooser_of(struct store *store, const struct memory_need *need, struct dir_limit *limit);
/* Call this before a search for a request, which must not evict the inodes in eviction.request_ids. */
void chooser_sort_request_ids(struct store *store);
/* Call this after each search. Returns whether it has dissolved an entry, so that another search may find a victim. */
bool chooser_dissolve_blocked(struct chooser *chooser, bool is_exhausted);
/* Call this before a victim of the store's hand is removed for a request. */
void chooser_probe_spared(const struct chooser *chooser, const struct inode *victim);
/* Returns whether a client may be using the inode without sending requests. */
bool chooser_is_cached(const struct store *store, const struct inode *inode);

#endif
