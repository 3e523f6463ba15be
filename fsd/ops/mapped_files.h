/* The mount's part in giving shared memory to one host at a time (kvcore/locks/locks.h): it marks the files, and makes
 * lock requests wait for their turn (lock_turns.h). */
#ifndef KV_FSD_OPS_MAPPED_FILES_H
#define KV_FSD_OPS_MAPPED_FILES_H

#include "fsd/state/fs.h"

/* Call this before the write-back of a mapped page is sent. Marks the file if a program has locked part of a page. */
void mapped_files_mark(struct fs *fs, uint64_t id, uint64_t write_end);

/* Call this with each reply to a lock request. Returns true if call->second has been changed and must be sent again.
 * Otherwise *error is the request's result. */
bool mapped_files_continue_lock(struct fs_call *call, const struct kv_reply *reply, int *error);

#endif
