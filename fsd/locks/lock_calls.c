#include "fsd/locks/lock_calls.h"

void lock_calls_add(struct lock_calls *calls, struct lock_call *call, const struct kv_request *request)
{
    lock_calls_remove(calls, call);
    call->request = request;
    call->is_superseded = false;
    TAILQ_INSERT_TAIL(calls, call, link);
}

void lock_calls_remove(struct lock_calls *calls, struct lock_call *call)
{
    if (call->request)
        TAILQ_REMOVE(calls, call, link);
    call->request = NULL;
}

void lock_calls_record_unlock(struct lock_calls *calls, const struct kv_request *unlock)
{
    struct lock_call *call;
    TAILQ_FOREACH(call, calls, link)
        call->is_superseded |= held_locks_overlap(call->request, unlock);
}

bool lock_calls_check_grant(struct lock_call *call, struct held_locks *held)
{
    if (call->is_superseded)
        return false;
    return !held_locks_conflicts(held, call->request) || ++call->conflicts > LOCK_CALL_CONFLICTS_MAX;
}

static bool may_convert(const struct kv_request *one, const struct kv_request *other)
{
    return (one->options ^ other->options) & KV_OPT_SHARED && held_locks_overlap(one, other);
}

static void downgrade_part(void *held, const struct kv_request *part, bool is_held)
{
    if (is_held)
        held_locks_record(held, part);
}

void lock_calls_record_downgrade(struct lock_calls *calls, const struct kv_request *granted, struct held_locks *held)
{
    struct lock_call *other;
    if (!(granted->options & KV_OPT_SHARED) || !(granted->options & KV_OPT_OFFSET))
        return;
    held_locks_split(held, granted, downgrade_part, held);
    TAILQ_FOREACH(other, calls, link)
        other->is_superseded |= may_convert(other->request, granted);
}

static bool ranges_overlap(const struct kv_request *one, const struct kv_request *other)
{
    struct kv_request same_owner = *other;
    same_owner.owner = one->owner;
    return held_locks_overlap(one, &same_owner);
}

void lock_calls_record_grant(struct lock_calls *calls, const struct lock_call *call, struct held_locks *held)
{
    struct lock_call *other;
    bool is_later = false;
    held_locks_record(held, call->request);
    TAILQ_FOREACH(other, calls, link) {
        is_later |= other == call;
        if (ranges_overlap(other->request, call->request))
            other->conflicts = 0;
        if (!may_convert(other->request, call->request))
            continue;
        other->is_superseded = other->has_unrecorded_grant = true;
        /* An earlier request for a range may have failed. If it is granted, its reply records the downgrade. */
        if (is_later || !(other->request->options & KV_OPT_OFFSET))
            held_locks_record_conversion(held, other->request);
    }
}
