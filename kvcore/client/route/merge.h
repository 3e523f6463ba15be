/* Puts the answers of several shards together. Pure. */
#ifndef KV_CLIENT_ROUTE_MERGE_H
#define KV_CLIENT_ROUTE_MERGE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

/* One page of a listing, made of a page from each shard. Zeroed, but for by_cookie: none has been added. */
struct merged_page {
    bool by_cookie;      /* readdir; else the order is by name */
    struct buf entries;  /* struct kv_entry; the names are borrowed from the shards' pages */
    bool has_end;        /* some shard's last page was not empty */
    struct kv_entry end; /* the least of their last entries: behind it that shard may have more */
};

/* Adds a shard's page, without the entries that `belongs` refuses. `belongs` may be NULL. `continued`: the shard's
 * next page is added, too. -ENOMEM. */
int merged_page_add(struct merged_page *page, const struct kv_reply *part, bool continued,
                    bool (*belongs)(const void *user, struct bytes name), const void *user);

/* Sorts the entries, and returns how many of them are the page: those up to its end, at most `limit`, and any more that
 * have the same cookie as the last. If that is 0 although the page has an end, the listing goes on behind the end. */
size_t merged_page_finish(struct merged_page *page, size_t limit);

/* Adds a shard's part of the root to the whole, which begins as the part whose mode and owner count. */
void merge_root(struct kv_attr *whole, const struct kv_attr *part);

/* Adds a shard's figures to those of `info` or `statfs`, where a sum has a meaning. */
void merge_figures(struct kv_field *whole, size_t count, const struct kv_reply *part);

#endif
