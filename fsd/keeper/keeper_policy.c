#include "fsd/keeper/keeper_policy.h"

#include <stddef.h>
#include <sys/param.h>

/* The delay of a start stays well below the default lease duration, so that the mount keeps its locks. */
enum { DELAY_STEP_MS = 100, DELAY_MAX_MS = 2000 };

struct keeper_peer *keeper_policy_find(struct keeper_policy *policy, unsigned states)
{
    for (struct keeper_peer *peer = policy->peers; peer < policy->peers + KEEPER_PEERS_MAX; peer++)
        if (peer->state & states)
            return peer;
    return NULL;
}

void keeper_policy_on_fault(struct keeper_policy *policy, int64_t now_ms)
{
    enum { STABLE_MS = 10000 };
    if (!policy->last_fault_ms || now_ms - policy->last_fault_ms > STABLE_MS)
        policy->fault_delay_ms = 0;
    else if (policy->fault_delay_ms < DELAY_MAX_MS)
        policy->fault_delay_ms += DELAY_STEP_MS;
    policy->last_fault_ms = now_ms;
    policy->next_start_ms = now_ms + policy->fault_delay_ms;
}

void keeper_policy_on_failed_start(struct keeper_policy *policy, int64_t now_ms)
{
    policy->next_start_ms = now_ms + (int64_t)MIN(policy->failed_starts * DELAY_STEP_MS, DELAY_MAX_MS);
    policy->failed_starts++;
}

enum keeper_action keeper_policy_next(struct keeper_policy *policy, int64_t now_ms, struct keeper_peer **ret_peer)
{
    bool is_stuck = false, has_new_child = false;
    unsigned states = 0;
    for (struct keeper_peer *peer = policy->peers; peer < policy->peers + KEEPER_PEERS_MAX; peer++) {
        bool is_late = peer->deadline_ms && peer->deadline_ms <= now_ms;
        bool is_new = !(peer->state & (PEER_FREE | PEER_DAEMON | PEER_EXITING));
        *ret_peer = peer;
        if ((is_late && peer->state != PEER_EXITING) || (is_new && policy->is_ending))
            return KEEPER_DO_DROP;
        is_stuck |= is_late;
        has_new_child |= is_new && peer->is_child;
        states |= peer->state;
    }
    if (!(states & (PEER_CANDIDATE | PEER_STARTING)) && (*ret_peer = keeper_policy_find(policy, PEER_WAITING)))
        return KEEPER_DO_OFFER;
    bool can_spawn = !policy->is_outside && !has_new_child && states & PEER_FREE;
    *ret_peer = keeper_policy_find(policy, PEER_QUEUED);
    if (states & PEER_DAEMON)
        return can_spawn && *ret_peer && states & PEER_SERVING ? KEEPER_DO_SPAWN : KEEPER_DO_WAIT;
    if (policy->is_ending && !(states & PEER_EXITING))
        return KEEPER_DO_EXIT;
    struct keeper_peer *successor = *ret_peer = keeper_policy_find(policy, PEER_ACCEPTED);
    if (successor && !(successor->needs_exit && states & PEER_EXITING))
        return KEEPER_DO_START;
    if (can_spawn && !policy->is_ending && now_ms >= policy->next_start_ms) {
        /* The installed program may be able to start where the last one cannot. */
        bool accepts_command = policy->failed_starts && !(states & PEER_REQUESTING);
        *ret_peer = accepts_command ? keeper_policy_find(policy, PEER_QUEUED) : NULL;
        return KEEPER_DO_SPAWN;
    }
    /* A container runtime starts the next daemon only after the last one has exited. */
    bool needs_exit = successor || policy->is_ending || (policy->is_outside && !(states & PEER_CHECKING));
    if (is_stuck && needs_exit && policy->has_mount)
        return KEEPER_DO_FAIL_REQUESTS;
    bool is_overdue = policy->unblock_ms && policy->unblock_ms <= now_ms && !(states & PEER_CANDIDATE);
    return is_overdue && policy->has_mount ? KEEPER_DO_UNBLOCK : KEEPER_DO_WAIT;
}

int64_t keeper_policy_deadline_ms(const struct keeper_policy *policy, int64_t now_ms)
{
    int64_t first_ms = policy->next_start_ms > now_ms ? policy->next_start_ms : INT64_MAX;
    if (policy->unblock_ms > now_ms && policy->unblock_ms < first_ms)
        first_ms = policy->unblock_ms;
    for (const struct keeper_peer *peer = policy->peers; peer < policy->peers + KEEPER_PEERS_MAX; peer++)
        if (peer->deadline_ms > now_ms && peer->deadline_ms < first_ms)
            first_ms = peer->deadline_ms;
    return first_ms;
}
