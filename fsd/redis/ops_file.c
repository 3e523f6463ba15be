/* Opening, reading and writing files. A descriptor gets the whole value at open, and reads and writes only that copy.
 * A modified copy is stored by one command, so that other clients never see it empty or half written:
 *
 *   at fsync
 *   when the process that opened the file closes its last descriptor of it, if there was a write or an ftruncate(2)
 *   otherwise after the last close
 *
 * A shell closes the descriptor that it has just redirected, and each program in `{ a; b; } > f` closes its own, so
 * storing at every close would expose partial values. Storing only after the last close would be too late, because
 * close(2) does not wait for RELEASE.
 *
 * With O_APPEND each write is one APPEND. Redis cannot append to a field, so that is HGET and HSET under the lock.
 * While the file has a draft (file.c), such a write extends the draft, whose store would undo an APPEND.
 */
#include "fsd/redis/ops.h"

#include "fsd/host/proc.h"
#include "kvcore/os/clock.h"

#include <fcntl.h>
#include <unistd.h>

enum { FMODE_EXEC = 0x20 }; /* in the flags of an open by execve(2) */

static bool is_writer(const struct mount_call *call) { return redis_flags_write(call->info.flags); }

/* --- reading a value into call->value --- */

/* If the key has changed its type since the lookup, the error is ESTALE, and the kernel looks it up again. */
static void on_value(struct mount_call *call, const struct redis_reply *reply)
{
    struct redis_attr *attr = &call->inode->attr;
    call->is_missing = !reply->error && reply->item.type == RESP_TYPE_NULL;
    if (!call->is_missing && !mount_call_expect(call, reply, RESP_TYPE_BULK))
        return;
    if (!mount_call_set_value(call, reply->item.text))
        return;
    attr->digest = mount_call_digest(call, reply->item.text);
    call->then(call);
}

static void read_value(struct mount_call *call, redis_step *then)
{
    call->then = then;
    if (call->at.is_field)
        mount_call_send(call, COMMAND("HGET", mount_call_key(call), mount_call_field(call)), 0, on_value);
    else
        mount_call_send(call, COMMAND("GET", mount_call_key(call)), 0, on_value);
}

/* --- OPEN and CREATE --- */

static bool sends_appends(const struct mount_call *call)
{
    return call->info.flags & O_APPEND && !(call->info.flags & O_TRUNC);
}

static void reply_open(struct mount_call *call)
{
    struct redis_fs *fs = call->fs;
    if (call->is_missing && !is_writer(call) && !call->parent) {
        mount_call_reply(call, -ENOENT);
        return;
    }
    if (!call->parent) {
        if (!mount_call_check_alias(call, call->info.flags))
            return;
        mount_call_set_kernel_size(call);
    }
    struct redis_file *file = call->file = redis_file_new(fs, call->inode);
    if (!file) {
        mount_call_reply(call, -ENOMEM);
        return;
    }
    file->value = call->value;
    call->value = NULL;
    file->thread = call->thread;
    file->process = is_writer(call) ? mount_call_program(call).process : 0;
    file->flags = call->info.flags;
    file->hidden.is_inspected = call->info.flags & O_EXCL;
    file->sends_appends = sends_appends(call);
    bool truncates = call->info.flags & O_TRUNC && !(call->info.flags & O_EXCL && call->parent);
    if (truncates || call->is_missing) {
        redis_file_set_dirty(fs, file, true);
        file->is_new = !truncates;
    }
    call->info.fh = (uintptr_t)file;
    call->info.direct_io = 1;
    mount_call_note_open(call);
    if (call->parent ? mount_call_send_entry(call, &call->info) : kernel_reply_open(call->req, &call->info) == 0)
        file->ino = call->ino;
    else
        redis_file_free(fs, file);
    mount_call_end(call);
}

/* A new descriptor starts with the draft. A reader ignores a draft that is only truncated, and about to be filled. */
static const struct redis_file *visible_draft(const struct mount_call *call)
{
    for (const struct redis_file *file = call->inode->files; file; file = file->next)
        if (file->is_dirty && !file->is_new && (file->is_written || file->is_released || is_writer(call)))
            return file;
    return NULL;
}

/* A file that this mount has created is empty until it is stored. */
static void on_open_read(struct mount_call *call)
{
    if (!is_writer(call) && redis_inode_draft(call->inode))
        call->is_missing = false;
    reply_open(call);
}

