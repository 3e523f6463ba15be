/* The rules for a write(2) that goes through the page cache. Only a mount without handles and a kernel before Linux 6.9
 * send such writes (direct_io.h).
 *
 * The kernel copies the data into its pages before it sends the request, at an offset that follows from its own size of
 * the file. recent_resizes.h and rules 6 to 8 of inode_state.h exist only for these writes.
 */
#ifndef KV_FSD_OPS_PAGED_WRITE_H
#define KV_FSD_OPS_PAGED_WRITE_H

#include "fsd/coherence/direct_io.h"
#include "fsd/state/fs.h"

static inline bool paged_write_is_paged(const struct kernel_file *file) { return !direct_io_is_direct(file); }

/* Records that the pages have the data. Fails the write and returns false if the kernel may have zeroed some. */
bool paged_write_begin(struct kernel_request *req, uint64_t id, uint64_t offset, struct bytes data);
/* Call this after submitting an append. An embedded store delays other writers if a second part may follow. */
void paged_write_on_append(struct fs *fs, uint64_t id, uint64_t offset, size_t size);
/* Records a successful write or append, and replies to it. */
void paged_write_end(struct fs_call *call, const struct kv_reply *reply);

#endif
