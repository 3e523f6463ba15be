/* Keeps the write-back of a mapping from undoing a direct write. Does no I/O.
 *
 * The kernel drops the pages of a direct write before it sends the request, but a mapping can fault the old data in
 * again in between. Before Linux 6.6, the pages are not dropped at all. If the program then modifies any byte of such a
 * page, the kernel writes back all of it.
 *
 * So the data of a write is kept until the notifier has dropped its range, and is copied into each write-back. A page
 * that was read after the write is exempt, because the program may have modified the new data.
 *
 * The journal gets only the ranges. After a crash, a write-back that would need the data therefore fails.
 */
#ifndef KV_FSD_CACHE_PENDING_WRITES_H
#define KV_FSD_CACHE_PENDING_WRITES_H

#include "kvcore/base/buf.h"

#include <stdint.h>

enum { PENDING_WRITES_BYTES_MAX = 64 << 20 }; /* further writes are not kept */

struct journal;

/* A zeroed struct is empty. */
struct pending_writes {
    struct pending_write *oldest;
    size_t bytes;
    bool has_records; /* in the journal */
};

/* Copies the data. `call` identifies the write until pending_writes_end. For a write of an earlier daemon, `call` and
 * data.data are NULL. Returns -ENOMEM on failure. */
int pending_writes_add(struct pending_writes *writes, const void *call, uint64_t id, uint64_t offset,
                       struct bytes data);
/* Frees the write, if it was added: at once, or with `awaits_drop` at the next pending_writes_on_dropped. */
void pending_writes_end(struct pending_writes *writes, const void *call, bool awaits_drop);
void pending_writes_on_dropped(struct pending_writes *writes);

/* Records that the whole pages in this range get data that is newer than all added writes. */
void pending_writes_on_fill(struct pending_writes *writes, uint64_t id, uint64_t offset, uint64_t size);
/* Applies the writes to a write-back. If any applies, *data then points into `copy`, which must be empty before.
 * Returns -ENOMEM, or -EIO if the data is lost. */
int pending_writes_apply(const struct pending_writes *writes, uint64_t id, uint64_t offset, struct bytes *data,
                         struct buf *copy);

/* Appends the ranges that wait for their drop to the journal. */
void pending_writes_save(struct pending_writes *writes, struct journal *journal, bool even_if_saved);
void pending_writes_visit(const struct pending_writes *writes, void (*visit)(void *user, uint64_t id), void *user);

#endif
