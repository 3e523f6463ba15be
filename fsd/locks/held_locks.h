/* The locks that the store has given to this mount. They are remembered so that the mount can claim them from a server
 * that was started anew. A lock that the store has taken away stays in a second table until its owner unlocks it or
 * closes the file (fence.h). */
#ifndef KV_FSD_LOCKS_HELD_LOCKS_H
#define KV_FSD_LOCKS_HELD_LOCKS_H

#include "fsd/cache/dentries.h"
#include "kvcore/locks/locks.h"
#include "kvcore/rpc/request.h"

struct granted {
    struct locks locks;
    struct locker locker;
    struct locks lost; /* all as shared locks, since lost locks of different times may overlap */
    struct locker lost_locker;
    const struct dentries *dentries; /* borrowed, for the path in the log */
};

void granted_init(struct granted *granted, const struct dentries *dentries);
void granted_close(struct granted *granted);

/* Notes a lock that the store has given (KV_OP_LOCK), or one that is given back (KV_OP_UNLOCK). */
void granted_note(struct granted *granted, const struct kv_request *request);
/* Call it before sending a lock request that may convert a lock. The store gives up the old lock before it replies, and
 * may grant it to another owner. */
void granted_note_conversion(struct granted *granted, const struct kv_request *lock);
/* Moves all locks on the file to the lost ones, and logs them. */
void granted_note_loss(struct granted *granted, uint64_t id);
/* Has this owner lost a lock on the file? */
bool granted_has_lost(struct granted *granted, uint64_t id, uint64_t owner);
/* Does `lock` conflict with a recorded lock of another owner? */
bool granted_conflicts(struct granted *granted, const struct kv_request *lock);
/* Do the two requests have the same file, owner and kind, and a byte in common? */
bool granted_overlap(const struct kv_request *one, const struct kv_request *other);
/* Splits the range of `lock` into the parts that its owner holds and the gaps between them, and visits each as a copy
 * of `lock`. The visitor may record locks and unlocks. */
void granted_split(struct granted *granted, const struct kv_request *lock,
                   void (*visit)(void *user, const struct kv_request *part, bool is_held), void *user);
/* Calls `tell` with a request that reclaims each lock. */
void granted_tell(const struct granted *granted, void (*tell)(void *user, const struct kv_request *lock), void *user);

#endif
