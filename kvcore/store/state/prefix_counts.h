/* Finds the key prefixes that receive the most requests, in constant memory and at a negligible cost. Does no I/O.
 *
 * The prefix of depth N is a key up to its Nth slash, or the whole key if it has fewer. The directory of a Redis
 * database does not count toward the depth. Each depth has a table in which a new prefix replaces the least busy one
 * and inherits its rank (Space-Saving: Metwally, Agrawal and El Abbadi, 2005). A prefix with more than 1/PREFIX_ENTRIES
 * of the requests therefore stays in the table. The inherited rank is never reported, so keys that are used once do
 * not appear busy.
 *
 * The first requests of each second are all counted. After that, requests are sampled at random and ever more rarely,
 * and each sample is weighted accordingly: about 2000 samples are taken of a million requests.
 *
 * The counts cover the current window and the one before it. Reading them changes nothing for other observers.
 */
#ifndef KV_STORE_STATE_PREFIX_COUNTS_H
#define KV_STORE_STATE_PREFIX_COUNTS_H

#include "kvcore/rpc/fields.h"

enum { PREFIX_WINDOW_MS = 5000 };

struct prefix_entry {
    uint32_t counts[2][2]; /* [current, previous window][reads, writes] */
    uint32_t len;
    char prefix[TIMING_KEY_BYTES];
};

struct prefix_table {
    uint32_t hashes[PREFIX_ENTRIES];
    uint32_t ranks[PREFIX_ENTRIES]; /* 0 for a free entry */
    struct prefix_entry entries[PREFIX_ENTRIES];
};

/* A zeroed struct is empty. */
struct prefix_counts {
    uint32_t skip;    /* requests to pass over before the next sample */
    uint32_t samples; /* taken in this second */
    uint64_t random;
    int64_t second_end_ms, window_end_ms;
    bool has_previous_window;
    struct prefix_table tables[PREFIX_DEPTH_MAX];
};

void prefix_counts_start_second(struct prefix_counts *counts, int64_t now_ms);

/* Call this before counting a batch of requests. */
static inline void prefix_counts_advance(struct prefix_counts *counts, int64_t now_ms)
{
    if (now_ms >= counts->second_end_ms)
        prefix_counts_start_second(counts, now_ms);
}

/* Call this for each request. If it returns true, pass the request's key to prefix_counts_add. */
static inline bool prefix_counts_wants_sample(struct prefix_counts *counts) { return counts->skip-- == 0; }

/* An empty key stands for a request that names no inode, and is not counted. */
void prefix_counts_add(struct prefix_counts *counts, struct bytes key, bool is_write);

/* Adds a row for each of the `limit` busiest prefixes, busiest first. `depth` is 1 to PREFIX_DEPTH_MAX. */
void prefix_counts_add_rows(struct prefix_counts *counts, unsigned depth, uint32_t limit, int64_t now_ms,
                            struct kv_fields *fields);

#endif
