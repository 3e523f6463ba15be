#include "tests/sim/mount/mount_restarts.h"

#include "fsd/keeper/keeper.h"
#include "fsd/keeper/keeper_mount.h"
#include "fsd/keeper/keeper_policy.h"
#include "fsd/keeper/slots.h"
#include "fsd/restart/recorder.h"
#include "fsd/restarter.h"
#include "fsd/state/fs.h"
#include "kvcore/base/container_of.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_system.h"

enum {
    KEEPERS_MAX = 2,
    RESTARTS_MAX = 24, /* each uses up fibers and descriptors */
    TAKEOVER_STEPS = 20,
    COMPACTION_STEP_INODES = 3,
    KILL_DELAY_US_MAX = 300,
    SHORT_ABSENCE_US_MAX = 2000,
    LONG_ABSENCE_US_MAX = 3000000, /* beyond the cache lease, but within the session's lease */
    POLL_US = 10000,
    EXIT_MS = 200,
    DEADLOCK_US = 25000000,
    RECONNECT_US = 1500000,
};

WRAP(keeper_fork);
WRAP(keeper_link_open);
WRAP(keeper_link_accept);
WRAP(keeper_link_start);
WRAP(keeper_link_send);
WRAP(keeper_link_exit);
WRAP(restarter_fail);
WRAP(recorder_start);

struct sim_keeper {
    struct host *host;
    struct keeper_mount mount;
    struct keeper_link *link; /* of the last daemon */
    enum { DAEMON_STARTING, DAEMON_SERVING, DAEMON_ENDING, DAEMON_ENDED } state;
    unsigned steps_left;
    bool is_upgrade;  /* the scheduled end */
    bool needs_exit;  /* the successor waits for the last thread of its predecessor */
    uint64_t kill_us; /* the time of a delayed kill, or 0 */
    /* Changes, and all calls, may fail if they have started before these ticks. */
    uint64_t crash_tick, rejection_tick;
    uint64_t ready_us; /* when the last successor began to serve */
};

static struct {
    struct sim_keeper all[KEEPERS_MAX];
    unsigned count;
} keepers;

bool restarts_are_enabled(void)
{
    return mount_run.options.has_restarts || mount_run.options.workload == WORKLOAD_TAKEOVER;
}

/* --- the end of a daemon --- */

static void end_daemon(struct sim_keeper *keeper, const char *cause)
{
    TRACE("--- the daemon of %c %s ---", keeper->host->name, cause);
    keeper->state = DAEMON_ENDED;
    keeper->kill_us = 0;
    host_kill_daemon(keeper->host);
    fiber_wake(keeper);
}

/* Some daemons run in a container, which restarts only after the whole process has exited. */
static void kill_daemon(struct sim_keeper *keeper)
{
    keeper->crash_tick = UINT64_MAX;
    keeper->needs_exit =
        !keeper->host->store_host || (mount_run.options.workload != WORKLOAD_TAKEOVER && run_one_in(3));
    if (!mount_run.options.kill_step && run_one_in(6))
        restarts_schedule(keeper->host, 1 + run_below(TAKEOVER_STEPS), false);
    if (!keeper->host->store_host)
        mount_run.tolerated |= 1u << VIOLATION_DETACHED; /* by the successor's epoch */
    end_daemon(keeper, "is killed");
}

static void on_step(void *user)
{
    struct sim_keeper *keeper = user;
    bool is_serving = keeper->state == DAEMON_SERVING;
    if (!keeper->steps_left || (keeper->is_upgrade && !is_serving) || --keeper->steps_left)
        return;
    mount_run.result->restarts++;
    keeper->state = DAEMON_ENDING;
    if (keeper->is_upgrade) {
        TRACE("--- the upgrade of %c starts ---", keeper->host->name);
        keeper->link->on_message(keeper->link, KEEPER_HAND_OVER);
    } else if (is_serving && !mount_run.options.kill_step && run_one_in(2)) {
        keeper->kill_us = fiber_now_us() + run_below(KILL_DELAY_US_MAX);
        fiber_wake(keeper);
    } else {
        kill_daemon(keeper);
        fiber_exit();
    }
}

/* Without epochs, a crash ends the mount of an embedded store. */
void restarts_schedule(struct host *host, unsigned steps, bool is_upgrade)
{
    host->keeper->steps_left = mount_run.result->restarts < RESTARTS_MAX ? steps : 0;
    host->keeper->is_upgrade = is_upgrade || (!host->store_host && host->vfs.kernel < LINUX_6_18);
}

