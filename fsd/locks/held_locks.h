/* Records the locks that the store has granted to this mount, so that the mount can reclaim them after a server
 * restart. A lock that the store has revoked stays in a second table, `lost`, until its owner unlocks it or closes the
 * file (fence.h).
 */
#ifndef KV_FSD_LOCKS_HELD_LOCKS_H
#define KV_FSD_LOCKS_HELD_LOCKS_H

#include "fsd/cache/dentries.h"
#include "kvcore/locks/locks.h"
#include "kvcore/rpc/request.h"

struct journal_record;

struct held_locks {
    struct locks locks;
    struct locker locker;
    /* Stored as shared locks, because locks lost at different times may overlap. See wal_index_encode_mode. */
    struct locks lost;
    struct locker lost_locker;
    struct hash_set *stale_mapping_ids; /* the files in `lost` for which a write-back has failed */
    const struct dentries *dentries;    /* borrowed; provides paths for log messages */
    struct journal *journal;            /* borrowed; may be NULL */
    bool is_incomplete;                 /* a grant could not be recorded */
};

void held_locks_init(struct held_locks *held, const struct dentries *dentries);
void held_locks_close(struct held_locks *held);

/* Records a granted lock (KV_OP_LOCK) or an unlock (KV_OP_UNLOCK). */
void held_locks_record(struct held_locks *held, const struct kv_request *request);
/* Call this before sending a lock request that may convert a lock. The store releases the old lock before it replies,
 * and may grant it to another owner. */
void held_locks_record_conversion(struct held_locks *held, const struct kv_request *lock);
/* Marks all locks on the file as lost, and logs them. */
void held_locks_record_loss(struct held_locks *held, uint64_t id);
/* Call this when a failed write-back makes a mapping stale (fence.h). Marks all locks on the file as lost, and returns
 * whether there were any. The store keeps them, because their holders may be in the middle of changing other files. */
bool held_locks_record_failed_write_back(struct held_locks *held, uint64_t id, int error);
/* Returns true from such a failure until the last lost lock on the file is unlocked. */
bool held_locks_has_stale_mapping(const struct held_locks *held, uint64_t id);
/* Returns whether the owner has lost a lock on the file. */
bool held_locks_has_lost(struct held_locks *held, uint64_t id, uint64_t owner);
/* Like held_locks_has_lost, but returns false if the store may still have the lock. */
bool held_locks_is_revoked(struct held_locks *held, uint64_t id, uint64_t owner);
/* Returns whether the owner may hold a lock in the range of `unlock`, or has lost one there. */
bool held_locks_needs_unlock(struct held_locks *held, const struct kv_request *unlock);
/* Returns whether `lock` conflicts with a recorded lock of another owner. */
bool held_locks_conflicts(struct held_locks *held, const struct kv_request *lock);
/* Returns whether the two requests have the same file, owner and kind, and overlapping ranges. */
bool held_locks_overlap(const struct kv_request *one, const struct kv_request *other);
/* Splits the range of `lock` into the parts that its owner holds and the gaps between them, and visits each as a copy
 * of `lock`. The visitor may record locks and unlocks. */
void held_locks_split(struct held_locks *held, const struct kv_request *lock,
                      void (*visit)(void *user, const struct kv_request *part, bool is_held), void *user);
/* Calls `send_request` with a reclaim request for each lock. */
void held_locks_reclaim(const struct held_locks *held, void (*send_request)(void *user, const struct kv_request *lock),
                        void *user);

/* Appends both tables to the journal. */
void held_locks_save(struct held_locks *held);
/* Returns -EPROTO for a record of another module. */
int held_locks_restore(struct held_locks *held, const struct journal_record *record);

/* Returns whether the owner already holds the whole range in the requested mode. */
bool held_locks_covers(struct held_locks *held, const struct kv_request *lock);

#endif
