/* Direct reads and writes, which go past the kernel's page cache (O_DIRECT), beside others that go through it.
 *
 * Before the kernel sends a direct write, it drops the written range from the cache. If the program goes on meanwhile
 * (AIO, io_uring), the kernel does not drop the range again at the answer. A program that reads the file in between
 * puts the old bytes back into the cache, or the old size and mtime, and there they would stay for good.
 *
 * So before a direct write is answered, the kernel is told to drop the range and the attributes. The attributes are
 * dropped at once. The bytes need the notifier's thread, which doubles the time of a small write; so they are dropped
 * only for a file of which the kernel was given bytes for its cache. When that was long ago, the whole file is dropped
 * once, and from then on its direct writes are fast again.
 *
 * A program that reads through the cache may keep a page locked while the kernel sends no further request, because too
 * many have no answer yet. The notifier would wait for that page, and the writes' answers for the notifier. So only
 * half of the requests that the kernel allows may wait for the notifier; a write beyond that is answered while the
 * kernel is still being told.
 *
 * Rejected: to let programs wait for each write (no FUSE_CAP_ASYNC_DIO), which halves what a queue of 16 gets done.
 */
#ifndef KV_FSD_REQUEST_DIRECT_IO_H
#define KV_FSD_REQUEST_DIRECT_IO_H

#include "fsd/request/fs.h"

enum { DIRECT_IO_COLD_MINUTES = 2 };

/* Is this read or write direct? Only then does the kernel name an owner of locks with it. */
static inline bool direct_io_is_direct(const struct fuse_file_info *file) { return file->lock_owner; }

/* Notes that the kernel's cache may get bytes of this file, unless the read or write is direct. */
void direct_io_record_buffered(struct fs *fs, uint64_t id, const struct fuse_file_info *file);

/* Call it after each direct write. True: answer the write only when the notifier has told the kernel everything
 * (fs_await_kernel), and call direct_io_on_notified then. */
bool direct_io_on_written(struct fs *fs, uint64_t id, uint64_t offset, uint64_t size);
void direct_io_on_notified(struct fs *fs);

#endif
