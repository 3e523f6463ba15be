#include "tests/sim/mount/mount_costs.h"

#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

enum { FILES = 4, CELLS = 3, IDLE_US = 20000, DEADLOCK_US = 30000000 };

static struct {
    struct vfs *vfs;
    struct host *writer;
    uint64_t requests; /* at the start of the count */
} sim;

static void start_count(void) { sim.requests = network_requests(); }

/* Also starts the next count. */
static void expect_requests(const char *calls, uint64_t expected)
{
    uint64_t count = network_requests() - sim.requests;
    if (count != expected)
        run_fail(VIOLATION_UNCACHED, "%s sends %" PRIu64 " requests instead of %" PRIu64, calls, count, expected);
    mount_run.result->calls++;
    start_count();
}

/* --- calls --- */

static void set_key(const char *key)
{
    static const char value[CELLS * CELL_BYTES];
    const struct kv_request request = {KV_OP_SET, .inode = kv_ref_key(bytes_of(key)),
                                       .value = bytes_make(value, sizeof value)};
    CHECK(host_call(sim.writer, &request) == 0);
}

static struct vfs_file *open_path(const char *path, int flags)
{
    struct vfs_file *file;
    CHECK(vfs_open(sim.vfs, path, flags, &file) == 0);
    return file;
}

static void stat_path(const char *path)
{
    struct fuse_attr attr;
    struct vfs_file *file = open_path(path, O_PATH);
    CHECK(vfs_stat(file->inode, false, &attr) == 0);
    vfs_close(file);
}

static void read_path(const char *path)
{
    struct cells cells = {.wanted = CELLS};
    struct vfs_file *file = open_path(path, O_RDONLY);
    CHECK(vfs_read(file, &cells) == 0);
    CHECK(cells.count == CELLS);
    vfs_close(file);
}

static void list_path(const char *path)
{
    struct vfs_listing listing = {0};
    struct vfs_file *dir = open_path(path, O_RDONLY);
    CHECK(vfs_list(dir, UINT_MAX, &listing) == 0);
    vfs_close(dir);
}

/* --- scripts --- */

static void read_chain_of_only_entries(void)
{
    read_path("top/first");
    start_count();
    read_path("top/a/x/file");
    expect_requests("the first read below a chain of only entries", 1);
    read_path("top/a/x/file");
    expect_requests("the second read", 0);
}

static void write_new_files(void)
{
    list_path("top");
    start_count();
    for (unsigned i = 0; i < FILES; i++) {
        struct vfs_file *file = open_path("top/new", O_WRONLY | O_CREAT | O_EXCL);
        expect_requests("a create", 1);
        CHECK(vfs_write(file, 0, CELLS, 'x') == 0);
        CHECK(vfs_close(file) == 0);
        expect_requests("a write with its close", 1);
        stat_path("top/new");
        stat_path("top");
        expect_requests("a stat of a new file and of its directory", 0);
        read_path("top/new");
        expect_requests("a read of what the mount has written", 0);
        CHECK(vfs_unlink(sim.vfs, "top/new") == 0);
        expect_requests("an unlink", 1);
        fiber_sleep(IDLE_US);
        expect_requests("the release of the unlinked inode", 1);
    }
    CHECK(vfs_rename(sim.vfs, "top/first", "top/moved") == 0);
    expect_requests("a rename", 1);
}

static void run_scripts(void *user)
{
    (void)user;
    set_key("top/first");
    set_key("top/a/x/file");
    read_chain_of_only_entries();
    write_new_files();
    run_exit();
}

static void on_step(void) {}

void costs_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    /* Both add requests. */
    mount_run.options.has_restarts = false;
    mount_run.options.has_notify = false;
    fiber_init(on_step);
    struct host *server = host_start_server(disk_sim_new(mount_run.options.seed));
    sim.writer = host_start_client('K', server);
    struct host *mount = host_start_mount('A', server, is_privileged, false);
    sim.vfs = &mount->vfs;
    fiber_start(mount, "A0", run_scripts, NULL)->is_program = true;
    fiber_sleep(DEADLOCK_US);
    run_fail(VIOLATION_DEADLOCK, "the scripts have not ended");
}
