#include "fsd/request/direct_io.h"

#include "fsd/request/fs.h"

/* Counts from 1, because 0 means never in struct lookup_entry. */
static uint32_t minute_now(const struct fs *fs) { return 1 + (uint32_t)(uv_now(fs->deadlines.timer.loop) / 60000); }

void direct_io_record_buffered(struct fs *fs, uint64_t id, const struct kernel_file *file)
{
    if (!direct_io_is_direct(file))
        lookup_counts_set_paged(&fs->inodes, id, minute_now(fs));
}

/* Invalidates the cached data that the write has made stale. Returns true if that was queued for the notifier. */
static bool invalidate_range(struct fs *fs, uint64_t id, uint64_t offset, uint64_t size)
{
    uint32_t paged = lookup_counts_paged(&fs->inodes, id);
    if (!fs->notifier || !paged) {
        kernel_notify_attrs(fs->conn, ino_of_id(id));
        return false;
    }
    if (minute_now(fs) - paged < DIRECT_IO_COLD_MINUTES)
        return notifier_range(fs->notifier, id, offset, size);
    lookup_counts_set_paged(&fs->inodes, id, 0);
    return notifier_inode(fs->notifier, id, true);
}

bool direct_io_on_written(struct fs *fs, uint64_t id, uint64_t offset, uint64_t size)
{
    bool waits = invalidate_range(fs, id, offset, size) && fs->direct_io.waiting < fs->direct_io.waiting_max;
    fs->direct_io.waiting += waits;
    return waits;
}

void direct_io_on_notified(struct direct_io *direct_io) { direct_io->waiting--; }
