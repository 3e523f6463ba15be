#include "tests/sim/mount/mount_scripted.h"

#include "fsd/request/call.h"
#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

WRAP(fs_await_kernel_briefly);

enum { POLL_US = 50, WRITE_US_MAX = 100000, DEADLOCK_US = 10000000, DOTS = 2 };

struct lister {
    const char *path;
    unsigned calls_max;
    bool stalls_at_end; /* otherwise at its first reply */
    bool is_stalled, is_done;
    struct vfs_listing listing;
};

static struct {
    struct host *mount, *writer;
    struct lister *starting;
    uint64_t locked_dir; /* if set, the next write that waits gets a dentry notification for this directory */
} sim;

static void write_key(struct kv_request request, const char *key)
{
    request.inode = kv_ref_key(bytes_of(key));
    CHECK(host_call(sim.writer, &request) == 0);
}

static struct vfs_file *open_path(const char *path, int flags)
{
    struct vfs_file *file;
    CHECK(vfs_open(&sim.mount->vfs, path, flags, &file) == 0);
    mount_run.result->calls++;
    return file;
}

/* Polls, so that the thread stays runnable like a preempted one. */
static void await_flag(const bool *flag, bool value)
{
    while (*flag != value)
        fiber_sleep(POLL_US);
}

static void stall_lister(uint64_t offset)
{
    struct lister *lister = sim.starting;
    if (lister->stalls_at_end && !offset)
        return;
    fiber_self()->on_readdir_reply = NULL;
    lister->is_stalled = true;
    await_flag(&lister->is_stalled, false);
}

static void run_lister(void *user)
{
    struct lister *lister = user;
    CHECK(vfs_list(open_path(lister->path, O_RDONLY), lister->calls_max, &lister->listing) == 0);
    lister->is_done = true;
    for (;;)
        fiber_wait(lister, "the end of the run", FIBER_FOREVER);
}

static void start_lister(struct lister *lister, const char *name)
{
    struct fiber *fiber = fiber_start(sim.mount, name, run_lister, lister);
    fiber->is_program = true;
    fiber->on_readdir_reply = stall_lister;
    sim.starting = lister;
    await_flag(&lister->is_stalled, true);
}

static void finish_lister(struct lister *lister)
{
    lister->is_stalled = false;
    await_flag(&lister->is_done, true);
}

/* A new listing resets the kernel's cache. One stalled thread then adds a removed name, and another ends. */
static void list_beside_stalled_threads(const char *path, bool ends_first)
{
    struct lister page = {path, .calls_max = 1}, newer = {path, .calls_max = UINT_MAX};
    struct lister first = {path, UINT_MAX, .stalls_at_end = true}, second = first;
    write_key((struct kv_request){.op = KV_OP_SET}, run_format("%s/old", path));
    start_lister(&page, "A1");
    start_lister(&first, "A2");
    start_lister(&second, "A3");
    finish_lister(ends_first ? &first : &second);
    const struct kv_request move = {KV_OP_RENAME, .target = kv_ref_key(bytes_of(ends_first ? "x" : "y"))};
    write_key(move, run_format("%s/old", path));
    start_lister(&newer, "A4");
    finish_lister(&page);
    finish_lister(ends_first ? &second : &first);
    finish_lister(&newer);
    if (newer.listing.count != DOTS)
        run_fail(VIOLATION_LISTING, "a listing of %s shows a name that was removed before it started", path);
}

bool __wrap_fs_await_kernel_briefly(struct fs_call *call)
{
    if (sim.locked_dir)
        CHECK(notifier_entry(call->fs->notifier, id_of_ino(sim.locked_dir), bytes_of("other")));
    sim.locked_dir = 0;
    if (!run_has_bug(BUG_STUCK_NOTIFIER))
        return __real_fs_await_kernel_briefly(call);
    fs_await_kernel(call, false);
    fs_set_deadline(call, 0);
    return true;
}

/* The directory stays locked as by a rename that waits for the file. The notifier blocks during the first write, and is
 * blocked already at the second. */
static void write_in_locked_dir(void)
{
    write_key((struct kv_request){.op = KV_OP_SET}, "w/file");
    struct vfs_inode *dir = open_path("w", O_RDONLY)->inode;
    struct vfs_file *reader = open_path("w/file", O_RDONLY), *writer = open_path("w/file", O_WRONLY | O_APPEND);
    struct cells cells = {.wanted = PAGE_CELLS};
    CHECK(vfs_write(writer, 0, 1, 'A') == 0 && vfs_read(reader, &cells) == 0);
    fiber_lock(&dir->lock, "the directory's lock");
    sim.locked_dir = dir->nodeid;
    for (unsigned size = 2; size <= 3; size++) {
        uint64_t start_us = fiber_now_us();
        CHECK(vfs_write(writer, 0, 1, 'B') == 0 && !sim.locked_dir);
        if (fiber_now_us() - start_us > WRITE_US_MAX)
            run_fail(VIOLATION_STALL, "a write has waited for a blocked notifier");
        cells = (struct cells){.wanted = PAGE_CELLS};
        if (vfs_read(reader, &cells) < 0 || cells.count != size || cells.data[size - 1] != 'B')
            run_fail(VIOLATION_DATA, "a read misses a write that did not wait for the notifier");
    }
    fiber_unlock(&dir->lock);
}

static void run_scripts(void *user)
{
    (void)user;
    list_beside_stalled_threads("d", true);
    list_beside_stalled_threads("e", false);
    write_in_locked_dir();
    run_exit();
}

static void on_step(void) {}

void scripted_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    struct host *server = host_start_server(disk_sim_new(mount_run.options.seed));
    sim.writer = host_start_client('K', server);
    sim.mount = host_start_mount('A', server, is_privileged, false);
    fiber_start(sim.mount, "A0", run_scripts, NULL)->is_program = true;
    fiber_sleep(DEADLOCK_US);
    run_fail(VIOLATION_DEADLOCK, "the scripts have not ended");
}
