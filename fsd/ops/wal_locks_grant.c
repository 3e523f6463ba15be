/* The steps between the store's grant and the reply:
 *
 *   in-use lock      pair the files ──> read the head ──> with the magic, drop the pages
 *   write lock       read the head ──> write the flag ──> drop stale pages
 *   another lock     drop stale pages
 *   database's lock  like a write lock; if the index is not open: look it up ──> read its head ──> invalidate it
 */
#include "fsd/ops/wal_locks_internal.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/request/inode_refresh.h"

static unsigned granted_of(const struct fs_call *call, const struct open_inode *index)
{
    return wal_step_is_exclusive(&call->saved_request) ? wal_files_overlap(index, &call->saved_request) : 0;
}

/* The request may have waited for the end of a grace period, while the owner's unlock has not. An owner with a lost
 * lock has not unlocked yet. */
static const struct kv_request *finish_downgrade(struct fs_call *call, const struct kv_reply *reply)
{
    struct lock_release *release = call->fs->lock_release;
    if (!reply->error && !held_locks_has_lost(&release->held, call->saved_request.inode.id, call->saved_request.owner))
        lock_release_unlock_gaps(release, &call->saved_request);
    return NULL;
}

/* SQLite has had a shared lock on the database, and assumes after an error that it still has only that. */
static void downgrade_database(struct fs *fs, const struct kv_request *granted)
{
    struct held_locks *held = &fs->lock_release->held;
    struct kv_request shared = lock_release_make_unlock(granted);
    shared.op = KV_OP_LOCK;
    shared.options |= KV_OPT_SHARED | KV_OPT_PID | KV_OPT_LOCKED;
    if (fs->conn->state != KERNEL_CONN_READY || !held_locks_covers(held, granted))
        return;
    struct fs_call *call = fs_call_buffered(fs, finish_downgrade, 0);
    if (!call)
        return; /* the lock stays exclusive until the file is closed */

    call->is_direct = call->call.no_deadline = true;
    call->saved_request = shared;
    wal_locks_skip_release(fs, &shared);
    held_locks_record(held, &shared);
    fs_submit_buffered(call, &shared);
}

static const struct kv_request *fail_grant(struct fs_call *call, int error)
{
    const struct kv_request unlock = lock_release_make_unlock(&call->saved_request);
    if (call->wal.had_lock && !wal_files_locks_of(&unlock))
        downgrade_database(call->fs, &call->saved_request);
    else
        lock_release_end_lock(call->fs->lock_release, &unlock);
    kernel_reply_error(call->req, fs_errno(call, error));
    return NULL;
}

static const struct kv_request *fail_unusable_index(struct fs_call *call, const char *reason)
{
    wal_step_log_unusable(call->req, call->id, reason);
    return fail_grant(call, -ENOLCK);
}

static const struct kv_request *finish_drop(struct fs_call *call, const struct kv_reply *reply)
{
    return reply->error ? fail_grant(call, reply->error) : finish_none(call, reply);
}

static const struct kv_request *end_grant(struct fs_call *call, struct open_inode *index)
{
    struct fs *fs = call->fs;
    bool has_pages = attr_barrier_state(fs->barrier, index->id)->contents != PART_ABSENT;
    unsigned granted = granted_of(call, index);
    bool must_drop =
        wal_index_end_grant(&index->wal.state, granted, has_pages, inode_refresh_is_current(fs, index->id));
    if (granted || must_drop)
        wal_files_record(&fs->open_files, index);
    if (!must_drop)
        return finish_none(call, &(struct kv_reply){0});
    if (!notifier_inode(fs->notifier, index->id, true))
        return fail_grant(call, -ENOLCK);

    attr_barrier_note(fs->barrier, index->id, INODE_DROP_QUEUED);
    call->finish = finish_drop;
    fs_await_kernel(call, false);
    return NULL;
}

