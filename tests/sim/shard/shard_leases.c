/* A model of the leases that a primary grants to mounts. The store is a single value, so a lease covers everything: a
 * write is acknowledged once each mount has dropped older data or its lease has expired. Sessions are in the log, so a
 * new primary can tell which mounts to wait for.
 */
#include "tests/sim/shard/shard_internal.h"

enum { RECALL_AGAIN_MS = 20 };

static unsigned sessions_of(const struct node *node) { return sim_record_at(node->disk.tail)->sessions; }

/* After an unclean failover the log may lack a session, so the primary waits for all mounts. */
unsigned sim_leases_begin(int at, bool lost)
{
    struct node *node = &sim.nodes[at];
    unsigned sessions = lost ? (1u << MOUNTS) - 1 : sessions_of(node);
    for (int i = 0; i < MOUNTS; i++) {
        bool waits = sessions >> i & 1 && !sim_has_bug(SHARD_NO_LEASE_WAIT);
        node->leases[i] = (struct lease){.until_ms = sim_clock_ms(at) + (waits ? sim.mount_lease_ms : 0)};
    }
    return sessions;
}

void sim_leases_open_session(int at, int mount)
{
    struct node *node = &sim.nodes[at];
    unsigned bit = 1u << (mount - FIRST_MOUNT);
    if (sessions_of(node) & bit || sim_is_full(at))
        return;
    node->leases[mount - FIRST_MOUNT].session = sim_record_at(node->disk.tail)->index + 1;
    sim_node_append(at, 0, 0, sessions_of(node) | bit);
}

bool sim_leases_grant(int at, int mount, uint32_t record)
{
    struct node *node = &sim.nodes[at];
    struct lease *lease = &node->leases[mount - FIRST_MOUNT];
    bool is_committed =
        member_releasable_index(&node->member, 0) >= lease->session || sim_has_bug(SHARD_LEASE_BEFORE_SESSION);
    if (!(sessions_of(node) >> (mount - FIRST_MOUNT) & 1) || !is_committed ||
        record != sim_record_at(node->disk.tail)->last_write)
        return false;
    if (lease->until_ms <= sim_clock_ms(at))
        lease->fresh = record;
    lease->until_ms = sim_clock_ms(at) + sim.mount_lease_ms;
    return true;
}

bool sim_leases_allow(int at, uint32_t record)
{
    struct node *node = &sim.nodes[at];
    int64_t now_ms = sim_clock_ms(at);
    bool allows = true;
    for (int i = 0; i < MOUNTS; i++) {
        struct lease *lease = &node->leases[i];
        if (lease->until_ms <= now_ms || lease->fresh >= record)
            continue;
        allows = false;
        if (now_ms - lease->recalled_ms < RECALL_AGAIN_MS)
            continue;
        lease->recalled_ms = now_ms;
        sim_send((struct message){
            .kind = RECALL, .from = at, .to = FIRST_MOUNT + i, .epoch = node->member.shard.epoch, .record = record});
    }
    return allows;
}

void sim_leases_dropped(int at, const struct message *message)
{
    struct lease *lease = &sim.nodes[at].leases[message->from - FIRST_MOUNT];
    if (message->epoch != sim.nodes[at].member.shard.epoch || message->record <= lease->fresh)
        return;
    lease->fresh = message->record;
    lease->recalled_ms = 0;
}

/* Ends the sessions whose lease has expired. */
void sim_leases_tick(int at)
{
    const struct node *node = &sim.nodes[at];
    for (int i = 0; i < MOUNTS; i++)
        if (sessions_of(node) >> i & 1 && node->leases[i].until_ms < sim_clock_ms(at) && !sim_is_full(at) &&
            sim_maybe(200))
            sim_node_append(at, 0, 0, sessions_of(node) & ~(1u << i));
}
