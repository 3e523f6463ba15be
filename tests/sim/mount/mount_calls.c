#include "tests/sim/mount/mount_calls.h"

#include "fsd/coherence/attr_barrier.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_restarts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_text.h"

#include <sys/param.h>

enum {
    APPEND_CELLS_MAX = 2,
    FULL_CELLS = 12, /* a file of this size is truncated instead of extended */
    FIXED_MTIME_S = 1000,
};

/* The arguments of a change. */
struct change {
    enum call call;
    unsigned name, target;
    unsigned offset, count, mode;
    char value;
};

static uint64_t id_of(const struct vfs_file *file) { return file->inode->attr.ino; }

static struct observer begin_call(const struct program *program, const char *call, const char *subject)
{
    TRACE("%s %s", call, subject);
    return (struct observer){program->host, call, past_tick(),
                             program->is_quiescent ? VIOLATION_LASTING : VIOLATION_NONE};
}

static struct observer begin_file_call(const struct program *program, const char *call, const struct vfs_file *file)
{
    return begin_call(program, call, past_label(id_of(file)));
}

/* Returns whether the call has succeeded. Any error is a violation unless `is_expected`. */
static bool end_call(const struct observer *observer, int rc, bool is_expected)
{
    TRACE("%s returns: %s", observer->call, text_of_error(rc));
    mount_run.result->calls++;
    if (rc < 0 && !is_expected && !restarts_explain_error(observer, rc, false))
        run_fail(rc == -ESTALE ? VIOLATION_ESTALE : VIOLATION_ERROR, "%s on %c fails: %s", observer->call,
                 observer->host->name, text_of_error(rc));
    return rc == 0;
}

static bool end_change(const struct observer *observer, int rc, bool is_expected)
{
    return end_call(observer, rc, is_expected || restarts_explain_error(observer, rc, true));
}

/* --- opening --- */

static struct vfs_file *open_name(struct program *program, unsigned name, int flags)
{
    struct observer call = begin_call(program, flags & O_CREAT ? "create" : "open", past_paths[name]);
    struct vfs_file *file = NULL;
    int rc = vfs_open(&program->host->vfs, past_paths[name], flags, &file);
    if ((flags & O_CREAT ? end_change(&call, rc, false) : end_call(&call, rc, rc == -ENOENT)) || rc == -ENOENT)
        past_check_name(&call, name, file ? id_of(file) : 0);
    if (file && file->is_created)
        past_acknowledge_name(&call, name);
    return file;
}

static bool close_file(struct program *program, struct vfs_file **slot)
{
    struct vfs_file *file = *slot;
    if (!file)
        return true;
    struct observer call = begin_file_call(program, "close", file);
    *slot = NULL;
    program->valid_tick = 0;
    return (program->host->buffers_writes ? end_change : end_call)(&call, vfs_close(file), false);
}

/* Returns the open file for a call, or NULL if the chosen name is missing. */
static struct vfs_file *get_file(struct program *program, enum call call)
{
    bool is_dir = call == CALL_STAT_DIR || call == CALL_LIST || call == CALL_LIST_PART || call == CALL_UTIMES_DIR;
    struct vfs_file **slot = is_dir ? &program->dir : call == CALL_APPEND ? &program->appended : &program->file;
    unsigned name = program->is_quiescent ? 0 : run_below(program->names);
    int flags = is_dir ? O_RDONLY : call == CALL_APPEND ? O_WRONLY | O_APPEND : O_RDWR;
    if (slot == &program->file && program->opens_read_only) {
        slot = call < CALL_FIRST_CHANGE ? slot : &program->written;
        flags = call < CALL_FIRST_CHANGE ? O_RDONLY : O_RDWR;
    }
    if (!*slot)
        *slot = open_name(program, is_dir ? past_dir_of(name) : name, flags);
    return *slot;
}

bool calls_close_files(struct program *program)
{
    bool succeeded = close_file(program, &program->file);
    succeeded &= close_file(program, &program->written);
    succeeded &= close_file(program, &program->appended);
    return close_file(program, &program->dir) && succeeded;
}

/* --- reading --- */

