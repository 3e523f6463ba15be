#include "replica/host/suspension.h"

#include "kvcore/base/log.h"
#include "kvcore/base/varint.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <string.h>

#define SUSPENDED_FILE "suspended"

enum { FIRST_POLL_MS = 3000 }; /* members and sentinels poll a missing member at least once a second */

static void update_reason(struct suspension *suspension, bool is_in_cluster)
{
    if (suspension->member->in_shard)
        snprintf(suspension->reason, sizeof suspension->reason,
                 "this node and its replica started without data at the addresses of another shard's members. Restart "
                 "them with their data, or empty with replica-of set to a running member (last known primary: %.64s). "
                 "To keep them apart, run `kv replicaof none` here",
                 suspension->polling_primary[0] ? suspension->polling_primary : "none");
    else if (is_in_cluster)
        snprintf(
            suspension->reason, sizeof suspension->reason,
            "this node started without data at the address of a cluster's shard. Restart it with its data, abandon "
            "that data with `kv cluster add --force ADDRESS`, or run `kv replicaof none` here for a separate store");
    else if (suspension->state == EMPTY_AWAITS_OPERATOR && !suspension->polling_primary[0])
        snprintf(suspension->reason, sizeof suspension->reason,
                 "this node started without data, and has shard-member = yes. For a new shard, run `kv replicaof none` "
                 "here, or `kv cluster create`. Otherwise restart it with its data, or run `kv replicaof MEMBER`");
    else
        snprintf(suspension->reason, sizeof suspension->reason,
                 "this node started without data at the address of a shard's member, whose disk was probably lost. Run "
                 "`kv replicaof MEMBER` here to rejoin (last known primary: %.64s), or `kv replicaof none` for a "
                 "separate store",
                 suspension->polling_primary[0] ? suspension->polling_primary : "none");
}

static void save_file(struct disk *disk, uint64_t node, bool overwrites)
{
    struct disk_file *file = NULL;
    char id[sizeof node];
    put_u64(id, node);
    if (disk_open(disk, SUSPENDED_FILE, DISK_WRITE | DISK_CREATE | (overwrites ? 0 : DISK_EXCLUSIVE), &file) == 0)
        (void)disk_write(file, 0, id, sizeof id);
    disk_close(file);
}

/* Returns whether the file suspends `node`; one without an id suspends any node. Removes the file of another node,
 * which remains when data is restored into the directory. */
static bool load_file(struct disk *disk, uint64_t node)
{
    struct disk_file *file;
    char id[sizeof node];
    if (disk_open(disk, SUSPENDED_FILE, 0, &file) < 0)
        return false;
    uint64_t owner = disk_read(file, 0, id, sizeof id) == sizeof id ? get_u64(id) : 0;
    disk_close(file);
    if (!owner || owner == node)
        return true;
    (void)disk_remove(disk, SUSPENDED_FILE);
    return false;
}

static void suspend(struct suspension *suspension, bool is_joining)
{
    struct store *store = &suspension->engine->store;
    if (suspension->state == EMPTY_AWAITS_POLL)
        suspension->state = EMPTY_NOT_WAITING;
    if (store->role.suspended_reason)
        return;
    role_set_suspended(&store->role, suspension->reason);
    if (!is_joining)
        log_warning("%s", suspension->reason);
    if (suspension->engine->disk)
        save_file(suspension->engine->disk, store->node_id, false);
}

void suspension_start(struct suspension *suspension, bool has_shard, const struct empty_node_settings *settings)
{
    struct engine *engine = suspension->engine;
    if (suspension->awaits_cluster) {
        suspension_set_reason(suspension, "querying the members");
        role_set_suspended(&engine->store.role, suspension->reason);
        return;
    }

    /* A suspension lasts across restarts, because the shard that has polled this node may be down by then. A copy of
     * the directory inherits it. */
    uint64_t node = has_shard ? suspension->member->file.node : engine->loading.saved_node_id;
    bool was_suspended = engine->disk && load_file(engine->disk, node);
    if (was_suspended && !has_shard && node != engine->store.node_id) /* the directory is a copy */
        save_file(engine->disk, engine->store.node_id, true);

    if (was_suspended || (!has_shard && !engine->store.state.index))
        suspension->empty_since_ms = clock_now_ms();

    /* A node with a slot map has joined a cluster, which only an operator can have decided. */
    if (!suspension->empty_since_ms || engine->store.state.ownership.map)
        return;

    suspension->state = has_shard ? EMPTY_NOT_WAITING : empty_node_initial_state(settings);
    update_reason(suspension, false);

    /* A node with `replica-of` first looks for its shard, and rejects clients meanwhile. It needs the operator only if
     * it finds none. */
    if (was_suspended || (suspension->state == EMPTY_AWAITS_OPERATOR && !settings->has_seeds))
        suspend(suspension, false);
    if (suspension->state == EMPTY_AWAITS_POLL)
        suspension->hold_ticks = EMPTY_NODE_HOLD_MS / SHARD_TICK_MS;
}

/* Until the sentinels monitor a new store, it cannot fail over. A store with keys must also work without them. */
static bool is_formed(const struct suspension *suspension)
{
    const struct store *store = &suspension->engine->store;
    return !engine_is_loading(suspension->engine) && store->state.ownership.map &&
           (member_is_monitored(suspension->member) || !suspension->member->in_shard ||
            store->state.tree->inode_count > 1);
}

