/* flock(2) and fcntl(2) locks, which hold only on this mount. The kernel cannot manage them, because it has several
 * inodes for one file (aliases.c).
 *
 * FUSE does not say whether a record lock belongs to a process or to an open file description. FLUSH names a process,
 * and releases its locks. The owners that remain at RELEASE are therefore the description itself.
 */
#include "fsd/redis/ops.h"

#include "kvcore/base/container_of.h"

#include <sys/file.h>

static struct lock_spec whole_file(struct redis_fs *fs, enum lock_kind kind, uint64_t owner)
{
    return (struct lock_spec){.locker = &fs->locker, .owner = owner, .last = UINT64_MAX, .kind = kind};
}

static struct lock_spec record_lock(struct redis_fs *fs, const struct kernel_file *info, const struct flock *lock)
{
    struct lock_spec spec = whole_file(fs, LOCK_POSIX, info->lock_owner);
    spec.start = (uint64_t)lock->l_start;
    spec.last = lock->l_len ? spec.start + (uint64_t)lock->l_len - 1 : UINT64_MAX;
    spec.shared = lock->l_type == F_RDLCK;
    spec.pid = (uint32_t)lock->l_pid;
    return spec;
}

static void on_granted(struct lock_wait *wait, int error)
{
    mount_call_reply(container_of(wait, struct mount_call, lock_wait), error);
}

static void cancel_wait(struct mount_call *call, int error, const char *message)
{
    (void)message;
    locks_cancel(&call->fs->locks, &call->lock_wait);
    mount_call_reply(call, error);
}

static void on_interrupt(void *call) { cancel_wait(call, -EINTR, NULL); }

static void acquire(struct kernel_request *req, uint64_t ino, const struct lock_spec *spec, bool waits)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call)
        return;
    call->lock_wait.on_granted = on_granted;
    int rc = locks_acquire(&call->fs->locks, (uintptr_t)call->inode, spec, waits ? &call->lock_wait : NULL);
    if (rc <= 0) {
        mount_call_reply(call, rc);
        return;
    }
    call->on_failure = cancel_wait;
    kernel_request_set_interrupt(req, on_interrupt, call);
}

static int release(struct redis_fs *fs, const struct redis_file *file, struct lock_spec spec)
{
    return locks_release(&fs->locks, (uintptr_t)file->inode, &spec);
}

void redis_op_flock(struct kernel_request *req, uint64_t ino, struct kernel_file *info, int operation)
{
    struct lock_spec spec = whole_file(redis_fs_of(req), LOCK_FLOCK, info->fh);
    spec.shared = operation & LOCK_SH;
    if (operation & LOCK_UN)
        kernel_reply_error(req, -release(redis_fs_of(req), redis_file_of(info), spec));
    else
        acquire(req, ino, &spec, !(operation & LOCK_NB));
}

/* Returns the position of the owner in file->lock_owners, or the length of that buffer. */
static size_t find_owner(const struct redis_file *file, uint64_t owner)
{
    size_t at = 0;
    while (at < file->lock_owners.len && memcmp(file->lock_owners.data + at, &owner, sizeof owner) != 0)
        at += sizeof owner;
    return at;
}

void redis_op_setlk(struct kernel_request *req, uint64_t ino, struct kernel_file *info, struct flock *lock, int waits)
{
    struct redis_file *file = redis_file_of(info);
    struct lock_spec spec = record_lock(redis_fs_of(req), info, lock);
    if (lock->l_type == F_UNLCK)
        kernel_reply_error(req, -release(redis_fs_of(req), file, spec));
    else if (find_owner(file, spec.owner) == file->lock_owners.len &&
             buf_append(&file->lock_owners, &spec.owner, sizeof spec.owner) < 0)
        kernel_reply_error(req, ENOLCK);
    else
        acquire(req, ino, &spec, waits);
}

void redis_op_getlk(struct kernel_request *req, uint64_t ino, struct kernel_file *info, struct flock *lock)
{
    struct redis_fs *fs = redis_fs_of(req);
    struct lock_spec spec = record_lock(fs, info, lock);
    const struct lock_spec *held = locks_test(&fs->locks, (uintptr_t)redis_fs_inode(fs, ino), &spec);
    struct flock reply = {.l_type = F_UNLCK};
    if (held)
        reply = (struct flock){.l_type = held->shared ? F_RDLCK : F_WRLCK,
                               .l_start = (off_t)held->start,
                               .l_len = held->last == UINT64_MAX ? 0 : (off_t)(held->last - held->start + 1),
                               .l_pid = (pid_t)held->pid};
    kernel_reply_lock(req, &reply);
}

void redis_file_unlock_owner(struct redis_fs *fs, const struct redis_file *closed, uint64_t owner)
{
    (void)release(fs, closed, whole_file(fs, LOCK_POSIX, owner)); /* fails only if a lock has to be split */
    for (struct redis_file *file = closed->inode->files; file; file = file->next) {
        struct buf *owners = &file->lock_owners;
        size_t at = find_owner(file, owner);
        if (at == owners->len)
            continue;
        owners->len -= sizeof owner;
        memmove(owners->data + at, owners->data + owners->len, sizeof owner);
    }
}

void redis_file_unlock(struct redis_fs *fs, struct redis_file *file)
{
    (void)release(fs, file, whole_file(fs, LOCK_FLOCK, (uintptr_t)file));
    for (uint64_t owner; file->lock_owners.len;) {
        memcpy(&owner, file->lock_owners.data, sizeof owner);
        redis_file_unlock_owner(fs, file, owner);
    }
}
