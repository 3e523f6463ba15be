#include "fsd/locks/lock_turns.h"

#include <sys/param.h>

/* The owner of an OFD lock changes when the file is reopened. The pid is 0 in another PID namespace. */
static uint64_t process_of(const struct kv_request *lock) { return lock->pid ? lock->pid : lock->owner; }

static bool is_failure_of(const struct turn_failure *failure, const struct kv_request *lock)
{
    return failure->id == lock->inode.id && failure->process == process_of(lock);
}

/* Returns the index of the process's entry, or else that of the oldest. */
static size_t find_entry(const struct lock_turns *turns, const struct kv_request *lock)
{
    size_t oldest = 0;
    for (size_t i = 0; i < LOCK_TURNS_FAILURES; i++) {
        if (is_failure_of(&turns->failures[i], lock))
            return i;
        if (turns->failures[i].failed_ms < turns->failures[oldest].failed_ms)
            oldest = i;
    }
    return oldest;
}

static const struct turn_failure *find_recent(const struct lock_turns *turns, const struct kv_request *lock,
                                              int64_t now_ms)
{
    if (now_ms >= turns->retries_end_ms)
        return NULL;
    const struct turn_failure *failure = &turns->failures[find_entry(turns, lock)];
    return is_failure_of(failure, lock) && now_ms - failure->failed_ms < LOCK_TURNS_RETRY_MS ? failure : NULL;
}

bool lock_turns_has_waited(const struct lock_turns *turns, const struct kv_request *lock, int64_t now_ms)
{
    return find_recent(turns, lock, now_ms);
}

int64_t lock_turns_plan_wait(const struct lock_turns *turns, const struct kv_request *lock, bool host_has_locks,
                             int64_t now_ms, struct turn_wait *wait)
{
    const struct turn_failure *failure = find_recent(turns, lock, now_ms);
    if (!wait->end_ms)
        *wait = failure ? failure->wait : (struct turn_wait){.end_ms = now_ms + LOCK_TURNS_WAIT_MS};
    return host_has_locks ? MIN(wait->end_ms, now_ms + LOCK_TURNS_JOIN_MS) : wait->end_ms;
}

void lock_turns_record_failure(struct lock_turns *turns, const struct kv_request *lock, const struct turn_wait *wait,
                               int64_t now_ms)
{
    turns->failures[find_entry(turns, lock)] = (struct turn_failure){lock->inode.id, process_of(lock), now_ms, *wait};
    turns->retries_end_ms = now_ms + LOCK_TURNS_RETRY_MS;
}

void lock_turns_record_grant(struct lock_turns *turns, const struct kv_request *lock, int64_t now_ms)
{
    if (find_recent(turns, lock, now_ms))
        turns->failures[find_entry(turns, lock)] = (struct turn_failure){0};
}

bool lock_turns_should_log(struct lock_turns *turns, struct turn_wait *wait, int64_t now_ms)
{
    int64_t start_ms = wait->end_ms - LOCK_TURNS_WAIT_MS;
    bool is_short = now_ms - start_ms < LOCK_TURNS_QUIET_MS;
    if (wait->has_logged_wait || is_short)
        return false;
    if (now_ms < turns->next_log_ms)
        return false; /* the whole mount has one rate limit */
    wait->has_logged_wait = true;
    turns->next_log_ms = now_ms + LOCK_TURNS_LOG_MS;
    return true;
}
