#include "fsd/writeback/guarded_files.h"

#include "fsd/host/proc_status.h"
#include "fsd/locks/lock_release.h"
#include "fsd/writeback/writeback.h"

#include <stdio.h>

static struct write_buffer_handle *handle_of(uint64_t fh) { return (struct write_buffer_handle *)(uintptr_t)fh; }

/* --- locks --- */

/* The threads that have taken a lock, release it, and have opened its file. They differ in a shell script, which opens
 * the file and runs flock(1) for the other two steps. */
struct lock_holder {
    uint32_t threads[3];
    size_t count;
};

struct lock_search {
    const struct kv_request *request;
    bool includes_shared;
    struct lock_holder *holder;
};

static bool match_lock(void *user, uint64_t id, const struct lock_spec *spec, bool waits)
{
    const struct lock_search *search = user;
    const struct kv_request *request = search->request;
    bool is_record = request->options & KV_OPT_OFFSET;
    uint64_t last = request->length ? request->offset + request->length - 1 : UINT64_MAX;
    (void)id;
    (void)waits;
    bool has_same_owner = spec->owner == request->owner && is_record == (spec->kind != LOCK_FLOCK);
    bool overlaps = spec->start <= last && spec->last >= request->offset;
    if (!has_same_owner || !overlaps)
        return true;
    if (spec->shared && !search->includes_shared)
        return true;
    search->holder->threads[search->holder->count++] = spec->pid;
    return false;
}

/* A close unlocks the whole file. If the file is marked, that may pass the turn to another host. */
static bool may_end_turn(const struct fs *fs, const struct kv_request *request)
{
    const struct open_inode *inode = open_files_find_inode(&fs->open_files, request->inode.id);
    bool is_record_unlock = request->op == KV_OP_UNLOCK && request->options & KV_OPT_OFFSET;
    bool is_whole_file = !request->offset && !request->length;
    bool is_marked = inode && inode->next_mark_ms == INT64_MAX;
    return is_record_unlock && is_whole_file && is_marked;
}

/* Returns whether the request ends a lock that guards other files. If so, adds its threads to *holder. */
static bool find_holder(const struct fs *fs, const struct fs_call *call, const struct kv_request *request,
                        struct lock_holder *holder)
{
    const struct held_locks *held = &fs->lock_release->held;
    struct lock_search search = {request, may_end_turn(fs, request), holder};
    bool may_downgrade = request->op == KV_OP_LOCK && request->options & KV_OPT_SHARED;
    if (request->op != KV_OP_UNLOCK && !may_downgrade)
        return false;
    locks_each(&held->locks, request->inode.id, match_lock, &search);
    /* The locks on a stale mapping count as lost and as shared, but the store still has them. */
    if (!holder->count && held_locks_has_stale_mapping(held, request->inode.id))
        locks_each(&held->lost, request->inode.id, match_lock, &(struct lock_search){request, true, holder});
    if (!holder->count && !held->is_incomplete)
        return false;
    if (call)
        holder->threads[holder->count++] = (uint32_t)call->req->caller.pid;
    /* The owner of a flock(2) lock is its handle. */
    uint64_t fh = request->options & KV_OPT_OFFSET ? 0 : open_files_find_writeback(&fs->open_files, request->owner);
    if (fh)
        holder->threads[holder->count++] = handle_of(fh)->opener;
    return true;
}

/* A thread that /proc does not show stands for its own process. So all threads with the id 0 count as one. */
static uint32_t process_of(uint32_t thread)
{
    struct proc_status status;
    return proc_status_read((pid_t)thread, &status, NULL) == 0 ? (uint32_t)status.process : thread;
}

static bool is_holder(const struct lock_holder *holder, uint32_t thread)
{
    uint32_t process = process_of(thread);
    for (size_t i = 0; i < holder->count; i++)
        if (holder->threads[i] == thread || process_of(holder->threads[i]) == process)
            return true;
    return false;
}

/* A holder's descendants act under its lock too, as in `server >log &`. */
static bool acts_for_holder(const struct lock_holder *holder, uint32_t thread)
{
    enum { GENERATIONS_MAX = 32 };
    struct proc_status status;
    for (int i = 0; i < GENERATIONS_MAX; i++) {
        if (is_holder(holder, thread))
            return true;
        if (proc_status_read((pid_t)thread, &status, NULL) < 0 || !status.parent)
            return false;
        thread = (uint32_t)status.parent;
    }
    return false;
}

