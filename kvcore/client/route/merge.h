/* Merges the replies of several shards: directory pages, the attributes of a divided directory, and metrics. A merged
 * page is sorted by name or by readdir cookie, and ends before any entry that a shard has yet to return, so a listing
 * skips nothing. No I/O.
 */
#ifndef KV_CLIENT_ROUTE_MERGE_H
#define KV_CLIENT_ROUTE_MERGE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/reply_copy.h"

/* One page of a listing, merged from the sorted pages of the shards. Initialize the first two fields, and zero the
 * others. */
struct merged_page {
    bool by_cookie;                                       /* sort by cookie (readdir) instead of by name */
    bool (*belongs)(const void *user, struct bytes name); /* selects the entries; NULL for all */
    struct buf runs;                                      /* struct page_run (merge.c) */
    struct buf entries; /* struct kv_entry; the names are borrowed from the shards' pages */
    size_t count;       /* number of entries */
    size_t added;       /* number of entries in the shards' pages */
    enum kv_entry_shape shape;
    /* The smallest last entry of the shards' last pages, or NULL if those are empty. Its shard may have more. */
    const struct kv_entry *end;
};

/* Adds and borrows a shard's page. Set `continued` if the shard's next page is added as well. `user` is passed to
 * `belongs`. Returns -ENOMEM on failure. */
int merged_page_add(struct merged_page *page, const struct kv_reply *part, bool continued, const void *user);

/* Collects the entries up to `end`: at most `limit`, plus any that share the last entry's cookie. If there are none
 * although `end` is set, the listing continues after `end`. Returns -ENOMEM on failure. */
int merged_page_finish(struct merged_page *page, size_t limit);
void merged_page_close(struct merged_page *page);

/* Adds one shard's part of a directory to `whole`. Initialize `whole` from the shard whose mode and owner apply. */
void merge_dir_attr(struct kv_attr *whole, const struct kv_attr *part);

/* Adds a shard's metrics to an `info` or `statfs` reply, for those fields where a total is meaningful. A shard lacks
 * the fields of operations that it has not executed, so `whole` may gain fields. Returns -ENOMEM on failure. */
int merge_metrics(struct reply_copy *whole, const struct kv_reply *part);

#endif
