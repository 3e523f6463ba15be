#include "tests/sim/mount/mount_programs.h"

#include "fsd/coherence/attr_barrier.h"
#include "kvcore/coherence/page_owners.h"
#include "kvcore/engine/engine.h"
#include "tests/sim/mount/mount_calls.h"
#include "tests/sim/mount/mount_faults.h"
#include "tests/sim/mount/mount_leaks.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_notify.h"
#include "tests/sim/mount/mount_restarts.h"
#include "tests/sim/mount/mount_run.h"

enum {
    MOUNT_PROGRAMS = 3,
    ACTORS_MAX = 2 * MOUNT_PROGRAMS + 2,
    ROUNDS = 12,
    ROUND_CALLS_MAX = 6,
    PAUSE_EVENTS_MAX = 8,
    DOWNLOAD_CELLS = 6 * PAGE_CELLS + 1,
    SHORT_STALL_US = 3000,
    LONG_STALL_US = 16000, /* longer than RECALLS_STUCK_MS */
    PREEMPTION_US = 3 * ATTR_BARRIER_OPTIONAL_MS * 1000,
    UNRESPONSIVE_US = ATTR_BARRIER_DEADLINE_MS * 2200, /* a getattr and its READ have a deadline each */
    IDLE_US = 100000,
    FULL_TABLE_SEEDS = 11, /* one seed in so many has a lease table of FULL_TABLE_LEASES */
    FULL_TABLE_LEASES = 8,
    SHORT_READDIR_SEEDS = 3,                             /* likewise for vfs.has_short_readdirs */
    UNTHROTTLED_US = LEASE_THROTTLE_MS * 1000 + IDLE_US, /* after this pause, the server leases contended names again */
    NO_PROGRESS_US = 450000,                             /* two such periods fit into FS_GRACE_MS */
    ROUND_STEPS = 150,                                   /* roughly the steps of a journal in one round */
    RECOVERY_US = 3000000,
    DEADLOCK_US = 30000000,
};

#define BIT(call) (1u << CALL_##call)

enum {
    READS = BIT(FIRST_CHANGE) - 1,
    FILE_READS = BIT(REOPEN) | BIT(STAT) | BIT(ACCESS) | BIT(READ) | BIT(SEEK) | BIT(RECLAIM),
    DIR_READS = BIT(STAT_DIR) | BIT(LIST) | BIT(LIST_PART),
    IN_PLACE = BIT(OVERWRITE) | BIT(REWRITE) | BIT(CHMOD) | BIT(UTIMES),
    RESIZES = BIT(WRITE) | BIT(APPEND) | BIT(TRUNCATE),
    RENAMES = BIT(CREATE) | BIT(UNLINK) | BIT(RENAME),
    RARE = BIT(RECLAIM) | BIT(CUT) | BIT(LIST_PART),
};

