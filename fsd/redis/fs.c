#include "fsd/redis/fs.h"

#include "fsd/host/proc_status.h"
#include "fsd/host/signals.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "kvcore/text/quote.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { CHECK_INTERVAL_MS = 100, IO_BLOCK_BYTES = 128 << 10, DIR_BLOCK_BYTES = 4096 };
#define VIM_PROBE_NAME "4913"

void redis_fs_init(struct redis_fs *fs)
{
    redis_inodes_init(&fs->inodes);
    locks_init(&fs->locks);
    fs->budget.max_bytes = REDIS_FS_OPEN_BYTES_MAX;
    fs->statfs = (struct statvfs){.f_bsize = DIR_BLOCK_BYTES, .f_frsize = DIR_BLOCK_BYTES, .f_namemax = NAME_BYTES_MAX};
    uv_timer_init(fs->loop, &fs->timer);
    fs->timer.data = fs;
}

void redis_fs_close(struct redis_fs *fs)
{
    fs->is_resuming = true; /* no call may get a lock and continue */
    while (fs->calls)
        mount_call_fail(fs->calls, -ECANCELED, "the file system was unmounted before the server replied");
    for (struct redis_file *file; (file = fs->files); free(file)) {
        fs->files = file->next_open;
        contents_unref(file->value);
        hash_set_free(&file->listing.names);
        buf_close(&file->lock_owners);
    }
    for (struct redis_alias *alias; (alias = LIST_FIRST(&fs->aliases)); free(alias))
        LIST_REMOVE(alias, link);
    locks_drop_all(&fs->locks, &fs->locker);
    locks_close(&fs->locks);
    redis_history_close(&fs->history);
    redis_inodes_close(&fs->inodes);
    uv_close((uv_handle_t *)&fs->timer, NULL);
}

/* --- inodes --- */

struct redis_inode *redis_fs_inode(struct redis_fs *fs, uint64_t ino)
{
    return ino == FUSE_ROOT_ID ? &fs->inodes.root : ((struct redis_alias *)(uintptr_t)ino)->inode;
}

void redis_fs_retain(struct redis_fs *fs, struct redis_inode *inode)
{
    struct redis_inode **slot = &fs->retained[fs->retained_count++ % REDIS_FS_RETAINED_INODES], *oldest = *slot;
    *slot = redis_inode_ref(inode);
    redis_inodes_unref(&fs->inodes, oldest, 1);
}

static mode_t mode_of(const struct redis_fs *fs, const struct redis_attr *attr)
{
    bool is_file = redis_kind_is_file(attr->kind);
    mode_t mode = fs->owner.has_umask ? 0777 & ~fs->owner.umask : is_file ? 0644 : 0755;
    if (attr->kind == REDIS_KIND_KEY && attr->type != KEY_TYPE_STRING)
        mode &= ~(mode_t)0222;
    return mode | (is_file ? S_IFREG : S_IFDIR);
}

/* Each invented value is the one with which programs do no harm:
 *
 *   one link        cp -a removes a target that has more. For a directory it means that subdirectories are not counted.
 *   read just now   The mount cannot see the application's reads, and cleanup tools delete unused files.
 *   a sticky bit    Only on the empty file with which vim tests whether a new file gets the old one's mode. vim then
 *                   overwrites a key in place, instead of leaving it missing for a moment.
 */
struct stat redis_fs_stat(const struct redis_fs *fs, const struct redis_inode *inode, const struct redis_attr *attr)
{
    bool is_file = redis_kind_is_file(attr->kind);
    struct timespec changed = attr_to_timespec(attr->changed_ns);
    bool is_vim_probe = is_file && !attr->size && bytes_equal(inode->name, bytes_of(VIM_PROBE_NAME));
    return (struct stat){
        .st_ino = inode->is_unlinked ? (uintptr_t)inode : redis_inode_number(inode, bytes_of("")),
        .st_mode = mode_of(fs, attr) | (is_vim_probe ? S_ISVTX : 0),
        .st_nlink = !inode->is_unlinked,
        .st_uid = fs->owner.uid,
        .st_gid = fs->owner.gid,
        .st_size = (off_t)attr->size,
        .st_blksize = is_file ? IO_BLOCK_BYTES : DIR_BLOCK_BYTES,
        .st_blocks = (blkcnt_t)((attr->size + 511) / 512),
        .st_atim = attr_to_timespec(clock_real_ns(clock_system())),
        .st_mtim = changed,
        .st_ctim = changed,
    };
}

