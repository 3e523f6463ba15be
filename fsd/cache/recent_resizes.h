/* Detects a write whose data the kernel may have zeroed. Does no I/O.
 *
 * A thread that stores a new size then zeroes the rest of the last page, without the inode's lock. A concurrent write
 * may have copied its data into that page, from which the kernel later builds the WRITE. Most writes wait for the
 * zeroing in their getxattr (fs_reply_no_capability). The others must fail if they have only null bytes there.
 *
 * A zeroing that overlaps the copy of the WRITE to kvfs may leave a part of the data, and is then not detected.
 *
 * A zeroed struct is empty. It is part of journaled_tables.h.
 */
#ifndef KV_FSD_CACHE_RECENT_RESIZES_H
#define KV_FSD_CACHE_RECENT_RESIZES_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

enum { RECENT_RESIZES_MAX = 64, RECENT_RESIZES_WORKERS_MAX = 32 };

struct recent_resizes {
    struct recent_resize {
        uint64_t id;               /* 0 in a free entry */
        uint64_t start, end;       /* the zeroed range */
        uint64_t safe_threads;     /* those whose write has started after the zeroing, as bits modulo 64 */
    } entries[RECENT_RESIZES_MAX]; /* a ring */
    uint64_t added;
    /* The workers that may still zero a page. A killed daemon's worker does so before it exits. */
    struct resizing_worker {
        uint64_t id, size;
        uint32_t thread;       /* 0 in a free entry */
        uint32_t is_inherited; /* the worker belongs to an earlier daemon */
    } workers[RECENT_RESIZES_WORKERS_MAX];
};

/* Records that a worker is about to zero this range. Returns false if the range was recorded before. */
bool recent_resizes_add(struct recent_resizes *resizes, uint64_t id, uint64_t start, uint64_t end);
/* Records that the kernel has discarded the new size. */
void recent_resizes_cancel(struct recent_resizes *resizes, uint64_t id, uint64_t start);
/* Records that a worker of this daemon is about to store the size. Omits the worker if the table is full. */
void recent_resizes_add_worker(struct recent_resizes *resizes, uint32_t thread, uint64_t id, uint64_t size);
void recent_resizes_remove_worker(struct recent_resizes *resizes, uint32_t thread);
/* Records that the thread starts a write while no worker may zero the file. */
void recent_resizes_on_write_start(struct recent_resizes *resizes, uint64_t id, uint32_t thread);
/* Returns whether a part of the write consists of null bytes that may be from a resize. */
bool recent_resizes_has_zeroed(const struct recent_resizes *resizes, uint64_t id, uint32_t thread, uint64_t offset,
                               struct bytes data);
/* Call this at a request under the inode's lock, while no worker may zero the file. */
void recent_resizes_drop(struct recent_resizes *resizes, uint64_t id);

#endif
