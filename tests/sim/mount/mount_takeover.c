#include "tests/sim/mount/mount_takeover.h"

#include "fsd/device.h"
#include "kvcore/engine/engine.h"
#include "tests/sim/mount/mount_leaks.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_restarts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_text.h"
#include "tests/support/disk_sim.h"

enum {
    PART_STEPS = 80,
    IDLE_US = 5000,
    PREEMPTION_US = 20000,
    WRITE_STALL_US = 100000,
    GRACE_US = 200000, /* until all clients have reconnected, and the server has deleted the unclaimed files */
    LOCK_US_MAX = 20000000,
    RUN_US_MAX = 120000000
};

/* Make a call on the mount that restarts, and return whether it has succeeded. A crash may fail only a CHANGE. */
#define CALL(call)   (begin_call(#call), end_call(call, false))
#define CHANGE(call) (begin_call(#call), end_call(call, true))

/* A second thread, which waits for a lock and then closes the file. */
struct waiter {
    struct vfs_file *file;
    bool is_blocked; /* the script holds the lock */
};

static struct {
    struct host *server, *client, *mount, *other_mount;
    struct vfs *vfs;
    struct disk *disk;
    struct observer call;
    struct vfs_file *locked, *cached, *unlinked, *removed;
    struct waiter local_waiter, remote_waiter;
    bool has_late_dir;         /* see stall_directory_lookup */
    bool has_late_write;       /* see stall_lookup */
    void (*on_next_end)(void); /* runs once, while the mount has no daemon */
    bool may_pin_files;        /* see check_removed_files */
} sim;

static void begin_call(const char *call)
{
    TRACE("%s", call);
    sim.call = (struct observer){sim.mount, call, .start = past_tick()};
}

static bool end_call(int rc, bool is_change)
{
    TRACE("returns: %s", text_of_error(rc));
    mount_run.result->calls++;
    if (rc < 0 && !restarts_explain_error(&sim.call, rc, is_change))
        run_fail(VIOLATION_ERROR, "%s fails: %s", sim.call.call, text_of_error(rc));
    return rc == 0;
}

static struct vfs_file *open_file(const char *path, int flags)
{
    struct vfs_file *file;
    if (!CALL(vfs_open(sim.vfs, path, flags, &file)))
        run_exit();
    return file;
}

static void start_program(struct host *host, const char *name, void (*run)(void *user), void *user)
{
    struct fiber *fiber = fiber_start(host, run_format("%c.%s", host->name, name), run, user);
    fiber->uid = PROGRAM_UID;
    fiber->is_program = true;
}

static void change_key(const char *key, struct kv_request request)
{
    TRACE("%s %s", kv_op_info(request.op)->name, key);
    request.inode = kv_ref_key(bytes_of(key));
    request.uid = PROGRAM_UID;
    CHECK(host_call(sim.client, &request) == 0);
}

static void set_key(const char *key, const char *cells)
{
    char value[PAGE_CELLS * CELL_BYTES];
    for (size_t i = 0; cells[i]; i++)
        memset(value + i * CELL_BYTES, cells[i], CELL_BYTES);
    change_key(key, (struct kv_request){KV_OP_SET, KV_OPT_UID, .value = bytes_make(value, strlen(cells) * CELL_BYTES)});
}

static bool is_equal(const struct cells *cells, const char *expected)
{
    return cells->count == strlen(expected) && memcmp(cells->data, expected, cells->count) == 0;
}

static void expect_cells(struct vfs_file *file, const char *expected)
{
    struct cells cells = {.wanted = PAGE_CELLS};
    if (CALL(vfs_read(file, &cells)) && !is_equal(&cells, expected))
        run_fail(VIOLATION_DATA, "a read gives %s instead of %s", text_of_cells(cells.data, cells.count), expected);
}

static struct cells read_on_other_mount(const char *path)
{
    struct vfs_file *file;
    struct cells cells = {.wanted = PAGE_CELLS};
    CHECK(vfs_open(&sim.other_mount->vfs, path, O_RDONLY, &file) == 0);
    CHECK(vfs_read(file, &cells) == 0 && vfs_close(file) == 0);
    return cells;
}

