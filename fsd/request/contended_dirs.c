#include "fsd/request/contended_dirs.h"

#include "fsd/host/proc_stack.h"
#include "fsd/request/fs.h"

struct deferred_walk {
    struct kernel_request *req;
    struct fuse_in_header header;
    struct fuse_getattr_in body;
    struct deadlock_timer timer;
    bool is_path_walk; /* the thread's stack has been checked */
};

void contended_dirs_init(struct fs *fs, uv_loop_t *loop)
{
    uv_timer_init(loop, &fs->contended_dirs.timer);
    fs->contended_dirs.timer.data = fs;
}

void contended_dirs_close(struct fs *fs)
{
    buf_close(&fs->contended_dirs.deferred);
    uv_close((uv_handle_t *)&fs->contended_dirs.timer, NULL);
}

static uint64_t now_ms(const struct fs *fs) { return uv_now(fs->contended_dirs.timer.loop); }

static bool is_sent(const struct fs *fs, uint64_t seq)
{
    return fs->notifier->queued_entries - fs->notifier->unsent_entries >= seq;
}

/* Also removes the directories that are no longer contended, which invalidates earlier results. */
static struct contended_dir *find(struct fs *fs, uint64_t id)
{
    struct contended_dirs *contended = &fs->contended_dirs;
    for (unsigned i = contended->count; i--;) {
        struct contended_dir *dir = &contended->dirs[i];
        if (now_ms(fs) >= dir->until_ms && is_sent(fs, dir->blocked_seq))
            *dir = contended->dirs[--contended->count];
        else if (dir->id == id)
            return dir;
    }
    return NULL;
}

bool contended_dirs_has(struct fs *fs, uint64_t id) { return find(fs, id); }

bool contended_dirs_is_blocked(struct fs *fs, uint64_t id)
{
    const struct contended_dir *dir = find(fs, id);
    return dir && !is_sent(fs, dir->blocked_seq);
}

bool contended_dirs_is_uncached(struct fs *fs, uint64_t id)
{
    const struct contended_dir *dir = find(fs, id);
    return dir && is_sent(fs, dir->expired_seq);
}

static void skip_name(void *user, uint64_t dir, struct bytes name) { (void)user, (void)dir, (void)name; }

static void expire_name(void *user, uint64_t dir, struct bytes name) { notifier_expire_entry(user, dir, name); }

/* Returns the directory's expired_seq. */
static uint64_t expire_names(struct fs *fs, uint64_t id)
{
    size_t count = dentries_visit_children(&fs->dentries, id, skip_name, NULL);
    uint64_t seq = fs->notifier->queued_entries + count;
    if (count > CONTENDED_DIRS_NAMES_MAX || fs->dentries.incomplete || clock_now_ms() < fs->negatives_expire_ms)
        return UINT64_MAX;
    dentries_visit_children(&fs->dentries, id, expire_name, fs->notifier);
    return fs->notifier->queued_entries == seq ? seq : UINT64_MAX;
}

/* Starts or extends the directory's contention. Returns NULL if the table is full. */
static struct contended_dir *add(struct fs *fs, uint64_t id)
{
    struct contended_dirs *contended = &fs->contended_dirs;
    struct contended_dir *dir = find(fs, id);
    if (!dir && contended->count == CONTENDED_DIRS_MAX)
        return NULL;
    if (!dir) {
        dir = &contended->dirs[contended->count++];
        *dir = (struct contended_dir){.id = id, .expired_seq = expire_names(fs, id)};
    }
    dir->until_ms = now_ms(fs) + CONTENDED_DIRS_QUIET_MS;
    return dir;
}

bool contended_dirs_block(struct fs *fs, uint64_t id)
{
    struct contended_dir *dir = add(fs, id);
    if (!dir)
        return false;
    dir->blocked_seq = dir->expired_seq == UINT64_MAX ? fs->notifier->queued_entries : dir->expired_seq;
    if (!is_sent(fs, dir->blocked_seq))
        kernel_notify_attrs(fs->conn, ino_of_id(id));
    return true;
}

bool contended_dirs_on_rename(struct fs *fs, uint64_t from_dir, const struct fs_dentry *to, bool may_be_stale)
{
    if (!may_be_stale && !contended_dirs_has(fs, to->dir))
        return true;
    add(fs, from_dir); /* so that its next dentries arrive without a timeout */
    bool is_queued = notifier_expire_entry(fs->notifier, to->dir, bytes_make(to->name, to->name_len));
    struct contended_dir *target = find(fs, to->dir);
    if (target && target->expired_seq != UINT64_MAX)
        target->expired_seq = fs->notifier->queued_entries;
    return is_queued && (!may_be_stale || contended_dirs_block(fs, to->dir));
}

/* --- path walks --- */

static void unblock_by_epoch(struct fs *fs, const char *cause)
{
    notifier_begin_epoch(fs->notifier, cause);
    for (unsigned i = 0; i < fs->contended_dirs.count; i++)
        fs->contended_dirs.dirs[i].blocked_seq = fs->contended_dirs.dirs[i].expired_seq = 0;
}

static bool may_resume(struct fs *fs, struct deferred_walk *walk)
{
    if (!contended_dirs_is_blocked(fs, id_of_ino(walk->header.nodeid)))
        return true;
    if (!walk->is_path_walk && !fs->barrier.doubts_thread_ids) {
        enum proc_stack_call call = proc_stack_classify(walk->req->caller.pid);
        if (call == PROC_STACK_LOCKED_DIR)
            return true;
        walk->is_path_walk = call == PROC_STACK_PATH_WALK;
    }
    deadlock_timer_tick(&walk->timer, fs, CONTENDED_DIRS_POLL_MS);
    if (walk->timer.elapsed_ms < CONTENDED_DIRS_WAIT_MS)
        return false;
    unblock_by_epoch(fs, "a directory has stayed locked during a recall");
    return true;
}

static void on_poll(uv_timer_t *timer)
{
    struct fs *fs = timer->data;
    struct contended_dirs *contended = &fs->contended_dirs;
    struct deferred_walk *walks = (void *)contended->deferred.data;
    size_t kept = 0;
    for (size_t i = 0; i < contended->deferred.len / sizeof *walks && fs->conn->state == KERNEL_CONN_READY; i++) {
        if (may_resume(fs, &walks[i])) {
            contended->resumed = walks[i].req;
            fs->conn->driver->on_request(walks[i].req, &walks[i].header);
        } else if (deadlock_timer_is_interrupted(&walks[i].timer, walks[i].req)) {
            kernel_reply_error(walks[i].req, EINTR);
        } else {
            walks[kept++] = walks[i];
        }
    }
    contended->resumed = NULL;
    contended->deferred.len = kept * sizeof *walks;
    if (!kept)
        uv_timer_stop(timer);
}

bool contended_dirs_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    struct fs *fs = fs_of(req);
    struct contended_dirs *contended = &fs->contended_dirs;
    if (req->opcode != FUSE_GETATTR || req == contended->resumed ||
        !contended_dirs_is_blocked(fs, id_of_ino(message->nodeid)))
        return false;
    struct deferred_walk walk = {req, *message, .body = *(const struct fuse_getattr_in *)(message + 1)};
    if (buf_append(&contended->deferred, &walk, sizeof walk) < 0) {
        unblock_by_epoch(fs, "memory has run out");
        return false;
    }
    if (!uv_is_active((uv_handle_t *)&contended->timer))
        uv_timer_start(&contended->timer, on_poll, CONTENDED_DIRS_POLL_MS, CONTENDED_DIRS_POLL_MS);
    return true;
}
