/* The kernel model's page cache: reads, mappings, writes and invalidation. A page is locked while it is being read. */
#include "tests/sim/mount/vfs_internal.h"

#include <sys/param.h>

enum { STALL_POLL_US = 50 };

struct page_read {
    struct vfs_file *file;
    unsigned first, count; /* pages */
    uint64_t attr_version;
    char bytes[];
};

/* Returns false, without the lock, if the page has left the cache. */
static bool lock_page(const struct vfs_inode *inode, unsigned index, struct vfs_page *page)
{
    if (!page)
        return false;
    fiber_lock(&page->lock, "a page");
    if (inode->pages[index] != page)
        fiber_unlock(&page->lock);
    return inode->pages[index] == page;
}

static struct vfs_page *lock_or_add_page(struct vfs_inode *inode, unsigned index)
{
    CHECK(index < FILE_PAGES);
    while (!lock_page(inode, index, inode->pages[index]))
        if (!inode->pages[index])
            inode->pages[index] = run_alloc(sizeof(struct vfs_page));
    return inode->pages[index];
}

static void drop_page(struct vfs_inode *inode, unsigned index, struct vfs_page *page)
{
    if (!lock_page(inode, index, page))
        return;
    TRACE("  drops page %u of %s", index, text_of_nodeid(inode->nodeid));
    inode->pages[index] = NULL;
    fiber_unlock(&page->lock);
}

/* invalidate_inode_pages2_range. It misses the pages that are added while it waits for one. */
void vfs_invalidate_pages(struct vfs_inode *inode, uint64_t offset, uint64_t length)
{
    struct vfs_page *found[FILE_PAGES];
    uint64_t end = length ? MIN(howmany(offset + length, VFS_PAGE_BYTES), FILE_PAGES) : FILE_PAGES;
    fiber_yield("drop pages");
    if (inode->cache.has_page)
        TRACE("  drops the listing of %s", text_of_nodeid(inode->nodeid));
    inode->cache.has_page = false;
    memcpy(found, inode->pages, sizeof found);
    for (uint64_t index = offset / VFS_PAGE_BYTES; index < end; index++)
        drop_page(inode, (unsigned)index, found[index]);
}

/* truncate_pagecache. It zeroes the rest of the last page, even if the file has grown again. */
void vfs_truncate_pages(struct vfs_inode *inode, uint64_t size_bytes)
{
    unsigned size = (unsigned)(size_bytes / CELL_BYTES), last = size / PAGE_CELLS, kept = size % PAGE_CELLS;
    fiber_yield("truncate pages");
    if (kept && lock_page(inode, last, inode->pages[last])) {
        TRACE("  zeroes the page of %s from %u", text_of_nodeid(inode->nodeid), size);
        memset(inode->pages[last]->data + kept, 0, PAGE_CELLS - kept);
        fiber_unlock(&inode->pages[last]->lock);
    }
    for (unsigned index = howmany(size, PAGE_CELLS); index < FILE_PAGES; index++)
        while (inode->pages[index])
            drop_page(inode, index, inode->pages[index]);
}

/* --- reading --- */

/* fuse_readpages_end. A short reply is padded with zeros. It lowers the size only if the inode is unchanged. */
static void on_pages_read(void *user, int result)
{
    struct page_read *read = user;
    struct vfs_inode *inode = read->file->inode;
    uint64_t end = (uint64_t)read->first * VFS_PAGE_BYTES + (uint64_t)result;
    if (result >= 0 && (unsigned)result < read->count * VFS_PAGE_BYTES && end < inode->attr.size &&
        inode->attr_version <= read->attr_version && !inode->is_size_unstable) {
        TRACE("  lowers the size of %s to %" PRIu64, text_of_nodeid(inode->nodeid), end / CELL_BYTES);
        vfs_supersede_attrs(inode, 0);
        inode->attr.size = end;
    }
    for (unsigned i = 0; i < read->count; i++) {
        struct vfs_page *page = inode->pages[read->first + i];
        for (unsigned cell = 0; cell < PAGE_CELLS; cell++)
            page->data[cell] = read->bytes[i * VFS_PAGE_BYTES + cell * CELL_BYTES];
        page->is_uptodate = result >= 0;
        fiber_unlock(&page->lock);
    }
    inode->invalid |= STATX_ATIME;
    inode->vfs->has_changed = true;
    vfs_put_file(read->file);
    free(read);
}