static void run_waiter(void *user)
{
    struct waiter *waiter = user;
    int rc = vfs_flock(waiter->file, F_WRLCK);
    if (rc == 0 && waiter->is_blocked)
        run_fail(VIOLATION_LOCK, "%s gets a lock that is held", fiber_self()->name);
    if (rc < 0 || (rc = vfs_close(waiter->file)) < 0)
        run_fail(VIOLATION_ERROR, "%s fails: %s", fiber_self()->name, text_of_error(rc));
    waiter->file = NULL;
    fiber_wake(waiter);
}

static void await_waiter(const struct waiter *waiter)
{
    if (waiter->file)
        fiber_wait(waiter, "the waiter", LOCK_US_MAX);
    if (waiter->file)
        run_fail(VIOLATION_LEAK, "a lock outlasts its file");
}

/* --- the parts of the script --- */

static void change_during_lookup(void *user)
{
    (void)user;
    set_key("d/late", "nn");
    sim.has_late_write = true;
}

static void kill_during_lookup(void *user)
{
    struct fiber *script = user;
    fiber_sleep(IDLE_US);
    CHECK(script->stalled_us);
    restarts_kill(sim.mount);
    start_program(sim.client, "writer", change_during_lookup, NULL);
    fiber_sleep(PREEMPTION_US);
    script->stalls_lookup = false;
}

/* The kernel creates an inode from the last reply of a daemon while the successor starts. */
static void stall_lookup(void)
{
    struct fuse_attr attr;
    set_key("d/late", "o");
    fiber_self()->stalls_lookup = true;
    start_program(sim.mount, "killer", kill_during_lookup, fiber_self());
    struct vfs_file *file = open_file("d/late", O_PATH);
    if (sim.has_late_write && CALL(vfs_stat(file->inode, false, &attr)) && attr.size == CELL_BYTES)
        run_fail(VIOLATION_ATTRS, "a preempted lookup leaves an old size");
    CALL(vfs_close(file));
}

static void end_leases_during_lookup(void *user)
{
    struct fiber *script = user;
    while (!script->stalled_us)
        fiber_sleep(IDLE_US);
    if (run_one_in(2))
        restarts_kill(sim.mount);
    else
        network_cut(sim.mount);
    fiber_sleep(GRACE_US);
    change_during_lookup(NULL);
    if (sim.has_late_dir)
        change_key("d/later/child", (struct kv_request){.op = KV_OP_MKDIR});
    script->stalls_lookup = false;
}

/* The kernel creates an inode only after a new `hello` and a write, which therefore causes no recall. The next call
 * uses an open file or the path. */
static void stall_lookup_past_hello(void)
{
    struct fuse_attr attr;
    bool uses_path = run_one_in(2);
    set_key("d/late", "o");
    fiber_self()->stalls_lookup = true;
    start_program(sim.mount, "fault", end_leases_during_lookup, fiber_self());
    struct vfs_file *file = open_file("d/late", uses_path ? O_PATH : O_RDONLY);
    CHECK(sim.has_late_write);
    if (uses_path)
        CALL(vfs_close(open_file("d/late", O_PATH)));
    if (CALL(vfs_stat(file->inode, false, &attr)) && attr.size == CELL_BYTES)
        run_fail(VIOLATION_ATTRS, "a lookup from before the hello leaves an old size");
    CALL(vfs_close(file));
}

/* The same race for a directory, which the kernel opens without a request. */
static void stall_directory_lookup(void)
{
    struct fuse_attr attr;
    change_key("d/later", (struct kv_request){.op = KV_OP_MKDIR});
    sim.has_late_dir = fiber_self()->stalls_lookup = true;
    start_program(sim.mount, "fault", end_leases_during_lookup, fiber_self());
    struct vfs_file *dir = open_file("d/later", O_PATH);
    CHECK(sim.has_late_write);
    if (CALL(vfs_stat(dir->inode, false, &attr)) && attr.nlink != 3)
        run_fail(VIOLATION_ATTRS, "a lookup from before the hello leaves an old link count");
    CALL(vfs_close(dir));
}

static void resume_write(void *user)
{
    fiber_sleep(WRITE_STALL_US);
    ((struct fiber *)user)->stalls_write = false;
}

