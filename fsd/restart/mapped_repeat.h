/* Repeats the write-back of a mapping after a crash of the daemon.
 *
 * Other writes fail in a crash, and their callers see the error. A write-back has no caller: the kernel would discard
 * the page, and the unlock that has caused the write-back would succeed. So the journal saves the whole message
 * (slots.h), and the successor runs it again.
 *
 * The store may have applied the first attempt, and another host may have written since. So the repeat compares the
 * stored blocks with the hashes in the journal (mapped_write.h). SQLite's shared index needs no such check: its
 * write-back has only bytes that the mount's locks guard, and the store rejects it if those are lost.
 *
 * A write that cannot run again fails. The mount logs the file, and the kernel reports the error at the next msync(2),
 * fsync(2) or close(2). A write that the keeper has failed is never repeated.
 *
 * Rejected: resending the request with its message id, for the store's reply cache. The successor's client would have
 * to inherit its reply slots and the route of each request.
 */
#ifndef KV_FSD_RESTART_MAPPED_REPEAT_H
#define KV_FSD_RESTART_MAPPED_REPEAT_H

#include "fsd/fuse/kernel_conn.h"

struct fs;

/* Call this first in a takeover. Reports the write-backs that a keeper of an earlier release may have failed. */
void mapped_repeat_report_dropped(struct fs *fs);
/* Call this for each inherited slot, before the device is read. Returns whether the slot may have a write-back. */
bool mapped_repeat_inherit(struct fs *fs, uint32_t slot);
/* Dispatches or fails such a write-back. Returns false if it has failed. */
bool mapped_repeat_resume(struct fs *fs, uint32_t slot);

#endif