/* Fills and unlocks locked pages. Readahead completes in the background. */
static int read_pages(struct vfs_file *file, unsigned first, unsigned count, bool is_readahead)
{
    struct vfs *vfs = file->inode->vfs;
    struct fuse_read_in in = {file->opened.fh, (uint64_t)first * VFS_PAGE_BYTES, count * VFS_PAGE_BYTES,
                              .flags = (uint32_t)file->flags};
    struct page_read *read = run_alloc(sizeof *read + in.size);
    struct vfs_args args = {FUSE_READ, file->inode->nodeid, {BYTES_OF(in)}, read->bytes, in.size, .user = read};
    *read = (struct page_read){file, first, count, vfs->attr_version};
    file->refs++;
    if (is_readahead) {
        args.on_end = on_pages_read;
        fiber_yield("send a request");
        vfs_call_background(vfs, &args);
        return 0;
    }
    fiber_self()->is_reading = true;
    int rc = vfs_call(vfs, &args);
    while (fiber_self()->stalls_read)
        fiber_sleep(STALL_POLL_US);
    on_pages_read(read, rc);
    fiber_self()->is_reading = false;
    return MIN(rc, 0);
}

static void read_ahead(struct vfs_file *file, unsigned first)
{
    struct vfs_inode *inode = file->inode;
    unsigned end = first;
    unsigned pages_max = mount_run.options.workload == WORKLOAD_DOWNLOADS ? 1 + run_below(2) : FILE_PAGES;
    while (end * PAGE_CELLS < vfs_size(inode) && !inode->pages[end] && end - first < pages_max)
        lock_or_add_page(inode, end++);
    if (end > first)
        read_pages(file, first, end - first, true);
}

static bool has_page(const struct vfs_inode *inode, unsigned index)
{
    return inode->pages[index] && inode->pages[index]->is_uptodate;
}

/* filemap_get_pages and filemap_fault. Only a failed readahead is repeated. */
static int load_page(struct vfs_file *file, unsigned index, bool reads_ahead)
{
    struct vfs_inode *inode = file->inode;
    int rc = 0;
    while (rc == 0 && !has_page(inode, index)) {
        if (reads_ahead && !fiber_self()->stalls_read)
            read_ahead(file, index);
        if (inode->pages[index] && inode->pages[index]->lock.has_writer) {
            fiber_await_unlock(&inode->pages[index]->lock, "a page");
        } else if (!has_page(inode, index)) {
            lock_or_add_page(inode, index);
            rc = read_pages(file, index, 1, false);
        }
    }
    return rc;
}

bool vfs_peek_cells(const struct vfs_inode *inode, struct cells *cells)
{
    for (unsigned at; cells->count < cells->wanted && (at = cells->offset + cells->count) < vfs_size(inode);) {
        if (!has_page(inode, at / PAGE_CELLS))
            return false;
        cells->data[cells->count++] = inode->pages[at / PAGE_CELLS]->data[at % PAGE_CELLS];
    }
    return true;
}

/* filemap_read reads the size after it has got the page, which may have left the cache by then. */
static void stall_and_copy(const struct vfs_inode *inode, unsigned index, struct cells *cells)
{
    const struct vfs_page *page = inode->pages[index];
    fiber_self()->is_reading = true;
    while (fiber_self()->stalls_copy)
        fiber_sleep(STALL_POLL_US);
    fiber_self()->is_reading = false;
    unsigned end = MIN(vfs_size(inode), (index + 1) * PAGE_CELLS);
    for (unsigned at; cells->count < cells->wanted && (at = cells->offset + cells->count) < end;)
        cells->data[cells->count++] = page->data[at % PAGE_CELLS];
}

