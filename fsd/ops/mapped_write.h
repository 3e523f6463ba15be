/* Writes back the pages of a mapping without undoing bytes that this host has not seen (twins.h):
 *
 *   write the changed span, with its hash ──> done
 *      │ another write has changed those blocks
 *      v
 *   read them ──> merge ──> write the changes, with the old bytes ──> done
 *      ^            │          │ one of those has changed since the read
 *      └────────────│──────────┘
 *                   └──> a conflict: the write-back fails, and the mappings raise SIGBUS
 *
 * So a file that only this host writes costs one request, with at most the bytes of the pages. The mount decides every
 * conflict, because only it knows which changes are from its own direct writes.
 *
 * Rejected: always sending the twin, which doubles the traffic; and a version as the condition, which every other
 * write-back in flight would break.
 */
#ifndef KV_FSD_OPS_MAPPED_WRITE_H
#define KV_FSD_OPS_MAPPED_WRITE_H

#include "fsd/state/fs.h"

/* Handles a WRITE that the kernel has marked as a write-back, and replies to it now or later. */
void mapped_write_start(struct kernel_request *req, const struct dirty_pages *pages);

/* Returns whether the kernel has pages of the file, or the store still lacks the write-back of some that are gone. */
bool mapped_write_has_pages(struct fs *fs, uint64_t id);

/* Call these for each new handle, and after the release of one. The first may clear file->keep_cache. */
void mapped_write_on_open(struct fs *fs, uint64_t id, struct kernel_file *file);
void mapped_write_on_release(struct fs *fs, uint64_t id);

/* Call this for each READ of pages. Fails it and returns false if its handle may have a mapping that has lost a
 * write-back in a conflict. */
bool mapped_write_begin_read(struct kernel_request *req, uint64_t id, const struct kernel_file *file);

#endif
