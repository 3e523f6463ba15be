/* Ends a program's listing, and completes the kernel's cached copy if that is safe (rules 5 and 9 in inode_state.h). */
#ifndef KV_FSD_COHERENCE_LISTING_END_H
#define KV_FSD_COHERENCE_LISTING_END_H

#include <stdint.h>

struct kernel_request;

/* Replies to a READDIR beyond the last entry of the directory, once its stale pages are gone. `generation` is the
 * directory's at the time of the request. */
void listing_end_reply(struct kernel_request *req, uint64_t id, uint32_t generation);

#endif