static int copy_cells(struct vfs_file *file, struct cells *cells, bool reads_ahead)
{
    int rc = 0;
    while (rc == 0 && !vfs_peek_cells(file->inode, cells)) {
        unsigned index = (cells->offset + cells->count) / PAGE_CELLS;
        rc = load_page(file, index, reads_ahead);
        if (rc == 0 && fiber_self()->stalls_copy)
            stall_and_copy(file->inode, index, cells);
    }
    return rc;
}

/* A page fault uses the cached size, and never refreshes it. After many misses or MADV_RANDOM it skips the readahead,
 * so a single failed READ raises SIGBUS. */
int vfs_read_mapping(struct vfs_file *file, struct cells *cells) { return copy_cells(file, cells, run_one_in(2)); }

/* fuse_direct_read_iter uses neither pages nor attributes. */
static int read_direct(struct vfs_file *file, struct cells *cells)
{
    char bytes[FILE_CELLS * CELL_BYTES];
    struct fuse_read_in in = {
        file->opened.fh,   (uint64_t)cells->offset * CELL_BYTES, cells->wanted * CELL_BYTES, FUSE_READ_LOCKOWNER,
        fiber_self()->tid, .flags = (uint32_t)file->flags};
    struct vfs_args args = {FUSE_READ, file->inode->nodeid, {BYTES_OF(in)}, bytes, .out_bytes = in.size};
    int rc = vfs_call(file->inode->vfs, &args);
    for (int at = 0; at < rc; at += CELL_BYTES)
        cells->data[cells->count++] = bytes[at];
    file->inode->invalid |= STATX_ATIME;
    return MIN(rc, 0);
}

/* fuse_file_read_iter */
int vfs_read(struct vfs_file *file, struct cells *cells)
{
    struct vfs_inode *inode = file->inode;
    if (vfs_is_direct(file))
        return read_direct(file, cells);
    bool needs_size = inode->vfs->flags & FUSE_AUTO_INVAL_DATA || cells->offset + cells->wanted > vfs_size(inode);
    int rc = needs_size ? vfs_refresh_attrs(file, STATX_SIZE) : 0;
    if (rc < 0 || inode->vfs->kernel < LINUX_7_3)
        return rc < 0 ? rc : copy_cells(file, cells, true);

    /* The size at the start limits the call. */
    unsigned wanted = cells->wanted, size = vfs_size(inode);
    cells->wanted = MIN(wanted, size - MIN(size, cells->offset));
    fiber_self()->is_reading = true;
    while (fiber_self()->stalls_page)
        fiber_sleep(STALL_POLL_US);
    fiber_self()->is_reading = false;
    rc = copy_cells(file, cells, true);
    cells->wanted = wanted;
    return rc;
}

/* --- writing --- */

/* A cached write sends what its pages contain by then. `pages` is NULL for a direct write. */
static int send_write(struct vfs_file *file, unsigned offset, unsigned count, char value, struct vfs_page *const *pages)
{
    char bytes[FILE_CELLS * CELL_BYTES];
    struct fuse_write_in in = {file->opened.fh, (uint64_t)offset * CELL_BYTES, count * CELL_BYTES,
                               .flags = (uint32_t)file->flags};
    struct fuse_write_out out;
    if (vfs_is_direct(file)) {
        in.write_flags = FUSE_WRITE_LOCKOWNER;
        in.lock_owner = fiber_self()->tid;
    }
    struct vfs_args args = {
        FUSE_WRITE, file->inode->nodeid, {BYTES_OF(in), bytes_make(bytes, in.size)}, &out, .out_bytes = sizeof out};
    fiber_yield("send a request");
    while (fiber_self()->stalls_request)
        fiber_sleep(STALL_POLL_US);
    for (unsigned at = offset; at < offset + count; at++)
        memset(bytes + (size_t)(at - offset) * CELL_BYTES,
               pages ? pages[at / PAGE_CELLS]->data[at % PAGE_CELLS] : value, CELL_BYTES);
    int rc = vfs_call_now(file->inode->vfs, &args);
    if (rc >= 0 && memchr(bytes, 0, in.size))
        run_fail(VIOLATION_ZEROED, "a write has stored null bytes in place of its data");
    for (unsigned at = offset; rc < 0 && pages && at < offset + count; at++)
        pages[at / PAGE_CELLS]->is_uptodate = false;
    CHECK(rc < 0 || out.size == in.size);
    return MIN(rc, 0);
}

