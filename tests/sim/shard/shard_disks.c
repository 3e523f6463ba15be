/* The timing of simulated disks, and a node's two background jobs: syncing the log, and saving shard.conf. A job ends
 * with a DISK_DONE event, which a hung disk postpones.
 */
#include "tests/sim/shard/shard_internal.h"

#include <errno.h>

enum { FAST_SAVE_MS = 4, FAST_LOG_SYNC_MS = 30, UNNOTICED_MS_MAX = 60 };

static void schedule_end(int endpoint, uint32_t job, unsigned syncs, unsigned fast_ms)
{
    struct disk_faults *faults = &sim.disks[endpoint];
    int64_t end_ms = sim.now_ms + sim_below(fast_ms);
    for (; syncs && faults->slow_until_ms > sim.now_ms; syncs--)
        end_ms += faults->is_erratic ? sim_below(faults->sync_ms) : faults->sync_ms;
    if (faults->slow_until_ms > sim.now_ms && end_ms > faults->slow_job_end_ms)
        faults->slow_job_end_ms = end_ms;
    sim_schedule(end_ms,
                 &(struct message){.kind = DISK_DONE, .to = endpoint, .run = sim.processes[endpoint].run, .op = job});
}

void sim_disk_begin_job(int endpoint, uint32_t job, unsigned syncs)
{
    schedule_end(endpoint, job, syncs, FAST_SAVE_MS);
}

void sim_disk_slow_down(int endpoint, unsigned sync_ms, bool is_erratic, int64_t end_ms)
{
    sim.disks[endpoint].sync_ms = sync_ms;
    sim.disks[endpoint].is_erratic = is_erratic;
    sim.disks[endpoint].slow_until_ms = end_ms;
}

void sim_disks_slow_down(unsigned sync_ms, int64_t end_ms)
{
    bool is_erratic = sim_maybe(500);
    sim_trace("* every sync takes %s%u ms until %" PRId64, is_erratic ? "up to " : "", sync_ms, end_ms);
    for (int i = 0; i < FIRST_CLIENT; i++)
        sim_disk_slow_down(i, sync_ms, is_erratic, end_ms);
}

void sim_disk_hang(int endpoint, int64_t end_ms)
{
    sim_trace("* the disk of %s is hung until %" PRId64, sim_address_of(endpoint), end_ms);
    sim.disks[endpoint].hung_until_ms = end_ms;
}

void sim_disk_limit(int at, uint64_t records, int64_t end_ms)
{
    sim.disks[at].capacity = sim_record_at(sim.nodes[at].disk.tail)->index + records;
    sim.disks[at].limited_until_ms = end_ms;
    sim_trace("* the disk of n%d holds %" PRIu64 " records until %" PRId64, at, sim.disks[at].capacity, end_ms);
}

void sim_disk_fail(int at, int64_t end_ms)
{
    struct disk_faults *faults = &sim.disks[at];
    sim_trace("* the disk of n%d fails until %" PRId64, at, end_ms);
    faults->readable = sim_disk_readable_tail(at);
    faults->failed_ms = sim.now_ms + sim_below(UNNOTICED_MS_MAX);
    faults->failed_until_ms = end_ms;
}

bool sim_disk_has_failed(int endpoint)
{
    return sim.disks[endpoint].failed_ms <= sim.now_ms && sim.now_ms < sim.disks[endpoint].failed_until_ms;
}

uint32_t sim_disk_readable_tail(int at)
{
    uint32_t tail = sim.nodes[at].disk.tail;
    return sim.now_ms < sim.disks[at].failed_until_ms ? sim_common(sim.disks[at].readable, tail) : tail;
}

static bool lacks_space(int at, uint64_t records)
{
    return at < NODES && sim.disks[at].limited_until_ms > sim.now_ms &&
           sim_record_at(sim.nodes[at].disk.tail)->index + records > sim.disks[at].capacity;
}

bool sim_is_full(int endpoint)
{
    return sim.processes[endpoint].full_until_ms > sim.now_ms || lacks_space(endpoint, 1) ||
           sim_disk_has_failed(endpoint);
}

/* --- a node's jobs --- */

void sim_disk_begin_jobs(int at)
{
    struct node *node = &sim.nodes[at];
    if (member_begin_save(&node->member, &node->saving.file)) {
        node->saving.knows_committed = node->knows_committed;
        sim_disk_begin_job(at, node->saving.job = ++node->last_id, 1);
    }
    if (node->syncing.job)
        return;
    if (node->wants_sync && node->disk.synced != node->disk.tail) {
        node->syncing.tail = node->disk.tail;
        schedule_end(at, node->syncing.job = ++node->last_id, 1, FAST_LOG_SYNC_MS);
    }
    node->wants_sync = false;
}

/* shard.conf is preallocated, so the log's capacity does not apply. */
static int write_file(int at)
{
    struct node *node = &sim.nodes[at];
    const struct membership *membership = &node->disk.file.membership;
    uint64_t promised = node->disk.file.promised;
    node->saving.job = 0;
    if (sim.processes[at].full_until_ms > sim.now_ms)
        return -ENOSPC;
    if (sim_disk_has_failed(at) && sim.disks[at].failed_ms % 2) /* otherwise only the log is affected */
        return -EIO;
    node->disk.file = node->saving.file;
    node->disk.knows_committed = node->saving.knows_committed;
    node->disk.may_be_truncated = false;
    if (sim_has_bug(SHARD_FORGETS_PROMISE))
        node->disk.file.promised = promised;
    if (!membership->group.registers_id || membership->config.version == membership->group.since)
        sim_check_membership(sim_intern(membership), false);
    return 0;
}

void sim_disk_end_job(int at, uint32_t job)
{
    struct node *node = &sim.nodes[at];
    if (job == node->saving.job) {
        member_end_save(&node->member, &node->saving.file, write_file(at), sim_clock_ms(at));
    } else {
        node->syncing.job = 0;
        node->disk.synced = sim_common(node->syncing.tail, node->disk.tail);
    }
}

void sim_disk_interrupt(int at)
{
    if (sim.nodes[at].saving.job && sim_maybe(500))
        (void)write_file(at);
}

void sim_disk_tick(int at)
{
    struct node *node = &sim.nodes[at];
    uint32_t save = node->saving.job, sync = node->syncing.job;
    node->wants_sync |= !sync && sim_maybe(60);
    disk_monitor_sample(&node->disk_monitor, save && (!sync || save < sync) ? save : sync,
                        sim_is_full(at) || lacks_space(at, RESERVED_RECORDS) ? -ENOSPC : 0, sim_clock_ms(at));
}
