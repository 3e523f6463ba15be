/* The contents of an open file or directory. Descriptors share them until one modifies them. All contents of a
 * mount count against one memory limit.
 */
#ifndef KV_FSD_REDIS_CONTENTS_H
#define KV_FSD_REDIS_CONTENTS_H

#include "kvcore/base/buf.h"

struct contents_budget {
    uint64_t used_bytes, max_bytes;
};

struct contents {
    struct buf buf;
    struct contents_budget *budget;
    unsigned refs;
};

/* Returns empty contents, or NULL if out of memory. */
struct contents *contents_new(struct contents_budget *budget);
struct contents *contents_ref(struct contents *value);
/* Accepts NULL. */
void contents_unref(struct contents *value);

/* These replace *value with a copy if it is shared, and fill a gap with zeros. They return -EFBIG beyond
 * REDIS_ARGUMENT_BYTES_MAX and -ENOMEM beyond the budget, with the contents unchanged. */
int contents_resize(struct contents **value, uint64_t size);
int contents_write(struct contents **value, uint64_t offset, struct bytes data);
int contents_append(struct contents **value, struct bytes data);

#endif