static bool end_io(const struct observer *call, const struct vfs_file *file, int rc)
{
    enum mount_workload workload = mount_run.options.workload;
    if (rc == -EINTR && network_is_paused(ATTR_BARRIER_LOCK_MS * 1000ull))
        run_fail(VIOLATION_TIMEOUT, "%s on %c fails while a host is unresponsive", call->call, call->host->name);
    if (rc == -EINTR && (workload == WORKLOAD_OVERWRITE || workload == WORKLOAD_PREEMPTED_WORKER))
        run_fail(VIOLATION_SIGBUS, "%s on %c fails at a constant size", call->call, call->host->name);
    bool is_exception = rc == -EINTR && past_has_changed(call, id_of(file));
    if (is_exception)
        run_fail(VIOLATION_EINTR, "%s on %c fails after a local change", call->call, call->host->name);
    return end_call(call, rc, is_exception);
}

static bool end_handle_io(const struct observer *call, const struct vfs_file *file, int rc)
{
    return vfs_is_direct(file) ? end_call(call, rc, false) : end_io(call, file, rc);
}

static void run_stat(struct program *program, struct vfs_file *file)
{
    struct observer call = begin_file_call(program, "fstat", file);
    struct fuse_attr attr;
    if (end_call(&call, vfs_stat(file->inode, false, &attr), false))
        past_check_attrs(&call, &attr, STATX_BASIC_STATS);
}

static void run_access(struct program *program, struct vfs_file *file)
{
    struct observer call = begin_file_call(program, "access", file);
    int rc = vfs_access(file->inode, S_IXUSR);
    if (end_call(&call, rc, rc == -EACCES) || rc == -EACCES)
        past_check_executable(&call, id_of(file), rc == 0);
}

static void run_read(struct program *program, struct vfs_file *file)
{
    struct observer call = begin_file_call(program, "read", file);
    struct cells cells = {.wanted = FILE_CELLS};
    if (!program->is_quiescent && run_one_in(4))
        cells = (struct cells){.offset = run_below(program->size_max), .wanted = 1};
    if (!end_handle_io(&call, file, vfs_read(file, &cells)))
        return;
    past_check_cells(&call, id_of(file), &cells);
    if (cells.wanted == FILE_CELLS)
        program->valid_tick = MAX(program->valid_tick, call.start);
}

static void run_scan(struct program *program, struct vfs_file *file)
{
    unsigned step = 1 + run_below(PAGE_CELLS);
    for (unsigned offset = 0; offset + step <= program->size_max; offset += step) {
        struct observer call = begin_file_call(program, "read", file);
        struct cells cells = {.offset = offset, .wanted = step};
        if (!end_handle_io(&call, file, vfs_read(file, &cells)))
            return;
        past_check_cells(&call, id_of(file), &cells);
        if (cells.count < step)
            return;
    }
}

static void run_seek(struct program *program, struct vfs_file *file)
{
    struct observer call = begin_file_call(program, "lseek", file);
    if (end_call(&call, vfs_seek_end(file), false))
        past_check_attrs(&call, &file->inode->attr, STATX_SIZE);
}

/* A write may return before mapped pages are dropped. So the result is checked only if `kind` is set. With an
 * embedded store, whose locks are local, the size of a mapped file need not grow. */
static void read_mapping(struct program *program, struct vfs_file *file, enum mount_violation kind)
{
    struct observer call = begin_file_call(program, "mapped read", file);
    struct cells cells = {.wanted = program->host->vfs.flags & FUSE_FLOCK_LOCKS ? FILE_CELLS : vfs_size(file->inode)};
    call.kind = kind;
    if (end_io(&call, file, vfs_read_mapping(file, &cells)) && kind)
        past_check_cells(&call, id_of(file), &cells);
}

static void run_map(struct program *program, struct vfs_file *file)
{
    read_mapping(program, file, program->is_quiescent ? VIOLATION_MAPPING : VIOLATION_NONE);
}

static void run_list(struct program *program, struct vfs_file *dir)
{
    struct observer call = begin_file_call(program, "list", dir);
    struct vfs_listing listing;
    if (end_call(&call, vfs_list(dir, UINT_MAX, &listing), false))
        past_check_listing(&call, id_of(dir), &listing);
}

static void run_list_part(struct program *program, struct vfs_file *dir)
{
    struct observer call = begin_file_call(program, "getdents", dir);
    struct vfs_listing listing;
    end_call(&call, vfs_list(dir, 1, &listing), false);
}

