/* Ends a program's listing, and completes the kernel's cached copy if that is safe (rules 5 and 9 in inode_state.h). */
#ifndef KV_FSD_COHERENCE_LISTING_END_H
#define KV_FSD_COHERENCE_LISTING_END_H

#include <stdint.h>

struct fs;
struct kernel_request;

/* Records a READDIR at its request, and again before a reply with entries. The thread then either abandons its listing,
 * or is stalled and may yet add the page to the kernel's cache. Hidden threads are not recorded. `generation` is the
 * directory's at the time of the request. Returns -ENOMEM on failure, which only the first call can do. */
int listing_end_record_page(struct kernel_request *req, uint64_t id, uint32_t generation, bool is_unsent);
/* Returns whether a thread may still add a page, or with `must_be_old` one from before the directory's last change. */
bool listing_end_has_pending_page(struct fs *fs, uint64_t id, bool must_be_old);

/* Replies to a READDIR beyond the last entry of the directory, once its stale pages are gone. */
void listing_end_reply(struct kernel_request *req, uint64_t id, uint32_t generation);

#endif