static const struct kv_request *finish_flag(struct fs_call *call, const struct kv_reply *reply)
{
    struct open_inode *index = wal_files_find_shared(call->fs->lock_release, call->id);
    fs_record_write(call, reply, 0);
    if (reply->error || !index)
        return fail_grant(call, reply->error ? reply->error : -ENOLCK);

    wal_index_begin_write(&index->wal.state, granted_of(call, index), call->saved_bytes.data);
    return end_grant(call, index);
}

static const struct kv_request *request_flag(struct fs_call *call)
{
    unsigned granted = wal_files_is_on_database(&call->saved_request) ? WAL_DATABASE : WAL_WRITE;
    const struct wal_write flag = wal_index_make_flag(granted, call->saved_bytes.data);
    return wal_step_request(call, finish_flag, wal_step_make_write(call->id, flag));
}

static const struct kv_request *finish_late_magic(struct fs_call *call, const struct kv_reply *reply)
{
    fs_record_write(call, reply, 0);
    return reply->error ? fail_grant(call, reply->error) : request_flag(call);
}

static const struct kv_request *finish_flag_check(struct fs_call *call, const struct kv_reply *reply)
{
    int rc = wal_step_keep_head(call, reply);
    if (rc < 0)
        return fail_grant(call, rc);
    if (call->saved_bytes.len < WAL_HEAD_BYTES)
        return fail_unusable_index(call, "another program has truncated it; open the database again");

    /* The first write of the magic has failed, or its daemon has crashed. */
    if (!wal_index_has_magic(buf_bytes(&call->saved_bytes)))
        return wal_step_request(call, finish_late_magic, wal_step_make_write(call->id, wal_index_make_magic()));
    return request_flag(call);
}

static const struct kv_request *continue_shared_grant(struct fs_call *call, struct open_inode *index)
{
    struct fs *fs = call->fs;
    call->id = index->id;
    /* The last close would take the index for current, and delete a WAL that has other hosts' commits. */
    if (call->saved_request.inode.id != index->id && locks_has(&fs->lock_release->held.lost, index->id))
        return fail_grant(call, -ENOLCK);

    unsigned granted = granted_of(call, index);
    if (granted & WAL_WRITERS)
        wal_step_clear_errors(fs, index->wal.log_id);
    if (granted & (WAL_READER_0 | WAL_DATABASE))
        wal_step_clear_errors(fs, index->wal.database_id);

    bool begins_write = wal_index_on_grant(&index->wal.state, wal_files_held(fs->lock_release, index), granted);
    if (!begins_write)
        return end_grant(call, index);
    wal_files_record(&fs->open_files, index);
    return wal_step_request_head(call, finish_flag_check);
}

static const struct kv_request *finish_refresh(struct fs_call *call, const struct kv_reply *reply)
{
    if (reply->error)
        return fail_grant(call, reply->error);
    const struct kv_attr attr = fs_record_attr(call, &reply->attr);
    inode_refresh_repair(call->fs, &attr, call->req);
    return NULL;
}

/* Ends the grant as for any other file. The attributes from before the steps may be outdated. */
static const struct kv_request *end_plain_grant(struct fs_call *call)
{
    call->id = call->saved_request.inode.id;
    if (!call->wal.needs_refresh)
        return finish_none(call, &(struct kv_reply){0});
    return wal_step_request(call, finish_refresh, (struct kv_request){.op = KV_OP_STAT});
}

/* A user of the store may have rights to the database alone, and then cannot use a WAL either. */
static bool means_no_index(int error) { return error == -ENOENT || error == -ESTALE || error == -EACCES; }

static const struct kv_request *finish_unused_invalidation(struct fs_call *call, const struct kv_reply *reply)
{
    fs_record_write(call, reply, 0);
    if (reply->error == -EACCES)
        return fail_unusable_index(call, "the mount's user may not write it; give that user write access");
    bool is_deleted = reply->error == -ENOENT || reply->error == -ESTALE;
    return reply->error && !is_deleted ? fail_grant(call, reply->error) : end_plain_grant(call);
}

