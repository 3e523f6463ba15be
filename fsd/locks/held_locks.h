/* The locks that the store has given to this mount. They are remembered so that the mount can claim them from a server
 * that was started anew. A lock that the store has taken away stays in a second table until its owner unlocks it or
 * closes the file (fence.h). */
#ifndef KV_FSD_LOCKS_HELD_LOCKS_H
#define KV_FSD_LOCKS_HELD_LOCKS_H

#include "fsd/cache/dentries.h"
#include "kvcore/locks/locks.h"
#include "kvcore/rpc/request.h"

struct held_locks {
    struct locks locks;
    struct locker locker;
    struct locks lost; /* all as shared locks, since lost locks of different times may overlap */
    struct locker lost_locker;
    const struct dentries *dentries; /* borrowed, for the path in the log */
};

void held_locks_init(struct held_locks *held, const struct dentries *dentries);
void held_locks_close(struct held_locks *held);

/* Notes a lock that the store has given (KV_OP_LOCK), or one that is given back (KV_OP_UNLOCK). */
void held_locks_record(struct held_locks *held, const struct kv_request *request);
/* Call it before sending a lock request that may convert a lock. The store gives up the old lock before it replies, and
 * may grant it to another owner. */
void held_locks_record_conversion(struct held_locks *held, const struct kv_request *lock);
/* Moves all locks on the file to the lost ones, and logs them. */
void held_locks_record_loss(struct held_locks *held, uint64_t id);
/* Has this owner lost a lock on the file? */
bool held_locks_has_lost(struct held_locks *held, uint64_t id, uint64_t owner);
/* Does `lock` conflict with a recorded lock of another owner? */
bool held_locks_conflicts(struct held_locks *held, const struct kv_request *lock);
/* Do the two requests have the same file, owner and kind, and a byte in common? */
bool held_locks_overlap(const struct kv_request *one, const struct kv_request *other);
/* Splits the range of `lock` into the parts that its owner holds and the gaps between them, and visits each as a copy
 * of `lock`. The visitor may record locks and unlocks. */
void held_locks_split(struct held_locks *held, const struct kv_request *lock,
                      void (*visit)(void *user, const struct kv_request *part, bool is_held), void *user);
/* Calls `tell` with a request that reclaims each lock. */
void held_locks_reclaim(const struct held_locks *held, void (*send_request)(void *user, const struct kv_request *lock),
                        void *user);

#endif