/* --- the keeper --- */

static void poll_since(uint64_t start_us, const char *failure)
{
    fiber_sleep(POLL_US);
    if (fiber_now_us() - start_us < DEADLOCK_US)
        return;
    fiber_trace_blocked();
    run_fail(VIOLATION_DEADLOCK, "%s", failure);
    run_exit();
}

static void fail_requests(struct sim_keeper *keeper)
{
    struct journal *journal = &keeper->mount.journal;
    if (keeper->crash_tick == UINT64_MAX)
        keeper->rejection_tick = past_tick();
    while (host_read_device(keeper->host, journal->message))
        slots_accept(journal, journal->message);
    mount_run.tolerated |= 1u << VIOLATION_DETACHED; /* by a failed lookup */
    keeper_mount_fail_requests(&keeper->mount, false);
}

static void await_start(struct sim_keeper *keeper)
{
    uint64_t start_us = fiber_now_us();
    struct keeper_policy policy = {.is_outside = true, .has_mount = true};
    struct keeper_peer *peer;
    policy.peers[0] = (struct keeper_peer){PEER_EXITING, .deadline_ms = EXIT_MS};
    policy.peers[1] = (struct keeper_peer){PEER_ACCEPTED, .needs_exit = keeper->needs_exit};
    for (;; poll_since(start_us, "a killed daemon cannot exit")) {
        if (!fiber_has_killed(keeper->host))
            policy.peers[0] = (struct keeper_peer){.state = PEER_FREE};
        enum keeper_action action = keeper_policy_next(&policy, (int64_t)(fiber_now_us() - start_us) / 1000, &peer);
        if (action == KEEPER_DO_START)
            return;
        if (action == KEEPER_DO_FAIL_REQUESTS)
            fail_requests(keeper);
    }
}

static void replace_daemon(struct sim_keeper *keeper)
{
    struct host *host = keeper->host;
    slots_recover(&keeper->mount.journal, &keeper->mount.conn, false);
    journal_expire(&keeper->mount.journal, &keeper->mount.conn, NULL, NULL);
    if (host->on_daemon_end)
        host->on_daemon_end();
    fiber_self()->host = host;
    await_start(keeper);
    system_close_orphaned_files();
    fiber_sleep(run_below(!host->loop->is_hidden && run_one_in(8) ? LONG_ABSENCE_US_MAX : SHORT_ABSENCE_US_MAX));
    keeper->state = DAEMON_STARTING;
    keeper->needs_exit = false;
    host_start_successor(host);
    host->loop->is_hidden = run_one_in(12); /* it must then refuse to take over */
}

static void run_keeper(void *user)
{
    struct sim_keeper *keeper = user;
    for (;;) {
        if (keeper->state == DAEMON_ENDED)
            replace_daemon(keeper);
        else if (keeper->kill_us && keeper->kill_us <= fiber_now_us())
            kill_daemon(keeper);
        else
            fiber_wait(keeper, "the daemon's end", keeper->kill_us ? keeper->kill_us - fiber_now_us() : FIBER_FOREVER);
    }
}

static void start_keeper(struct host *host, struct keeper_message mounted)
{
    struct errmsg errmsg;
    CHECK(keeper_mount_open(&host->keeper->mount, &mounted, &errmsg) == 0);
    host->keeper->mount.conn.send = host->device->conn.send;
    fiber_start(host, run_format("%c.keeper", host->name), run_keeper, host->keeper);
}

/* --- the daemon's link to its keeper --- */

int __wrap_keeper_fork(char **argv, int passed_fd, struct daemonize_state *daemonize)
{
    struct host *host = fiber_self()->host;
    (void)argv;
    (void)passed_fd;
    (void)daemonize;
    if (restarts_are_enabled() && !host->keeper) {
        CHECK(keepers.count < KEEPERS_MAX);
        host->keeper = &keepers.all[keepers.count++];
        host->keeper->host = host;
    }
    return 0;
}

int __wrap_keeper_link_open(struct keeper_link *link, uint32_t timeout_ms, struct errmsg *errmsg)
{
    struct sim_keeper *keeper = fiber_self()->host->keeper;
    (void)timeout_ms;
    (void)errmsg;
    if (!keeper)
        return 0;
    keeper->link = link;
    link->mount = keeper->mount.offer;
    if (fiber_self()->is_hidden)
        strcpy(container_of(link, struct restarter, link)->pid_namespace, "another");
    return 0;
}

