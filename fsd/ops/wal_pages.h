/* Applies the rules of kvcore/locks/wal_index.h to the pages that the kernel reads from a shared index, or writes back,
 * and to the writes of its database and its WAL.
 */
#ifndef KV_FSD_OPS_WAL_PAGES_H
#define KV_FSD_OPS_WAL_PAGES_H

#include "fsd/state/fs.h"

/* Returns how many leading bytes of a write-back must not be sent. */
size_t wal_pages_capture(struct fs *fs, uint64_t id, uint64_t offset, struct bytes data);

/* Rule 10. Fails a write(2) to a database or a WAL whose process lacks the lock for it, and returns whether it has. */
bool wal_pages_reject_write(struct kernel_request *req, uint64_t id, int open_flags);

/* Returns whether a page of the file must come from the store, because it is read without a getattr or its own lock. */
bool wal_pages_must_fetch(struct fs *fs, uint64_t id);
/* Call this before the data of a READ is requested and recorded. Returns whether it needs wal_pages_end_read. */
bool wal_pages_begin_read(struct fs_call *call);
/* Replies to that READ, perhaps later. Returns false if the data is outdated, and must be requested again. */
bool wal_pages_end_read(struct fs_call *call, const struct kv_reply *reply);
/* Call this when a READ has failed. If another host has deleted the index during an outage, replies with null bytes and
 * returns true, because an error would raise SIGBUS. */
bool wal_pages_reply_if_deleted(struct fs_call *call, int error);

#endif
