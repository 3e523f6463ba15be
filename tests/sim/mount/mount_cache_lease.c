#include "tests/sim/mount/mount_cache_lease.h"

#include "tests/sim/mount/mount_faults.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

enum {
    ROUNDS = 6,
    WRITE_US_MAX = 1200000,
    ROUND_US_MAX = 60000000,
    SETTLE_US = 2000000,
    OUTAGE_US = 8000000,
    STALL_US = 3000,
};

/* Each has its own program, because a call may wait until the fault ends. */
enum item { ITEM_OPEN_FILE, ITEM_NAME, ITEM_TOP_NAME, ITEM_MOVED_NAME, ITEM_LISTING, ITEMS };

static struct {
    struct host *mount, *writer;
    struct vfs_file *file;
    uint64_t old_size;
    unsigned running;
    enum item items[ITEMS];
    bool is_writer_bounded;
} sim;

static const char *const paths[ITEMS] = {"d/open", "d/name", "top", "moved", "top"};

static bool exists(const char *path)
{
    struct vfs_file *file = NULL;
    int rc = vfs_open(&sim.mount->vfs, path, O_PATH, &file);
    if (rc < 0 && rc != -ENOENT)
        run_fail(VIOLATION_ERROR, "the lookup of %s fails with %d", path, rc);
    vfs_close(file);
    return rc == 0;
}

static uint64_t stat_size(struct vfs_file *file)
{
    struct fuse_attr attr;
    CHECK(vfs_stat(file->inode, false, &attr) == 0);
    return attr.size;
}

static bool is_listed(const char *name)
{
    struct vfs_file root = {.inode = sim.mount->vfs.root, .opened.open_flags = FOPEN_CACHE_DIR};
    struct vfs_listing listing;
    CHECK(vfs_access(root.inode, S_IRUSR) == 0 && vfs_list(&root, UINT_MAX, &listing) == 0);
    for (unsigned i = 0; i < listing.count; i++)
        if (strcmp(listing.entries[i].name, name) == 0)
            return true;
    return false;
}

static bool is_old(enum item item)
{
    mount_run.result->calls++;
    if (item == ITEM_OPEN_FILE)
        return stat_size(sim.file) == sim.old_size;
    return item == ITEM_LISTING ? is_listed(paths[item]) : exists(paths[item]);
}

static void run_reader(void *user)
{
    enum item item = *(enum item *)user;
    for (;;) {
        fiber_wait(user, "the next round", FIBER_FOREVER);
        if (is_old(item))
            run_fail(item == ITEM_OPEN_FILE ? VIOLATION_ATTRS
                     : item == ITEM_LISTING ? VIOLATION_LISTING
                                            : VIOLATION_NAME,
                     "a call sees the old state of %s", paths[item]);
        if (--sim.running == 0)
            fiber_wake(&sim.running);
    }
}

static void write_key(enum kv_op op, const char *key)
{
    uint64_t start_us = fiber_now_us();
    CHECK(host_call(sim.writer, &(struct kv_request){op, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of("x")}) ==
          0);
    if (sim.is_writer_bounded && fiber_now_us() - start_us > WRITE_US_MAX)
        run_fail(VIOLATION_STALL, "a write to %s waits for %" PRIu64 " ms", key, (fiber_now_us() - start_us) / 1000);
}

/* The kernel caches the attributes before the open, without a timeout. */
static void fill_caches(void)
{
    struct vfs *vfs = &sim.mount->vfs;
    write_key(KV_OP_SET, "d/moved");
    for (enum item item = 0; item < ITEM_MOVED_NAME; item++)
        write_key(KV_OP_APPEND, paths[item]);
    fiber_sleep(SETTLE_US);
    CHECK(vfs_open(vfs, paths[ITEM_OPEN_FILE], O_RDONLY, &sim.file) == 0);
    sim.old_size = stat_size(sim.file);
    CHECK(vfs_rename(vfs, "d/moved", paths[ITEM_MOVED_NAME]) == 0);
    fiber_sleep(SETTLE_US);
    enum item end = run_one_in(2) ? ITEMS : ITEM_LISTING; /* a listing renews the timeouts of its names */
    for (unsigned i = 0; i < 3 * end; i++)
        if (!is_old(i % end))
            run_fail(VIOLATION_LASTING, "%s is missing", paths[i % end]);
}

