/* Decides how a primary keeps removed members out of its shard. No I/O: kvcore/kvcored/removal_io.h reads the ids from
 * the sentinels (kvcore/topology/store_register.h), and calls these functions.
 *
 * A removal begins when the id is recorded. The primary then disconnects the member, continues without it as after any
 * failure, and forgets it. Each step depends only on the current state, so a new primary completes the removal.
 *
 * A removed member stays safe to promote until it has left the in-sync set. If it becomes the primary, it serves until
 * the next switchover.
 */
#ifndef KV_REPLICA_MEMBER_REMOVAL_H
#define KV_REPLICA_MEMBER_REMOVAL_H

#include "replica/member/member.h"

#define REMOVAL_TEXT                                                                                                   \
    "this node was removed from its store; stop it, or start it with an empty directory to add it again"

struct removals {
    struct bytes value; /* the register as it was last read; borrowed */
    uint64_t epoch;     /* the node's epoch if it was the primary when it sent that read; otherwise 0 */
    uint64_t version;   /* of the node's membership when it sent that read */
};

/* Returns whether the primary must close this replica's connection. An in-sync member stays while min_in_sync needs
 * it, so that a failure during its removal does not stop the writers. */
bool removal_excludes(const struct member *member, const struct removals *removals, uint64_t node);

/* Returns the reason for rejecting a sync request, or NULL. */
const char *removal_check_replica(const struct member *member, const struct removals *removals,
                                  const struct sync_request *replica);

/* On a primary, forgets the removed members that are disconnected and out of sync. Call this periodically. */
void removal_forget_members(struct member *member, const struct removals *removals);

#endif
