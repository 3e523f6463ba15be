#include "tests/sim/mount/mount_lazy_times.h"

#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

enum { ROUNDS = 4, IDLE_US_MAX = 1500000, STEP_US_MAX = 80000, LAG_US_MAX = 100000, STALL_US = 3000 };

enum listing { LISTING_NONE, LISTING_BEFORE_STAT, LISTING_AFTER_STAT };

static struct {
    struct host *mount, *writer;
    unsigned started, completed; /* changes of the directory */
} sim;

static void write_key(enum kv_op op, const char *key)
{
    CHECK(host_call(sim.writer, &(struct kv_request){op, .inode = kv_ref_key(bytes_of(key))}) == 0);
}

static void run_writer(void *user)
{
    (void)user;
    for (;;) {
        fiber_sleep(1 + run_below(STEP_US_MAX));
        write_key(sim.started++ % 2 ? KV_OP_UNLINK : KV_OP_SET, "d/changing");
        sim.completed++;
        fiber_wake(&sim.completed);
    }
}

static int64_t stat_mtime(const char *path)
{
    struct vfs_file *file;
    struct fuse_attr attr;
    CHECK(vfs_open(&sim.mount->vfs, path, O_PATH, &file) == 0 && vfs_stat(file->inode, false, &attr) == 0);
    vfs_close(file);
    mount_run.result->calls++;
    return vfs_mtime_ns(&attr);
}

static void run_reader(void *user)
{
    (void)user;
    for (;;) {
        fiber_sleep(1 + run_below(STEP_US_MAX));
        stat_mtime("d/constant");
    }
}

static void list_dir(void)
{
    struct vfs_file *dir;
    struct vfs_listing listing;
    CHECK(vfs_open(&sim.mount->vfs, "d", O_RDONLY, &dir) == 0 && vfs_list(dir, UINT_MAX, &listing) == 0);
    vfs_close(dir);
}

static void run_round(enum listing listing)
{
    fiber_sleep(run_below(IDLE_US_MAX));
    if (listing == LISTING_BEFORE_STAT)
        list_dir();
    int64_t mtime_ns = stat_mtime("d");
    if (listing == LISTING_AFTER_STAT)
        list_dir();
    for (unsigned started = sim.started; sim.completed <= started;)
        fiber_wait(&sim.completed, "a later change", FIBER_FOREVER);
    if (listing == LISTING_NONE)
        fiber_sleep(LAG_US_MAX);
    if (stat_mtime("d") == mtime_ns)
        run_fail(VIOLATION_ATTRS, "the mtime of d misses a change after %s", listing ? "a listing" : "100 ms");
}

static void on_step(void) {}

void lazy_times_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    struct host *server = host_start_server(disk_sim_new(mount_run.options.seed));
    sim.writer = host_start_client('K', server);
    fiber_self()->host = sim.mount = host_start_mount('A', server, is_privileged, false);
    write_key(KV_OP_SET, "d/constant");
    fiber_start(sim.writer, "K0", run_writer, NULL);
    fiber_start(sim.mount, "A0", run_reader, NULL)->is_program = true;
    fiber_set_stalls(STALL_US, NULL);
    for (unsigned round = 0; round < ROUNDS; round++)
        run_round(LISTING_NONE);
    /* This round is last, because a listing turns the option off for many seconds. */
    run_round(run_one_in(2) ? LISTING_BEFORE_STAT : LISTING_AFTER_STAT);
}
