#include "kvcore/cli/common/listing.h"

#include <stddef.h>

void listing_begin(struct listing *listing, struct cli *cli, struct kv_ref dir, bool with_attr)
{
    *listing = (struct listing){.cli = cli, .dir = dir, .with_attr = with_attr, .limit = LISTING_DEFAULT};
}

static int fetch_page(struct listing *listing)
{
    struct kv_request request = {
        .op = KV_OP_LS, .inode = listing->dir, .options = KV_OPT_LIMIT, .limit = listing->limit};
    const struct kv_reply *page = &listing->page.reply;
    if (listing->with_attr)
        request.options |= KV_OPT_LONG;
    if (page->count) {
        struct bytes last = page->entries[page->count - 1].name;
        listing->after.len = 0;
        int rc = buf_append(&listing->after, last.data, last.len);
        if (rc < 0)
            return kv_reply_fail(&listing->page.reply, rc, "out of memory for a name");
    }
    if (listing->after.len) {
        request.options |= KV_OPT_AFTER;
        request.after = buf_bytes(&listing->after);
    }
    listing->index = 0;
    reply_copy_set(&listing->page, cli_call(listing->cli, &request));
    /* Only an empty page marks the end. A page may be short because the server omits expired entries. */
    listing->is_last_page = page->error || listing->one_page || page->count == 0;
    return page->error;
}

int listing_peek(struct listing *listing, const struct kv_entry **ret_entry)
{
    const struct kv_reply *page = &listing->page.reply;
    if (page->error)
        return page->error;
    if (listing->index == page->count && !listing->is_last_page) {
        int rc = fetch_page(listing);
        if (rc < 0)
            return rc;
    }
    if (listing->index == page->count)
        return 0;
    *ret_entry = &page->entries[listing->index];
    return 1;
}

int listing_next(struct listing *listing, const struct kv_entry **ret_entry)
{
    int rc = listing_peek(listing, ret_entry);
    if (rc > 0)
        listing->index++;
    return rc;
}

void listing_skip_page(struct listing *listing) { listing->index = listing->page.reply.count; }

void listing_end(struct listing *listing)
{
    buf_close(&listing->after);
    reply_copy_close(&listing->page);
}
