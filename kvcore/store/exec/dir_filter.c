/* BY NAME the visible entries are found from the user's grants: each names one entry, or a run of entries with the same
 * beginning.
 *
 * BY COOKIE they lie scattered among the hidden ones. If many are visible, a scan soon fills a page. If few are, it is
 * cheaper to take all by name and sort them. With V visible entries of N, a page of P costs P * N / V steps the one way
 * and V the other, so the better way never takes more than the square root of P * N. Both give the same page.
 */
#include "kvcore/store/exec/dir_filter.h"

#include "kvcore/store/state/effective_perm.h"

#include <errno.h>
#include <math.h>
#include <stdlib.h>

enum {
    BATCH = 256,     /* entries taken from the directory at a time */
    TRIAL_PAGES = 8, /* a scan is tried first, for so many pages of entries */
};

void view_attr(const struct exec *exec, const struct inode *dir, struct kv_attr *attr)
{
    struct store *store = exec->store;
    struct key_builder path;
    bool has_key = key_builder_init_at(&path, dir);
    if (has_key && rights_at(&exec->user->rights, key_builder_key(&path)) >= RIGHT_READ)
        return;
    uint64_t version = state_version(&store->state, exec->changed ? exec->index : store->state.index);
    struct traverse_stamp stamp = {clock_real_ns(store->options.clock), version};
    if (has_key && inode_nlink(dir))
        stamp =
            traverse_dirs_get_stamp(&store->state.traverse_dirs, exec->user, dir->id, key_builder_key(&path), stamp);
    attr->version = stamp.version;
    attr->atime_ns = attr->mtime_ns = attr->ctime_ns = stamp.time_ns;
    attr->nlink = attr->nlink != 0;
    attr->stored = 0;
}

/* --- by name --- */

/* An entry, or all whose names begin so. */
struct span {
    struct bytes name;
    bool is_open;
};

struct view {
    const struct rights *rights;
    const struct dir *dir;
    struct key_builder way;
    size_t span_count;
    struct span spans[USER_GRANTS_MAX]; /* in the order of their names */
};

static int compare_spans(const void *a, const void *b)
{
    return bytes_compare(((const struct span *)a)->name, ((const struct span *)b)->name);
}

static void view_begin(struct view *view, const struct exec *exec, const struct inode *dir)
{
    view->rights = &exec->user->rights;
    view->dir = inode_dir(dir);
    view->span_count = 0;
    bool has_key = key_builder_init_at(&view->way, dir);
    for (size_t i = 0; has_key && i < view->rights->count; i++) {
        struct span *span = &view->spans[view->span_count];
        view->span_count +=
            grant_is_below(&view->rights->grants[i], key_builder_key(&view->way), &span->name, &span->is_open);
    }
    qsort(view->spans, view->span_count, sizeof *view->spans, compare_spans);
}

static bool shows(struct view *view, const struct dentry *dentry)
{
    key_builder_push(&view->way, dentry_name(dentry));
    enum right perm = rights_at(view->rights, key_builder_key(&view->way));
    key_builder_pop(&view->way);
    return effective_perm_for_type(perm, dentry_inode(dentry)) != RIGHT_NONE;
}

static bool begins_with(const struct dentry *dentry, struct bytes beginning)
{
    return dentry->name_len >= beginning.len && memcmp(dentry->name, beginning.data, beginning.len) == 0;
}

/* The entries behind `after` whose names go on behind the span's. */
static size_t list_run(const struct view *view, const struct span *span, struct bytes after, struct dentry **found,
                       size_t max)
{
    size_t count = 0;
    if (bytes_compare(after, span->name) < 0)
        after = span->name;
    for (size_t step = 1; count < max; step = step < BATCH ? 2 * step : step) {
        size_t end = count + dir_list(view->dir, after, found + count, max - count < step ? max - count : step);
        if (end == count)
            break;
        for (; count < end; count++)
            if (!begins_with(found[count], span->name))
                return count;
        after = dentry_name(found[count - 1]);
    }
    return count;
}