static const struct kv_request *finish_unused_head(struct fs_call *call, const struct kv_reply *reply)
{
    int rc = wal_step_keep_head(call, reply);
    if (rc < 0 && !means_no_index(rc))
        return fail_grant(call, rc);
    if (rc < 0 || !wal_index_has_magic(buf_bytes(&call->saved_bytes)))
        return end_plain_grant(call);
    return wal_step_request(call, finish_unused_invalidation,
                            wal_step_make_write(call->id, wal_index_make_invalidation()));
}

static const struct kv_request *finish_unused_lookup(struct fs_call *call, const struct kv_reply *reply)
{
    if (means_no_index(reply->error))
        return end_plain_grant(call);
    if (reply->error)
        return fail_grant(call, reply->error);
    if (!S_ISREG(reply->attr.mode))
        return end_plain_grant(call);
    call->id = reply->attr.id;
    return wal_step_request_head(call, finish_unused_head);
}

/* Rule 4, for a connection that has not opened the index. Returns NULL if the database has no known name. Usually there
 * is no index, and the mount's cache knows that. */
static const struct kv_request *request_unused_index(struct fs_call *call)
{
    uint64_t dir = wal_files_name_index(call->fs->lock_release, call->id, &call->saved_bytes);
    if (!dir)
        return NULL;
    call->finish = finish_unused_lookup;
    call->lock.stat = (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_name(dir, buf_bytes(&call->saved_bytes))};
    return &call->lock.stat;
}

static const struct kv_request *finish_join(struct fs_call *call, const struct kv_reply *reply)
{
    struct fs *fs = call->fs;
    struct open_inode *index = open_files_find_inode(&fs->open_files, call->id);
    int rc = wal_step_keep_head(call, reply);
    if (rc < 0)
        return fail_grant(call, rc);
    if (!wal_index_has_magic(buf_bytes(&call->saved_bytes)))
        return end_plain_grant(call);

    if (!index->wal.database_id)
        return fail_unusable_index(
            call, "the process has not opened the database and the WAL beside it; open the database again");

    /* Pages from before have bypassed the overlay. */
    index->wal.state.has_wrong_page |= !index->wal.is_shared;
    index->wal.is_shared = true;
    return end_grant(call, index);
}

/* The index may have been reset since the mount's last user has left, so only another user keeps its state. */
static struct open_inode *pair_anew(struct fs_call *call)
{
    struct fs *fs = call->fs;
    struct open_inode *index = open_files_find_inode(&fs->open_files, call->id);
    bool was_paired = index->wal.database_id;
    if (!wal_files_has_other_user(fs->lock_release, &call->saved_request))
        index->wal = (struct open_wal){.index_id = index->wal.index_id};
    if (wal_files_pair(fs->lock_release, index) || was_paired)
        wal_files_record(&fs->open_files, index);
    return index;
}

/* Handles the in-use lock. Returns whether other hosts may share the index already. */
static bool join(struct fs_call *call)
{
    const struct open_inode *index = pair_anew(call);
    if (wal_step_is_exclusive(&call->saved_request) || !(call->saved_request.options & KV_OPT_SHARES_INDEX))
        return false;
    return !index->wal.is_shared && attr_barrier_state(call->fs->barrier, call->id)->bytes >= WAL_HEAD_BYTES;
}

bool wal_locks_continue_grant(struct fs_call *call, const struct kv_request **ret_next)
{
    const struct lock_release *release = call->fs->lock_release;
    const struct kv_request *lock = &call->saved_request;
    unsigned locks = wal_files_locks_of(lock);
    if (locks == WAL_IN_USE && join(call)) {
        *ret_next = wal_step_request_head(call, finish_join);
        return true;
    }

    /* A read-only connection that finds the index unused reads the WAL itself. Rule 8 applies to it too. */
    if (locks == WAL_READER_0 && !wal_files_has_user(release, call->id))
        pair_anew(call);

    struct open_inode *index = wal_step_find_index(call->fs, lock);
    if (index && (locks || wal_files_is_exclusive_on_database(lock))) {
        *ret_next = continue_shared_grant(call, index);
        return true;
    }
    bool ignores_index = wal_files_is_exclusive_on_database(lock) && !wal_files_find_index_of(release, call->id);
    return ignores_index && (*ret_next = request_unused_index(call));
}
