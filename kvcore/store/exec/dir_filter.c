/* In name order, the visible entries are found from the user's grants: each grant names one entry, or a run of entries
 * with a common prefix.
 *
 * In cookie order they are scattered among the hidden entries. If many are visible, a scan soon fills a page. If few
 * are, it is cheaper to list them all by name and sort them. With V of N entries visible, a page of P entries costs P *
 * N / V steps by scanning and V steps by name, so the cheaper method never takes more than sqrt(P * N). Both produce
 * the same page.
 */
#include "kvcore/store/exec/dir_filter.h"

#include "kvcore/store/state/effective_perm.h"

#include <errno.h>
#include <math.h>
#include <stdlib.h>

enum {
    BATCH = 256,          /* entries read from the directory at a time */
    FIRST_SCAN_PAGES = 8, /* a scan is tried first, over this many pages of entries */
};

bool dir_filter_attr(const struct exec *exec, const struct inode *dir, struct kv_attr *attr)
{
    struct store *store = exec->store;
    struct key_builder path;
    bool has_key = key_builder_init_at(&path, dir);
    if (has_key && permissions_for_key(&exec->user->permissions, key_builder_key(&path)) >= PERM_READ)
        return false;
    uint64_t version = state_version(&store->state, exec->changed ? exec->index : store->state.index);
    struct traverse_stamp stamp = {clock_real_ns(store->options.clock), version};
    if (has_key && inode_nlink(dir))
        stamp =
            traverse_dirs_get_stamp(&store->state.traverse_dirs, exec->user, dir->id, key_builder_key(&path), stamp);
    attr->version = stamp.version;
    attr->atime_ns = attr->mtime_ns = attr->ctime_ns = stamp.time_ns;
    attr->nlink = attr->nlink != 0;
    attr->stored = 0;
    attr->has_tree_size = false;
    return true;
}

/* --- by name --- */

/* One name, or with is_prefix all names that start with it. */
struct name_span {
    struct bytes name;
    bool is_prefix;
};

struct dir_filter {
    const struct permissions *rights;
    const struct dir *dir;
    struct key_builder path;
    size_t span_count;
    struct name_span spans[USER_GRANTS_MAX]; /* sorted by name */
};

static int compare_spans(const void *a, const void *b)
{
    return bytes_compare(((const struct name_span *)a)->name, ((const struct name_span *)b)->name);
}

static void filter_init(struct dir_filter *filter, const struct exec *exec, const struct inode *dir)
{
    filter->rights = &exec->user->permissions;
    filter->dir = inode_dir(dir);
    filter->span_count = 0;
    bool has_key = key_builder_init_at(&filter->path, dir);
    for (size_t i = 0; has_key && i < filter->rights->count; i++) {
        struct name_span *span = &filter->spans[filter->span_count];
        filter->span_count +=
            grant_is_below(&filter->rights->grants[i], key_builder_key(&filter->path), &span->name, &span->is_prefix);
    }
    qsort(filter->spans, filter->span_count, sizeof *filter->spans, compare_spans);
}

static bool is_visible(struct dir_filter *filter, const struct dentry *dentry)
{
    key_builder_push(&filter->path, dentry_name(dentry));
    enum permission perm = permissions_for_key(filter->rights, key_builder_key(&filter->path));
    key_builder_pop(&filter->path);
    return effective_perm_for_type(perm, dentry_inode(dentry)) != PERM_NONE;
}

static bool has_prefix(const struct dentry *dentry, struct bytes prefix)
{
    return dentry->name_len >= prefix.len && memcmp(dentry->name, prefix.data, prefix.len) == 0;
}

/* Lists the entries after `after` whose names extend the span's name. */
static size_t list_run(const struct dir_filter *filter, const struct name_span *span, struct bytes after,
                       struct dentry **found, size_t max)
{
    size_t count = 0;
    if (bytes_compare(after, span->name) < 0)
        after = span->name;
    for (size_t step = 1; count < max; step = step < BATCH ? 2 * step : step) {
        size_t end = count + dir_list(filter->dir, after, found + count, max - count < step ? max - count : step);
        if (end == count)
            break;
        for (; count < end; count++)
            if (!has_prefix(found[count], span->name))
                return count;
        after = dentry_name(found[count - 1]);
    }
    return count;
}