/* Spans may overlap, so each goes on behind the last name that was found. */
static size_t list(struct view *view, struct bytes after, struct dentry **found, size_t max)
{
    size_t count = 0;
    for (const struct span *span = view->spans; span < view->spans + view->span_count && count < max; span++) {
        struct dentry *dentry = bytes_compare(span->name, after) > 0 ? dir_find(view->dir, span->name) : NULL;
        if (dentry && shows(view, dentry))
            found[count++] = dentry;
        if (span->is_open)
            count += list_run(view, span, after, found + count, max - count);
        if (count)
            after = dentry_name(found[count - 1]);
    }
    return count;
}

size_t view_list(const struct exec *exec, const struct inode *dir, struct bytes after, struct dentry **found,
                 size_t max)
{
    struct view view;
    view_begin(&view, exec, dir);
    return list(&view, after, found, max);
}

/* --- by cookie --- */

enum { GIVEN_UP = 1 };

static size_t count_of(const struct buf *page) { return page->len / sizeof(struct dir_scan_entry); }

/* Gathers more than `max` visible entries, or all, unless that takes more than `steps`. */
static int gather_by_scan(struct view *view, uint64_t after, size_t max, size_t steps, struct buf *page)
{
    struct dir_scan_entry batch[BATCH];
    size_t count;
    page->len = 0;
    for (size_t taken = 0; count_of(page) <= max && (count = dir_scan(view->dir, after, batch, BATCH));
         taken += count) {
        if (taken >= steps)
            return GIVEN_UP;
        for (size_t i = 0; i < count; i++)
            if (shows(view, batch[i].dentry) && buf_append(page, &batch[i], sizeof *batch) < 0)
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

/* Gathers all visible entries behind the cookie, unless that takes more than `steps`. */
static int gather_by_name(struct view *view, uint64_t after, size_t steps, struct buf *page)
{
    struct dentry *batch[BATCH];
    struct bytes last = {0};
    size_t count;
    page->len = 0;
    for (size_t taken = 0; (count = list(view, last, batch, BATCH)); taken += count) {
        if (taken >= steps)
            return GIVEN_UP;
        for (size_t i = 0; i < count; i++) {
            struct dir_scan_entry found = {dir_cookie(view->dir, dentry_name(batch[i])), batch[i]};
            if (found.cookie > after && buf_append(page, &found, sizeof found) < 0)
                return -ENOMEM;
        }
        last = dentry_name(batch[count - 1]);
    }
    if (page->len)
        qsort(page->data, count_of(page), sizeof(struct dir_scan_entry), compare_cookies);
    return 0;
}

/* How many of the gathered entries fit, without parting equal cookies. */
static size_t fitting(const struct buf *page, size_t max)
{
    const struct dir_scan_entry *all = (const struct dir_scan_entry *)(const void *)page->data;
    if (count_of(page) <= max)
        return count_of(page);
    size_t count = max;
    while (count && all[count - 1].cookie == all[max].cookie)
        count--;
    return count ? count : max;
}

int view_scan(const struct exec *exec, const struct inode *dir, uint64_t after, struct dir_scan_entry *found,
              size_t max, size_t *ret_count)
{
    struct view view;
    struct buf page = {0};
    view_begin(&view, exec, dir);
    int rc = gather_by_scan(&view, after, max, TRIAL_PAGES * max, &page);
    if (rc == GIVEN_UP)
        rc = gather_by_name(&view, after, (size_t)sqrt((double)max * (double)dir_count(view.dir)), &page);
    if (rc == GIVEN_UP)
        rc = gather_by_scan(&view, after, max, SIZE_MAX, &page);
    if (rc == 0 && (*ret_count = fitting(&page, max)))
        memcpy(found, page.data, *ret_count * sizeof *found);
    buf_close(&page);
    return rc;
}