static const struct workload {
    unsigned mount_calls, key_calls; /* masks of enum call */
    unsigned names_max;
    const char *slow_point; /* if set, each round has all calls, and there is only one mount */
    bool is_preempted;
} workloads[MOUNT_WORKLOADS] = {
    [WORKLOAD_REMOTE] = {FILE_READS, IN_PLACE | RESIZES | BIT(SET), .names_max = 1},
    [WORKLOAD_OVERWRITE] = {FILE_READS | IN_PLACE, IN_PLACE, .names_max = 1},
    [WORKLOAD_APPEND] = {BIT(STAT) | BIT(READ) | BIT(SEEK) | BIT(APPEND), BIT(APPEND), .names_max = 1},
    [WORKLOAD_RESIZE] = {FILE_READS | BIT(WRITE) | BIT(TRUNCATE) | BIT(CHMOD), RESIZES | BIT(SET), .names_max = 1},
    [WORKLOAD_NAMES] = {BIT(REOPEN) | BIT(STAT) | BIT(STAT_DIR) | BIT(RECLAIM) | RENAMES | BIT(LINK),
                        RENAMES | BIT(LINK), .names_max = FILE_NAMES},
    [WORKLOAD_LISTINGS] = {DIR_READS | RENAMES, RENAMES | BIT(UTIMES_DIR), .names_max = 2},
    [WORKLOAD_SLOW_CHMOD] = {BIT(READ) | BIT(CHMOD), BIT(APPEND), 1, .slow_point = "setattr"},
    [WORKLOAD_SLOW_WRITE] = {BIT(READ) | BIT(OVERWRITE), BIT(SET), 1, .slow_point = "write"},
    [WORKLOAD_SLOW_STAT] = {BIT(STAT_DIR) | BIT(LIST) | BIT(CREATE) | BIT(UNLINK), 0, 2, .slow_point = "getattr"},
    [WORKLOAD_SLOW_LISTING] = {BIT(LIST), BIT(CREATE) | BIT(UNLINK), 2, .slow_point = "readdirplus"},
    [WORKLOAD_PREEMPTED_TOUCH] = {BIT(READ) | BIT(UTIMES) | BIT(CHMOD), BIT(APPEND), 1, "setattr", true},
    [WORKLOAD_PREEMPTED_WORKER] = {BIT(MAP) | BIT(STAT) | IN_PLACE, BIT(OVERWRITE), 1, "start work", true},
    [WORKLOAD_UNRESPONSIVE] = {BIT(READ) | BIT(MAP) | BIT(TRUNCATE) | BIT(WRITE), 0, .names_max = 1},
    [WORKLOAD_MAPPINGS] = {BIT(MAP) | BIT(STAT), IN_PLACE | RESIZES, .names_max = 1},
    [WORKLOAD_LOCKS] = {BIT(STAT) | BIT(READ) | BIT(LOCKED_WRITE), 0, .names_max = 1},
    [WORKLOAD_WRITEBACK] = {FILE_READS | RESIZES, RESIZES, .names_max = 1},
    [WORKLOAD_OUTAGES] = {FILE_READS | DIR_READS | IN_PLACE | RENAMES, IN_PLACE | RESIZES | RENAMES,
                          .names_max = FILE_NAMES},
    [WORKLOAD_MIXED] = {FILE_READS | DIR_READS | IN_PLACE | RESIZES | RENAMES | BIT(LINK) | BIT(UTIMES_DIR) | BIT(CUT),
                        IN_PLACE | RESIZES | RENAMES | BIT(SET), .names_max = FILE_NAMES},
    [WORKLOAD_NOTIFY] = {FILE_READS | DIR_READS | BIT(CUT), IN_PLACE | RESIZES | RENAMES | BIT(SET),
                         .names_max = FILE_NAMES},
    [WORKLOAD_DOWNLOADS] = {BIT(SCAN) | BIT(READ) | BIT(MAP) | BIT(REOPEN) | BIT(RECLAIM) | BIT(CUT) | BIT(OVERWRITE) |
                                BIT(WRITE),
                            IN_PLACE | RESIZES | BIT(SET), .names_max = 1},
};

/* A program, and the fiber that runs its tasks. */
struct actor {
    struct program program;
    bool is_first; /* on its host */
    unsigned calls;
    void (*task)(struct actor *actor); /* NULL while idle */
};

static struct {
    struct actor actors[ACTORS_MAX];
    unsigned count, busy;
    unsigned round_calls, key_calls_max, pause_us_max;
    uint64_t checked_calls;
    uint64_t paused_until_us;
    struct host *server; /* NULL if the store is embedded */
} sim;

/* A cache can become stale only when it gains contents, or when a write returns. */
static void on_step(void)
{
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        if (actor->program.host->vfs.has_changed || sim.checked_calls != mount_run.result->calls)
            calls_check_caches(&actor->program);
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        actor->program.host->vfs.has_changed = false;
    sim.checked_calls = mount_run.result->calls;
}

/* --- tasks --- */

static void populate(struct actor *actor) { calls_populate(&actor->program); }

