#include "fsd/notify/replay_gate.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/fuse/kernel_dispatch.h"
#include "fsd/host/signals.h"
#include "fsd/keeper/journal.h"
#include "fsd/request/call.h"
#include "fsd/state/control_inodes.h"
#include "kvcore/base/error.h"

#include <errno.h>

enum { PLACEHOLDER_TIMEOUT_S = 3600 }; /* of its attributes, so that a permission check sends no getattr */

void replay_gate_begin(struct replay_gate *gate, struct fs *fs, const struct replay_target *target)
{
    *gate = (struct replay_gate){.worker = {.fs = fs, .target = *target}};
    gate->worker.journaled_thread = fs->journal ? &fs->journal->header->replay_thread : NULL;
}

int replay_gate_end(struct replay_gate *gate)
{
    struct attr_barrier *barrier = gate->worker.fs->barrier;
    const struct inode_state *state = attr_barrier_state(barrier, gate->modified_id);
    if (state->reply != REPLY_APPLIED && state->writer == (uint32_t)gate->worker.thread)
        attr_barrier_record(barrier, gate->modified_id, &(struct inode_event){INODE_REPAIRED, .parts = INODE_REPLY});
    return gate->worker.error && gate->error ? gate->error : gate->worker.error;
}

bool replay_gate_poll_old_thread(struct replay_gate *gate, struct fs *fs)
{
    if (!gate->old_thread)
        return false;
    if (signals_is_exiting(gate->old_thread))
        return true;
    gate->old_thread = 0;
    if (fs->journal)
        fs->journal->header->replay_thread = 0;
    return false;
}

/* --- IN_MODIFY --- */

static const struct kv_request *finish_setattr(struct fs_call *call, const struct kv_reply *reply)
{
    struct attr_barrier *barrier = call->fs->barrier;
    if (reply->error)
        return finish_none(call, reply);
    /* The worker holds the inode's lock, so the kernel has applied the previous unchecked reply. */
    attr_barrier_record(barrier, call->id, &(struct inode_event){INODE_REPAIRED, .parts = INODE_REPLY});
    struct kv_attr attr = fs_record_attr(call, &reply->attr);
    const struct inode_state *state = attr_barrier_state(barrier, call->id);
    if (inode_state_stale(state) || state->version != attr.version || state->bytes != attr.size ||
        attr_barrier_is_resizing(barrier, call->id))
        return finish_none(call, &(struct kv_reply){.error = -EAGAIN});
    call->fs->replay_gate->modified_id = call->id;
    fs_reply_setattr(call->req, &reply->attr, fs_is_leased(call, &attr), false);
    return NULL;
}

/* --- path walks --- */

/* A directory that is newer than the change is not the one that has changed. Its own IN_CREATE is still to come, and
 * needs the kernel not to have it. */
static const struct kv_request *finish_walk(struct fs_call *call, const struct kv_reply *reply)
{
    struct replay_gate *gate = call->fs->replay_gate;
    struct kernel_request *req = call->req;
    if (reply->error && reply->error != -ENOENT)
        return finish_none(call, reply);
    if (!reply->error && S_ISDIR(reply->attr.mode) && reply->attr.btime_ns > gate->worker.target.time_ns &&
        !fs_kernel_has_inode(call->fs, reply->attr.id)) {
        gate->error = -ENOENT;
        kernel_reply_error(req, ENOMEM);
    } else {
        req->conn->driver->ops->lookup(req, req->ino, call->second_bytes.data);
    }
    return NULL;
}

/* Returns false for the lookup of the changed file itself. */
static bool serve_walk(const struct replay_target *target, struct kernel_request *req, const char *name)
{
    const char *last = replay_path_name(target->path);
    if (!target->time_ns || (!target->is_dir && strcmp(name, last) == 0 && strstr(target->path.data, name) == last))
        return false;
    struct fs_call *call = fs_call(req, finish_walk, 0);
    if (call && buf_append(&call->second_bytes, name, strlen(name) + 1) < 0)
        fs_resume(call, NULL, -ENOMEM);
    else if (call)
        fs_submit(call,
                  &(struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_name(id_of_ino(req->ino), bytes_of(name))});
    return true;
}

/* --- names --- */

static void reply_placeholder(struct kernel_request *req, bool is_dir)
{
    const struct kernel_entry entry = {.ino = is_dir ? CONTROL_INO_PLACEHOLDER_DIR : CONTROL_INO_PLACEHOLDER_FILE,
                                       .attr = {.st_mode = (is_dir ? S_IFDIR : S_IFREG) | S_IRWXU,
                                                .st_nlink = 1,
                                                .st_uid = req->caller.uid,
                                                .st_gid = req->caller.gid},
                                       .attr_timeout_s = PLACEHOLDER_TIMEOUT_S};
    kernel_reply_entry(req, &entry);
}

static void reply_lookup(const struct replay_gate *gate, struct kernel_request *req, enum replay_name name)
{
    if (name == REPLAY_OLD_NAME)
        reply_placeholder(req, gate->worker.target.is_dir);
    else
        kernel_reply_error(req, ENOENT);
}

/* Returns 0 if the store's reply for the name permits the event, and -ENOENT if a later change has superseded it. */
static int check_name(const struct fs *fs, enum replay_name name, bool is_dir, const struct kv_reply *reply)
{
    if (reply->error)
        return reply->error == -ENOENT && name == REPLAY_OLD_NAME ? 0 : reply->error;
    if (name == REPLAY_OLD_NAME || S_ISDIR(reply->attr.mode) != is_dir)
        return -ENOENT;
    return is_dir && fs_kernel_has_inode(fs, reply->attr.id) ? -EBUSY : 0;
}

