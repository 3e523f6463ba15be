#include "tests/sim/mount/mount_notify.h"

#include "fsd/device.h"
#include "fsd/host/event_calls.h"
#include "fsd/host/mountinfo.h"
#include "fsd/host/signals.h"
#include "fsd/notify/replay.h"
#include "fsd/notify/replay_wait.h"
#include "fsd/state/control_inodes.h"
#include "tests/sim/mount/mount_history.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_system.h"
#include "tests/sim/mount/mount_text.h"
#include "tests/sim/mount/vfs_internal.h"

enum { POLL_US = 10000, POLLS_MAX = 1000 };

static uint64_t last_events['Z' + 1][FILE_NAMES]; /* ticks, by the name of the host */
static struct vfs_inode *watches['Z' + 1][NAMES - FILE_NAMES];

/* The other workloads are scripts, which depend on the exact requests of a mount. */
bool notify_is_enabled(void)
{
    enum mount_workload workload = mount_run.options.workload;
    bool is_random = workload <= WORKLOAD_OUTAGES || workload == WORKLOAD_MIXED;
    return workload == WORKLOAD_NOTIFY || (mount_run.options.has_notify && is_random);
}

void notify_enter_new_dir(struct host *host)
{
    struct vfs_file *dir;
    char path[VFS_NAME_BYTES];
    snprintf(path, sizeof path, "%s/.", past_paths[past_dir_of(0)]);
    fiber_self()->is_in_chdir = true;
    while (vfs_open(&host->vfs, path, O_PATH, &dir) < 0)
        fiber_sleep(1);
    fiber_self()->is_in_chdir = false;
    vfs_close(dir);
}

/* A watch keeps the inode, but not its dentry. */
void notify_add_watches(struct host *host)
{
    for (unsigned name = FILE_NAMES; name < NAMES; name++) {
        struct vfs_file *dir;
        CHECK(vfs_open(&host->vfs, past_paths[name], O_PATH, &dir) == 0);
        watches[(int)host->name][name - FILE_NAMES] = vfs_get_inode(dir->inode);
        vfs_close(dir);
    }
    for (unsigned name = 0; name < FILE_NAMES; name++)
        last_events[(int)host->name][name] = past_tick();
}

void notify_remove_watches(const struct host *host)
{
    for (unsigned i = 0; i < NAMES - FILE_NAMES; i++) {
        vfs_put_inode(watches[(int)host->name][i]);
        watches[(int)host->name][i] = NULL;
    }
}

/* --- the system calls --- */

WRAP(event_calls_open);
WRAP(event_calls_attrib);
WRAP(event_calls_modify);
WRAP(event_calls_close_write);
WRAP(event_calls_create);
WRAP(event_calls_delete);
WRAP(event_calls_move);
WRAP(mountinfo_visit_nested);
WRAP(signals_check_fatal);
WRAP(signals_is_killed);
WRAP(signals_is_exiting);

static int record_event(int rc, const char *event, const struct vfs_inode *dir, const char *name)
{
    TRACE("  raises %s for %s: %s", event, name, text_of_error(rc));
    for (unsigned i = 0; rc == 0 && dir && i < FILE_NAMES; i++)
        if (dir->attr.ino == past_id_of(past_dir_of(i)) && strcmp(name, basename(past_paths[i])) == 0)
            last_events[(int)fiber_self()->host->name][i] = past_tick();
    return rc;
}

static int record_inode_event(int rc, const char *event, const struct vfs_file *file)
{
    return record_event(rc, event, file->dentry ? file->dentry->dir : NULL, file->dentry ? file->dentry->name : "/");
}

static int open_path(int dir_fd, const char *path)
{
    struct vfs_file *file;
    int rc = dir_fd == AT_FDCWD
                 ? vfs_open(&fiber_self()->host->vfs, strcmp(path, "./") == 0 ? "." : path, O_PATH, &file)
                 : vfs_open_path_at(system_find_descriptor(dir_fd)->inode, basename(path), &file);
    return rc < 0 ? rc : system_add_descriptor(file);
}

int __wrap_event_calls_open(int dir_fd, const char *path) { return FIBER_SYSCALL(open_path(dir_fd, path)); }

int __wrap_event_calls_attrib(int fd)
{
    struct vfs_file *file = system_find_descriptor(fd);
    fiber_yield("replay");
    return record_inode_event(FIBER_SYSCALL(vfs_removexattr(file->inode, "system.kvfs")), "IN_ATTRIB", file);
}

int __wrap_event_calls_modify(int fd)
{
    struct vfs_file *file = system_find_descriptor(fd);
    const struct fuse_setattr_in change = {.valid = FATTR_MTIME | FATTR_MTIME_NOW};
    fiber_yield("replay");
    return record_inode_event(FIBER_SYSCALL(vfs_setattr(file, change)), "IN_MODIFY", file);
}

