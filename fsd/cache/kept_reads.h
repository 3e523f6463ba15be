/* The data of the last few reads whose pages the kernel may drop before their use (ops_read.c). Does no I/O.
 *
 * Unlike the values in meta_cache.h, this data has no lease. It serves only programs whose call began before the next
 * change had returned. A zeroed struct is empty.
 */
#ifndef KV_FSD_CACHE_KEPT_READS_H
#define KV_FSD_CACHE_KEPT_READS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

enum {
    KEPT_READS_MAX = 32,
    KEPT_LARGE_BYTES = 64 << 10,
    KEPT_LARGE_READS = 8,    /* only this many of the newest entries have more data */
    KEPT_VALUE_BYTES = 4096, /* a smaller value is in one page */
};

struct kept_read {
    uint64_t id;           /* 0 in a free entry */
    uint64_t offset, size; /* as requested; the data is shorter at the end of the file */
    uint64_t version;      /* the newest version that was known when the data arrived */
    uint64_t until_ms;     /* when the data stops replacing a request to the store; 0 for the value of a stat */
    struct buf data;
};

struct kept_reads {
    struct kept_read entries[KEPT_READS_MAX]; /* a ring */
    size_t added;
};

void kept_reads_close(struct kept_reads *kept);

/* Replaces the contents of `all` with the reply's data. Returns 0 or -ENOMEM. */
int kept_reads_gather(struct buf *all, const struct kv_reply *reply);

/* Keeps a copy of the reply's data in place of the oldest entry, unless memory runs out. Ignores read.data. */
void kept_reads_add(struct kept_reads *kept, struct kept_read read, const struct kv_reply *reply);
/* Call this when the mount changes the file. */
void kept_reads_drop(struct kept_reads *kept, uint64_t id);
/* Keeps all entries from replacing a request to the store. */
void kept_reads_expire(struct kept_reads *kept);
/* Call this for all attributes that a program may see. Drops the older values of that size. */
void kept_reads_on_attr(struct kept_reads *kept, const struct kv_attr *attr);

/* Returns the newest read at this offset, or NULL. */
const struct kept_read *kept_reads_find(const struct kept_reads *kept, uint64_t id, uint64_t offset);
/* Returns the longest whole value of at most `bytes` that is not empty, or NULL. Prefers the newest. */
const struct buf *kept_reads_find_value(const struct kept_reads *kept, uint64_t id, uint64_t bytes);

#endif
