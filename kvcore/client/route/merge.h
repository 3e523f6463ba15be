/* Merges the replies of several shards: directory pages, the attributes of a divided directory, and metrics. A merged
 * page is sorted by name or by readdir cookie, and ends before any entry that a shard has yet to return, so a listing
 * skips nothing. No I/O.
 */
#ifndef KV_CLIENT_ROUTE_MERGE_H
#define KV_CLIENT_ROUTE_MERGE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/reply_copy.h"

/* One page of a listing, merged from one page of each shard. Initialize by zeroing and setting by_cookie. */
struct merged_page {
    bool by_cookie;      /* sort by cookie (readdir) instead of by name */
    struct buf entries;  /* struct kv_entry; the names are borrowed from the shards' pages */
    bool has_end;        /* at least one shard's last page was not empty */
    struct kv_entry end; /* the smallest last entry of those pages; that shard may have more entries after it */
};

/* Adds a shard's page, omitting the entries for which `belongs` (may be NULL) returns false. Set `continued` if the
 * shard's next page is added as well. Returns -ENOMEM on failure. */
int merged_page_add(struct merged_page *page, const struct kv_reply *part, bool continued,
                    bool (*belongs)(const void *user, struct bytes name), const void *user);

/* Sorts the entries and returns how many of them form the page: the entries up to `end`, at most `limit`, plus any that
 * share the last entry's cookie. If the result is 0 although has_end is set, the listing continues after `end`. */
size_t merged_page_finish(struct merged_page *page, size_t limit);

/* Adds one shard's part of a directory to `whole`. Initialize `whole` from the shard whose mode and owner apply. */
void merge_dir_attr(struct kv_attr *whole, const struct kv_attr *part);

/* Adds a shard's metrics to an `info` or `statfs` reply, for those fields where a total is meaningful. A shard lacks
 * the fields of operations that it has not executed, so `whole` may gain fields. Returns -ENOMEM on failure. */
int merge_metrics(struct reply_copy *whole, const struct kv_reply *part);

#endif