static void close_files(struct actor *actor) { calls_close_files(&actor->program); }

static void enter_new_dir(struct actor *actor) { notify_enter_new_dir(actor->program.host); }

static void add_watches(struct actor *actor) { notify_add_watches(actor->program.host); }

static enum call choose_call(unsigned calls)
{
    for (;;) {
        enum call call = run_below(CALLS);
        if (calls & 1u << call)
            return call;
    }
}

/* Many programs only read. A write holds the inode's lock, and so would hide most races between readers. */
static void make_calls(struct actor *actor)
{
    bool only_reads = !actor->is_first && !run_one_in(3);
    unsigned calls = actor->calls & sim.round_calls & (only_reads ? READS : ~0u);
    unsigned calls_max = actor->program.host->client ? sim.key_calls_max : ROUND_CALLS_MAX;
    for (unsigned left = 1 + run_below(calls_max); calls && left; left--) {
        fiber_await_events(run_below(PAUSE_EVENTS_MAX), run_below(sim.pause_us_max));
        calls_run(&actor->program, choose_call(calls));
    }
}

/* The mapping comes first, because the other calls refresh it. */
static void read_everything(struct actor *actor)
{
    static const enum call order[] = {CALL_MAP, CALL_READ, CALL_LIST, CALL_STAT, CALL_STAT_DIR, CALL_SEEK, CALL_REOPEN};
    actor->program.is_quiescent = true;
    for (size_t i = 0; i < sizeof order / sizeof *order; i++)
        if (actor->calls & 1u << order[i])
            calls_run(&actor->program, order[i]);
    actor->program.is_quiescent = false;
}

static void run_actor(void *user)
{
    struct actor *actor = user;
    for (;;) {
        while (!actor->task)
            fiber_wait(actor, "the next round", FIBER_FOREVER);
        actor->task(actor);
        actor->task = NULL;
        if (--sim.busy == 0)
            fiber_wake(&sim.busy);
    }
}

static void start_task(struct actor *actor, void (*task)(struct actor *actor))
{
    actor->task = task;
    sim.busy++;
    fiber_wake(actor);
}

static void await_tasks(void)
{
    for (uint64_t start_us = fiber_now_us(); sim.busy;) {
        uint64_t calls = mount_run.result->calls;
        fiber_wait(&sim.busy, "the programs", NO_PROGRESS_US);
        if (!sim.busy || calls != mount_run.result->calls || fiber_now_us() - NO_PROGRESS_US < sim.paused_until_us)
            continue;
        fiber_trace_blocked();
        if (!(sim.round_calls & BIT(CUT)) &&
            !restarts_explain_stall(fiber_now_us() - NO_PROGRESS_US)) /* a client waits before it reconnects */
            run_fail(VIOLATION_STALL, "no call has returned for %d ms", NO_PROGRESS_US / 1000);
        if (fiber_now_us() - start_us > DEADLOCK_US) {
            run_fail(VIOLATION_DEADLOCK, "a round has not ended within %d s", DEADLOCK_US / 1000000);
            run_exit();
        }
    }
}

/* --- the run --- */

/* With buffered writes, a host has one writer, because a close also sends the changes of other programs. */
static void add_programs(struct host *host, struct program program, unsigned calls)
{
    program.host = host;
    host->vfs.has_short_readdirs = mount_run.options.seed % SHORT_READDIR_SEEDS == 0;
    for (unsigned i = 0; i < (host->client ? 1 : MOUNT_PROGRAMS); i++) {
        struct actor *actor = &sim.actors[sim.count++];
        program.opens_read_only = !run_one_in(3);
        *actor = (struct actor){program, i == 0, .calls = i && host->buffers_writes ? calls & READS : calls};
        struct fiber *fiber = fiber_start(host, run_format("%c%u", host->name, i + 1), run_actor, actor);
        fiber->uid = PROGRAM_UID;
        fiber->is_program = !host->client;
        fiber->is_hidden = mount_run.options.workload == WORKLOAD_SLOW_LISTING && run_one_in(12);
    }
}