static int assign(struct buf *buf, struct bytes data)
{
    buf->len = 0;
    return buf_reserve(buf, data.len + 1) < 0 ? -ENOMEM : buf_append(buf, data.data, data.len);
}

/* A field's name is mapped like a key, but never split. */
static int locate_field(struct redis_inode *hash, struct redis_inode *inode, const char *name,
                        struct redis_location *at)
{
    char space[KEY_BYTES_MAX];
    struct bytes field, last = name[0] ? bytes_of(name) : inode->name;
    int rc = redis_inode_path(hash, inode, bytes_of(name), &at->field);
    at->has_field = rc == 0 && !bytes_equal(last, bytes_of(RESP_VALUE_NAME)) &&
                    resp_path_to_key_split(buf_bytes(&at->field), bytes_of(""), space, &field);
    return at->has_field ? assign(&at->field, field) : rc;
}

int redis_fs_locate(const struct redis_fs *fs, struct redis_inode *inode, const char *name, struct redis_location *at)
{
    char space[KEY_BYTES_MAX];
    struct bytes key;
    struct redis_inode *hash = redis_inode_hash(inode);
    at->is_field = hash && (hash != inode || name[0]);
    int rc = redis_inode_path(NULL, hash ? hash : inode, bytes_of(hash ? "" : name), &at->path);
    if (rc < 0)
        return rc;
    at->has_key = key_view_to_key(&fs->view, buf_bytes(&at->path), space, &key);
    if (!at->has_key && (hash || redis_kind_is_file(inode->attr.kind)))
        return -EINVAL;
    struct bytes last = hash ? hash->name : name[0] ? bytes_of(name) : inode->name;
    if (at->has_key && bytes_equal(last, bytes_of(RESP_VALUE_NAME)))
        at->path.len -= sizeof RESP_VALUE_NAME;
    rc = at->has_key ? assign(&at->key, key) : 0;
    return rc == 0 && at->is_field ? locate_field(hash, inode, name, at) : rc;
}

void redis_location_close(struct redis_location *at)
{
    buf_close(&at->path);
    buf_close(&at->key);
    buf_close(&at->field);
}

struct redis_description redis_location_describe(const struct redis_location *at)
{
    struct redis_description result = {"a key"};
    FILE *out = fmemopen(result.text, sizeof result.text - 1, "w");
    if (!out)
        return result;
    if (at->is_field) {
        fputs("field ", out);
        quote_name(out, buf_bytes(&at->field));
        fputs(" of ", out);
    }
    fputs("key ", out);
    quote_name(out, buf_bytes(&at->key));
    fclose(out);
    return result;
}

/* --- the start and end of a call --- */

static bool is_in_group(struct kernel_request *req, gid_t group)
{
    struct proc_status status;
    struct buf groups = {0};
    uint32_t wanted = htole32(group);
    bool is_member = req->caller.gid == group;
    if (!is_member && proc_status_read(req->caller.pid, &status, &groups) == 0)
        for (size_t at = 0; at < groups.len; at += sizeof wanted)
            is_member |= memcmp(groups.data + at, &wanted, sizeof wanted) == 0;
    buf_close(&groups);
    return is_member;
}

