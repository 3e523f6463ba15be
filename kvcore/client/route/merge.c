#include "kvcore/client/route/merge.h"

#include <errno.h>
#include <stdlib.h>

static int compare_names(const void *a, const void *b)
{
    return bytes_compare(((const struct kv_entry *)a)->name, ((const struct kv_entry *)b)->name);
}

static int compare_cookies(const void *a, const void *b)
{
    const struct kv_entry *x = a, *y = b;
    return (x->cookie > y->cookie) - (x->cookie < y->cookie);
}

static int compare(const struct merged_page *page, const struct kv_entry *a, const struct kv_entry *b)
{
    return page->by_cookie ? compare_cookies(a, b) : compare_names(a, b);
}

int merged_page_add(struct merged_page *page, const struct kv_reply *part, bool continued,
                    bool (*belongs)(const void *user, struct bytes name), const void *user)
{
    if (!part->count)
        return 0;
    const struct kv_entry *last = &part->entries[part->count - 1];
    if (!continued && (!page->has_end || compare(page, last, &page->end) < 0))
        page->end = *last;
    page->has_end = page->has_end || !continued;
    for (size_t i = 0; i < part->count; i++)
        if ((!belongs || belongs(user, part->entries[i].name)) &&
            buf_append(&page->entries, &part->entries[i], sizeof *last) < 0)
            return -ENOMEM;
    return 0;
}

size_t merged_page_finish(struct merged_page *page, size_t limit)
{
    struct kv_entry *entries = (struct kv_entry *)(void *)page->entries.data;
    size_t count = page->entries.len / sizeof *entries, taken = 0;
    if (count)
        qsort(entries, count, sizeof *entries, page->by_cookie ? compare_cookies : compare_names);
    while (taken < count && (!page->has_end || compare(page, &entries[taken], &page->end) <= 0) &&
           (taken < limit || (taken && compare(page, &entries[taken], &entries[taken - 1]) == 0)))
        taken++;
    return taken;
}

static int64_t later(int64_t a, int64_t b) { return a > b ? a : b; }

/* The version is a sum, so that it increases with every write at any shard. */
void merge_root(struct kv_attr *whole, const struct kv_attr *part)
{
    whole->version += part->version;
    whole->nlink += part->nlink > 2 ? part->nlink - 2 : 0;
    whole->mtime_ns = later(whole->mtime_ns, part->mtime_ns);
    whole->ctime_ns = later(whole->ctime_ns, part->ctime_ns);
    whole->leased = whole->leased && part->leased;
    whole->no_xattrs = whole->no_xattrs && part->no_xattrs;
}

static bool is_summed(const char *name)
{
    static const char *const prefixes[] = {"bytes_",    "nodes_", "memory.used_bytes", "memory.max_bytes",
                                           "keyspace.", "stats.", "sessions.",         "locks.",
                                           "clients.",  "net.",   "leases.count",      "cluster.slots"};
    for (size_t i = 0; i < sizeof prefixes / sizeof *prefixes; i++)
        if (strncmp(name, prefixes[i], strlen(prefixes[i])) == 0)
            return true;
    return false;
}

void merge_metrics(struct kv_field *whole, size_t count, const struct kv_reply *part)
{
    for (size_t i = 0; i < count; i++)
        for (size_t k = 0; k < part->count && is_summed(whole[i].name); k++)
            if (strcmp(whole[i].name, part->fields[k].name) == 0)
                whole[i].number += part->fields[k].number;
}
