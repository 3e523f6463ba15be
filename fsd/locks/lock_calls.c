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

void lock_calls_record_grant(struct lock_calls *calls, const struct lock_call *call, struct held_locks *held)
{
    for (struct lock_call *earlier = TAILQ_FIRST(calls); earlier != call; earlier = TAILQ_NEXT(earlier, link))
        if ((earlier->request->options ^ call->request->options) & KV_OPT_SHARED)
            earlier->is_superseded |= held_locks_overlap(earlier->request, call->request);
    held_locks_record(held, call->request);
    for (const struct lock_call *later = TAILQ_NEXT(call, link); later; later = TAILQ_NEXT(later, link))
        if (held_locks_overlap(later->request, call->request))
            held_locks_record_conversion(held, later->request);
}