static void flush_truncations(struct fs *fs, const struct lock_holder *holder)
{
    const struct open_file *file;
    LIST_FOREACH(file, &fs->open_files.writers, writer_link) {
        const struct write_buffer_handle *handle = handle_of(file->writeback);
        if (!handle || !handle->has_truncated)
            continue;
        if (writeback_holds_truncation(fs, file->inode->id) && acts_for_holder(holder, handle->truncator))
            write_buffer_flush(&fs->writeback->buffer, file->inode->id, true);
    }
}

bool guarded_files_take_unlock_error(const struct fs_call *call)
{
    const struct fs *fs = call->fs;
    const struct open_file *file;
    struct lock_holder holder = {0};
    bool has_error = false;
    if (!fs->buffers_writes || !find_holder(fs, call, &call->second, &holder))
        return false;
    LIST_FOREACH(file, &fs->open_files.writers, writer_link) {
        struct write_buffer_handle *handle = handle_of(file->writeback);
        if (!handle || !handle->error)
            continue;
        if (handle->has_failed_unlock)
            continue; /* each error fails only one unlock */
        bool is_opened_by_holder = handle->opener && is_holder(&holder, handle->opener);
        if (!is_opened_by_holder)
            continue;
        handle->has_failed_unlock = true;
        has_error |= file->inode->id != call->id; /* the unlock reports its own file's error itself */
    }
    return has_error;
}

/* --- directories --- */

static struct guarded_files renamed_dirs(const struct fs_call *call)
{
    struct guarded_files files = {.dirs = {call->dentry.id, call->flags & RENAME_EXCHANGE ? call->target.id : 0}};
    for (size_t i = 0; i < 2; i++)
        if (files.dirs[i] && !lookup_counts_has_flag(&call->fs->inodes, files.dirs[i], LOOKUP_DIRECTORY))
            files.dirs[i] = 0;
    return files;
}

static bool has_dirs(const struct guarded_files *files) { return files->dirs[0] || files->dirs[1]; }

struct ancestor_search {
    const struct dentries *dentries;
    const uint64_t *dirs;
    unsigned steps_left; /* outdated names can form a cycle */
    bool is_found;
};

static void visit_parent(void *user, uint64_t dir, struct bytes name)
{
    struct ancestor_search *search = user;
    (void)name;
    search->is_found |= dir == search->dirs[0] || dir == search->dirs[1];
    if (search->is_found || !search->steps_left)
        return;
    search->steps_left--;
    dentries_visit_aliases(search->dentries, dir, visit_parent, search);
}

/* Considers only the names that programs on this mount have used. */
static bool is_below(const struct fs *fs, const struct guarded_files *files, uint64_t id)
{
    enum { STEPS_MAX = 2048 }; /* the depth of the longest path */
    struct ancestor_search search = {&fs->dentries, files->dirs, STEPS_MAX, false};
    dentries_visit_aliases(&fs->dentries, id, visit_parent, &search);
    return search.is_found;
}

int guarded_files_rename_error(const struct fs_call *call)
{
    const struct fs *fs = call->fs;
    const struct guarded_files files = renamed_dirs(call);
    const struct open_file *file = has_dirs(&files) ? LIST_FIRST(&fs->open_files.writers) : NULL;
    for (; file; file = LIST_NEXT(file, writer_link)) {
        int error = write_buffer_peek_error(&fs->writeback->buffer, file->inode->id);
        if (error && is_below(fs, &files, file->inode->id))
            return error;
    }
    return 0;
}

/* --- waiting --- */

static bool selects_any(const struct guarded_files *files) { return files->is_all || has_dirs(files); }

struct selection {
    const struct fs *fs;
    const struct guarded_files *files;
};

static bool is_selected(const void *user, uint64_t id)
{
    const struct selection *selection = user;
    return selection->files->is_all || selection->fs->dentries.incomplete ||
           is_below(selection->fs, selection->files, id);
}

struct guarded_files guarded_files_flush(struct fs *fs, const struct fs_call *call, const struct kv_request *request)
{
    struct write_buffer *buffer = &fs->writeback->buffer;
    struct guarded_files files = {0};
    struct lock_holder holder = {0};
    if (!buffer->changes)
        return files;
    if (call && request->op == KV_OP_RENAME)
        files = renamed_dirs(call);
    else
        files.is_all = find_holder(fs, call, request, &holder);
    if (files.is_all)
        flush_truncations(fs, &holder);
    if (selects_any(&files))
        write_buffer_flush_matching(buffer, is_selected, &(struct selection){fs, &files}, !files.is_all);
    return files;
}

bool guarded_files_are_flushed(const struct fs *fs, const struct guarded_files *files, uint64_t number)
{
    if (!selects_any(files))
        return true;
    return write_buffer_are_flushed(&fs->writeback->buffer, is_selected, &(struct selection){fs, files}, number);
}