static void run_round(void)
{
    fiber_set_stalls(STALL_US, NULL);
    fill_caches();
    uint64_t until_us = faults_inject(sim.mount);
    for (enum item item = 0; item < ITEM_LISTING; item++)
        write_key(item == ITEM_OPEN_FILE ? KV_OP_APPEND : KV_OP_UNLINK, paths[item]);
    for (sim.running = 0; sim.running < ITEMS; sim.running++)
        fiber_wake(&sim.items[sim.running]);
    fiber_wait(&sim.running, "the programs", ROUND_US_MAX);
    if (sim.running) {
        run_fail(VIOLATION_DEADLOCK, "the programs do not continue after the fault");
        run_exit();
    }
    fiber_sleep(SETTLE_US + (until_us > fiber_now_us() ? until_us - fiber_now_us() : 0));
    vfs_close(sim.file);
}

static void run_lookup(void *path) { exists(path); }

/* After an unlink, the in-use query would drop the dentry even without a lease. */
static void rename_key(const char *key)
{
    struct kv_request request = {KV_OP_RENAME, .inode = kv_ref_key(bytes_of(key)),
                                 .target = kv_ref_key(bytes_of("new"))};
    CHECK(host_call(sim.writer, &request) == 0);
}

static void reconnect(void)
{
    network_cut(sim.mount);
    fiber_sleep(SETTLE_US);
    exists("d/other"); /* waits until the names are expired */
}

/* A thread applies its revalidation long after a reconnect. The file is renamed before or after that reconnect. */
static void run_late_lookup(bool is_hidden)
{
    char *path = run_one_in(3) ? "late" : "d/late";
    bool is_renamed_early = run_one_in(2);
    write_key(KV_OP_SET, path);
    CHECK(exists(path));
    reconnect();
    struct fiber *thread = fiber_start(sim.mount, "late", run_lookup, path);
    thread->is_hidden = is_hidden;
    thread->stalls_lookup = true;
    fiber_sleep(SETTLE_US);
    if (is_renamed_early) {
        network_cut(sim.mount);
        rename_key(path);
    }
    reconnect();
    if (!is_renamed_early)
        rename_key(path);
    fiber_sleep(SETTLE_US);
    thread->stalls_lookup = false;
    fiber_sleep(SETTLE_US / 10);
    if (exists(path))
        run_fail(VIOLATION_NAME, "a late reply has made %s valid again", path);
}

static void run_root_access(void *vfs) { CHECK(vfs_access(((struct vfs *)vfs)->root, S_IXUSR) == 0); }

/* A thread applies a first lookup or a revalidation in the root during an outage, with or without a disconnect. */
static void run_late_timeout(void)
{
    char *path = "stalled";
    write_key(KV_OP_SET, path);
    if (run_one_in(2))
        CHECK(exists(path));
    fiber_sleep(SETTLE_US);
    struct fiber *thread = fiber_start(sim.mount, "late", run_lookup, path);
    thread->is_hidden = run_one_in(3);
    thread->stalls_lookup = true;
    fiber_sleep(SETTLE_US);
    if (run_one_in(2))
        network_cut(sim.mount);
    network_pause(sim.mount, fiber_now_us() + OUTAGE_US);
    network_delay_replies(sim.mount, OUTAGE_US, fiber_now_us() + OUTAGE_US);
    rename_key(path);
    fiber_start(sim.mount, "root", run_root_access, &sim.mount->vfs);
    fiber_sleep(SETTLE_US);
    thread->stalls_lookup = false;
    fiber_sleep(SETTLE_US / 10);
    if (exists(path))
        run_fail(VIOLATION_NAME, "a late timeout has kept %s valid", path);
}

static void on_step(void) {}

void cache_lease_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    struct host *server = host_start_server(disk_sim_new(mount_run.options.seed));
    sim.writer = host_start_client('K', server);
    fiber_self()->host = sim.mount = host_start_mount('A', server, is_privileged, false);
    sim.is_writer_bounded = server->has_cache_lease && sim.mount->has_cache_lease;
    for (enum item item = 0; item < ITEMS; item++) {
        sim.items[item] = item;
        fiber_start(sim.mount, run_format("A%u", item), run_reader, &sim.items[item])->is_program = true;
    }
    for (unsigned round = 0; round < ROUNDS; round++)
        run_round();
    run_late_lookup(false);
    run_late_lookup(true);
    run_late_timeout();
}
