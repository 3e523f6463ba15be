/* The target side of slot migrations and cross-shard renames: handles the requests of migrate_msg.h. */
#ifndef KV_STORE_OPS_MIGRATE_TARGET_H
#define KV_STORE_OPS_MIGRATE_TARGET_H

#include "kvcore/store/exec/exec.h"
#include "kvcore/store/migrate/migrate_msg.h"

enum { MIGRATE_RETRY = 1, MIGRATE_EVICTED };

/* Makes the reply MIGRATE_REPLY_RETRY. Returns MIGRATE_RETRY. */
int migrate_target_retry(struct migrate_reply *reply, const char *reason);
/* Admits the request's effects; nothing may have changed yet. Returns 0, -ENOSPC with a message, -EINPROGRESS if the
 * request must yield, or MIGRATE_EVICTED if eviction has freed enough memory and thereby invalidated pointers into the
 * tree. */
int migrate_target_admit(struct exec *exec, const struct migrate_request *msg);
/* Returns the message for an error of the current request. */
struct bytes migrate_target_reason(const struct exec *exec, int error);
/* Returns the smallest version offset with which this store's next versions exceed the sender's. */
uint64_t migrate_target_version_offset(const struct exec *exec, const struct migrate_request *msg);
/* Handles a MIGRATE_FILE request (rename_target.c). Returns 0 if *ret_reply is ready to be sent, even if it is a
 * rejection. A negative result means that the rename is still undecided. */
int rename_target_receive(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *ret_reply);
/* Aborts the renames of large files for which no data has arrived for a long time, because their source may be gone
 * permanently. Returns whether others are still in progress, in which case it must be called again later. */
bool rename_target_abort_stalled(struct store *store, int64_t now_ms);

#endif