static void read_during_write(void *user)
{
    fiber_sleep(IDLE_US);
    restarts_kill(sim.mount);
    restarts_finish();
    set_key("d/short", "nn");
    start_program(sim.mount, "scheduler", resume_write, user);
    vfs_read_mapping(sim.cached, &(struct cells){.wanted = 1});
}

/* The kernel applies the last reply of a daemon to a write after another client has shortened the file. That raises the
 * size, so the successor must not give the kernel a short last page before. */
static void stall_write(void)
{
    struct cells cells = {.wanted = PAGE_CELLS};
    set_key("d/short", "oo");
    sim.cached = open_file("d/short", O_RDONLY);
    struct vfs_file *file = open_file("d/short", O_WRONLY | O_SYNC);
    fiber_self()->stalls_write = true;
    start_program(sim.mount, "reader", read_during_write, fiber_self());
    CHANGE(vfs_write(file, PAGE_CELLS, 1, 'a'));
    vfs_peek_cells(file->inode, &cells);
    if (memchr(cells.data, 0, cells.count))
        run_fail(VIOLATION_NULLS, "a preempted write leaves %s in a mapping", text_of_cells(cells.data, cells.count));
    fiber_sleep(GRACE_US);
    CALL(vfs_close(file));
    CALL(vfs_close(sim.cached));
}

/* The first request of a daemon has the same message id as that of its predecessor. */
static void repeat_message_id(void)
{
    struct vfs_file *file = open_file("d/final", O_PATH);
    for (uint32_t mode = S_IFREG | 0600; mode <= (S_IFREG | 0601); mode++) {
        restarts_kill(sim.mount);
        if (CHANGE(vfs_setattr(file, (struct fuse_setattr_in){FATTR_MODE, .mode = mode})) &&
            tree_find(sim.server->engine->store.state.tree, file->inode->attr.ino)->mode != mode)
            run_fail(VIOLATION_LOST, "a chmod has succeeded, but was not made");
    }
    CALL(vfs_close(file));
}

static void crash_server(void)
{
    sim.may_pin_files = true;
    host_crash_server(sim.server, sim.disk, false);
}

/* The server crashes before it has queried the mounts whether the file is in use. The daemon may crash too. */
static void lose_inuse_query(void)
{
    set_key("d/lost", "o");
    struct vfs_file *file = open_file("d/lost", O_RDONLY);
    change_key("d/lost", (struct kv_request){.op = KV_OP_UNLINK});
    set_key("d/final", "o"); /* replaces the cached reply, for which the server would reserve the file */
    if (run_one_in(2)) {
        sim.on_next_end = crash_server;
        restarts_kill(sim.mount);
        restarts_finish();
    } else {
        crash_server();
        fiber_self()->host = sim.mount;
    }
    fiber_sleep(GRACE_US);
    if (!tree_find(sim.server->engine->store.state.tree, file->inode->attr.ino))
        run_fail(VIOLATION_ESTALE, "the server has deleted an open file");
    expect_cells(file, "o");
    CALL(vfs_close(file));
}

static bool has_pending_rename(void)
{
    const struct kernel_request *request;
    LIST_FOREACH(request, &sim.mount->device->conn.pending, link)
        if (request->opcode == FUSE_RENAME)
            return true;
    return false;
}

static void create_target(void *user)
{
    (void)user;
    set_key("d/target", "n");
}

static void kill_during_rename(void *user)
{
    (void)user;
    while (!has_pending_rename())
        fiber_sleep(1);
    network_pause(sim.mount, fiber_now_us() + PREEMPTION_US);
    network_pause(sim.other_mount, fiber_now_us() + GRACE_US);
    start_program(sim.client, "writer", create_target, NULL);
    fiber_sleep(WRITE_STALL_US);
    restarts_kill(sim.mount);
}

/* A rename replaces a file that the kernel has never seen. The daemon replies to the in-use query, and is killed while
 * the rename waits for the other mount's recall. Only the lost reply names the inode that the store holds. */
