/* Locks of flock(2) and fcntl(2), kept by the store for all hosts. lock_release.h says how they end. */
#include "fsd/ops/ops.h"

#include "fsd/locks/lock_release.h"
#include "kvcore/base/error.h"

#include <sys/file.h>

static struct kv_request lock_request(enum kv_op op, fuse_ino_t ino, const struct fuse_file_info *file, bool record)
{
    return (struct kv_request){.op = op,
                               .options = KV_OPT_KIND | KV_OPT_OWNER,
                               .node = kv_ref_id(id_of_ino(ino)),
                               .name = bytes_of(record ? "posix" : "flock"),
                               .owner = file->lock_owner};
}

static void add_range(struct kv_request *request, const struct flock *lock)
{
    request->options |= KV_OPT_OFFSET | KV_OPT_LENGTH;
    request->offset = (uint64_t)lock->l_start;
    request->length = (uint64_t)lock->l_len;
}

static void unlock_gap(void *closes, const struct kv_request *part, bool is_held)
{
    struct kv_request unlock = unlock_of(part);
    if (!is_held)
        closes_unlock(closes, &unlock);
}

static void note_downgrade(void *granted, const struct kv_request *part, bool is_held)
{
    if (is_held)
        granted_note(granted, part);
}

/* If flock(2) fails, the lock that the process had before is gone, too. Only -EAGAIN at the first attempt is a certain
 * no: otherwise the store may have granted the lock, or have left the old one. */
static void fail_lock(struct fs_call *call, int rc)
{
    struct closes *closes = call->fs->closes;
    const struct kv_request *request = &call->second;
    bool is_flock = !(request->options & KV_OPT_OFFSET);
    if (is_flock) {
        struct holder *holder = holders_find(&closes->holders, call->id, request->owner);
        struct kv_request unlock = unlock_of(request);
        granted_note(&closes->granted, &unlock);
        lock_calls_note_unlock(&closes->lock_calls, &unlock);
        if (holder)
            holder->has[false] = false;
    }
    if (rc != -EAGAIN || call->lock.has_unrecorded_grant)
        granted_split(&closes->granted, request, unlock_gap, closes);
    rc = rc == KV_BUSY ? -ENOLCK : rc; /* too many requests wait; EAGAIN would say that somebody else has the lock */
    fuse_reply_err(call->req, fs_errno(call, rc));
}

static void accept_grant(struct fs_call *call)
{
    struct closes *closes = call->fs->closes;
    const struct kv_request *request = &call->second;
    struct holder *holder = holders_find(&closes->holders, call->id, request->owner);
    lock_calls_note_grant(&closes->lock_calls, &call->lock, &closes->granted);
    if (holder) {
        holder->has[(request->options & KV_OPT_OFFSET) != 0] = true;
        fuse_reply_err(call->req, 0);
    } else {
        fuse_req_interrupt_func(call->req, NULL, NULL);
        closes_admit(closes, call->req, request);
    }
}

/* The owner may have undone this grant (lock_calls.h). The downgrade of a range has taken effect in any case. */
static void discard_grant(struct fs_call *call)
{
    struct granted *granted = &call->fs->closes->granted;
    call->lock.has_unrecorded_grant = true;
    if (call->second.options & KV_OPT_SHARED && call->second.options & KV_OPT_OFFSET)
        granted_split(granted, &call->second, note_downgrade, granted);
}

/* lock: err. */
static const struct kv_request *finish_lock(struct fs_call *call, const struct kv_reply *reply)
{
    struct closes *closes = call->fs->closes;
    const struct kv_request *request = &call->second;
    int rc = reply->error;
    if (granted_has_lost(&closes->granted, call->id, request->owner)) { /* only an unlock or a close ends that */
        struct kv_request unlock = unlock_of(request);
        if (rc != KV_LOCKLOST || call->lock.has_unrecorded_grant)
            closes_unlock(closes, &unlock);
        fuse_reply_err(call->req, EIO);
    } else if (rc == -EAGAIN && holders_look(&closes->holders, call->id, true)) {
        return request; /* an owner of locks was gone: ask again */
    } else if (rc) {
        fail_lock(call, rc);
    } else if (lock_calls_check_grant(&call->lock, &closes->granted)) {
        accept_grant(call);
    } else {
        discard_grant(call);
        if (!call->waits || !fuse_req_interrupted(call->req))
            return request;
        fail_lock(call, -EINTR);
    }
    lock_calls_remove(&closes->lock_calls, &call->lock);
    return NULL;
}

/* unlock: err. The unlock must happen even if its caller does not wait for it any more. */
static const struct kv_request *finish_unlock(struct fs_call *call, const struct kv_reply *reply)
{
    if (call->given_up || reply->error == -ETIMEDOUT)
        closes_unlock(call->fs->closes, &call->second);
    bool has_ended = reply->error == -ESTALE || reply->error == -EACCES; /* with the file, or with the permission */
    fuse_reply_err(call->req, reply->error && !has_ended ? fs_errno(call, reply->error) : 0);
    return NULL;
}

