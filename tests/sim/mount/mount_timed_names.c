#include "tests/sim/mount/mount_timed_names.h"

#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_restarts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

enum {
    POLL_US = 100,
    STEP_US = 15000,     /* enough for any call that does not wait */
    TIMEOUT_US = 200000, /* longer than a name's timeout */
    SETTLE_US = 1500000,
    DEADLOCK_US = 120000000,
};

/* A call that runs in its own thread. */
struct task {
    struct fiber *fiber;
    const char *path, *new_path;
    bool is_done;
};

static struct {
    struct host *mount, *writer;
    struct vfs_inode *dir;             /* "d" */
    enum kv_invalidation_kind widened; /* replaces KV_INVAL_ENTRY, unless it is KV_INVAL_ATTR */
    bool has_cache_lease;
} sim;

struct kv_recall timed_names_widen_recall(const struct kv_recall *recall)
{
    struct kv_recall widened = *recall;
    if (sim.widened == KV_INVAL_ATTR)
        return widened;
    struct kv_invalidation *changes = run_alloc((recall->count + 1) * sizeof *changes);
    for (size_t i = 0; i < recall->count; i++) {
        changes[i] = recall->invalidations[i];
        if (kv_invalidation_has_name(&changes[i]))
            changes[i] = (struct kv_invalidation){changes[i].id, .kind = sim.widened};
    }
    widened.invalidations = changes;
    return widened;
}

/* --- steps --- */

static void write_key(struct kv_request request, const char *key)
{
    request.inode = kv_ref_key(bytes_of(key));
    CHECK(host_call(sim.writer, &request) == 0);
}

static void append_to_key(const char *key)
{
    write_key((struct kv_request){KV_OP_APPEND, .value = bytes_of("x")}, key);
}

/* After an unlink, the in-use query would drop the dentry in any case. */
static void rename_key(const char *key, const char *new_key)
{
    write_key((struct kv_request){KV_OP_RENAME, .target = kv_ref_key(bytes_of(new_key))}, key);
}

/* Returns 0 for a missing name. */
static uint64_t look_up(const char *path)
{
    struct vfs_file *file = NULL;
    int rc = vfs_open(&sim.mount->vfs, path, O_PATH, &file);
    CHECK(rc == 0 || rc == -ENOENT);
    uint64_t nodeid = file ? file->inode->nodeid : 0;
    vfs_close(file);
    mount_run.result->calls++;
    return nodeid;
}

/* Returns whether a call that started now would use the dentry in "d" without a lookup. */
static bool is_valid(const char *path)
{
    while (!(vfs_peek_attrs(sim.dir) & STATX_MODE))
        CHECK(vfs_access(sim.dir, S_IXUSR) == 0);
    return vfs_peek_name(sim.dir, path + strlen("d/"));
}

static uint64_t make_valid(const char *path)
{
    enum { LOOKUPS_MAX = 8 }; /* a cached listing serves the first lookups of a missing name */
    uint64_t nodeid = look_up(path);
    for (unsigned i = 0; i < LOOKUPS_MAX && !is_valid(path); i++)
        look_up(path);
    if (!is_valid(path))
        run_fail(VIOLATION_UNCACHED, "the kernel does not cache %s", path);
    return nodeid;
}

static void create_key(const char *key)
{
    append_to_key(key);
    fiber_sleep(SETTLE_US);
}

static void expect_invalid(const char *path)
{
    if (is_valid(path))
        run_fail(VIOLATION_NAME, "%s is still valid after its change has returned", path);
}

static void expect_missing(const char *path)
{
    if (look_up(path))
        run_fail(VIOLATION_NAME, "%s exists after its rename has returned", path);
}

static void end_task(struct task *task)
{
    task->is_done = true;
    fiber_exit();
}

static void run_lookup(void *task)
{
    look_up(((struct task *)task)->path);
    end_task(task);
}

static void run_local_rename(void *user)
{
    struct task *task = user;
    CHECK(vfs_rename(&sim.mount->vfs, task->path, task->new_path) == 0);
    end_task(task);
}

static void run_remote_rename(void *user)
{
    struct task *task = user;
    rename_key(task->path, task->new_path);
    end_task(task);
}

static struct fiber *start_task(struct task *task, void (*run)(void *user))
{
    return task->fiber = fiber_start(sim.mount, "task", run, task);
}

static void finish_task(struct task *task)
{
    task->fiber->stalls_lookup = task->fiber->stalls_rename = false;
    while (!task->is_done)
        fiber_sleep(POLL_US);
}

/* Returns when the timeout would have passed if the thread had applied its reply. */
static void stall_revalidation(struct task *task)
{
    create_key(task->path);
    make_valid(task->path);
    fiber_sleep(TIMEOUT_US);
    start_task(task, run_lookup)->stalls_lookup = true;
    fiber_sleep(TIMEOUT_US);
}