static void read_for_open(struct mount_call *call)
{
    const struct redis_file *draft = visible_draft(call);
    bool only_appends = sends_appends(call) && (call->info.flags & O_ACCMODE) == O_WRONLY;
    if (call->info.flags & O_TRUNC || (only_appends && call->parent)) {
        call->is_missing = only_appends;
        if (mount_call_set_value(call, bytes_of("")))
            reply_open(call);
    } else if (only_appends) {
        reply_open(call);
    } else if (draft) {
        call->value = contents_ref(draft->value);
        reply_open(call);
    } else if (call->inode->is_unlinked) { /* opened through /proc/PID/fd */
        const struct redis_file *other = call->inode->files;
        if (other && other->value)
            call->value = contents_ref(other->value);
        if (call->value || mount_call_set_value(call, bytes_of("")))
            reply_open(call);
    } else {
        read_value(call, on_open_read);
    }
}

static int access_of(int flags)
{
    int access = (flags & O_ACCMODE) == O_RDONLY ? R_OK : (flags & O_ACCMODE) == O_WRONLY ? W_OK : R_OK | W_OK;
    return flags & FMODE_EXEC ? X_OK : access | (flags & O_TRUNC ? W_OK : 0);
}

void redis_op_open(struct kernel_request *req, uint64_t ino, struct kernel_file *info)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call)
        return;
    call->info = *info;
    call->attr = call->inode->attr;
    int rc = redis_fs_locate(call->fs, call->inode, "", &call->at);
    bool is_collection = redis_type_is_collection(call->attr.type);
    call->on_failure = is_writer(call) ? mount_call_fail_write : NULL;
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (!mount_call_may_access(call, call->inode, access_of(info->flags)) || (is_collection && is_writer(call)))
        mount_call_fail(call, -EACCES, NULL);
    else if (call->attr.type == KEY_TYPE_OTHER) /* recorded for a reader too, so that it cannot delete the key */
        mount_call_fail_write(call, -EOPNOTSUPP, NULL);
    else if (is_collection)
        mount_call_read_collection(call, false, reply_open);
    else if (is_writer(call)) /* a shell ignores errors of close(2) */
        mount_call_probe(call, read_for_open);
    else
        read_for_open(call);
}

static void on_created(struct mount_call *call)
{
    if (call->result == 0) {
        mount_call_reply(call, -EEXIST);
    } else if (mount_call_set_value(call, bytes_of(""))) {
        mount_call_note_store(call);
        reply_open(call);
    }
}

static void create_file(struct mount_call *call)
{
    enum redis_kind kind = call->at.is_field ? REDIS_KIND_FIELD : REDIS_KIND_KEY;
    if (!mount_call_get_inode(call, kind))
        return;
    call->inode->attr = (struct redis_attr){.kind = kind,
                                            .type = call->at.is_field ? KEY_TYPE_HASH : KEY_TYPE_STRING,
                                            .changed_ns = clock_real_ns(clock_system())};
    call->inode->expiry = call->inherited;
    if (call->info.flags & O_EXCL)
        mount_call_create(call, bytes_of(""), on_created);
    else
        mount_call_probe(call, read_for_open);
}

void redis_op_create(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode,
                     struct kernel_file *info)
{
    (void)mode;
    struct mount_call *call = mount_call_begin_name(req, parent, name, W_OK | X_OK);
    if (!call)
        return;
    call->info = *info;
    int rc = redis_check_name(call->fs, &call->at, name, false);
    call->on_failure = mount_call_fail_write;
    if (rc < 0)
        mount_call_reply(call, rc);
    else
        mount_call_check_creation(call, create_file);
}

/* --- READ and WRITE --- */

void redis_op_read(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, struct kernel_file *info)
{
    (void)ino;
    const struct contents *value = redis_file_of(info)->value;
    size_t rest = value && (uint64_t)offset < value->buf.len ? value->buf.len - (size_t)offset : 0;
    kernel_reply_data(req, rest ? value->buf.data + offset : NULL, rest < size ? rest : size);
}

/* Returns the number of bytes written, or a negative error. */
static ssize_t write_to_value(struct redis_fs *fs, struct redis_file *file, uint64_t offset, struct bytes data)
{
    if (!file->value && !(file->value = contents_new(&fs->budget)))
        return -ENOMEM;
    int rc = file->flags & O_APPEND ? contents_append(&file->value, data) : contents_write(&file->value, offset, data);
    if (rc < 0) {
        file->write_error = rc;
        return rc;
    }
    redis_file_note_write(fs, file);
    return (ssize_t)data.len;
}

static void reply_write(struct kernel_request *req, ssize_t result)
{
    if (result < 0)
        kernel_reply_error(req, (int)-result);
    else
        kernel_reply_write(req, (size_t)result);
}

/* Updates the descriptor after its data has been appended to the key, or to the draft of another descriptor. */
static void finish_append(struct mount_call *call)
{
    struct redis_file *file = call->file;
    redis_file_set_dirty(call->fs, file, false);
    file->changed_ns = clock_real_ns(clock_system());
    if (file->value && (call->info.flags & O_ACCMODE) == O_WRONLY) {
        contents_unref(file->value);
        file->value = NULL;
    } else if (file->value) {
        (void)contents_append(&file->value, buf_bytes(&call->value->buf)); /* on failure it is only out of date */
    }
    reply_write(call->req, (ssize_t)call->value->buf.len);
    mount_call_end(call);
}

