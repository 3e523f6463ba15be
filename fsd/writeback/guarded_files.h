/* Selects the other files whose buffered changes a request waits for, and finds their errors. guard_rules.h has the
 * decisions, and this module applies them to the write buffer.
 *
 * An exclusive lock often guards other files than its own. So its release or downgrade waits for the earlier changes of
 * all files. Later changes have higher numbers, and cannot prolong the wait. The close of a mapped file counts too,
 * whatever its locks, because it may pass the turn to another host (locks.h). LMDB writes under a shared lock.
 *
 * Such a release sends only the holder's held truncations, which could otherwise erase what the next holder writes.
 * Those of other processes stay held, so that their rewrites remain atomic.
 *
 * The rename of a directory publishes the files below it, so it waits for those, including their held truncations.
 *
 * Rejected: the same wait before a removal or a file's rename, either of which may release a lock file. The kernel
 * locks the parent directory meanwhile, so one unreachable shard would block directories on all others.
 */
#ifndef KV_FSD_WRITEBACK_GUARDED_FILES_H
#define KV_FSD_WRITEBACK_GUARDED_FILES_H

#include "fsd/state/fs.h"
#include "fsd/writeback/guard_rules.h"

/* Makes the changes due that the request guards, and returns their files. `call` is NULL for an unlock without a
 * caller. Call this before the request is recorded in the mount's locks. */
struct guarded_files guarded_files_flush(struct fs *fs, const struct fs_call *call, const struct kv_request *request);
/* Returns whether none of their changes up to this number is due or in flight. */
bool guarded_files_are_flushed(const struct fs *fs, const struct guarded_files *files, uint64_t number);

/* Returns the error of an open file below a directory that the call renames, or 0. The file keeps its error. */
int guarded_files_rename_error(const struct fs_call *call);
/* Returns whether the unlock call->saved_request ends an exclusive lock whose holder has lost a change of another open
 * file. Each handle's error counts once. Call this before the unlock is recorded. */
bool guarded_files_take_unlock_error(const struct fs_call *call);

#endif
