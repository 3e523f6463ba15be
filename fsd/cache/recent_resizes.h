/* Detects a write whose data the kernel may have zeroed. Does no I/O.
 *
 * A thread that stores a new size then zeroes the rest of the last page, without the inode's lock. A concurrent write
 * may have copied its data into that page, from which the kernel later builds the WRITE. Most writes wait for the
 * zeroing in their getxattr (fs_reply_no_capability). The others must fail if they have only null bytes there.
 *
 * A zeroed struct is empty.
 */
#ifndef KV_FSD_CACHE_RECENT_RESIZES_H
#define KV_FSD_CACHE_RECENT_RESIZES_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

enum { RECENT_RESIZES_MAX = 64 };

struct recent_resizes {
    struct recent_resize {
        uint64_t id;               /* 0 in a free entry */
        uint64_t start, end;       /* the zeroed range */
        int64_t safe_thread;       /* a thread whose write has started after the zeroing, or -1 */
    } entries[RECENT_RESIZES_MAX]; /* a ring */
    size_t added;
};

/* Records that a worker is about to zero this range. */
void recent_resizes_add(struct recent_resizes *resizes, uint64_t id, uint64_t start, uint64_t end);
/* Records that the thread starts a write while no worker may zero the file. */
void recent_resizes_on_write_start(struct recent_resizes *resizes, uint64_t id, uint32_t thread);
/* Returns whether a part of the write consists of null bytes that may be from a resize. */
bool recent_resizes_has_zeroed(const struct recent_resizes *resizes, uint64_t id, uint32_t thread, uint64_t offset,
                               struct bytes data);
/* Call this at a write while no worker may zero the file. */
void recent_resizes_drop(struct recent_resizes *resizes, uint64_t id);

#endif