static void on_appended(struct mount_call *call)
{
    mount_call_note_store(call);
    call->inode->attr.size = call->at.is_field ? call->size : (uint64_t)call->result;
    finish_append(call);
}

static void append_to_field(struct mount_call *call, const struct redis_reply *reply)
{
    struct buf value = {0};
    if ((reply->error || reply->item.type != RESP_TYPE_NULL) && !mount_call_expect(call, reply, RESP_TYPE_BULK))
        return;
    call->size = reply->item.text.len + call->value->buf.len;
    if (call->size > REDIS_ARGUMENT_BYTES_MAX)
        mount_call_reply(call, -EFBIG);
    else if (buf_append(&value, reply->item.text.data, reply->item.text.len) < 0 ||
             buf_append(&value, call->value->buf.data, call->value->buf.len) < 0)
        mount_call_reply(call, -ENOMEM);
    else
        mount_call_write(call, COMMAND("HSET", mount_call_key(call), mount_call_field(call), buf_bytes(&value)),
                         on_appended);
    buf_close(&value);
}

static void append(struct mount_call *call)
{
    struct bytes key = mount_call_key(call), data = buf_bytes(&call->value->buf);
    struct redis_file *draft = call->inode->is_unlinked ? call->file : redis_inode_draft(call->inode);
    if (call->inode->is_unlinked || (draft && !draft->is_new)) {
        ssize_t result = write_to_value(call->fs, draft, draft->value ? draft->value->buf.len : 0, data);
        if (result >= 0 && draft != call->file) {
            finish_append(call);
            return;
        }
        reply_write(call->req, result);
        mount_call_end(call);
    } else if (call->at.is_field) {
        mount_call_send_with_ttl(call, &COMMAND("HGET", key, mount_call_field(call)), 1, append_to_field);
    } else {
        mount_call_write(call, COMMAND("APPEND", key, data), on_appended);
    }
}

void redis_op_write(struct kernel_request *req, uint64_t ino, const char *data, size_t size, off_t offset,
                    struct kernel_file *info)
{
    struct redis_file *file = redis_file_of(info);
    file->hidden.is_shared |= file->hidden.writer && file->hidden.writer != info->lock_owner;
    file->hidden.writer = info->lock_owner;
    if (!file->sends_appends) {
        reply_write(req, write_to_value(redis_fs_of(req), file, (uint64_t)offset, bytes_make(data, size)));
        return;
    }
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call || !mount_call_set_value(call, bytes_make(data, size)))
        return;
    call->file = file;
    call->info = *info;
    mount_call_lock(call, call->inode, append);
}

/* --- FLUSH, FSYNC and RELEASE --- */

static void store(struct kernel_request *req, uint64_t ino, struct redis_file *file)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (call)
        mount_call_store(call, file, mount_call_succeed);
}

/* A shell runs `echo >&2` by closing its standard output, of which it keeps a duplicate. If the file is open for
 * writing twice, a duplicate cannot be told from the other descriptor. */
static bool has_duplicate(const struct redis_file *file, pid_t thread)
{
    for (const struct redis_file *other = file->inode->files; other; other = other->next)
        if (other != file && redis_flags_write(other->flags) && !other->is_released)
            return false;
    return proc_fd_count_writers((uint32_t)thread, redis_inode_number(file->inode, bytes_of(""))) > 0;
}

static bool is_last_close(struct redis_file *file, pid_t thread)
{
    bool is_last =
        (thread == file->thread || redis_program_of(thread).process == file->process) && !has_duplicate(file, thread);
    file->is_closed_by_opener |= is_last;
    return is_last;
}

/* The descriptors of a hidden process cannot be inspected, so a close counts as its last only if nothing suggests a
 * shell. A shell closes the descriptor that it has redirected or lets other processes write. After `exec 3>file` it may
 * do neither, but unlike stdio, Python and cp(1) it never calls fstat(2). */
static bool is_last_hidden_close(struct redis_file *file, uint64_t closer)
{
    if (!file->hidden.first_closer)
        file->hidden.first_closer = closer;
    file->is_closed_by_opener = closer == file->hidden.first_closer;
    file->hidden.is_shared |= !file->is_written && !file->hidden.writer;
    return !file->hidden.is_shared && file->hidden.is_inspected &&
           (!file->hidden.writer || file->hidden.writer == closer);
}

