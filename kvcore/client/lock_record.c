#include "kvcore/client/lock_record.h"

/* For record locks, only a downgrade within a single lock is certain to succeed. */
void lock_record_begin_conversion(struct locks *locks, uint64_t id, struct lock_spec spec)
{
    struct lock_spec reader = spec;
    if (!locks_has_own(locks, id, &spec))
        return;
    reader.locker = NULL;
    reader.shared = true;
    const struct lock_spec *exclusive = locks_test(locks, id, &reader);
    if (spec.kind == LOCK_FLOCK && spec.shared == (exclusive != NULL))
        (void)locks_release(locks, id, &spec);
    else if (spec.shared && exclusive && exclusive->owner == spec.owner && exclusive->start <= spec.start &&
             exclusive->last >= spec.last)
        (void)locks_acquire(locks, id, &spec, NULL);
}

struct kv_request lock_record_request(uint64_t id, const struct lock_spec *spec)
{
    bool record = spec->kind != LOCK_FLOCK;
    struct kv_request lock = {
        .op = KV_OP_LOCK,
        .options = KV_OPT_RECLAIM | KV_OPT_KIND | KV_OPT_OWNER | KV_OPT_PID |
                   (record ? KV_OPT_OFFSET | KV_OPT_LENGTH : 0) | (spec->shared ? KV_OPT_SHARED : 0),
        .inode = kv_ref_id(id),
        .name = bytes_of(spec->kind == LOCK_OFD ? "ofd"
                         : record               ? "posix"
                                                : "flock"),
        .owner = spec->owner,
        .pid = spec->pid,
    };
    if (record) {
        lock.offset = spec->start;
        lock.length = spec->last == UINT64_MAX ? 0 : spec->last - spec->start + 1;
    }
    return lock;
}

struct reclaim_visitor {
    void (*send_request)(void *user, const struct kv_request *lock);
    void *user;
};

static bool on_lock(void *user, uint64_t id, const struct lock_spec *spec, bool waits)
{
    const struct reclaim_visitor *visitor = user;
    const struct kv_request lock = lock_record_request(id, spec);
    (void)waits;
    visitor->send_request(visitor->user, &lock);
    return true;
}

void lock_record_reclaim(const struct locks *locks, void (*send_request)(void *user, const struct kv_request *lock),
                         void *user)
{
    struct reclaim_visitor visitor = {send_request, user};
    locks_each(locks, 0, on_lock, &visitor);
}