int __wrap_event_calls_close_write(int fd)
{
    struct vfs_file *file = system_find_descriptor(fd);
    fiber_yield("replay");
    return record_inode_event(FIBER_SYSCALL(vfs_reopen_and_close(file)), "IN_CLOSE_WRITE", file);
}

int __wrap_event_calls_create(int dir_fd, const char *name, bool is_dir)
{
    struct vfs_inode *dir = system_find_descriptor(dir_fd)->inode;
    fiber_yield("replay");
    return record_event(FIBER_SYSCALL(vfs_mknod_at(dir, name, is_dir)), "IN_CREATE", dir, name);
}

int __wrap_event_calls_delete(int dir_fd, const char *name, bool is_dir)
{
    struct vfs_inode *dir = system_find_descriptor(dir_fd)->inode;
    CHECK(!is_dir); /* no workload removes a directory */
    fiber_yield("replay");
    return record_event(FIBER_SYSCALL(vfs_unlink_at(dir, name)), "IN_DELETE", dir, name);
}

int __wrap_event_calls_move(int from_fd, const char *from, int to_fd, const char *to)
{
    struct vfs_inode *from_dir = system_find_descriptor(from_fd)->inode, *to_dir = system_find_descriptor(to_fd)->inode;
    fiber_yield("replay");
    int rc = FIBER_SYSCALL(vfs_rename_at(from_dir, from, to_dir, to));
    return record_event(record_event(rc, "IN_MOVED_FROM", from_dir, from), "IN_MOVED_TO", to_dir, to);
}

void __wrap_mountinfo_visit_nested(const char *device, mountinfo_dir_visitor *on_directory, void *user)
{
    (void)device, (void)on_directory, (void)user;
}

int __wrap_signals_check_fatal(pid_t thread, bool include_handled)
{
    (void)include_handled;
    if (fiber_state((uint32_t)thread) == 'X')
        return -ENOENT;
    return fiber_find((uint32_t)thread)->is_killed && !run_has_bug(BUG_OLD_WORKER);
}

bool __wrap_signals_is_killed(pid_t thread) { return __wrap_signals_check_fatal(thread, false) > 0; }
bool __wrap_signals_is_exiting(pid_t thread) { return __wrap_signals_is_killed(thread); }

/* --- bugs --- */

WRAP(kernel_reply_entry);
WRAP(replay_names_locate);
WRAP(replay_wait_defer);

bool __wrap_replay_wait_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    return !run_has_bug(BUG_EARLY_CHDIR) && __real_replay_wait_defer(req, message);
}

int __wrap_kernel_reply_entry(struct kernel_request *req, const struct kernel_entry *entry)
{
    struct kernel_entry altered = *entry;
    if (run_has_bug(BUG_CACHED_PLACEHOLDER) && entry->ino == CONTROL_INO_PLACEHOLDER_FILE)
        altered.entry_timeout_s = 1;
    return __real_kernel_reply_entry(req, &altered);
}

bool __wrap_replay_names_locate(const struct fs *fs, struct replay_target *target, replay_path_text texts[REPLAY_NAMES])
{
    bool is_lost = run_has_bug(BUG_LOST_STEP) && !fs_kernel_has_inode(fs, target->id);
    return __real_replay_names_locate(fs, target, texts) && !is_lost;
}

/* --- checks --- */

static bool is_replaying(const struct host *host)
{
    const struct fs *fs = host->device->conn.fs;
    return fs->replay->step || fs->replay->queue.bytes || fs->replay->background.bytes || fs->replay->scan.ids.len ||
           fs->replay->scan.is_attrib_due || fs->replay->scan.is_verify_due || fs->replay->scan.due_paths.len;
}

/* Returns FILE_NAMES if no event is missing. */
static unsigned find_missed(const struct host *host)
{
    for (unsigned name = 0; watches[(int)host->name][0] && name < FILE_NAMES; name++)
        if (past_last_change(name) > last_events[(int)host->name][name])
            return name;
    return FILE_NAMES;
}

void notify_check_mount(const struct host *host)
{
    if (!notify_is_enabled())
        return;
    for (unsigned i = 0; i < POLLS_MAX && (is_replaying(host) || find_missed(host) < FILE_NAMES); i++)
        fiber_sleep(POLL_US);
    if (mount_run.options.workload == WORKLOAD_NOTIFY && past_has_written(host))
        run_fail(VIOLATION_REPLAYED, "%c has changed the store", host->name);
    if (is_replaying(host))
        run_fail(VIOLATION_STALL, "%c does not finish its events", host->name);
    if (find_missed(host) < FILE_NAMES)
        run_fail(VIOLATION_MISSED, "%c has no event for the last change of %s", host->name,
                 past_paths[find_missed(host)]);
}