void suspension_stop_awaiting_cluster(struct suspension *suspension)
{
    suspension->awaits_cluster = false;
    suspension_end(suspension);
}

bool suspension_tick(struct suspension *suspension)
{
    if (suspension->awaits_cluster && is_formed(suspension))
        suspension_stop_awaiting_cluster(suspension);
    role_set_forming(&suspension->engine->store.role, suspension->awaits_cluster && suspension->member->in_shard);
    /* Only an operator makes a node join a cluster, or lets sentinels adopt it in place of another shard. */
    if (suspension->empty_since_ms &&
        (suspension->engine->store.state.ownership.map || member_is_monitored(suspension->member)))
        suspension_end(suspension);
    if (!suspension->hold_ticks || (suspension->state == EMPTY_AWAITS_POLL && --suspension->hold_ticks))
        return false;
    suspension->hold_ticks = 0;
    suspension->state = EMPTY_NOT_WAITING;
    return true;
}

static bool lists_address(const struct membership *membership, const char *address)
{
    for (uint32_t i = 0; i < membership->config.count; i++)
        if (strcmp(address, membership->addresses[i]) == 0)
            return true;
    return false;
}

/* Two members that lost their disks may form a new shard before the first poll. The polling shard then lists the
 * address of this node's replica too. */
static bool lists_a_replica(const struct senders *senders, const struct membership *membership)
{
    for (const struct replica_link *link = senders->first; link; link = link->next)
        if (lists_address(membership, link->replica.address))
            return true;
    return false;
}

void suspension_handle_poll(struct suspension *suspension, const struct status_request *poll, bool is_joining)
{
    const struct store *store = &suspension->engine->store;
    const struct membership *membership = &poll->membership;
    bool is_young = clock_now_ms() - suspension->empty_since_ms < FIRST_POLL_MS;

    /* With the setting `members`, formation.h decides, and needs to know only that a shard expects this node. */
    if (suspension->awaits_cluster && empty_node_is_expected(poll, 0)) {
        suspension->expected_ms = clock_now_ms();
        snprintf(suspension->polling_primary, sizeof suspension->polling_primary, "%s",
                 membership_address(membership, membership->config.primary));
    }

    if (!suspension->empty_since_ms || store->state.ownership.map)
        return;
    if (!empty_node_is_expected(poll, suspension->member->file.membership.shard))
        return;

    /* A node that has served writes for a while may be a new store at a reused address. Writes just after the start
     * prove nothing, because they may arrive before the first poll. */
    if (store->last_write && !is_young && !store->role.suspended_reason)
        return;

    /* This node has formed a shard since it started empty. That shard counts as a separate store, unless the polling
     * shard lists one of its replicas too. */
    if (suspension->member->in_shard && !lists_a_replica(suspension->senders, membership))
        return;

    if (poll->sender_is_serving)
        suspension->polled_ms = clock_now_ms();
    snprintf(suspension->polling_primary, sizeof suspension->polling_primary, "%s",
             membership_address(membership, membership->config.primary));
    update_reason(suspension, !membership->shard);
    suspend(suspension, is_joining);
}

bool suspension_is_polled_by_primary(const struct suspension *suspension)
{
    return !suspension->member->in_shard && suspension->polled_ms &&
           clock_now_ms() - suspension->polled_ms < FIRST_POLL_MS;
}

enum empty_node_state suspension_reported_state(const struct suspension *suspension, bool is_joining)
{
    const struct store *store = &suspension->engine->store;
    if (is_joining)
        return store->role.blocked_reason == suspension->reason ? EMPTY_AWAITS_OPERATOR : EMPTY_NOT_WAITING;
    return store->role.suspended_reason && !suspension->member->in_shard ? EMPTY_AWAITS_OPERATOR : suspension->state;
}

bool suspension_rejects_replicas(const struct suspension *suspension)
{
    if (suspension->awaits_cluster)
        return !suspension->admits_replicas && !suspension->member->in_shard;
    return suspension->state == EMPTY_AWAITS_OPERATOR || suspension->engine->store.role.suspended_reason;
}

bool suspension_is_expected(const struct suspension *suspension)
{
    return suspension->expected_ms && clock_now_ms() - suspension->expected_ms < FIRST_POLL_MS;
}

const char *suspension_polling_primary(const struct suspension *suspension)
{
    return suspension_is_expected(suspension) && suspension->polling_primary[0] ? suspension->polling_primary : NULL;
}

void suspension_admit_replicas(struct suspension *suspension, bool admits) { suspension->admits_replicas = admits; }

void suspension_set_reason(struct suspension *suspension, const char *reason)
{
    struct errmsg errmsg;
    errmsg_set(&errmsg, 0, "not serving yet: %s", reason);
    errmsg_copy(&errmsg, suspension->reason, sizeof suspension->reason);
}

void suspension_end(struct suspension *suspension)
{
    if (suspension->awaits_cluster)
        return;
    if (suspension->engine->store.role.suspended_reason && suspension->engine->disk)
        (void)disk_remove(suspension->engine->disk, SUSPENDED_FILE);
    role_set_suspended(&suspension->engine->store.role, NULL);
    suspension->state = EMPTY_NOT_WAITING;
    suspension->empty_since_ms = suspension->polled_ms = 0;
}