static void start_hosts(const struct workload *workload, enum mount_setting setting)
{
    bool is_privileged = setting == SETTING_ROOT || setting == SETTING_EMBEDDED;
    bool buffers_writes = mount_run.options.workload == WORKLOAD_WRITEBACK ||
                          (mount_run.options.workload == WORKLOAD_DOWNLOADS && run_one_in(4));
    struct host *server = sim.server =
        setting == SETTING_ROOT || setting == SETTING_USER ? host_start_server(NULL) : NULL;
    struct host *mount = host_start_mount('A', server, is_privileged, buffers_writes);
    struct program program = {.size_max = run_one_in(2) ? PAGE_CELLS - 1 : 2 * PAGE_CELLS + 1};
    if (mount_run.options.workload == WORKLOAD_DOWNLOADS)
        program.size_max = DOWNLOAD_CELLS;
    program.names = workload->names_max > 2 && run_one_in(2) ? 2 : workload->names_max;
    add_programs(host_start_client('K', server ? server : mount), program, workload->key_calls);
    add_programs(host_start_client('L', server ? server : mount), program, workload->key_calls);
    add_programs(mount, program, workload->mount_calls);
    if (server && !workload->slow_point && (!workload->key_calls || run_one_in(2)))
        add_programs(host_start_mount('B', server, is_privileged, buffers_writes), program, workload->mount_calls);
}

static void run_round(const struct workload *workload, unsigned stall_us_max)
{
    sim.round_calls = 0;
    for (unsigned call = 0; call < CALLS; call++)
        sim.round_calls |= call == CALL_SCAN ? BIT(SCAN)
                                             : (unsigned)run_one_in(workload->slow_point ? 1
                                                                    : RARE & 1u << call  ? 6
                                                                                         : 2)
                                                   << call;
    if (network_is_paused(0))
        sim.round_calls = ~0u;
    sim.round_calls &= workload->mount_calls | workload->key_calls;
    sim.key_calls_max = run_one_in(2) ? 1 : ROUND_CALLS_MAX; /* a further recall often repairs a stale cache */
    sim.pause_us_max = stall_us_max >> (1 + run_below(4));
    fiber_set_stalls(stall_us_max, workload->slow_point);
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++) {
        if (actor->is_first && actor->program.host->keeper && run_one_in(2))
            restarts_schedule(actor->program.host, 1 + run_below(ROUND_STEPS), run_one_in(3));
        start_task(actor, make_calls);
    }
    await_tasks();
    if (sim.round_calls & BIT(CUT) || (workload->names_max > 1 && run_one_in(2)))
        fiber_sleep(UNTHROTTLED_US);
}

static void read_after(uint64_t idle_us)
{
    fiber_set_stalls(0, NULL);
    while (network_is_paused(0)) /* the mappings of a host that is cut off may be stale */
        fiber_sleep(RECOVERY_US);
    if (restarts_finish())
        past_acknowledge_all();
    fiber_sleep(idle_us);
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        if (actor->is_first && actor->program.host->device)
            notify_check_mount(actor->program.host);
    TRACE("--- the mounts are idle ---");
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        if (actor->is_first)
            start_task(actor, read_everything);
    await_tasks();
}

static void drop_caches(void)
{
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        start_task(actor, close_files);
    await_tasks();
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        if (actor->is_first && actor->program.host->device)
            vfs_drop_caches(&actor->program.host->vfs);
}

static bool has_writable_mapping(void)
{
    for (size_t i = 0; i < sim.count; i++)
        if (sim.actors[i].calls & 1u << CALL_MAP && !sim.actors[i].program.opens_read_only)
            return true;
    return false;
}