/* fuse_perform_write. The data is in the cache before it is sent. A partly written page that was not cached ends a
 * request, and stays locked until the reply. */
static int write_through(struct vfs_file *file, unsigned offset, unsigned end, char value)
{
    int rc = 0;
    struct vfs_page *pages[FILE_PAGES];
    vfs_check_privileges(file->inode);
    file->inode->has_no_privileges = file->inode->vfs->flags & FUSE_HANDLE_KILLPRIV_V2;
    file->inode->is_size_unstable = end > vfs_size(file->inode);
    for (unsigned at = offset; rc == 0 && at < end;) {
        struct vfs_page *page = pages[at / PAGE_CELLS] = lock_or_add_page(file->inode, at / PAGE_CELLS);
        unsigned count = MIN(end - at, PAGE_CELLS - at % PAGE_CELLS);
        memset(page->data + at % PAGE_CELLS, value, count);
        at += count;
        page->is_uptodate |= count == PAGE_CELLS;
        bool keeps_lock = !page->is_uptodate;
        if (!keeps_lock)
            fiber_unlock(&page->lock);
        if (keeps_lock || at == end) {
            rc = send_write(file, offset, at - offset, value, pages);
            offset = at;
        }
        if (keeps_lock)
            fiber_unlock(&page->lock);
    }
    return rc;
}

/* fuse_direct_io. Linux 6.1 leaves the cached pages alone. */
static int write_direct(struct vfs_file *file, unsigned offset, unsigned count, char value)
{
    bool invalidates = file->inode->vfs->kernel > LINUX_6_1;
    if (invalidates)
        vfs_invalidate_pages(file->inode, (uint64_t)offset * CELL_BYTES, (uint64_t)count * CELL_BYTES);
    int rc = send_write(file, offset, count, value, NULL);
    if (invalidates && rc == 0)
        vfs_invalidate_pages(file->inode, (uint64_t)offset * CELL_BYTES, (uint64_t)count * CELL_BYTES);
    return rc;
}

/* An append uses the cached size. The size is raised even after a later truncation (fuse_write_update_attr). */
int vfs_write(struct vfs_file *file, unsigned offset, unsigned count, char value)
{
    struct vfs_inode *inode = file->inode;
    fiber_lock(&inode->lock, "the inode's lock");
    if (file->flags & O_APPEND)
        offset = vfs_size(inode);
    int rc = vfs_is_direct(file) ? write_direct(file, offset, count, value)
                                 : write_through(file, offset, offset + count, value);
    while (fiber_self()->stalls_write)
        fiber_sleep(STALL_POLL_US);
    if (rc == 0 && offset + count > vfs_size(inode)) {
        TRACE("  raises the size of %s to %u", text_of_nodeid(inode->nodeid), offset + count);
        inode->attr.size = (uint64_t)(offset + count) * CELL_BYTES;
    }
    vfs_supersede_attrs(inode, STATX_SIZE | STATX_BLOCKS | STATX_MTIME | STATX_CTIME);
    inode->is_size_unstable = false;
    inode->vfs->has_changed = true;
    fiber_unlock(&inode->lock);
    return rc;
}
