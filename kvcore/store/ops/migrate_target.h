/* The receiving side of the messages between shards (migrate_msg.h). */
#ifndef KV_STORE_OPS_MIGRATE_TARGET_H
#define KV_STORE_OPS_MIGRATE_TARGET_H

#include "kvcore/store/exec/exec.h"
#include "kvcore/store/migrate/migrate_msg.h"

enum { CARRY_LATER = 1, CARRY_EVICTED };

/* Makes the answer MIGRATE_REPLY_RETRY. Returns CARRY_LATER. */
int carry_later(struct migrate_reply *reply, const char *reason);
/* Makes room for the message's effects; the request must have changed nothing. 0; CARRY_EVICTED: there is room now, but
 * pointers into the tree are invalid; -ENOSPC with a text. */
int carry_admit(struct exec *exec, const struct migrate_request *msg);
/* The words for an error that the running request has met. */
struct bytes carry_reason(const struct exec *exec, int error);
enum { CARRY_SAME_TIME_NS = 100000000 }; /* timelines that differ by less are taken for equal, so expiries stay exact */

/* An expiry of the sender's as a time of this store's timeline. The message's time under way counts as a difference of
 * the timelines, so a late one lets its nodes live longer. What has expired at the sender has expired here. */
int64_t carry_expiry(const struct exec *exec, const struct migrate_request *msg, int64_t expires_ns);
/* The least lead with which this store's next versions are above the sender's. */
uint64_t carry_lead(const struct exec *exec, const struct migrate_request *msg);
/* Decides on a MIGRATE_FILE (rename_target.c). Negative: it is not decided. */
int exec_take(struct exec *exec, const struct migrate_request *msg, struct migrate_reply *ret_reply);
/* Refuses the long files of which no piece has come for long: their source may be gone for good. True: some are still
 * coming, so it is to be called again. */
bool store_drop_stalled(struct store *store, int64_t now_ms);

#endif
