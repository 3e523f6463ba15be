/* The mount's part in giving shared memory to one host at a time (kvcore/locks/locks.h): it marks the files, and makes
 * lock requests wait for their turn (lock_turns.h). */
#ifndef KV_FSD_OPS_MAPPED_FILES_H
#define KV_FSD_OPS_MAPPED_FILES_H

#include "fsd/state/fs.h"

/* Call this before the write-back of a mapped page is sent. Marks the file if a program has locked part of a page. */
void mapped_files_mark(struct fs *fs, uint64_t id, uint64_t write_end);

/* Call this when such a write-back fails. Counts and logs it, because the kernel drops the pages, and their program may
 * have exited. Fences the file's locks if a program has locked part of a page (fence.h). Returns the error to report,
 * which is that of the first failure while the fence lasts. */
int mapped_files_on_failed_write(struct fs *fs, uint64_t id, uint64_t offset, size_t size, int error);
/* Likewise for a write-back that is lost in a crash, and whose range is unknown. The caller logs it. */
void mapped_files_on_crashed_write(struct fs *fs, uint64_t id);

/* Call this before call->saved_request, a lock request, is first sent. Marks the file if the request completes a reset
 * of its shared memory, which counts as the first write-back. */
void mapped_files_begin_lock(struct fs_call *call);

/* Call this with each reply to a lock request. Returns true if call->saved_request has been changed and must be sent
 * again. Otherwise *error is the request's result. */
bool mapped_files_continue_lock(struct fs_call *call, const struct kv_reply *reply, int *error);

#endif
