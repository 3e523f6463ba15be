#include "fsd/request/holder_fence.h"

#include "fsd/cache/logged_path.h"
#include "fsd/cache/write_buffer.h"
#include "fsd/host/proc_status.h"
#include "fsd/locks/lock_release.h"
#include "fsd/locks/mapped_mark.h"
#include "fsd/locks/wal_files.h"
#include "fsd/state/fs.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/client/write_hold.h"

#include <inttypes.h>
#include <stdlib.h>

enum holder_state { HOLDER_UNCHECKED = 1, HOLDER_QUERYING = 2, HOLDER_FENCED = 4 };

struct holder {
    uint64_t id, owner; /* the locked file, and the lock's owner */
    uint64_t dir;       /* of that file, which the next host may delete; 0 if unknown */
    uint32_t process;   /* 0 if it is in another PID namespace */
    enum holder_state state;
};

struct mark_query {
    struct kv_call call; /* must be first */
    struct fs *fs;
    uint64_t id;
};

static size_t count_holders(const struct fs *fs) { return fs->holder_fence.holders.len / sizeof(struct holder); }

static struct holder *holder_at(const struct fs *fs, size_t index)
{
    return (struct holder *)(void *)fs->holder_fence.holders.data + index;
}

static void remove_holder(struct fs *fs, size_t index)
{
    *holder_at(fs, index) = *holder_at(fs, count_holders(fs) - 1);
    fs->holder_fence.holders.len -= sizeof(struct holder);
}

/* An id of 0 matches all files. */
static void remove_holders(struct fs *fs, uint64_t id, enum holder_state state)
{
    for (size_t i = count_holders(fs); i-- > 0;)
        if (holder_at(fs, i)->state == state && (!id || holder_at(fs, i)->id == id))
            remove_holder(fs, i);
}

static void remove_unlocked_fenced(struct fs *fs)
{
    for (size_t i = count_holders(fs); i-- > 0;) {
        const struct holder *holder = holder_at(fs, i);
        if (holder->state == HOLDER_FENCED && !held_locks_has_lost(&fs->lock_release->held, holder->id, holder->owner))
            remove_holder(fs, i);
    }
}

/* An unchecked holder that has unlocked must not wait for the end of the check, which a dead shard can delay. Returns
 * whether there was such a holder. */
static bool remove_unlocked_holders(struct fs *fs)
{
    const struct held_locks *held = &fs->lock_release->held;
    remove_unlocked_fenced(fs);
    size_t old_count = count_holders(fs);
    for (size_t i = old_count; i-- > 0;) {
        const struct holder *holder = holder_at(fs, i);
        if (holder->state == HOLDER_UNCHECKED && !locks_has(&held->locks, holder->id) &&
            !locks_has(&held->lost, holder->id))
            remove_holder(fs, i);
    }
    return count_holders(fs) < old_count;
}

static const struct holder *find_unchecked(const struct fs *fs, uint64_t id)
{
    for (size_t i = 0; i < count_holders(fs); i++)
        if (holder_at(fs, i)->id == id && holder_at(fs, i)->state == HOLDER_UNCHECKED)
            return holder_at(fs, i);
    return NULL;
}

void holder_fence_close(struct fs *fs) { buf_close(&fs->holder_fence.holders); }

/* --- whose write it is --- */

struct dir_search {
    uint64_t dir;
    bool is_found;
};

static void compare_dir(void *user, uint64_t dir, struct bytes name)
{
    struct dir_search *search = user;
    (void)name;
    search->is_found |= dir == search->dir;
}

/* A file whose name is unknown may be in any directory. */
static bool may_be_in_dir(const struct fs *fs, uint64_t id, uint64_t dir)
{
    struct dir_search search = {.dir = dir};
    return !dir || !dentries_visit_aliases(&fs->dentries, id, compare_dir, &search) || search.is_found;
}

/* Returns whether a holder in one of these states may be the thread that writes the file. */
static bool is_holder(const struct fs *fs, unsigned states, uint32_t thread, uint64_t id)
{
    struct proc_status status = {0};
    bool has_status = false;
    for (size_t i = 0; i < count_holders(fs); i++) {
        const struct holder *holder = holder_at(fs, i);
        if (!(holder->state & states) || holder->id == id) /* fence.h covers the locked file */
            continue;
        if (thread && thread == holder->process)
            return true;
        if (!has_status)
            (void)proc_status_read((pid_t)thread, &status, NULL);
        has_status = true;
        if (status.process ? (uint32_t)status.process == holder->process : may_be_in_dir(fs, id, holder->dir))
            return true;
    }
    return false;
}