static void lock(fuse_req_t req, const struct kv_request *request, bool waits)
{
    if (fs_of(req)->from_replica) { /* only the primary knows of locks */
        fuse_reply_err(req, EROFS);
        return;
    }
    struct fs_call *call = fs_call(req, finish_lock);
    if (!call)
        return;
    call->id = request->node.id;
    call->second = *request;
    call->waits = waits;
    call->lock = (struct lock_call){0};
    call->second.options |= waits ? KV_OPT_WAIT : 0;
    closes_look(call->fs->closes, request);
    fs_submit(call, &call->second);
}

/* Notes the unlock on the mount, and returns its request. */
static const struct kv_request *start_unlock(struct fs_call *call, const struct kv_reply *reply)
{
    struct closes *closes = call->fs->closes;
    const struct kv_request *request = &call->second;
    struct holder *holder = holders_find(&closes->holders, call->id, request->owner);
    (void)reply;
    if (holder && !request->offset && !request->length)
        holder->has[(request->options & KV_OPT_OFFSET) != 0] = false;
    granted_note(&closes->granted, request);
    lock_calls_note_unlock(&closes->lock_calls, request);
    call->finish = finish_unlock;
    return request;
}

/* The unlock of a lost lock lifts the fence. So the kernel first has to discard the pages that were changed through a
 * mapping, or it would write them back afterwards. */
static void unlock(fuse_req_t req, const struct kv_request *request)
{
    struct fs_call *call = fs_call(req, start_unlock);
    if (!call)
        return;
    struct fs *fs = call->fs;
    call->id = request->node.id;
    call->second = *request;
    if (granted_has_lost(&fs->closes->granted, call->id, request->owner) &&
        notifier_inode(fs->notifier, call->id, true))
        fs_await_kernel(call, false);
    else
        fs_submit(call, start_unlock(call, NULL));
}

void op_flock(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *file, int operation)
{
    struct kv_request request = lock_request(KV_OP_LOCK, ino, file, false);
    request.options |= KV_OPT_PID | ((operation & LOCK_SH) ? KV_OPT_SHARED : 0);
    request.pid = (uint32_t)fuse_req_ctx(req)->pid;
    if (operation & LOCK_UN) {
        request = unlock_of(&request);
        unlock(req, &request);
    } else {
        lock(req, &request, !(operation & LOCK_NB));
    }
}

void op_setlk(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *file, struct flock *flock, int sleep)
{
    struct kv_request request = lock_request(KV_OP_LOCK, ino, file, true);
    add_range(&request, flock);
    request.options |= KV_OPT_PID | (flock->l_type == F_RDLCK ? KV_OPT_SHARED : 0);
    request.pid = (uint32_t)flock->l_pid;
    if (flock->l_type == F_UNLCK) {
        request = unlock_of(&request);
        unlock(req, &request);
    } else {
        lock(req, &request, sleep);
    }
}

/* getlk: lock, or err. If the owner of the lock in the way turns out to be gone, the store is asked again who is
 * next. */
static const struct kv_request *finish_getlk(struct fs_call *call, const struct kv_reply *reply)
{
    struct flock found = {.l_type = F_UNLCK, .l_whence = SEEK_SET};
    if (reply->error) {
        fuse_reply_err(call->req, fs_errno(call, reply->error));
        return NULL;
    }
    if (reply->count && holders_look(&call->fs->closes->holders, call->id, true))
        return &call->second;
    for (size_t i = 0; i < reply->count; i++) {
        const struct kv_field *field = &reply->fields[i];
        if (strcmp(field->name, "mode") == 0)
            found.l_type = bytes_equal(field->text, bytes_of("shared")) ? F_RDLCK : F_WRLCK;
        else if (strcmp(field->name, "offset") == 0)
            found.l_start = (off_t)field->number;
        else if (strcmp(field->name, "length") == 0)
            found.l_len = (off_t)field->number;
        else if (strcmp(field->name, "pid") == 0)
            found.l_pid = (pid_t)field->number;
    }
    fuse_reply_lock(call->req, &found);
    return NULL;
}

void op_getlk(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *file, struct flock *flock)
{
    struct kv_request request = lock_request(KV_OP_GETLOCK, ino, file, true);
    add_range(&request, flock);
    request.options |= flock->l_type == F_RDLCK ? KV_OPT_SHARED : 0;
    struct fs_call *call = fs_call(req, finish_getlk);
    if (!call)
        return;
    call->id = id_of_ino(ino);
    call->second = request;
    fs_submit(call, &call->second);
}
