/* Shared by wal_locks.c, wal_locks_grant.c and wal_locks_release.c. During the steps of a call, call->id is the index,
 * also if call->saved_request is a request for the database. */
#ifndef KV_FSD_OPS_WAL_LOCKS_INTERNAL_H
#define KV_FSD_OPS_WAL_LOCKS_INTERNAL_H

#include "fsd/locks/wal_files.h"
#include "fsd/ops/wal_locks.h"
#include "fsd/request/call.h"

/* Returns whether this mount can follow the rules for a shared index. */
bool wal_step_can_share(const struct fs *fs);
/* Returns the shared index on which the request has a lock, directly or through its database, or NULL. */
struct open_inode *wal_step_find_index(struct fs *fs, const struct kv_request *request);
bool wal_step_is_exclusive(const struct kv_request *request);
void wal_step_log_unusable(struct kernel_request *req, uint64_t id, const char *reason);

/* Return the call's next request, which is for the index. `finish` gets its reply. */
const struct kv_request *wal_step_request(struct fs_call *call, fs_finish *finish, struct kv_request request);
const struct kv_request *wal_step_request_head(struct fs_call *call, fs_finish *finish);
struct kv_request wal_step_make_write(uint64_t id, struct wal_write write);
/* Copies the reply's data to call->saved_bytes, or returns its error. */
int wal_step_keep_head(struct fs_call *call, const struct kv_reply *reply);

void wal_step_clear_errors(struct fs *fs, uint64_t id);
/* Returns whether a buffered change of the file has failed since wal_step_clear_errors. */
bool wal_step_has_error(const struct fs *fs, uint64_t id);

#endif
