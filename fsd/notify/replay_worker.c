#include "fsd/notify/replay_worker.h"

#include "fsd/host/event_calls.h"
#include "fsd/host/inode_probe.h"
#include "fsd/state/control_inodes.h"

#include <errno.h>
#include <limits.h>
#include <unistd.h>

enum { ATTEMPTS_MAX = 5 }; /* of a call whose result a concurrent change can void */

/* Returns a descriptor, and the attributes that the kernel has. */
static int open_path(struct bytes path, struct stat *ret_attr)
{
    char text[PATH_MAX];
    if (snprintf(text, sizeof text, "./%.*s", (int)path.len, path.data) >= PATH_MAX)
        return -ENAMETOOLONG;
    int fd = event_calls_open(text), rc = fd < 0 ? fd : inode_probe_peek(fd, ret_attr);
    if (fd >= 0 && rc < 0)
        inode_probe_close(fd);
    return rc < 0 ? rc : fd;
}

/* --- inodes --- */

/* The gate fails the setattr with EAGAIN until the barrier has repaired the inode. */
static int raise_modify(const struct replay_target *target, int fd)
{
    int rc = inode_probe_fetch(fd);
    if (rc == 0)
        rc = event_calls_modify(fd);
    if (rc == -EAGAIN && target->early_attempts < REPLAY_EARLY_ATTEMPTS_MAX)
        return rc;
    return rc == 0 || rc == -ENOMEM || rc == -ETIMEDOUT ? rc : event_calls_attrib(fd);
}

static int raise_by_path(const struct replay_target *target)
{
    struct stat attr;
    int fd = open_path(target->path, &attr), rc = 0;
    if (fd < 0)
        return fd;
    if (target->kind == REPLAY_MODIFY && S_ISREG(attr.st_mode))
        rc = raise_modify(target, fd);
    else if (target->kind != REPLAY_VERIFY)
        rc = event_calls_attrib(fd);
    inode_probe_close(fd);
    return rc == 0 && target->id && target->id != attr.st_ino ? -ENOENT : rc;
}

/* A lookup would move the dentry of a directory that is in use into .kvfs. Inside a rename between directories, it
 * fails with ESTALE instead (moved_dirs.h). This rename ends after its lookups, because the new name exists. */
static int link_dir_alias(void)
{
    int control = event_calls_open(CONTROL_DIR_NAME), root = control < 0 ? control : event_calls_open(".");
    int rc = root < 0 ? root : event_calls_move(control, REPLAY_WORKER_ALIAS, root, CONTROL_DIR_NAME);
    if (root >= 0)
        inode_probe_close(root);
    if (control >= 0)
        inode_probe_close(control);
    return rc == -EEXIST || rc == -ENOTEMPTY ? 0 : rc;
}

/* The kernel raises IN_DELETE_SELF when it frees a dentry whose inode has no link. */
static int raise_by_alias(const struct replay_worker *worker)
{
    struct stat attr = {.st_nlink = 1};
    int rc = worker->target.is_dir ? link_dir_alias() : 0;
    int fd = rc < 0 ? rc : event_calls_open(CONTROL_DIR_NAME "/" REPLAY_WORKER_ALIAS);
    for (int i = 0; fd >= 0 && rc == 0 && attr.st_nlink && i < ATTEMPTS_MAX; i++)
        if ((rc = inode_probe_fetch(fd)) == 0)
            rc = inode_probe_peek(fd, &attr);
    if (fd >= 0 && (rc == 0 || rc == -ESTALE)) /* the store may have deleted the inode during an outage */
        rc = event_calls_attrib(fd);
    if (fd >= 0)
        inode_probe_close(fd);
    kernel_notify_entry(worker->fs->conn, CONTROL_INO_DIR, REPLAY_WORKER_ALIAS, false);
    return fd < 0 ? fd : rc;
}

/* --- names --- */

const struct bytes *replay_worker_path(const struct replay_worker *worker, enum replay_name name)
{
    const struct replay_target *target = &worker->target;
    if (target->kind == REPLAY_MOVE)
        return name == REPLAY_OLD_NAME ? &target->path : &target->to;
    return target->kind == (name == REPLAY_OLD_NAME ? REPLAY_DELETE : REPLAY_CREATE) ? &target->path : NULL;
}

static int change_names(const struct replay_target *target, const int fds[REPLAY_NAMES])
{
    const char *name = replay_path_name(target->path);
    if (target->kind == REPLAY_MOVE)
        return event_calls_move(fds[REPLAY_OLD_NAME], name, fds[REPLAY_NEW_NAME], replay_path_name(target->to));
    if (target->kind == REPLAY_DELETE)
        return event_calls_delete(fds[REPLAY_OLD_NAME], name, target->is_dir);
    return event_calls_create(fds[REPLAY_NEW_NAME], name, target->is_dir);
}

static int raise_names(struct replay_worker *worker)
{
    struct stat dirs[REPLAY_NAMES] = {0};
    int fds[REPLAY_NAMES] = {-1, -1}, rc = 0;
    for (int i = 0; rc >= 0 && i < REPLAY_NAMES; i++) {
        const struct bytes *path = replay_worker_path(worker, i);
        if (path)
            rc = fds[i] = open_path(replay_path_parent(*path), &dirs[i]);
    }
    for (int i = 0; rc >= 0 && i < REPLAY_NAMES; i++)
        worker->dirs[i] = fds[i] < 0 ? 0 : ino_of_id(dirs[i].st_ino);
    if (rc >= 0)
        rc = change_names(&worker->target, fds);
    for (int i = 0; i < REPLAY_NAMES; i++) {
        worker->dirs[i] = 0;
        if (fds[i] >= 0)
            inode_probe_close(fds[i]);
    }
    return rc;
}

/* --- a step --- */

/* Both sides of the STATFS are checked, because a thread in another PID namespace can have the same id. */
static int raise_event(struct replay_worker *worker)
{
    int rc = inode_probe_announce();
    if (rc != -EOPNOTSUPP || !worker->is_recognized)
        return rc == 0 || rc == -EOPNOTSUPP ? -ESRCH : rc;
    if (replay_worker_path(worker, REPLAY_OLD_NAME) || replay_worker_path(worker, REPLAY_NEW_NAME))
        return raise_names(worker);
    return worker->target.kind == REPLAY_SELF ? raise_by_alias(worker) : raise_by_path(&worker->target);
}

static void publish_thread(struct replay_worker *worker, int thread)
{
    if (worker->journaled_thread)
        *worker->journaled_thread = (uint32_t)thread;
    worker->fs->replay_thread = thread;
}

void replay_worker_run(struct replay_worker *worker)
{
    worker->thread = gettid();
    publish_thread(worker, worker->thread);
    worker->error = inode_probe_enter(worker->fs->mountpoint, worker->fs->device_number);
    if (worker->error == 0) {
        worker->error = raise_event(worker);
        inode_probe_leave();
    }
    publish_thread(worker, 0);
}
