/* Members without a primary agree on one: after the primary was started again, and where a person promotes a replica.
 * Pure. It is needed where no register keeps the configuration: then the primary does, and each member knows the last
 * that it was told of.
 *
 * A member KEPT its log if it still has the incarnation that the configuration names. A member in sync that kept its
 * log has every acknowledged change. Each of those changes is with at least `min_in_sync` members. So if fewer than
 * that are missing, one of the others has it, and whoever is furthest on has all that the others have.
 *
 * With sentinels a person's choice becomes true by a compare-and-swap on the latest roster, so its set can be trusted.
 */
#ifndef KV_REPLICA_SYNC_ELECTION_H
#define KV_REPLICA_SYNC_ELECTION_H

#include "kvcore/base/errmsg.h"
#include "kvcore/base/limits.h"
#include "kvcore/topology/member_status.h"

/* A start skips up to this many epochs. An operator's promotion skips more, and so prevails over a concurrent start. */
enum { CONVENE_RESTART_EPOCHS = 1 << 12, CONVENE_PROMOTION_EPOCHS = 1 << 16 };

enum convened_what {
    CONVENED_WAITS,   /* `errmsg` says what for; or why a person's wish is refused */
    CONVENED_FOLLOWS, /* the configuration stands, whoever it names */
    CONVENED_NAMES,   /* this is a new configuration, which the others have to be told */
};

struct convened {
    enum convened_what what;
    struct membership membership;
    bool lost; /* changes may be missing that were acknowledged */
    struct errmsg errmsg;
};

/* The process of `members[0]` has started. `members`: all who have answered. `chance`: a random number, which makes the
 * epoch another one than that of whoever else acts in the same moment. */
void convene_start(const struct member_status *members, size_t count, uint64_t chance, struct convened *ret_convened);

/* A person wants `members[0]` to be the primary. `forced`: even if changes are lost by it. */
void convene_promotion(const struct member_status *members, size_t count, uint32_t min_in_sync, bool forced,
                       uint64_t chance, struct convened *ret_convened);

/* The same, and the shard is to be without sentinels; `members[0]` may be serving. Nobody asks the register, so all
 * members in sync have to answer, unless `forced`. `errmsg` is set in any case. */
void convene_release(const struct member_status *members, size_t count, bool forced, uint64_t chance,
                     struct convened *ret_convened);

#endif
