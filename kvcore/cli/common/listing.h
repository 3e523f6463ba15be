/* Iterates over a directory's entries in name order. Entries are fetched page by page, so only one page is in memory
 * however large the directory is.
 */
#ifndef KV_CLI_COMMON_LISTING_H
#define KV_CLI_COMMON_LISTING_H

#include "kvcore/cli/common/cli.h"
#include "kvcore/rpc/reply_copy.h"

struct listing {
    struct cli *cli;
    struct kv_ref dir; /* borrowed: the key's bytes must stay valid */
    bool with_attr;
    uint32_t limit; /* maximum entries per page */
    bool one_page;
    bool is_last_page;
    struct buf after;       /* the last name of the previous page */
    struct reply_copy page; /* the current page, or the error */
    size_t index;
};

/* Prepares a listing of names, and of attributes if `with_attr` is set. Sends no request yet, so the caller may
 * then set `limit` and `one_page`, and append to `after` the name after which the listing starts. */
void listing_begin(struct listing *listing, struct cli *cli, struct kv_ref dir, bool with_attr);

/* Return 1 and the next entry, 0 at the end, or a negative error, whose reply is in listing->page.reply. listing_peek
 * does not advance. The entry is valid until the next page is fetched, which happens when the caller requests an entry
 * beyond the current page. */
int listing_peek(struct listing *listing, const struct kv_entry **ret_entry);
int listing_next(struct listing *listing, const struct kv_entry **ret_entry);

/* Skips the rest of the page, for a caller that has processed all entries of listing->page.reply itself. */
void listing_skip_page(struct listing *listing);

void listing_end(struct listing *listing);

#endif
