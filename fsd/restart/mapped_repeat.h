/* Repeats the write-back of a mapping after a crash of the daemon.
 *
 * Other writes fail in a crash, and their callers see the error. A write-back has no caller: the kernel would discard
 * the page, and the unlock that has caused the write-back would succeed. So the journal saves the whole message
 * (slots.h), and the successor runs it again.
 *
 * The store may have applied the first attempt, and another host may have overwritten it since. A repeat must not undo
 * that write, so it needs one of these reasons:
 *
 *   no daemon has sent the write              this is the first attempt
 *   the store is embedded                     it has acknowledged no later write
 *   the mount's locks exclude other hosts     the store rejects the repeat if they are lost (fence.h)
 *   the file still has its earlier version    the first attempt has not arrived, and `hello` has ended its connection
 *
 * Otherwise the write fails. The mount logs the file and fences its locks, and the kernel reports the error at the next
 * msync(2), fsync(2) or close(2).
 *
 * Rejected: resending the request with its message id, for the store's reply cache. The successor's client would have
 * to inherit its reply slots and the route of each request.
 */
#ifndef KV_FSD_RESTART_MAPPED_REPEAT_H
#define KV_FSD_RESTART_MAPPED_REPEAT_H

#include "fsd/fuse/kernel_conn.h"

struct fs;

/* Call this before a request runs. Records a write-back as sent. Returns true if its repeat needs a check, after which
 * it runs or fails. */
bool mapped_repeat_defer(struct kernel_request *req, const struct fuse_in_header *message);

/* Call this first in a takeover. Reports the write-backs that a keeper of an earlier release may have failed. */
void mapped_repeat_report_dropped(struct fs *fs);
/* Call this for each inherited slot, before the device is read. Returns whether the slot may have a write-back. */
bool mapped_repeat_inherit(struct fs *fs, uint32_t slot);
/* Dispatches or fails such a write-back. Returns false if it has failed. */
bool mapped_repeat_resume(struct fs *fs, uint32_t slot);

#endif