/* The kernel could check permissions, but it would send a GETATTR for every component of a path. */
bool mount_call_may_access(const struct mount_call *call, const struct redis_inode *inode, int access)
{
    const struct attr_view *owner = &call->fs->owner;
    mode_t mode = mode_of(call->fs, &inode->attr), wanted = (mode_t)access;
    uid_t uid = call->req->caller.uid;
    if (uid == 0)
        return !(access & X_OK) || S_ISDIR(mode) || mode & 0111;
    if (uid == owner->uid)
        return (mode >> 6 & wanted) == wanted;
    bool group_may = (mode >> 3 & wanted) == wanted, others_may = (mode & wanted) == wanted;
    if (group_may == others_may)
        return others_may;
    return call->fs->is_checked_by_kernel || (is_in_group(call->req, owner->gid) ? group_may : others_may);
}

struct redis_program mount_call_program(struct mount_call *call)
{
    if (!call->has_program)
        call->program = redis_program_of(call->thread);
    call->has_program = true;
    return call->program;
}

bool mount_call_set_value(struct mount_call *call, struct bytes data)
{
    call->value = contents_new(&call->fs->budget);
    int rc = call->value ? contents_append(&call->value, data) : -ENOMEM;
    if (rc < 0)
        mount_call_fail(call, rc, NULL);
    return rc == 0;
}

static bool is_interrupted(const struct mount_call *call)
{
    if (!call->req)
        return false;
    if (call->req->is_interrupted)
        return signals_check_fatal(call->thread, true) != 0;
    return call->store.file && signals_is_killed(call->thread); /* the FLUSH of an exiting process is not interrupted */
}

/* A write that was sent may still execute. After EINTR, the program or the last close would send it again. */
static void cancel_call(struct mount_call *call, int error)
{
    bool is_uncertain = call->pending && redis_client_cancel(call->pending) && !call->is_idempotent;
    call->pending = NULL;
    mount_call_fail(call, is_uncertain ? KV_UNCERTAIN : error, NULL);
}

static void abandon_request(struct mount_call *call)
{
    kernel_reply_error(call->req, error_to_errno(KV_UNCERTAIN));
    call->req = NULL;
    call->deadline_ms = 0;
}

static bool is_below_lock(const struct mount_call *call)
{
    for (const struct redis_inode *dir = call->awaited->parent; dir; dir = dir->parent)
        if (dir->lock_owner && dir->lock_owner != call)
            return true;
    return false;
}

static struct mount_call *take_runnable(struct redis_fs *fs)
{
    struct mount_call **link = &fs->runnable;
    while (*link && is_below_lock(*link))
        link = &(*link)->next_waiter;
    struct mount_call *call = *link;
    if (call)
        *link = call->next_waiter;
    return call;
}

static void resume_calls(struct redis_fs *fs)
{
    if (fs->is_resuming)
        return;
    fs->is_resuming = true;
    for (struct mount_call *call; (call = take_runnable(fs));) {
        call->awaited = NULL;
        int rc = redis_fs_locate(fs, call->inode, "", &call->at);
        if (rc < 0)
            mount_call_fail(call, rc, NULL);
        else
            call->on_locked(call);
    }
    fs->is_resuming = false;
}

static void on_timer(uv_timer_t *timer)
{
    struct redis_fs *fs = timer->data;
    uint64_t now_ms = uv_now(fs->loop);
    fs->is_resuming = true; /* a resumed call could end, and `next` with it */
    for (struct mount_call *call = fs->calls, *next; call; call = next) {
        next = call->next;
        bool is_late = call->deadline_ms && now_ms >= call->deadline_ms;
        if (!is_late && (now_ms - call->started_ms < REDIS_FS_GRACE_MS || !is_interrupted(call)))
            continue;
        if (call->must_finish)
            abandon_request(call);
        else
            cancel_call(call, is_late ? -ETIMEDOUT : -EINTR);
    }
    fs->is_resuming = false;
    resume_calls(fs);
    if (!fs->calls)
        uv_timer_stop(timer);
}

struct mount_call *mount_call_new(struct redis_fs *fs, struct redis_inode *inode)
{
    struct mount_call *call = malloc(sizeof *call);
    if (!call)
        return NULL;
    *call = (struct mount_call){
        .fs = fs, .next = fs->calls, .started_ms = uv_now(fs->loop), .inode = redis_inode_ref(inode)};
    if (fs->calls)
        fs->calls->previous = call;
    fs->calls = call;
    fs->call_count++;
    if (!uv_is_active((uv_handle_t *)&fs->timer))
        uv_timer_start(&fs->timer, on_timer, CHECK_INTERVAL_MS, CHECK_INTERVAL_MS);
    return call;
}

