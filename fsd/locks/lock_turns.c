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

/* A process that has used up its time gets no new limit until it has stopped trying for as long. */
static bool still_counts(const struct turn_failure *failure, int64_t now_ms)
{
    bool is_exhausted = failure->failed_ms >= failure->wait.end_ms && !failure->wait.is_interrupted;
    return failure->id && now_ms - failure->failed_ms < (is_exhausted ? LOCK_TURNS_WAIT_MS : LOCK_TURNS_RETRY_MS);
}

/* Returns the failure of the process, on any file, whose wait ends first. */
static const struct turn_failure *find_earliest(const struct lock_turns *turns, const struct kv_request *lock,
                                                int64_t now_ms)
{
    const struct turn_failure *earliest = NULL;
    for (const struct turn_failure *at = turns->failures; at < turns->failures + LOCK_TURNS_FAILURES; at++)
        if (at->process == process_of(lock) && !at->wait.is_interrupted && still_counts(at, now_ms) &&
            (!earliest || at->wait.end_ms < earliest->wait.end_ms))
            earliest = at;
    return earliest;
}

bool lock_turns_has_waited(const struct lock_turns *turns, const struct kv_request *lock, int64_t now_ms)
{
    if (now_ms >= turns->failures_end_ms)
        return false;
    const struct turn_failure *failure = &turns->failures[find_entry(turns, lock)];
    return is_failure_of(failure, lock) && now_ms - failure->failed_ms < LOCK_TURNS_RETRY_MS;
}

static struct turn_wait start_wait(const struct lock_turns *turns, const struct kv_request *lock, int64_t now_ms)
{
    const struct turn_failure *own = &turns->failures[find_entry(turns, lock)];
    if (is_failure_of(own, lock) && still_counts(own, now_ms))
        return own->wait;

    /* The brief wait lets the process use a file that other hosts need only for short jobs. */
    const struct turn_failure *other = find_earliest(turns, lock, now_ms);
    return (struct turn_wait){.end_ms = other ? MAX(other->wait.end_ms, now_ms + LOCK_TURNS_JOIN_MS)
                                              : now_ms + LOCK_TURNS_WAIT_MS};
}

int64_t lock_turns_plan_wait(const struct lock_turns *turns, const struct kv_request *lock, bool host_has_locks,
                             int64_t now_ms, struct turn_wait *wait)
{
    if (!wait->end_ms)
        *wait = start_wait(turns, lock, now_ms);
    return host_has_locks ? MIN(wait->end_ms, now_ms + LOCK_TURNS_JOIN_MS) : wait->end_ms;
}

void lock_turns_record_failure(struct lock_turns *turns, const struct kv_request *lock, const struct turn_wait *wait,
                               int64_t now_ms)
{
    turns->failures[find_entry(turns, lock)] = (struct turn_failure){lock->inode.id, process_of(lock), now_ms, *wait};
    turns->failures_end_ms = now_ms + LOCK_TURNS_WAIT_MS;
}

void lock_turns_record_grant(struct lock_turns *turns, const struct kv_request *lock, int64_t now_ms)
{
    if (now_ms >= turns->failures_end_ms)
        return;
    struct turn_failure *failure = &turns->failures[find_entry(turns, lock)];
    if (is_failure_of(failure, lock))
        *failure = (struct turn_failure){0};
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
