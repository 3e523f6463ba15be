#include "fsd/granted.h"

#include "kvcore/base/log.h"

#include <inttypes.h>

void granted_init(struct granted *granted)
{
    locks_init(&granted->locks);
    locks_init(&granted->lost);
}

void granted_close(struct granted *granted)
{
    locks_end(&granted->locks, &granted->locker);
    locks_end(&granted->lost, &granted->lost_locker);
}

static struct lock_claim claim_of(struct granted *granted, const struct kv_request *request)
{
    bool record = bytes_equal(request->name, bytes_of("posix"));
    struct lock_claim claim = {
        .locker = &granted->locker,
        .owner = request->owner,
        .start = record && request->options & KV_OPT_OFFSET ? request->offset : 0,
        .last = UINT64_MAX,
        .kind = record ? LOCK_POSIX : LOCK_FLOCK,
        .shared = request->options & KV_OPT_SHARED,
        .pid = request->pid,
    };
    if (record && request->options & KV_OPT_LENGTH && request->length)
        claim.last = claim.start + request->length - 1;
    return claim;
}

bool granted_has(struct granted *granted, const struct kv_request *lock)
{
    struct lock_claim claim = claim_of(granted, lock);
    return locks_has_own(&granted->locks, lock->node.id, &claim);
}

/* --- lost locks --- */

static void add_lost(struct granted *granted, uint64_t id, const struct lock_claim *claim)
{
    struct lock_claim lost = *claim;
    lost.locker = &granted->lost_locker;
    lost.shared = true;
    if (!granted_has_lost(granted, id, claim->owner))
        log_error(
            "the %s lock of process %" PRIu32 " on inode %" PRIu64 " is lost, and another client may have held "
            "it since; its holder's reads and writes of the file fail with EIO until it unlocks or closes the file",
            claim->kind == LOCK_FLOCK ? "flock" : "fcntl", claim->pid, id);
    if (locks_take(&granted->lost, id, &lost, NULL) < 0)
        log_error("no memory to record a lost lock on inode %" PRIu64 ": its holder can still write", id);
}

static bool on_lost(void *user, uint64_t id, const struct lock_claim *claim, bool waits)
{
    (void)waits;
    add_lost(user, id, claim);
    return true;
}

void granted_note_loss(struct granted *granted, uint64_t id)
{
    locks_each(&granted->locks, id, on_lost, granted);
    locks_end_node(&granted->locks, id);
}

bool granted_has_lost(struct granted *granted, uint64_t id, uint64_t owner)
{
    struct lock_claim claim = {.locker = &granted->lost_locker, .owner = owner, .last = UINT64_MAX, .kind = LOCK_FLOCK};
    if (locks_has_own(&granted->lost, id, &claim))
        return true;
    claim.kind = LOCK_POSIX;
    return locks_has_own(&granted->lost, id, &claim);
}

/* --- grants, conversions and unlocks --- */

/* The store is always right: a lock that conflicts with one that it has given is gone. If there is no memory to note a
 * lock, that lock cannot be claimed, should it ever be needed. */
void granted_note(struct granted *granted, const struct kv_request *request)
{
    struct lock_claim claim = claim_of(granted, request);
    const struct lock_claim *stale;
    if (request->op != KV_OP_LOCK) {
        (void)locks_give(&granted->locks, request->node.id, &claim);
        claim.locker = &granted->lost_locker;
        (void)locks_give(&granted->lost, request->node.id, &claim);
        return;
    }
    while ((stale = locks_test(&granted->locks, request->node.id, &claim))) {
        struct lock_claim gone = *stale;
        add_lost(granted, request->node.id, &gone);
        if (locks_give(&granted->locks, request->node.id, &gone) < 0)
            return;
    }
    (void)locks_take(&granted->locks, request->node.id, &claim, NULL);
}

/* Of record locks only a downgrade within one lock is certain to succeed. */
void granted_note_conversion(struct granted *granted, const struct kv_request *lock)
{
    uint64_t id = lock->node.id;
    struct lock_claim claim = claim_of(granted, lock), reader = claim;
    if (!locks_has_own(&granted->locks, id, &claim))
        return;
    reader.locker = NULL;
    reader.shared = true;
    const struct lock_claim *exclusive = locks_test(&granted->locks, id, &reader);
    if (claim.kind == LOCK_FLOCK && claim.shared == (exclusive != NULL))
        (void)locks_give(&granted->locks, id, &claim);
    else if (claim.shared && exclusive && exclusive->owner == claim.owner && exclusive->start <= claim.start &&
             exclusive->last >= claim.last)
        (void)locks_take(&granted->locks, id, &claim, NULL);
}

/* --- reclaims --- */

struct claiming {
    void (*tell)(void *user, const struct kv_request *lock);
    void *user;
};

static bool on_lock(void *user, uint64_t id, const struct lock_claim *claim, bool waits)
{
    const struct claiming *claiming = user;
    bool record = claim->kind != LOCK_FLOCK;
    struct kv_request lock = {
        .op = KV_OP_LOCK,
        .options = KV_OPT_RECLAIM | KV_OPT_KIND | KV_OPT_OWNER | KV_OPT_PID |
                   (record ? KV_OPT_OFFSET | KV_OPT_LENGTH : 0) | (claim->shared ? KV_OPT_SHARED : 0),
        .node = kv_ref_id(id),
        .name = bytes_of(record ? "posix" : "flock"),
        .owner = claim->owner,
        .pid = claim->pid,
    };
    (void)waits;
    if (record) {
        lock.offset = claim->start;
        lock.length = claim->last == UINT64_MAX ? 0 : claim->last - claim->start + 1;
    }
    claiming->tell(claiming->user, &lock);
    return true;
}

void granted_tell(const struct granted *granted, void (*tell)(void *user, const struct kv_request *lock), void *user)
{
    struct claiming claiming = {tell, user};
    locks_each(&granted->locks, 0, on_lock, &claiming);
}