/* The lock blocks the notifier, as that of a call which waits for another mount does. */
static void lock_dir(void) { fiber_lock(&sim.dir->lock, "the directory's lock"); }

static void unlock_dir(void) { fiber_unlock(&sim.dir->lock); }

/* --- recalls --- */

static void change_valid_names(void)
{
    create_key("d/valid");
    make_valid("d/valid");
    make_valid("d/missing");
    rename_key("d/valid", "d/missing");
    expect_missing("d/valid");
    if (!look_up("d/missing"))
        run_fail(VIOLATION_NAME, "a name is missing after its creation has returned");
}

static void change_name_in_locked_dir(void)
{
    create_key("d/locked");
    make_valid("d/locked");
    lock_dir();
    rename_key("d/locked", "old");
    expect_invalid("d/locked");
    unlock_dir();
}

static void change_name_beside_stalled_revalidation(void)
{
    struct task reader = {.path = "d/stalled"}, writer = {.path = reader.path, .new_path = "old"};
    stall_revalidation(&reader);
    lock_dir();
    start_task(&writer, run_remote_rename);
    fiber_sleep(TIMEOUT_US);
    finish_task(&reader);
    finish_task(&writer);
    expect_invalid(reader.path);
    unlock_dir();
}

/* The revalidation has the mtime of a local write, so the kernel drops the pages before it sets the timeout. */
static void change_name_beside_locked_page(void)
{
    struct task reader = {.path = "d/paged"};
    struct vfs_file *file;
    struct cells cells = {.wanted = PAGE_CELLS};
    CHECK(vfs_open(&sim.mount->vfs, reader.path, O_RDWR | O_CREAT, &file) == 0);
    CHECK(vfs_write(file, 0, PAGE_CELLS, 'A') == 0);
    fiber_sleep(SETTLE_US);
    CHECK(vfs_read_mapping(file, &cells) == 0 && file->inode->pages[0]);
    struct fiber_lock *page = &file->inode->pages[0]->lock;
    fiber_lock(page, "a page");
    start_task(&reader, run_lookup);
    fiber_sleep(STEP_US);
    lock_dir();
    rename_key(reader.path, "old");
    fiber_unlock(page);
    finish_task(&reader);
    expect_invalid(reader.path);
    unlock_dir();
    vfs_close(file);
}

static void change_name_with_wide_recall(enum kv_invalidation_kind kind)
{
    create_key("d/wide");
    make_valid("d/wide");
    sim.widened = kind;
    rename_key("d/wide", "old");
    sim.widened = KV_INVAL_ATTR;
    expect_missing("d/wide");
}

/* The kernel authorizes chmod(2) with the cached owner, which only a lookup refreshes. */
static void change_permissions(void)
{
    struct vfs_file *file;
    create_key("d/perms");
    make_valid("d/perms");
    CHECK(vfs_open(&sim.mount->vfs, "d/perms", O_PATH, &file) == 0);
    write_key((struct kv_request){KV_OP_SETATTR, .options = KV_OPT_UID, .uid = PROGRAM_UID + 1}, "d/perms");
    if (is_valid("d/perms"))
        run_fail(VIOLATION_ATTRS, "a file's name is still valid after a change of its owner");
    if (!file->dentry->is_hashed)
        run_fail(VIOLATION_DETACHED, "a change of the owner has dropped the dentry");
    vfs_close(file);
}

static void run_chown(void *task)
{
    write_key((struct kv_request){KV_OP_SETATTR, .options = KV_OPT_UID, .uid = PROGRAM_UID + 1},
              ((struct task *)task)->path);
    end_task(task);
}

static void change_permissions_beside_stalled_revalidation(void)
{
    struct task reader = {.path = "d/owned"}, writer = reader;
    stall_revalidation(&reader);
    start_task(&writer, run_chown);
    fiber_sleep(TIMEOUT_US);
    finish_task(&reader);
    finish_task(&writer);
    if (is_valid(reader.path))
        run_fail(VIOLATION_ATTRS, "a late reply has undone the expiry for a new owner");
}

/* The inode is created by its handle, invalidated and evicted before a stalled thread creates it again. */
static void evict_beside_first_lookup(void)
{
    struct task reader = {.path = "d/evicted"};
    struct vfs_file *file;
    struct fuse_attr attr;
    create_key(reader.path);
    uint64_t nodeid = look_up(reader.path);
    for (fiber_sleep(TIMEOUT_US); vfs_invalidate_name(sim.dir, "evicted", false) == 0;)
        fiber_sleep(STEP_US);
    start_task(&reader, run_lookup)->stalls_lookup = true;
    fiber_sleep(STEP_US);
    CHECK(vfs_open_handle(&sim.mount->vfs, nodeid, &file) == 0);
    append_to_key(reader.path);
    vfs_close(file);
    finish_task(&reader);
    CHECK(vfs_open(&sim.mount->vfs, reader.path, O_PATH, &file) == 0 && vfs_stat(file->inode, false, &attr) == 0);
    if (attr.size != 2)
        run_fail(VIOLATION_ATTRS, "a first lookup has restored the old size of an evicted inode");
    vfs_close(file);
}