static bool is_opened_by_holder(const struct fs *fs, unsigned states, uint64_t id)
{
    const struct open_file *file;
    bool has_writer = false;
    LIST_FOREACH(file, &fs->open_files.writers, writer_link) {
        if (file->inode->id != id)
            continue;
        const struct write_buffer_handle *handle = (const void *)(uintptr_t)file->writeback;
        if (is_holder(fs, states, handle ? handle->opener : 0, id))
            return true;
        has_writer = true;
    }
    return !has_writer && is_holder(fs, states, 0, id);
}

static bool is_write_of_holder(const struct fs_call *call, unsigned states)
{
    uint64_t id = call->fence.changed_id;
    if (!id)
        return false;
    /* A fenced holder may have the index open too, but only the processes with locks on it change it. */
    if (call->is_mapped && states == HOLDER_FENCED && wal_files_allows_write_back(call->fs->lock_release, id))
        return false;
    if (!call->req || call->is_mapped)
        return is_opened_by_holder(call->fs, states, id);
    return is_holder(call->fs, states, (uint32_t)call->req->caller.pid, id);
}

/* The caller does not matter, because any read may fill a cache from which the holder reads later. */
static bool is_unchecked_read(const struct fs_call *call)
{
    const struct fs *fs = call->fs;
    uint64_t id = call->fence.read_id;
    if (!id)
        return false;
    const struct open_inode *index = wal_files_find_index_of(fs->lock_release, id);
    if (!index)
        return find_unchecked(fs, wal_files_find_database_of(fs->lock_release, id));
    return find_unchecked(fs, index->id) || find_unchecked(fs, index->wal.database_id);
}

/* --- holding and failing writes --- */

static bool must_wait(const struct fs_call *call)
{
    return is_unchecked_read(call) || is_write_of_holder(call, HOLDER_UNCHECKED | HOLDER_QUERYING);
}

static uint64_t held_id_of(const struct fs_call *call)
{
    return call->fence.read_id ? call->fence.read_id : call->fence.changed_id;
}

static void cancel_request(struct fs_call *call, int error)
{
    /* The error does not concern a lock on this file. */
    call->fence.id = call->fence.changed_id = call->fence.read_id = 0;
    backend_cancel(call->fs->backend, &call->call, error);
}

static void hold_writes(struct fs *fs)
{
    for (struct fs_call *call = fs->calls.allocated; call; call = call->next_allocated)
        if (must_wait(call) && !write_hold_add(fs->holder_fence.client, held_id_of(call)))
            cancel_request(call, -ENOMEM);
    fs->holder_fence.may_hold_writes = true;
}

static void release_writes(struct fs *fs)
{
    struct hash_set *kept_ids = NULL;
    if (!fs->client || !fs->holder_fence.may_hold_writes)
        return;
    for (struct fs_call *call = fs->calls.allocated; call; call = call->next_allocated)
        if (must_wait(call) && !hash_set_add(&kept_ids, held_id_of(call)))
            cancel_request(call, -ENOMEM);
    fs->holder_fence.may_hold_writes = kept_ids;
    write_hold_reduce(fs->holder_fence.client, kept_ids);
}

/* A file has unsent changes only while it is open, or behind a change that is in flight. */
static void fail_writes(struct fs *fs)
{
    const struct open_file *file;
    LIST_FOREACH(file, &fs->open_files.writers, writer_link)
        if (fs_is_dirty(fs, file->inode->id) && is_opened_by_holder(fs, HOLDER_FENCED, file->inode->id))
            fs->holder_fence.discard_changes(fs, file->inode->id);
    for (struct fs_call *call = fs->calls.allocated; call; call = call->next_allocated) {
        if (!is_write_of_holder(call, HOLDER_FENCED))
            continue;
        if (!call->req)
            fs->holder_fence.discard_changes(fs, call->fence.changed_id);
        cancel_request(call, KV_LOCKLOST);
    }
}