static void lose_rename_reply(void)
{
    void (*on_daemon_end)(void) = sim.mount->on_daemon_end;
    sim.mount->on_daemon_end = NULL; /* a crash of the server would end the hold */
    set_key("d/source", "o");
    read_on_other_mount("d/source");
    start_program(sim.mount, "killer", kill_during_rename, NULL);
    CHECK(!CHANGE(vfs_rename(sim.vfs, "d/source", "d/target")));
    restarts_finish();
    leaks_check_store(sim.server);
    sim.mount->on_daemon_end = on_daemon_end;
}

static void change_without_daemon(void)
{
    set_key("d/absent", "nn");
    if (vfs_peek_attrs(sim.cached->inode) & STATX_SIZE)
        run_fail(VIOLATION_ATTRS, "a mount without a daemon shows an old size");
}

/* The attributes of a file that is not open outlast the cache lease, so only the keeper can end them. */
static void outlast_lease(void)
{
    set_key("d/absent", "o");
    sim.cached = open_file("d/absent", O_PATH);
    sim.on_next_end = change_without_daemon;
    restarts_kill(sim.mount);
    restarts_finish();
    CALL(vfs_close(sim.cached));
}

static void take_lock(void)
{
    sim.locked = open_file("d/lock", O_RDONLY);
    sim.local_waiter.file = open_file("d/lock", O_RDONLY);
    CHECK(vfs_open(&sim.other_mount->vfs, "d/lock", O_RDONLY, &sim.remote_waiter.file) == 0);
    sim.local_waiter.is_blocked = sim.remote_waiter.is_blocked = CALL(vfs_flock(sim.locked, F_WRLCK));
    start_program(sim.mount, "waiter", run_waiter, &sim.local_waiter);
    start_program(sim.other_mount, "waiter", run_waiter, &sim.remote_waiter);
}

static void fill_caches(void)
{
    struct vfs_listing listing;
    struct vfs_file *dir = open_file("d", O_RDONLY);
    CALL(vfs_list(dir, UINT_MAX, &listing));
    CALL(vfs_close(dir));
    sim.cached = open_file("d/cached", O_RDONLY);
    expect_cells(sim.cached, "o");
}

static void unlink_open_files(void)
{
    sim.unlinked = open_file("d/local", O_RDONLY);
    sim.removed = open_file("d/remote", O_RDONLY);
    CHANGE(vfs_unlink(sim.vfs, "d/local"));
    change_key("d/remote", (struct kv_request){.op = KV_OP_UNLINK});
}

static void append(void)
{
    struct vfs_file *file = open_file("d/log", O_WRONLY | O_APPEND);
    bool has_a = CHANGE(vfs_write(file, 0, 1, 'a')), has_b = CHANGE(vfs_write(file, 0, 1, 'b'));
    bool is_closed = sim.mount->buffers_writes ? CHANGE(vfs_close(file)) : CALL(vfs_close(file));
    struct cells cells = read_on_other_mount("d/log");
    if (is_closed && ((has_a && !strchr(cells.data, 'a')) || (has_b && !strchr(cells.data, 'b'))))
        run_fail(VIOLATION_LOST, "a successful append is missing from %s", cells.data);
    if (strchr(cells.data, 'a') != strrchr(cells.data, 'a') || strchr(cells.data, 'b') != strrchr(cells.data, 'b'))
        run_fail(VIOLATION_DOUBLED, "two appends give %s", cells.data);
}

static void replace_file(void)
{
    struct vfs_file *file = NULL;
    bool is_written = CHANGE(vfs_open(sim.vfs, "d/new", O_WRONLY | O_CREAT | O_EXCL, &file)) &&
                      CHANGE(vfs_write(file, 0, 1, 'a')) && CHANGE(vfs_write(file, 1, 1, 'b'));
    bool is_renamed = CHANGE(vfs_close(file)) && is_written && CHANGE(vfs_rename(sim.vfs, "d/new", "d/final"));
    struct cells cells = read_on_other_mount("d/final");
    if (!is_equal(&cells, "ab") && (is_renamed || !is_equal(&cells, "o")))
        run_fail(memchr(cells.data, 0, cells.count) ? VIOLATION_NULLS : VIOLATION_LOST, "the replaced file has %s",
                 text_of_cells(cells.data, cells.count));
}

static void read_remote_change(void)
{
    set_key("d/cached", "nn");
    expect_cells(sim.cached, "nn");
}