static const struct kv_request *finish_lookup(struct fs_call *call, const struct kv_reply *reply)
{
    struct fs *fs = call->fs;
    struct replay_gate *gate = fs->replay_gate;
    const struct fs_dentry *dentry = &call->dentry;
    enum replay_name name = (enum replay_name)call->flags;
    gate->error = -error_to_errno(check_name(fs, name, gate->worker.target.is_dir, reply));
    gate->is_checked[name] = !gate->error;
    if (gate->error) {
        kernel_reply_error(call->req, ENOMEM);
        return NULL;
    }
    /* The new dentry pins its directory, so it needs a record. */
    if (!dentries_find(&fs->dentries, dentry->dir, bytes_make(dentry->name, dentry->name_len)))
        fs_record_dentry(fs, dentry, 0);
    reply_lookup(gate, call->req, name);
    return NULL;
}

static void serve_lookup(const struct replay_gate *gate, struct kernel_request *req, const char *text)
{
    const struct replay_worker *worker = &gate->worker;
    bool is_old = req->ino == worker->dirs[REPLAY_OLD_NAME] &&
                  strcmp(text, replay_path_name(*replay_worker_path(worker, REPLAY_OLD_NAME))) == 0;
    enum replay_name name = is_old ? REPLAY_OLD_NAME : REPLAY_NEW_NAME;
    /* A call on a directory may have released its lock for a retry, if the kernel could not move a dentry. */
    if (gate->is_checked[name] && !worker->target.is_dir) {
        reply_lookup(gate, req, name);
        return;
    }
    struct fs_call *call = fs_call(req, finish_lookup, 0);
    if (!call)
        return;
    call->flags = (int)name;
    fs_submit(call, &(struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_name(id_of_ino(req->ino), bytes_of(text))});
}

static void serve_name_change(struct replay_gate *gate, struct kernel_request *req)
{
    const struct replay_worker *worker = &gate->worker;
    const struct inode_event changed = {.kind = INODE_NAME_CHANGED, .thread = (uint32_t)req->caller.pid};
    for (int i = 0; i < REPLAY_NAMES; i++) {
        if (worker->dirs[i] && !gate->is_checked[i]) { /* the kernel has a valid dentry, so the name exists again */
            gate->error = -ENOENT;
            kernel_reply_error(req, EBUSY);
            return;
        }
    }
    for (int i = 0; i < REPLAY_NAMES; i++)
        if (worker->dirs[i])
            attr_barrier_record(worker->fs->barrier, id_of_ino(worker->dirs[i]), &changed);
    if (req->opcode == FUSE_MKNOD || req->opcode == FUSE_MKDIR)
        reply_placeholder(req, worker->target.is_dir);
    else
        kernel_reply_error(req, 0);
}

/* --- dispatch --- */

static bool serve_worker(struct replay_gate *gate, struct kernel_request *req, const void *body)
{
    const struct replay_worker *worker = &gate->worker;
    const struct replay_target *target = &worker->target;
    bool changes_names = worker->dirs[REPLAY_OLD_NAME] || worker->dirs[REPLAY_NEW_NAME];
    uint64_t id = id_of_ino(req->ino);
    if (req->opcode == FUSE_LOOKUP && req->ino == CONTROL_INO_DIR && target->kind == REPLAY_SELF)
        attr_barrier_reply_alias(req, target->id, target->is_dir ? S_IFDIR : S_IFREG);
    else if (req->opcode == FUSE_LOOKUP && changes_names)
        serve_lookup(gate, req, body);
    else if (req->opcode == FUSE_LOOKUP)
        return serve_walk(target, req, body);
    else if (req->opcode == FUSE_GETATTR && changes_names) /* must not wait, because it holds the directory's lock */
        attr_barrier_reply_unchanged(req, S_IFDIR);
    else if (!kernel_dispatch_is_write(req->opcode))
        return false;
    else if (req->opcode == FUSE_REMOVEXATTR)
        kernel_reply_error(req, 0);
    else if (req->opcode == FUSE_SETATTR)
        fs_run(req, finish_setattr, id, &(struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id)});
    else if (changes_names)
        serve_name_change(gate, req);
    else
        kernel_reply_error(req, EPERM);
    return true;
}

/* A WRITE is another program's mapped page, which the worker's call has made the kernel drop. */
bool replay_gate_serve(struct replay_gate *gate, struct kernel_request *req, const struct fuse_in_header *message)
{
    pid_t thread = req->caller.pid;
    if (!thread || req->opcode == FUSE_WRITE || !kernel_dispatch_needs_reply(req->opcode))
        return false;
    if (thread == gate->old_thread && replay_gate_poll_old_thread(gate, fs_of(req))) {
        kernel_reply_error(req, ENOMEM);
        return true;
    }
    if (thread != fs_of(req)->replay_thread)
        return false;
    if (req->opcode != FUSE_STATFS)
        return gate->worker.is_recognized && serve_worker(gate, req, message + 1);
    gate->worker.is_recognized = req->ino == FUSE_ROOT_ID;
    kernel_reply_error(req, EOPNOTSUPP);
    return true;
}