/* Returns the file whose contents the request changes, or 0. */
static uint64_t changed_id_of(const struct kv_request *request)
{
    if (request->op == KV_OP_COPY)
        return request->target.id;
    if (request->op == KV_OP_SETATTR)
        return request->options & KV_OPT_SIZE ? request->inode.id : 0;
    bool writes = request->op == KV_OP_WRITE || request->op == KV_OP_APPEND || request->op == KV_OP_FALLOCATE;
    return writes ? request->inode.id : 0;
}

int holder_fence_prepare(struct fs_call *call, const struct kv_request *request)
{
    struct fs *fs = call->fs;
    call->fence.changed_id = changed_id_of(request);
    call->fence.read_id = request->op == KV_OP_READ ? request->inode.id : 0;
    if (call->fence.read_id && wal_files_has_lost_reader(fs->lock_release, call->fence.read_id))
        return KV_LOCKLOST;
    if (!count_holders(fs) || !held_id_of(call) || !fs->client)
        return 0;

    if (remove_unlocked_holders(fs))
        release_writes(fs);
    if (call->req && is_write_of_holder(call, HOLDER_FENCED)) /* a fenced holder's changes are not buffered */
        return KV_LOCKLOST;
    if (!must_wait(call))
        return 0;

    call->is_direct |= call->fence.read_id != 0; /* the mount's cache would bypass the hold */
    fs->holder_fence.may_hold_writes = true;
    return write_hold_add(fs->holder_fence.client, held_id_of(call)) ? 0 : -ENOMEM;
}

bool holder_fence_rejects(struct fs *fs, uint32_t thread, uint64_t id)
{
    remove_unlocked_fenced(fs);
    return is_holder(fs, HOLDER_FENCED, thread, id);
}

/* --- the states of a holder --- */

struct holder_search {
    struct fs *fs;
    enum holder_state state;
};

static void record_dir(void *user, uint64_t dir, struct bytes name)
{
    (void)name;
    *(uint64_t *)user = dir;
}

static bool add_holder(void *user, uint64_t id, const struct lock_spec *lock, bool waits)
{
    const struct holder_search *search = user;
    struct fs *fs = search->fs;
    struct holder holder = {.id = id, .owner = lock->owner, .process = lock->pid, .state = search->state};
    (void)waits;
    if (lock->start == 0 && lock->last == UINT64_MAX)
        return true; /* a lock on the whole file does not make it shared memory */
    bool has_name = dentries_visit_aliases(&fs->dentries, id, record_dir, &holder.dir) > 0;
    const struct holder *earlier = has_name ? NULL : find_unchecked(fs, id);
    if (earlier)
        holder.dir = earlier->dir;
    if (buf_append(&fs->holder_fence.holders, &holder, sizeof holder) < 0)
        log_error("cannot track a lock on inode %" PRIu64 ": out of memory; restart process %" PRIu32, id, lock->pid);
    return true;
}

static int compare_holders(const void *one, const void *other) { return memcmp(one, other, sizeof(struct holder)); }

/* Returns whether the table has any holder. */
static bool add_holders(struct fs *fs, const struct locks *locks, uint64_t id, enum holder_state state)
{
    size_t old_count = count_holders(fs);
    locks_each(locks, id, add_holder, &(struct holder_search){fs, state});
    size_t count = count_holders(fs);
    if (count == old_count)
        return false;
    qsort(holder_at(fs, 0), count, sizeof(struct holder), compare_holders);
    for (size_t i = count - 1; i > 0; i--)
        if (compare_holders(holder_at(fs, i), holder_at(fs, i - 1)) == 0)
            remove_holder(fs, i);
    return true;
}

static void add_stale_holders(void *user, uint64_t id)
{
    struct fs *fs = user;
    if (held_locks_has_stale_mapping(&fs->lock_release->held, id))
        add_holders(fs, &fs->lock_release->held.lost, id, HOLDER_UNCHECKED);
}

bool holder_fence_start(struct fs *fs)
{
    if (!fs->client || !fs->lock_release)
        return false;
    add_holders(fs, &fs->lock_release->held.locks, 0, HOLDER_UNCHECKED);
    locker_each_inode(&fs->lock_release->held.lost_locker, add_stale_holders, fs);
    bool has_holders = false;
    for (size_t i = 0; i < count_holders(fs); i++)
        has_holders |= holder_at(fs, i)->state == HOLDER_UNCHECKED;
    if (has_holders)
        hold_writes(fs);
    return has_holders;
}