static void release_locks(void)
{
    CALL(vfs_flock(sim.cached, F_WRLCK));
    CALL(vfs_flock(sim.cached, F_UNLCK));
    sim.local_waiter.is_blocked = sim.remote_waiter.is_blocked = false;
    CALL(vfs_close(sim.locked));
    await_waiter(&sim.local_waiter);
    await_waiter(&sim.remote_waiter);
}

static void close_unlinked_files(void)
{
    sim.may_pin_files = false;
    CALL(vfs_stat(sim.unlinked->inode, true, NULL));
    CALL(vfs_stat(sim.removed->inode, true, NULL));
    expect_cells(sim.unlinked, "o");
    expect_cells(sim.removed, "o");
    CALL(vfs_close(sim.unlinked));
    CALL(vfs_close(sim.removed));
}

/* Only a dentry refers to this file. */
static void remove_unused_file(void) { change_key("d/unused", (struct kv_request){.op = KV_OP_UNLINK}); }

/* --- the run --- */

static void look_up(const char *path)
{
    struct vfs_file *file;
    if (vfs_open(sim.vfs, path, O_PATH, &file) == 0)
        vfs_close(file);
}

/* After two failures, a dentry may pin an unlinked file until the next use of the file or of its name. */
static void check_removed_files(void)
{
    if (sim.may_pin_files) {
        look_up("d/local");
        look_up("d/remote");
    }
    leaks_check_store(sim.server);
}

static void run_script(void *user)
{
    static void (*const races[])(void) = {stall_lookup,  lose_inuse_query,        repeat_message_id,
                                          outlast_lease, stall_lookup_past_hello, stall_directory_lookup,
                                          stall_write,   lose_rename_reply};
    static void (*const parts[])(void) = {take_lock,     fill_caches,          unlink_open_files,
                                          append,        replace_file,         read_remote_change,
                                          release_locks, close_unlinked_files, remove_unused_file};
    (void)user;
    if (!mount_run.options.kill_step)
        races[mount_run.options.seed / 2 % (sizeof races / sizeof *races)]();
    restarts_schedule(sim.mount, mount_run.options.kill_step, false);
    for (size_t i = 0; i < sizeof parts / sizeof *parts; i++) {
        if (!mount_run.options.kill_step)
            restarts_schedule(sim.mount, 1 + run_below(PART_STEPS), run_one_in(3));
        parts[i]();
    }
    fiber_sleep(IDLE_US);
    restarts_finish();
    leaks_check_counts(sim.mount);
    check_removed_files();
    set_key("d/cached", "zzz");
    expect_cells(sim.cached, "zzz");
    CALL(vfs_close(sim.cached));
    vfs_drop_caches(sim.vfs);
    leaks_check_mount(sim.mount);
    run_exit();
}

static void on_daemon_end(void)
{
    sim.may_pin_files |= mount_run.result->restarts > 1;
    if (sim.on_next_end)
        sim.on_next_end();
    else if (run_one_in(4))
        crash_server();
    sim.on_next_end = NULL;
}

static void on_step(void) {}

void takeover_run(void)
{
    static const char *const keys[] = {"d/lock", "d/cached", "d/local", "d/remote", "d/log", "d/final", "d/unused"};
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    sim.disk = disk_sim_new(mount_run.options.seed);
    sim.server = host_start_server(sim.disk);
    sim.client = host_start_client('K', sim.server);
    change_key("d", (struct kv_request){KV_OP_MKDIR, .options = KV_OPT_UID});
    for (size_t i = 0; i < sizeof keys / sizeof *keys; i++)
        set_key(keys[i], "o");
    sim.mount = host_start_mount('A', sim.server, is_privileged, mount_run.options.seed % 2);
    sim.other_mount = host_start_mount('B', sim.server, is_privileged, false);
    sim.mount->on_daemon_end = on_daemon_end;
    sim.vfs = &sim.mount->vfs;
    start_program(sim.mount, "script", run_script, NULL);
    fiber_sleep(RUN_US_MAX);
    fiber_trace_blocked();
    run_fail(VIOLATION_DEADLOCK, "the script has not ended; its last call was %s", sim.call.call);
}