static void check_dir_caches(const struct observer *call, const struct vfs_inode *dir)
{
    const struct vfs_listing *listing = vfs_peek_listing(dir);
    past_check_attrs(call, &dir->attr, vfs_peek_attrs(dir));
    if (listing)
        past_check_listing(call, dir->attr.ino, listing);
    for (unsigned name = 0; name < FILE_NAMES; name++) {
        const struct vfs_dentry *dentry = vfs_peek_name(dir, basename(past_paths[name]));
        if (dentry && past_id_of(past_dir_of(name)) == dir->attr.ino)
            past_check_name(call, name, dentry->inode ? dentry->inode->attr.ino : 0);
    }
}

static void check_cached_read(const struct observer *call, const struct vfs_inode *inode, unsigned offset,
                              unsigned count)
{
    struct cells cells = {.offset = offset, .wanted = count};
    if (vfs_peek_cells(inode, &cells))
        past_check_cells(call, inode->attr.ino, &cells);
}

/* A read that has passed its check of the size may be preempted, and use the inode at any later time. */
static void check_file_caches(const struct observer *call, const struct vfs_inode *inode, uint64_t *valid_tick)
{
    struct observer read = *call;
    past_check_attrs(call, &inode->attr, vfs_peek_attrs(inode));
    if (!(inode->vfs->flags & FUSE_AUTO_INVAL_DATA))
        check_cached_read(call, inode, 0, vfs_size(inode));
    if (vfs_peek_attrs(inode) & STATX_SIZE)
        *valid_tick = call->start;
    else
        read = (struct observer){call->host, "a preempted read", *valid_tick, VIOLATION_NONE};
    if (!read.start)
        return;
    check_cached_read(&read, inode, 0, FILE_CELLS);
    check_cached_read(&read, inode, vfs_size(inode), 1);
}

void calls_check_caches(struct program *program)
{
    struct observer call = {program->host, "a new call", past_tick(), VIOLATION_NONE};
    if (program->file && vfs_is_direct(program->file))
        past_check_attrs(&call, &program->file->inode->attr, vfs_peek_attrs(program->file->inode));
    else if (program->file)
        check_file_caches(&call, program->file->inode, &program->valid_tick);
    if (program->names == 1 && program->host->vfs.has_detached_dir)
        run_fail(VIOLATION_DETACHED, "%c has dropped the dentry of a directory", program->host->name);
    if (program->dir)
        check_dir_caches(&call, program->dir->inode);
}

/* --- changing --- */