/* Spans may overlap, so each continues after the last name found. */
static size_t list(struct dir_filter *filter, struct bytes after, struct dentry **found, size_t max)
{
    size_t count = 0;
    for (const struct name_span *span = filter->spans; span < filter->spans + filter->span_count && count < max;
         span++) {
        struct dentry *dentry = bytes_compare(span->name, after) > 0 ? dir_find(filter->dir, span->name) : NULL;
        if (dentry && is_visible(filter, dentry))
            found[count++] = dentry;
        if (span->is_prefix)
            count += list_run(filter, span, after, found + count, max - count);
        if (count)
            after = dentry_name(found[count - 1]);
    }
    return count;
}

int dir_filter_prepare(const struct exec *exec, const struct inode *dir)
{
    struct dir_filter filter;
    filter_init(&filter, exec, dir);
    for (size_t i = 0; i < filter.span_count; i++)
        if (filter.spans[i].is_prefix)
            return exec_prepare_list(exec, dir);
    return 0;
}

size_t dir_filter_list(const struct exec *exec, const struct inode *dir, struct bytes after, struct dentry **found,
                       size_t max)
{
    struct dir_filter filter;
    filter_init(&filter, exec, dir);
    return list(&filter, after, found, max);
}

/* --- by cookie --- */

enum { ABORTED = 1 };

static size_t count_of(const struct buf *page) { return page->len / sizeof(struct dir_scan_entry); }

/* Collects more than `max` visible entries, or all of them. Returns ABORTED if that takes more than `steps`. */
static int gather_by_scan(struct dir_filter *filter, uint64_t after, size_t max, size_t steps, struct buf *page)
{
    struct dir_scan_entry batch[BATCH];
    size_t count;
    page->len = 0;
    for (size_t taken = 0; count_of(page) <= max && (count = dir_scan(filter->dir, after, batch, BATCH));
         taken += count) {
        if (taken >= steps)
            return ABORTED;
        for (size_t i = 0; i < count; i++)
            if (is_visible(filter, batch[i].dentry) && buf_append(page, &batch[i], sizeof *batch) < 0)
                return -ENOMEM;
        after = batch[count - 1].cookie;
    }
    return 0;
}

static int compare_cookies(const void *a, const void *b)
{
    const struct dir_scan_entry *one = a, *other = b;
    return (one->cookie > other->cookie) - (one->cookie < other->cookie);
}

/* Collects all visible entries after the cookie. Returns ABORTED if that takes more than `steps`. */
static int gather_by_name(struct dir_filter *filter, uint64_t after, size_t steps, struct buf *page)
{
    struct dentry *batch[BATCH];
    struct bytes last = {0};
    size_t count;
    page->len = 0;
    for (size_t taken = 0; (count = list(filter, last, batch, BATCH)); taken += count) {
        if (taken >= steps)
            return ABORTED;
        for (size_t i = 0; i < count; i++) {
            struct dir_scan_entry found = {dir_cookie(filter->dir, dentry_name(batch[i])), batch[i]};
            if (found.cookie > after && buf_append(page, &found, sizeof found) < 0)
                return -ENOMEM;
        }
        last = dentry_name(batch[count - 1]);
    }
    if (page->len)
        qsort(page->data, count_of(page), sizeof(struct dir_scan_entry), compare_cookies);
    return 0;
}

/* Returns how many collected entries fit in a page without splitting a group of equal cookies. */
static size_t count_fitting(const struct buf *page, size_t max)
{
    const struct dir_scan_entry *all = (const struct dir_scan_entry *)(const void *)page->data;
    if (count_of(page) <= max)
        return count_of(page);
    size_t count = max;
    while (count && all[count - 1].cookie == all[max].cookie)
        count--;
    return count ? count : max;
}

int dir_filter_scan(const struct exec *exec, const struct inode *dir, uint64_t after, struct dir_scan_entry *found,
                    size_t max, size_t *ret_count)
{
    struct dir_filter filter;
    struct buf page = {0};
    filter_init(&filter, exec, dir);
    int rc = gather_by_scan(&filter, after, max, FIRST_SCAN_PAGES * max, &page);
    if (rc == ABORTED && (rc = dir_filter_prepare(exec, dir)) == 0)
        rc = gather_by_name(&filter, after, (size_t)sqrt((double)max * (double)dir_count(filter.dir)), &page);
    if (rc == ABORTED)
        rc = gather_by_scan(&filter, after, max, SIZE_MAX, &page);
    if (rc == 0 && (*ret_count = count_fitting(&page, max)))
        memcpy(found, page.data, *ret_count * sizeof *found);
    buf_close(&page);
    return rc;
}