int __wrap_keeper_link_accept(struct keeper_link *link, uint32_t flags, uint32_t timeout_ms, struct errmsg *errmsg)
{
    (void)link;
    (void)flags;
    (void)timeout_ms;
    (void)errmsg;
    return 0;
}

void __wrap_keeper_link_start(struct keeper_link *link, uv_loop_t *loop)
{
    struct journal *journal = &container_of(link, struct restarter, link)->journal;
    (void)loop;
    journal->user = fiber_self()->host->keeper;
    journal->on_step = journal->user ? on_step : NULL;
}

static void on_ready(struct sim_keeper *keeper)
{
    keeper->state = DAEMON_SERVING;
    keeper->ready_us = mount_run.result->restarts ? fiber_now_us() : 0;
    if (keeper->crash_tick == UINT64_MAX)
        keeper->crash_tick = past_tick();
}

void __wrap_keeper_link_send(struct keeper_link *link, enum keeper_message_type type, const char *text)
{
    struct sim_keeper *keeper = fiber_self()->host->keeper;
    if (!keeper)
        return;
    if (type == KEEPER_MOUNTED)
        start_keeper(keeper->host, link->mount);
    else if (type == KEEPER_READY)
        on_ready(keeper);
    else if (type == KEEPER_EXITING)
        keeper->needs_exit = true;
    else if (type == KEEPER_ERROR && network_is_paused(0)) /* writes may outlast the timeout of a handover */
        keeper->state = DAEMON_SERVING;
    else if (type == KEEPER_ERROR)
        run_fail(VIOLATION_ERROR, "the restart of %c fails: %s", keeper->host->name, text);
}

void __wrap_keeper_link_exit(int status)
{
    CHECK(status == 0);
    end_daemon(fiber_self()->host->keeper, "hands over");
    fiber_exit();
}

void __wrap_restarter_fail(struct restarter *restarter, const char *text)
{
    (void)restarter;
    if (!fiber_self()->is_hidden) {
        run_fail(VIOLATION_ERROR, "a daemon cannot start: %s", text);
        run_exit();
    }
    end_daemon(fiber_self()->host->keeper, "is in another PID namespace");
    fiber_exit();
}

/* A run is too short to fill the usual slack. */
void __wrap_recorder_start(struct fs *fs, struct journal *journal)
{
    __real_recorder_start(fs, journal);
    if (!restarts_are_enabled() || (!mount_run.options.kill_step && run_one_in(2)))
        return;
    fs->recorder->slack_bytes = 0;
    fs->recorder->step_inodes = COMPACTION_STEP_INODES;
}

/* --- for the workloads --- */

static bool is_connected(const struct sim_keeper *keeper)
{
    const struct fs *fs = keeper->host->device->conn.fs;
    return keeper->state == DAEMON_SERVING && backend_connected(fs->backend) && !fiber_has_killed(keeper->host);
}

bool restarts_finish(void)
{
    uint64_t start_us = fiber_now_us();
    for (struct sim_keeper *keeper = keepers.all; keeper < keepers.all + keepers.count; keeper++)
        for (keeper->steps_left = 0; !is_connected(keeper); keeper->steps_left = 0)
            poll_since(start_us, "a restart does not end");
    system_close_orphaned_files();
    return mount_run.result->restarts;
}

void restarts_kill(struct host *host)
{
    restarts_finish();
    mount_run.result->restarts++;
    kill_daemon(host->keeper);
}

/* The loss of a buffered change also fails later changes of the file. */
bool restarts_explain_error(const struct observer *call, int rc, bool is_change)
{
    const struct sim_keeper *keeper = call->host->keeper;
    if (!keeper)
        return false;
    if (call->start < keeper->rejection_tick)
        return rc == -EIO || rc == -ESTALE;
    return rc == -EIO && is_change && keeper->crash_tick > (call->host->buffers_writes ? 0 : call->start);
}

bool restarts_explain_stall(uint64_t since_us)
{
    for (const struct sim_keeper *keeper = keepers.all; keeper < keepers.all + keepers.count; keeper++) {
        uint64_t delay_us = keeper->host->store_host ? 0 : RECONNECT_US; /* of the key clients */
        if (keeper->state != DAEMON_SERVING || (keeper->ready_us && keeper->ready_us + delay_us > since_us))
            return true;
    }
    return false;
}