void redis_op_flush(struct kernel_request *req, uint64_t ino, struct kernel_file *info)
{
    struct redis_file *file = redis_file_of(info);
    bool is_openers_last =
        file->value && redis_flags_write(file->flags) &&
        (file->process ? is_last_close(file, req->caller.pid) : is_last_hidden_close(file, info->lock_owner));
    file->is_flushed = true;
    redis_file_unlock_owner(redis_fs_of(req), file, info->lock_owner);
    if (is_openers_last && file->is_written)
        store(req, ino, file);
    else
        kernel_reply_error(req, file->error ? error_to_errno(file->error) : 0);
}

static void store_draft(struct mount_call *call)
{
    mount_call_store(call, redis_inode_draft(call->inode), mount_call_succeed);
}

void redis_op_fsync(struct kernel_request *req, uint64_t ino, struct kernel_file *info)
{
    struct redis_file *file = redis_file_of(info);
    if (file->is_dirty) {
        store(req, ino, file);
    } else if (file->sends_appends && redis_inode_draft(file->inode)) {
        struct mount_call *call = mount_call_begin(req, ino, 0);
        if (call)
            mount_call_lock(call, call->inode, store_draft);
    } else {
        kernel_reply_error(req, file->error ? error_to_errno(file->error) : 0);
    }
}

void redis_op_release(struct kernel_request *req, uint64_t ino, struct kernel_file *info)
{
    (void)ino;
    redis_file_unlock(redis_fs_of(req), redis_file_of(info));
    redis_file_release(redis_fs_of(req), redis_file_of(info));
    kernel_reply_error(req, 0);
}

/* --- SETATTR --- */

static void on_truncated(struct mount_call *call)
{
    mount_call_note_store(call);
    call->inode->attr.size = call->size;
    if (call->file && call->file->value) {
        contents_unref(call->file->value);
        call->file->value = contents_ref(call->value);
    }
    mount_call_reply_attr(call);
}

static void store_truncated(struct mount_call *call)
{
    int rc = call->is_missing ? -ENOENT : contents_resize(&call->value, call->size);
    struct bytes key = mount_call_key(call), value = buf_bytes(&call->value->buf);
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (call->at.is_field)
        mount_call_write(call, COMMAND("HSET", key, mount_call_field(call), value), on_truncated);
    else
        mount_call_write(call, COMMAND("SET", key, value, bytes_of("KEEPTTL")), on_truncated);
}

static int truncate_value(struct mount_call *call, struct redis_file *file)
{
    if (!file->value && !(file->value = contents_new(&call->fs->budget)))
        return -ENOMEM;
    int rc = contents_resize(&file->value, call->size);
    if (rc == 0)
        redis_file_note_write(call->fs, file);
    return rc;
}

/* Without a descriptor that has a copy to modify, there is no close to wait for, so the value is stored at once. */
static void truncate_key(struct mount_call *call)
{
    struct redis_file *draft = redis_inode_draft(call->inode);
    int rc = draft ? truncate_value(call, draft) : call->inode->is_unlinked ? -ENOENT : 0;
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (draft)
        mount_call_store(call, draft, mount_call_reply_attr);
    else
        read_value(call, store_truncated);
}

static void truncate_file(struct mount_call *call)
{
    enum key_type type = call->inode->attr.type;
    if (type != KEY_TYPE_STRING && type != KEY_TYPE_HASH) {
        mount_call_reply(call, -EACCES);
    } else if (!call->file || (call->file->sends_appends && !call->inode->is_unlinked)) {
        mount_call_lock(call, call->inode, truncate_key);
    } else {
        int rc = truncate_value(call, call->file);
        if (rc < 0) {
            call->file->write_error = rc;
            mount_call_reply(call, rc);
        } else {
            mount_call_reply_attr(call);
        }
    }
}

static void store_new_file(struct mount_call *call)
{
    struct redis_file *draft = redis_inode_draft(call->inode);
    mount_call_store(call, draft && draft->is_new ? draft : NULL, mount_call_reply_attr);
}

/* Redis has no modes, owners or times. Setting them succeeds without effect, because cp -p, install and editors would
 * otherwise fail. touch(1) sets the times of a new file, which is then stored, so that the key exists when it exits. */
void redis_op_setattr(struct kernel_request *req, uint64_t ino, struct stat *stat, int to_set, struct kernel_file *info)
{
    bool sets_size = to_set & FATTR_SIZE;
    struct mount_call *call = mount_call_begin(req, ino, sets_size && !info ? W_OK : 0);
    if (!call)
        return;
    const struct redis_file *draft = redis_inode_draft(call->inode);
    if (sets_size) {
        call->file = info ? redis_file_of(info) : NULL;
        call->size = (uint64_t)stat->st_size;
        if (info || mount_call_check_alias(call, O_WRONLY))
            truncate_file(call);
    } else if (to_set & FATTR_MTIME && draft && draft->is_new) {
        mount_call_lock(call, call->inode, store_new_file);
    } else {
        mount_call_reply_attr(call);
    }
}
