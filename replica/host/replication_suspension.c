/* Suspends an empty node that a shard polls as one of its members, because that member's disk was probably lost.
 *
 * The node must not become a second store, so it serves no keys until an operator decides. It does not join
 * automatically, because it may be a new store at a reused address. Writes just after the start do not prevent the
 * suspension, since they may arrive before the first poll.
 */
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>

#define SUSPENDED_FILE "suspended"

enum { FIRST_POLL_MS = 3000 }; /* members and sentinels poll a missing member at least once a second */

static void suspend(struct replication *replication)
{
    struct store *store = &replication->engine->store;
    struct disk_file *file = NULL;
    if (replication->member.in_shard)
        snprintf(
            replication->suspended, sizeof replication->suspended,
            "this node and its replica started without data at the addresses of another shard's members. To rejoin "
            "it, start both empty with replica-of = \"%.64s\". To keep them apart, run `kv replicaof none` here",
            replication->polling_primary);
    else
        snprintf(replication->suspended, sizeof replication->suspended,
                 "this node started without data at the address of a shard's member, whose disk was probably lost. Run "
                 "`kv replicaof MEMBER` here to rejoin (last known primary: %.64s), or `kv replicaof none` for a "
                 "separate store",
                 replication->polling_primary[0] ? replication->polling_primary : "none");
    if (store->suspended_reason)
        return;
    store->suspended_reason = replication->suspended;
    if (!replication->is_joining)
        log_warning("%s", replication->suspended);
    if (replication->engine->disk)
        (void)disk_open(replication->engine->disk, SUSPENDED_FILE, DISK_WRITE | DISK_CREATE, &file);
    disk_close(file);
}

void replication_start_suspension(struct replication *replication, bool has_shard)
{
    struct engine *engine = replication->engine;
    struct disk_file *file = NULL;
    bool was_suspended = engine->disk && disk_open(engine->disk, SUSPENDED_FILE, 0, &file) == 0;
    disk_close(file);
    if (was_suspended || (!has_shard && !engine->store.state.index))
        replication->empty_since_ms = clock_now_ms();
    if (was_suspended && !engine->store.state.ownership.map)
        suspend(replication);
}

/* Two members that lost their disks may form a new shard before the first poll. The polling shard then lists the
 * address of this node's replica too. */
static bool lists_a_replica(const struct replication *replication, const struct membership *membership)
{
    for (const struct replica_link *link = replication->senders.first; link; link = link->next)
        for (uint32_t i = 0; i < membership->config.count; i++)
            if (strcmp(link->replica.address, membership->addresses[i]) == 0)
                return true;
    return false;
}

void replication_suspend_if_polled(struct replication *replication, const struct status_request *status_request)
{
    const struct store *store = &replication->engine->store;
    const struct membership *membership = &status_request->membership;
    bool is_young = clock_now_ms() - replication->empty_since_ms < FIRST_POLL_MS;
    if (!replication->empty_since_ms || !membership->shard ||
        membership->shard == replication->member.file.membership.shard || status_request->leaving_node ||
        store->state.ownership.map || (store->last_write && !is_young && !store->suspended_reason))
        return;
    if (replication->member.in_shard &&
        !(status_request->sender_is_serving && lists_a_replica(replication, membership)))
        return;
    if (status_request->sender_is_serving)
        replication->polled_ms = clock_now_ms();
    snprintf(replication->polling_primary, sizeof replication->polling_primary, "%s",
             membership_address(membership, membership->config.primary));
    suspend(replication);
}

bool replication_is_polled_by_primary(const struct replication *replication)
{
    return !replication->member.in_shard && replication->polled_ms &&
           clock_now_ms() - replication->polled_ms < FIRST_POLL_MS;
}

void replication_lift_suspension(struct replication *replication)
{
    if (replication->engine->store.suspended_reason && replication->engine->disk)
        (void)disk_remove(replication->engine->disk, SUSPENDED_FILE);
    replication->engine->store.suspended_reason = NULL;
}

void replication_end_suspension(struct replication *replication)
{
    replication_lift_suspension(replication);
    replication->empty_since_ms = replication->polled_ms = 0;
}