static char next_value(void)
{
    static const char values[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
    static unsigned count;
    return values[count++ % (sizeof values - 1)];
}

/* `id` is the inode to change, or 0 for the one that the chosen name refers to. */
static struct change choose_change(const struct program *program, enum call call, uint64_t id)
{
    struct change change = {.call = call, .name = run_below(program->names), .value = next_value()};
    unsigned size = past_size_of(id ? id : past_id_of(change.name));
    unsigned end = call == CALL_OVERWRITE ? MAX(size, 1) : program->size_max;
    change.target = (change.name + 1 + run_below(MAX(program->names - 1, 1))) % MAX(program->names, 2);
    change.mode = 0600 | run_below(0200);
    change.offset = call == CALL_SET || run_one_in(2) ? 0 : run_below(MIN(size + 1, end));
    change.count = 1 + run_below(call == CALL_APPEND ? APPEND_CELLS_MAX : end - change.offset);
    if (call == CALL_OVERWRITE && run_one_in(2))
        change.count = end - change.offset;
    if (call == CALL_APPEND && size >= FULL_CELLS)
        change.call = CALL_TRUNCATE;
    if (call == CALL_UTIMES_DIR)
        change.name = past_dir_of(change.name);
    return change;
}

static struct kv_request request_of(const struct change *change, struct bytes value)
{
    const uint64_t owned = KV_OPT_UID | KV_OPT_GID;
    const struct kv_ref target = kv_ref_key(bytes_of(past_paths[change->target]));
    const uint64_t offset = (uint64_t)change->offset * CELL_BYTES;
    switch (change->call) {
    case CALL_OVERWRITE:
    case CALL_WRITE:
        return (struct kv_request){KV_OP_WRITE, .offset = offset, .value = value};
    case CALL_APPEND:
        return (struct kv_request){KV_OP_APPEND, owned, .value = value};
    case CALL_TRUNCATE:
        return (struct kv_request){KV_OP_SETATTR, KV_OPT_SIZE, .size = offset};
    case CALL_CHMOD:
        return (struct kv_request){KV_OP_SETATTR, KV_OPT_MODE, .mode = change->mode};
    case CALL_UTIMES:
    case CALL_UTIMES_DIR:
        return (struct kv_request){KV_OP_SETATTR, KV_OPT_MTIME, .mtime_ns = FIXED_MTIME_S * 1000000000ll};
    case CALL_CREATE:
        return (struct kv_request){KV_OP_CREATE, .options = owned};
    case CALL_UNLINK:
        return (struct kv_request){.op = KV_OP_UNLINK};
    case CALL_LINK:
        return (struct kv_request){KV_OP_LINK, .target = target};
    case CALL_RENAME:
        return (struct kv_request){KV_OP_RENAME, .target = target};
    default:
        return (struct kv_request){KV_OP_SET, owned, .value = value};
    }
}

static void send_request(struct program *program, const char *key, struct kv_request request)
{
    struct observer call = begin_call(program, kv_op_info(request.op)->name, key);
    request.inode = kv_ref_key(bytes_of(key));
    request.uid = request.gid = PROGRAM_UID;
    int rc = host_call(program->host, &request);
    if (end_call(&call, rc, rc == -ENOENT || rc == -EEXIST))
        past_acknowledge_last(&call);
}

static void change_key(struct program *program, struct change change)
{
    char value[FILE_CELLS * CELL_BYTES];
    size_t len = (size_t)change.count * CELL_BYTES;
    send_request(program, past_paths[change.name],
                 request_of(&change, bytes_make(memset(value, change.value, len), len)));
}

void calls_populate(struct program *program)
{
    for (unsigned name = 0; name < FILE_NAMES; name += FILE_NAMES / DIR_NAMES) {
        send_request(program, past_paths[past_dir_of(name)],
                     (struct kv_request){KV_OP_MKDIR, .options = KV_OPT_UID | KV_OPT_GID});
        change_key(program, (struct change){CALL_SET, name, .count = program->size_max, .value = next_value()});
    }
}

static int apply_change(struct vfs_file *file, const struct change *change)
{
    switch (change->call) {
    case CALL_TRUNCATE:
        return vfs_setattr(
            file, (struct fuse_setattr_in){FATTR_SIZE | FATTR_FH, .size = (uint64_t)change->offset * CELL_BYTES});
    case CALL_CHMOD:
        return vfs_setattr(file, (struct fuse_setattr_in){FATTR_MODE, .mode = S_IFREG | change->mode});
    case CALL_UTIMES:
    case CALL_UTIMES_DIR:
        return vfs_setattr(file, (struct fuse_setattr_in){FATTR_MTIME, .mtime = FIXED_MTIME_S});
    default:
        return vfs_write(file, change->offset, change->count, change->value);
    }
}

/* A buffered change counts as returned after the close. */
static void change_inode(struct program *program, struct vfs_file *file, enum call kind)
{
    static const char *const names[CALLS] = {[CALL_APPEND] = "append",
                                             [CALL_TRUNCATE] = "ftruncate",
                                             [CALL_CHMOD] = "fchmod",
                                             [CALL_UTIMES] = "futimens",
                                             [CALL_UTIMES_DIR] = "futimens"};
    uint64_t id = id_of(file);
    struct change change = choose_change(program, kind, id);
    if (change.call == CALL_APPEND && vfs_size(file->inode) >= 2 * FULL_CELLS) /* an outdated size grows too */
        change.call = CALL_TRUNCATE;
    struct observer call = begin_file_call(program, names[change.call] ? names[change.call] : "pwrite", file);
    struct local_change *local = past_begin_change(&call, id, change.value);
    int rc = apply_change(file, &change);
    bool succeeded = rc == -EIO ? end_change(&call, rc, false) : end_handle_io(&call, file, rc);
    if (program->host->buffers_writes)
        succeeded &= calls_close_files(program);
    if (restarts_are_enabled() && change.call == CALL_APPEND)
        past_check_single_append(&call, id, change.value, change.count);
    if (restarts_are_enabled() && succeeded && change.call <= CALL_APPEND)
        past_check_stored(&call, id, change.value);
    if (succeeded)
        past_acknowledge_inode(&call, id);
    if (succeeded && change.call == CALL_APPEND)
        past_check_append(&call, id, change.value, change.count);
    local->end = past_tick();
}

static void run_link(struct program *program, struct vfs_file *file)
{
    unsigned name = run_below(program->names);
    struct observer call = begin_call(program, "link", past_paths[name]);
    struct local_change *local = past_begin_change(&call, id_of(file), 0);
    int rc = vfs_link(file->inode, past_paths[name]);
    if (end_change(&call, rc, rc == -EEXIST || rc == -ENOENT))
        past_acknowledge_name(&call, name);
    local->end = past_tick();
}

static void remove_name(struct program *program, struct change change)
{
    struct vfs *vfs = &program->host->vfs;
    const char *path = past_paths[change.name];
    struct observer call = begin_call(program, change.call == CALL_RENAME ? "rename" : "unlink", path);
    int rc = change.call == CALL_RENAME ? vfs_rename(vfs, path, past_paths[change.target]) : vfs_unlink(vfs, path);
    if (rc == 0 && change.call == CALL_RENAME)
        past_record_rename(&call, change.target);
    if (end_change(&call, rc, rc == -ENOENT))
        past_acknowledge_name(&call, change.name);
    else if (rc == -ENOENT)
        past_check_name(&call, change.name, 0);
}

/* The workload has one file, and changes it only under the lock. Locks that the kernel manages are not modelled. */
static void run_locked_write(struct program *program, struct vfs_file *file)
{
    static const struct program *holder;
    if (!(program->host->vfs.flags & FUSE_FLOCK_LOCKS))
        return;
    struct observer call = begin_file_call(program, "flock", file);
    if (!end_call(&call, vfs_flock(file, F_WRLCK), false))
        return;
    if (holder)
        run_fail(VIOLATION_LOCK, "%c gets a lock that %c holds", program->host->name, holder->host->name);
    holder = program;
    read_mapping(program, file, VIOLATION_LOCK);
    if (vfs_is_direct(file))
        run_read(program, file);
    change_inode(program, file, run_one_in(3) ? CALL_TRUNCATE : CALL_WRITE);
    holder = NULL;
    if (run_one_in(4)) {
        calls_close_files(program);
        return;
    }
    call = begin_file_call(program, "unlock", file);
    end_call(&call, vfs_flock(file, F_UNLCK), false);
}

static void run_on_file(struct program *program, enum call call)
{
    static void (*const runs[CALLS])(struct program *, struct vfs_file *) = {
        [CALL_STAT] = run_stat, [CALL_ACCESS] = run_access,
        [CALL_READ] = run_read, [CALL_SEEK] = run_seek,
        [CALL_MAP] = run_map,   [CALL_STAT_DIR] = run_stat,
        [CALL_LIST] = run_list, [CALL_LIST_PART] = run_list_part,
        [CALL_LINK] = run_link, [CALL_LOCKED_WRITE] = run_locked_write,
        [CALL_SCAN] = run_scan};
    struct vfs_file *file = get_file(program, call);
    if (file && runs[call])
        runs[call](program, file);
    else if (file)
        change_inode(program, file, call);
}

void calls_run(struct program *program, enum call call)
{
    if (call == CALL_REWRITE) {
        calls_run(program, CALL_OVERWRITE);
        calls_run(program, CALL_UTIMES);
    } else if (program->host->client) {
        change_key(program, choose_change(program, call, 0));
    } else if (call == CALL_REOPEN) {
        calls_close_files(program);
        get_file(program, call);
    } else if (call == CALL_RECLAIM) {
        calls_close_files(program);
        vfs_reclaim(&program->host->vfs);
    } else if (call == CALL_CUT) {
        network_cut(program->host);
    } else if (call == CALL_CREATE) {
        close_file(program, &program->file);
        program->file = open_name(program, run_below(program->names), O_RDWR | O_CREAT);
    } else if (call == CALL_UNLINK || call == CALL_RENAME) {
        remove_name(program, choose_change(program, call, 0));
    } else {
        run_on_file(program, call);
    }
}