/* --- lost leases --- */

static void change_name_without_lease(bool restarts)
{
    struct task reader = {.path = restarts ? "d/restarted" : "d/reconnected"};
    stall_revalidation(&reader);
    if (restarts)
        restarts_kill(sim.mount);
    else
        network_cut(sim.mount);
    fiber_sleep(SETTLE_US);
    restarts_finish();
    rename_key(reader.path, "old");
    finish_task(&reader);
    expect_missing(reader.path);
}

/* The writer stops waiting when the cache lease ends, so no ping may renew that lease before the name has timed out. */
static void change_name_beyond_cache_lease(void)
{
    struct task reader = {.path = "d/overdue"};
    fiber_sleep(SETTLE_US);
    stall_revalidation(&reader);
    lock_dir();
    rename_key(reader.path, "old");
    finish_task(&reader);
    expect_invalid(reader.path);
    unlock_dir();
}

/* --- renames --- */

/* The thread is hidden, so its own lookup gives the new name no timeout. */
static void rename_locally(const char *path, const char *new_path)
{
    struct task renamer = {.path = path, .new_path = new_path};
    start_task(&renamer, run_local_rename)->is_hidden = true;
    finish_task(&renamer);
}

static void change_moved_name(void)
{
    create_key("d/from");
    make_valid("d/from");
    rename_locally("d/from", "d/to");
    rename_key("d/to", "old");
    expect_missing("d/to");
}

static void change_moved_name_beside_stalled_revalidation(void)
{
    struct task reader = {.path = "d/early"};
    stall_revalidation(&reader);
    rename_locally(reader.path, "d/late");
    fiber_sleep(TIMEOUT_US);
    finish_task(&reader);
    rename_key("d/late", "old");
    expect_missing("d/late");
}

/* The server moves the new file, and the kernel the old one. */
static void replace_name_during_rename(void)
{
    struct task renamer = {.path = "d/source", .new_path = "d/target"};
    struct task writer = {.path = "replacement", .new_path = renamer.path};
    append_to_key(writer.path);
    create_key(renamer.path);
    make_valid(renamer.new_path);
    uint64_t old_nodeid = make_valid(renamer.path);
    network_pause(sim.mount, fiber_now_us() + 2 * STEP_US);
    start_task(&renamer, run_local_rename);
    fiber_sleep(STEP_US);
    start_task(&writer, run_remote_rename);
    finish_task(&renamer);
    if (look_up(renamer.new_path) == old_nodeid && !look_up(renamer.path))
        run_fail(VIOLATION_NAME, "a rename has moved a stale dentry");
    finish_task(&writer);
}

static void undo_rename_beside_stalled_thread(void)
{
    struct task renamer = {.path = "d/here", .new_path = "d/there"};
    create_key(renamer.path);
    start_task(&renamer, run_local_rename)->stalls_rename = true;
    fiber_sleep(TIMEOUT_US);
    rename_key(renamer.new_path, renamer.path);
    CHECK(look_up(renamer.path) && look_up(renamer.path));
    finish_task(&renamer);
    expect_missing(renamer.new_path);
}

static void run_scripts(void *user)
{
    struct vfs_file *dir;
    (void)user;
    create_key("d/first");
    CHECK(vfs_open(&sim.mount->vfs, "d", O_PATH, &dir) == 0);
    sim.dir = dir->inode;
    change_valid_names();
    change_name_in_locked_dir();
    change_name_beside_stalled_revalidation();
    change_name_beside_locked_page();
    change_name_with_wide_recall(KV_INVAL_NAMES);
    change_name_with_wide_recall(KV_INVAL_ALL);
    change_permissions();
    change_permissions_beside_stalled_revalidation();
    evict_beside_first_lookup();
    change_moved_name();
    change_moved_name_beside_stalled_revalidation();
    replace_name_during_rename();
    undo_rename_beside_stalled_thread();
    change_name_without_lease(restarts_are_enabled());
    if (sim.has_cache_lease)
        change_name_beyond_cache_lease();
    run_exit();
}

static void on_step(void) {}

void timed_names_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    struct host *server = host_start_server(disk_sim_new(mount_run.options.seed));
    sim.mount = host_start_mount('A', server, is_privileged, false);
    sim.has_cache_lease = server->has_cache_lease && sim.mount->has_cache_lease;
    sim.writer = host_start_client('K', server);
    fiber_start(sim.mount, "A0", run_scripts, NULL)->is_program = true;
    fiber_sleep(DEADLOCK_US);
    run_fail(VIOLATION_DEADLOCK, "the scripts have not ended");
}