/* The first passes fill the caches, and release the unlinked files that were open. */
static void check_caching(enum mount_violation kind)
{
    read_after(UNTHROTTLED_US);
    read_after(IDLE_US);
    read_after(IDLE_US);

    /* Hosts that map a file through O_RDWR first have to show that they only read it. */
    for (int pass = 0; pass < PAGE_OWNERS_CLEAN_HANDOVERS && has_writable_mapping(); pass++)
        read_after(0);

    uint64_t requests = network_requests();
    read_after(0);
    if (network_requests() != requests)
        run_fail(kind, "repeated reads send %" PRIu64 " requests", network_requests() - requests);
}

/* The last mount gets a lease, and then acknowledges no recall. The other mount has no pages. */
static void pause_last_mount(void)
{
    drop_caches();
    start_task(&sim.actors[sim.count - 1], read_everything);
    await_tasks();
    sim.paused_until_us = fiber_now_us() + UNRESPONSIVE_US;
    network_pause(sim.actors[sim.count - 1].program.host, sim.paused_until_us);
}

static void limit_leases(size_t max)
{
    if (sim.server && mount_run.options.seed % FULL_TABLE_SEEDS == 0)
        sim.server->engine->coherence.leases.max = max;
}

/* The programs run at the start of the fault, and again when the first writers have stopped waiting for the host. */
static void run_outage(const struct workload *workload)
{
    struct host *host = sim.actors[sim.count - 1].program.host;
    read_after(UNTHROTTLED_US);
    sim.paused_until_us = faults_inject(host) + RECOVERY_US;
    sim.round_calls = workload->mount_calls | workload->key_calls;
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        if (actor->program.host != host || run_one_in(6))
            start_task(actor, make_calls);
    await_tasks();
    run_round(workload, SHORT_STALL_US);
    if (fiber_now_us() < sim.paused_until_us)
        fiber_sleep(sim.paused_until_us - fiber_now_us());
    host->notify_us = 0;
}

static void check_leaks(void)
{
    drop_caches();
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        if (actor->is_first && actor->program.host->device)
            leaks_check_mount(actor->program.host);
}

void programs_run(void)
{
    const struct workload *workload = &workloads[mount_run.options.workload];
    bool lists = workload->mount_calls & BIT(LIST);
    fiber_init(on_step);
    start_hosts(workload, mount_run.options.setting);
    if (notify_is_enabled())
        fiber_sleep(NOTIFY_START_US);
    start_task(&sim.actors[0], populate);
    for (struct actor *actor = sim.actors + 1; actor < sim.actors + sim.count; actor++)
        if (actor->program.host->device && notify_is_enabled())
            start_task(actor, enter_new_dir);
    await_tasks();
    for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
        if (actor->is_first && actor->program.host->device && mount_run.options.workload == WORKLOAD_NOTIFY)
            start_task(actor, add_watches);
    if (mount_run.options.workload == WORKLOAD_NOTIFY)
        await_tasks();
    limit_leases(FULL_TABLE_LEASES);
    for (unsigned round = 1; round <= ROUNDS; round++) {
        TRACE("--- round %u ---", round);
        if (mount_run.options.workload == WORKLOAD_UNRESPONSIVE && round % (ROUNDS / 2) == 0)
            pause_last_mount();
        run_round(workload, workload->is_preempted ? PREEMPTION_US : run_one_in(3) ? LONG_STALL_US : SHORT_STALL_US);
        if (faults_are_enabled() && mount_run.options.setting <= SETTING_USER && round % 2)
            run_outage(workload);
        if (run_one_in(3))
            read_after(IDLE_US);
        if (run_one_in(lists ? 2 : 8)) /* the kernel stops caching a directory after some races */
            drop_caches();
    }
    limit_leases(LEASES_DEFAULT);
    if (lists) {
        check_caching(VIOLATION_UNCACHED_LISTING);
        for (struct actor *actor = sim.actors; actor < sim.actors + sim.count; actor++)
            notify_remove_watches(actor->program.host);
        drop_caches();
    }
    check_caching(VIOLATION_UNCACHED);
    if (restarts_are_enabled())
        check_leaks();
}
