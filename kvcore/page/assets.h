/* The files of kvcore/page/assets. The Makefile generates the table with scripts/embed. */
#ifndef KV_PAGE_ASSETS_H
#define KV_PAGE_ASSETS_H

#include <stddef.h>

struct page_asset {
    const char *path; /* in the URL */
    const char *content_type;
    const char *data;
    size_t len;
};

extern const struct page_asset page_assets[];
extern const size_t page_asset_count;

#endif
