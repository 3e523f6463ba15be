/* Keeps one read(2) of a small file whole, on a kernel that fixes the size of a read before it gets the page.
 *
 * Linux 7.3 returns at most the size that the file had at the start of the call. If another client sets a longer value
 * before the reader has its page, the reader gets that value cut to the old size, whatever size the kernel has by then.
 * The call overlaps the write, so it may return the old value instead. Three rules give it that value:
 *
 * 1. While the file has a known reader, a READ whose data exceeds the kernel's size gets the value of that size, if the
 *    mount has kept it (kept_reads.h).
 * 2. A worker stores another size only after the known readers have ended their calls, because they may need rule 1.
 * 3. On an embedded store, a key client's write that may extend the file waits for those readers instead. Rule 1 cannot
 *    apply there, because no getattr would keep later calls from the old page. Further readers wait for the write.
 *
 * A reader becomes known by a getattr or READ for which the kernel's size is current. It stays known until it has ended
 * its call (sent_replies.h), but at most for PREEMPTION_MS. That also limits the waits on the mount, and the store
 * limits those of a write (busy_file.h). docs/reference/mount-limits.md has the cases that remain.
 */
#ifndef KV_FSD_COHERENCE_SMALL_READS_H
#define KV_FSD_COHERENCE_SMALL_READS_H

#include "fsd/coherence/attr_barrier.h"

/* Returns whether the rules apply to a file of this size. */
bool small_reads_apply(const struct fs *fs, uint64_t bytes);

/* Call this just before the reply to the getattr of an open file. */
void small_reads_on_getattr(struct kernel_request *req, const struct kv_attr *attr);
/* Call this for each READ for the page cache. */
void small_reads_on_read(struct kernel_request *req, uint64_t id);

/* Rule 1. Returns whether the waiting READ gets the value of the kernel's size. */
bool small_reads_needs_old_value(const struct attr_barrier *barrier, const struct attr_wait *read,
                                 uint64_t kernel_bytes);
/* Rule 2. Returns whether no worker may store the size for this wait yet. */
bool small_reads_delay_resize(struct attr_barrier *barrier, struct attr_wait *wait);
/* Rule 3. Returns whether a key client's write must be tried again later. The store limits the time of the retries. */
bool small_reads_delay_write(struct attr_barrier *barrier, uint64_t id, bool is_retry);
/* Rule 3. Call this when another client has changed the file's data. */
void small_reads_on_written(struct attr_barrier *barrier, uint64_t id);
/* Rule 3. Returns true if the request is a getattr that now waits for such a write. */
bool small_reads_defer(struct kernel_request *req, const struct fuse_in_header *message);

#endif
