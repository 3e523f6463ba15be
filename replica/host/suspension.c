#include "replica/host/suspension.h"

#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <string.h>

#define SUSPENDED_FILE "suspended"

enum { FIRST_POLL_MS = 3000 }; /* members and sentinels poll a missing member at least once a second */

static void suspend(struct suspension *suspension, bool is_joining)
{
    struct store *store = &suspension->engine->store;
    struct disk_file *file = NULL;
    if (suspension->member->in_shard)
        snprintf(
            suspension->reason, sizeof suspension->reason,
            "this node and its replica started without data at the addresses of another shard's members. To rejoin "
            "it, start both empty with replica-of = \"%.64s\". To keep them apart, run `kv replicaof none` here",
            suspension->polling_primary);
    else
        snprintf(suspension->reason, sizeof suspension->reason,
                 "this node started without data at the address of a shard's member, whose disk was probably lost. Run "
                 "`kv replicaof MEMBER` here to rejoin (last known primary: %.64s), or `kv replicaof none` for a "
                 "separate store",
                 suspension->polling_primary[0] ? suspension->polling_primary : "none");
    if (store->suspended_reason)
        return;
    store->suspended_reason = suspension->reason;
    if (!is_joining)
        log_warning("%s", suspension->reason);
    if (suspension->engine->disk)
        (void)disk_open(suspension->engine->disk, SUSPENDED_FILE, DISK_WRITE | DISK_CREATE, &file);
    disk_close(file);
}

void suspension_start(struct suspension *suspension, bool has_shard, bool is_joining)
{
    struct engine *engine = suspension->engine;
    struct disk_file *file = NULL;
    bool was_suspended = engine->disk && disk_open(engine->disk, SUSPENDED_FILE, 0, &file) == 0;
    disk_close(file);
    if (was_suspended || (!has_shard && !engine->store.state.index))
        suspension->empty_since_ms = clock_now_ms();
    if (was_suspended && !engine->store.state.ownership.map)
        suspend(suspension, is_joining);
}

/* Two members that lost their disks may form a new shard before the first poll. The polling shard then lists the
 * address of this node's replica too. */
static bool lists_a_replica(const struct senders *senders, const struct membership *membership)
{
    for (const struct replica_link *link = senders->first; link; link = link->next)
        for (uint32_t i = 0; i < membership->config.count; i++)
            if (strcmp(link->replica.address, membership->addresses[i]) == 0)
                return true;
    return false;
}

void suspension_handle_poll(struct suspension *suspension, const struct status_request *poll, bool is_joining)
{
    const struct store *store = &suspension->engine->store;
    const struct membership *membership = &poll->membership;
    bool is_young = clock_now_ms() - suspension->empty_since_ms < FIRST_POLL_MS;
    if (!suspension->empty_since_ms || !membership->shard ||
        membership->shard == suspension->member->file.membership.shard || poll->leaving_node ||
        store->state.ownership.map || (store->last_write && !is_young && !store->suspended_reason))
        return;
    if (suspension->member->in_shard && !(poll->sender_is_serving && lists_a_replica(suspension->senders, membership)))
        return;
    if (poll->sender_is_serving)
        suspension->polled_ms = clock_now_ms();
    snprintf(suspension->polling_primary, sizeof suspension->polling_primary, "%s",
             membership_address(membership, membership->config.primary));
    suspend(suspension, is_joining);
}

bool suspension_is_polled_by_primary(const struct suspension *suspension)
{
    return !suspension->member->in_shard && suspension->polled_ms &&
           clock_now_ms() - suspension->polled_ms < FIRST_POLL_MS;
}

void suspension_lift(struct suspension *suspension)
{
    if (suspension->engine->store.suspended_reason && suspension->engine->disk)
        (void)disk_remove(suspension->engine->disk, SUSPENDED_FILE);
    suspension->engine->store.suspended_reason = NULL;
}

void suspension_end(struct suspension *suspension)
{
    suspension_lift(suspension);
    suspension->empty_since_ms = suspension->polled_ms = 0;
}