struct mount_call *mount_call_begin(struct kernel_request *req, uint64_t ino, int access)
{
    struct redis_fs *fs = redis_fs_of(req);
    struct mount_call *call = fs->call_count < REDIS_FS_CALLS_MAX ? mount_call_new(fs, redis_fs_inode(fs, ino)) : NULL;
    if (!call) {
        kernel_reply_error(req, EAGAIN);
        return NULL;
    }
    call->req = req;
    call->ino = ino;
    call->thread = req->caller.pid;
    struct redis_walk *walk = redis_fs_walk(fs, call->thread);
    if (walk->thread == call->thread) {
        call->walk = *walk;
        walk->inode = NULL;
    }
    if (mount_call_may_access(call, call->inode, access))
        return call;
    mount_call_reply(call, -EACCES);
    return NULL;
}

struct mount_call *mount_call_begin_name(struct kernel_request *req, uint64_t parent, const char *name, int access)
{
    struct mount_call *call = mount_call_begin(req, parent, access);
    if (!call)
        return NULL;
    call->parent = call->inode;
    call->inode = redis_inodes_find(&call->fs->inodes, call->parent, bytes_of(name));
    if (call->inode)
        redis_inode_ref(call->inode);
    bool fits = (size_t)snprintf(call->name, sizeof call->name, "%s", name) < sizeof call->name;
    int rc = fits ? redis_fs_locate(call->fs, call->parent, name, &call->at) : -ENAMETOOLONG;
    if (rc == 0)
        return call;
    mount_call_reply(call, rc);
    return NULL;
}

static void grant_lock(struct mount_call *call, struct redis_inode *inode)
{
    inode->lock_owner = call;
    call->locked[call->locked[0] != NULL] = inode;
    call->next_waiter = call->fs->runnable;
    call->fs->runnable = call;
}

static void unlock(struct redis_inode *inode)
{
    struct mount_call *waiter = inode->lock_waiters;
    inode->lock_owner = NULL;
    if (!waiter)
        return;
    inode->lock_waiters = waiter->next_waiter;
    grant_lock(waiter, inode);
}

static void stop_waiting(struct mount_call *call)
{
    if (call->pending)
        redis_client_cancel(call->pending);
    if (call->query)
        redis_index_cancel(call->query);
    if (call->awaited) {
        struct mount_call **link =
            call->awaited->lock_owner == call ? &call->fs->runnable : &call->awaited->lock_waiters;
        while (*link != call)
            link = &(*link)->next_waiter;
        *link = call->next_waiter;
    }
}

void mount_call_end(struct mount_call *call)
{
    struct redis_fs *fs = call->fs;
    stop_waiting(call);
    for (int i = 0; i < 2 && call->locked[i]; i++)
        unlock(call->locked[i]);
    if (call->kept)
        redis_inodes_set_local(&fs->inodes, call->kept, false);
    struct redis_inode *inodes[] = {call->inode, call->parent, call->target, call->target_parent};
    for (size_t i = 0; i < sizeof inodes / sizeof inodes[0]; i++)
        redis_inodes_unref(&fs->inodes, inodes[i], 1);
    redis_location_close(&call->at);
    redis_location_close(&call->to);
    redis_location_close(&call->rename.temporary);
    buf_close(&call->rename.newer);
    buf_close(&call->move.from);
    buf_close(&call->move.to);
    contents_unref(call->value);
    hash_set_free(&call->page.members);
    *(call->previous ? &call->previous->next : &fs->calls) = call->next;
    if (call->next)
        call->next->previous = call->previous;
    fs->call_count--;
    free(call);
    resume_calls(fs);
}

void mount_call_reply(struct mount_call *call, int error)
{
    if (call->req)
        kernel_reply_error(call->req, error ? error_to_errno(error) : 0);
    mount_call_end(call);
}

