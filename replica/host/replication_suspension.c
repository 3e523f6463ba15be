/* A shard that calls an empty node takes it for a member, so the member's disk was probably lost. The node must not
 * become a second store, and serves no keys until an operator decides. It does not join by itself, because it may be a
 * new store at a reused address. Writes in its first moments do not count, since they may precede the first call. */
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>

#define SUSPENDED_FILE "suspended"

enum { FIRST_CALL_MS = 3000 }; /* members and sentinels call a missing member at least once a second */

static void suspend(struct membership *membership)
{
    struct store *store = &membership->engine->store;
    struct disk_file *file = NULL;
    if (membership->member.in_shard)
        snprintf(
            membership->suspended, sizeof membership->suspended,
            "this node and its replica started without data at the addresses of another shard's members. To rejoin "
            "it, start both empty with replica-of = \"%.64s\". To keep them apart, run `kv replicaof none` here",
            membership->calling_primary);
    else
        snprintf(membership->suspended, sizeof membership->suspended,
                 "this node started without data at the address of a shard's member, whose disk was probably lost. Run "
                 "`kv replicaof MEMBER` here to rejoin (last known primary: %.64s), or `kv replicaof none` for a "
                 "separate store",
                 membership->calling_primary[0] ? membership->calling_primary : "none");
    if (store->suspended)
        return;
    store->suspended = membership->suspended;
    if (!membership->joins)
        log_warning("%s", membership->suspended);
    if (membership->engine->disk)
        (void)disk_open(membership->engine->disk, SUSPENDED_FILE, DISK_WRITE | DISK_CREATE, &file);
    disk_close(file);
}

void membership_start_suspension(struct membership *membership, bool has_shard)
{
    struct engine *engine = membership->engine;
    struct disk_file *file = NULL;
    bool was_suspended = engine->disk && disk_open(engine->disk, SUSPENDED_FILE, 0, &file) == 0;
    disk_close(file);
    if (was_suspended || (!has_shard && !engine->store.state.index))
        membership->empty_since_ms = clock_now_ms();
    if (was_suspended && !engine->store.state.placement.map)
        suspend(membership);
}

/* Two emptied members may form a new shard before the first call. The caller then lists the replica's address too. */
static bool lists_a_replica(const struct membership *membership, const struct roster *roster)
{
    for (const struct feeder *feeder = membership->feeders.first; feeder; feeder = feeder->next)
        for (uint32_t i = 0; i < roster->config.count; i++)
            if (strcmp(feeder->who.address, roster->addresses[i]) == 0)
                return true;
    return false;
}

void membership_suspend_if_called(struct membership *membership, const struct question *question)
{
    const struct store *store = &membership->engine->store;
    const struct roster *roster = &question->roster;
    bool is_young = clock_now_ms() - membership->empty_since_ms < FIRST_CALL_MS;
    if (!membership->empty_since_ms || !roster->shard || roster->shard == membership->member.file.roster.shard ||
        question->leaves || store->state.placement.map || (store->last_write && !is_young && !store->suspended))
        return;
    if (membership->member.in_shard && !(question->sender_serves && lists_a_replica(membership, roster)))
        return;
    if (question->sender_serves)
        membership->called_ms = clock_now_ms();
    snprintf(membership->calling_primary, sizeof membership->calling_primary, "%s",
             roster_address(roster, roster->config.primary));
    suspend(membership);
}

bool membership_is_called_by_primary(const struct membership *membership)
{
    return !membership->member.in_shard && membership->called_ms &&
           clock_now_ms() - membership->called_ms < FIRST_CALL_MS;
}

void membership_lift_suspension(struct membership *membership)
{
    if (membership->engine->store.suspended && membership->engine->disk)
        (void)disk_remove(membership->engine->disk, SUSPENDED_FILE);
    membership->engine->store.suspended = NULL;
}

void membership_end_suspension(struct membership *membership)
{
    membership_lift_suspension(membership);
    membership->empty_since_ms = membership->called_ms = 0;
}
