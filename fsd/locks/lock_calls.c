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

void lock_calls_note_unlock(struct lock_calls *calls, const struct kv_request *unlock)
{
    struct lock_call *call;
    TAILQ_FOREACH(call, calls, link)
        call->is_superseded |= granted_overlap(call->request, unlock);
}

bool lock_calls_check_grant(struct lock_call *call, struct granted *granted)
{
    if (call->is_superseded)
        return false;
    return !granted_conflicts(granted, call->request) || ++call->conflicts > LOCK_CALL_CONFLICTS_MAX;
}

void lock_calls_note_grant(struct lock_calls *calls, const struct lock_call *call, struct granted *granted)
{
    for (struct lock_call *earlier = TAILQ_FIRST(calls); earlier != call; earlier = TAILQ_NEXT(earlier, link))
        if ((earlier->request->options ^ call->request->options) & KV_OPT_SHARED)
            earlier->is_superseded |= granted_overlap(earlier->request, call->request);
    granted_note(granted, call->request);
    for (const struct lock_call *later = TAILQ_NEXT(call, link); later; later = TAILQ_NEXT(later, link))
        if (granted_overlap(later->request, call->request))
            granted_note_conversion(granted, later->request);
}