void mount_call_succeed(struct mount_call *call) { mount_call_reply(call, 0); }

void mount_call_fail(struct mount_call *call, int error, const char *message)
{
    if (call->on_failure) {
        call->on_failure(call, error, message ? message : error_text(error));
        return;
    }
    /* These errors tell a program too little. */
    if (message && (error_to_errno(error) == EIO || error == -EPROTO || error == -EOPNOTSUPP))
        log_warning("%s", message);
    mount_call_reply(call, error);
}

bool mount_call_expect(struct mount_call *call, const struct redis_reply *reply, enum resp_type type)
{
    if (reply->error)
        mount_call_fail(call, reply->error, reply->message);
    else if (reply->item.type != type)
        mount_call_fail(call, -EPROTO, "the server sent a reply of an unexpected type");
    return !reply->error && reply->item.type == type;
}

/* --- waiting --- */

static void renew_deadline(struct mount_call *call)
{
    call->deadline_ms = call->req && call->fs->timeout_ms ? uv_now(call->fs->loop) + call->fs->timeout_ms : 0;
}

void mount_call_lock(struct mount_call *call, struct redis_inode *inode, redis_step *next)
{
    if (!inode || inode->lock_owner == call) {
        next(call);
        return;
    }
    renew_deadline(call);
    call->awaited = inode;
    call->on_locked = next;
    if (!inode->lock_owner) {
        grant_lock(call, inode);
        resume_calls(call->fs);
        return;
    }
    struct mount_call **link = &inode->lock_waiters;
    while (*link)
        link = &(*link)->next_waiter;
    call->next_waiter = NULL;
    *link = call;
}

static void on_reply(void *user, const struct redis_reply *replies)
{
    struct mount_call *call = user;
    call->pending = NULL;
    call->on_reply(call, replies);
}

bool mount_call_submit(struct mount_call *call, const struct redis_request *request, redis_reply_step *next)
{
    renew_deadline(call);
    call->on_reply = next;
    call->is_idempotent = request->is_idempotent;
    int rc = redis_client_submit(call->fs->client, request, on_reply, call, &call->pending);
    if (rc < 0)
        mount_call_fail(call, rc, NULL);
    return rc == 0;
}

bool mount_call_send_all(struct mount_call *call, const struct redis_args *commands, size_t count, unsigned flags,
                         redis_reply_step *next)
{
    const struct redis_request request = {.commands = commands,
                                          .count = count,
                                          .key = commands[0].args[1],
                                          .is_atomic = flags & REDIS_SEND_ATOMIC,
                                          .is_idempotent = !(flags & REDIS_SEND_ONCE)};
    return mount_call_submit(call, &request, next);
}

bool mount_call_send(struct mount_call *call, struct redis_args command, unsigned flags, redis_reply_step *next)
{
    return mount_call_send_all(call, &command, 1, flags, next);
}

static void on_result(void *user, const struct redis_index_result *result)
{
    struct mount_call *call = user;
    call->query = NULL;
    if (result->error)
        mount_call_fail(call, result->error, result->message);
    else
        call->on_result(call, result);
}

void mount_call_lookup(struct mount_call *call, const struct redis_location *at, redis_index_step *next)
{
    renew_deadline(call);
    call->on_result = next;
    int rc = redis_index_lookup(call->fs->index, buf_bytes(&at->path), on_result, call, &call->query);
    if (rc < 0)
        mount_call_fail(call, rc, NULL);
}

void mount_call_list(struct mount_call *call, uint64_t after, size_t max, redis_index_step *next)
{
    renew_deadline(call);
    call->on_result = next;
    int rc = redis_index_list(call->fs->index, buf_bytes(&call->at.path), after, max, on_result, call, &call->query);
    if (rc < 0)
        mount_call_fail(call, rc, NULL);
}

struct redis_number redis_number(int64_t number)
{
    struct redis_number result;
    snprintf(result.text, sizeof result.text, "%" PRId64, number);
    return result;
}