static void fence_holders(struct fs *fs, uint64_t id)
{
    struct logged_path path;
    bool has_holder = false;
    remove_unlocked_fenced(fs);
    for (size_t i = 0; i < count_holders(fs); i++) {
        struct holder *holder = holder_at(fs, i);
        if (holder->id != id || holder->state != HOLDER_QUERYING)
            continue;
        holder->state = HOLDER_FENCED;
        has_holder = true;
    }
    if (!has_holder)
        return;
    log_error("another host may have used %s as shared memory, so the writes of its former holders to other files fail "
              "too; restart those programs",
              logged_path_find(&fs->dentries, id, &path));
    fail_writes(fs);
}

/* If the store cannot tell, the file counts as shared memory. The exception is a deleted file, such as a pid file,
 * which this mount has never tried to mark. An earlier daemon's attempts are unknown. */
static bool is_shared_memory(const struct fs *fs, uint64_t id, const struct kv_reply *reply)
{
    if (wal_files_has_log(fs->lock_release, id))
        return true; /* the lock on SQLite's database guards its WAL, with or without an index */
    if (!reply->error)
        return mapped_mark_is_set(reply);
    if (reply->error != -ESTALE && reply->error != -ENOENT)
        return reply->error != -ENODATA;
    const struct open_inode *inode = open_files_find_inode(&fs->open_files, id);
    return inode && (inode->next_mark_ms || inode->has_inherited_writer);
}

static void finish_query(struct fs *fs, uint64_t id, const struct kv_reply *reply)
{
    if (!is_shared_memory(fs, id, reply))
        remove_holders(fs, id, HOLDER_QUERYING);
    else
        fence_holders(fs, id);
    release_writes(fs);
}

static void on_query_reply(struct kv_call *call, const struct kv_reply *reply)
{
    const struct mark_query query = *(struct mark_query *)call;
    free(call);
    if (reply->error != -ECANCELED && query.fs->client)
        finish_query(query.fs, query.id, reply);
}

static void query_mark(struct fs *fs, uint64_t id)
{
    const struct kv_request request = mapped_mark_make_query(id);
    struct mark_query *query = malloc(sizeof *query);
    if (!query) {
        finish_query(fs, id, &(struct kv_reply){.error = -ENOMEM});
        return;
    }
    *query = (struct mark_query){{.on_reply = on_query_reply, .no_deadline = true}, fs, id};
    const struct kv_reply *reply = backend_submit(fs->backend, &request, &query->call);
    if (reply)
        on_query_reply(&query->call, reply);
}

static void start_query(void *user, uint64_t id)
{
    struct fs *fs = user;
    bool has_holders = add_holders(fs, &fs->lock_release->held.lost, id, HOLDER_QUERYING);
    remove_holders(fs, id, HOLDER_UNCHECKED);
    if (!has_holders)
        return;
    hold_writes(fs);
    query_mark(fs, id);
}

static void query_if_unchecked(void *user, uint64_t id)
{
    if (find_unchecked(user, id))
        start_query(user, id);
}

/* The check omits the locks on a stale mapping, so after an outage they count as lost. */
void holder_fence_on_checked(struct fs *fs, uint64_t id)
{
    if (!id && fs->client)
        locker_each_inode(&fs->lock_release->held.lost_locker, query_if_unchecked, fs);
    remove_holders(fs, id, HOLDER_UNCHECKED);
    remove_unlocked_holders(fs);
    release_writes(fs);
}

static void fail_reads(struct fs *fs)
{
    for (struct fs_call *call = fs->calls.allocated; call; call = call->next_allocated)
        if (call->fence.read_id && !call->read_waiter.piece &&
            wal_files_has_lost_reader(fs->lock_release, call->fence.read_id))
            cancel_request(call, KV_LOCKLOST);
}

void holder_fence_on_loss(struct fs *fs, uint64_t id)
{
    if (!fs->client || !fs->lock_release)
        return;
    fail_reads(fs);
    if (id && held_locks_has_stale_mapping(&fs->lock_release->held, id) && !find_unchecked(fs, id))
        return; /* the store still has the locks, so no other host has written */
    if (id)
        start_query(fs, id);
    else
        locker_each_inode(&fs->lock_release->held.lost_locker, start_query, fs);
}
