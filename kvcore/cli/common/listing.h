/* Lists a directory's entries in the order of their names. They are fetched page by page, so that only one page is in
 * memory, however large the directory is. */
#ifndef KV_CLI_COMMON_LISTING_H
#define KV_CLI_COMMON_LISTING_H

#include "kvcore/cli/common/tool.h"
#include "kvcore/rpc/reply_copy.h"

struct listing {
    struct tool *tool;
    struct kv_ref dir; /* borrowed: the bytes of a key must stay valid */
    bool with_attr;
    uint32_t limit; /* entries in a page */
    bool one_page;
    bool last;              /* no page follows */
    struct buf after;       /* the last name of the previous page */
    struct reply_copy page; /* the current page, or the error */
    size_t at;
};

/* Prepares a listing of the names, or with `with_attr` of the attributes too. Sends no request yet. */
void listing_begin(struct listing *listing, struct tool *tool, struct kv_ref dir, bool with_attr);

/* Call these before the first entry. listing_after begins behind this name (-ENOMEM). listing_limit restricts the
 * listing to one page of `limit` entries. */
int listing_after(struct listing *listing, struct bytes after);
void listing_limit(struct listing *listing, uint32_t limit);

/* 1 and the next entry, which is valid until another page is fetched; 0: the end; negative: an error, also in
 * listing->page.reply. listing_peek does not advance. The next page is fetched when an entry behind the last one is
 * requested. */
int listing_peek(struct listing *listing, const struct kv_entry **ret_entry);
int listing_next(struct listing *listing, const struct kv_entry **ret_entry);

/* Skips the rest of the page, for a caller that uses all entries of listing->page.reply at once. */
void listing_skip_page(struct listing *listing);

void listing_end(struct listing *listing);

#endif
