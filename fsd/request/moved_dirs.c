#include "fsd/request/moved_dirs.h"

#include "fsd/device.h"
#include "fsd/request/fs.h"

struct lookup {
    struct moved_dirs *moved;
    uint32_t thread;
    uint64_t dir;
    unsigned old_names;
};

void moved_dirs_init(struct fs *fs, uv_loop_t *loop)
{
    uv_timer_init(loop, &fs->moved_dirs.timer);
    fs->moved_dirs.timer.data = fs;
}

void moved_dirs_close(struct fs *fs)
{
    buf_close(&fs->moved_dirs.deferred);
    uv_close((uv_handle_t *)&fs->moved_dirs.timer, NULL);
}

static struct bytes name_of(const struct old_name *old) { return bytes_make(old->name, old->name_len); }

/* The kernel needs no lock to move a dentry within its directory. */
static void add_old_name(void *user, uint64_t dir, struct bytes name)
{
    struct lookup *lookup = user;
    if (dir == lookup->dir || lookup->old_names == MOVED_DIRS_MAX)
        return;
    struct old_name *old = &lookup->moved->names[(lookup->moved->next + lookup->old_names++) % MOVED_DIRS_MAX];
    *old =
        (struct old_name){.dir = dir, .new_dir = lookup->dir, .thread = lookup->thread, .name_len = (uint8_t)name.len};
    memcpy(old->name, name.data, name.len);
}

void moved_dirs_on_lookup(struct fs *fs, uint32_t thread, uint64_t dir, uint64_t id)
{
    struct moved_dirs *moved = &fs->moved_dirs;
    struct lookup lookup = {moved, thread, dir, 0};
    dentries_visit_aliases(&fs->dentries, id, add_old_name, &lookup);
    for (unsigned i = 0; i < lookup.old_names; i++, moved->next = (moved->next + 1) % MOVED_DIRS_MAX)
        dentries_set(&fs->dentries, moved->names[moved->next].dir, name_of(&moved->names[moved->next]), 0);
    /* A path of one component causes no lookup before the locks are taken, but now a getattr. This cannot block. */
    if (lookup.old_names)
        fuse_lowlevel_notify_inval_inode(fs->session, ino_of_id(dir), -1, 0);
}

/* Returns whether an invalidation was queued. A further lookup in the new directory may still belong to the first
 * attempt, which revalidates a cached dentry before it replaces it. An old name that has an inode again stays. */
static bool invalidate_old_names(struct fs *fs, const struct fuse_in_header *request)
{
    bool is_queued = false;
    for (struct old_name *old = fs->moved_dirs.names; old < fs->moved_dirs.names + MOVED_DIRS_MAX; old++) {
        if (!old->dir || old->thread != request->pid ||
            (request->opcode == FUSE_LOOKUP && id_of_ino(request->nodeid) == old->new_dir))
            continue;
        if (!dentries_find(&fs->dentries, old->dir, name_of(old)))
            is_queued |= notifier_entry(fs->notifier, old->dir, name_of(old));
        old->dir = 0;
    }
    return is_queued;
}

static size_t padded(size_t bytes) { return (bytes + 7) / 8 * 8; }

static void on_timer(uv_timer_t *timer)
{
    struct fs *fs = timer->data;
    struct buf deferred = fs->moved_dirs.deferred;
    fs->moved_dirs.deferred = (struct buf){0};
    for (size_t at = 0; at < deferred.len && fs->device->polling;) {
        struct fuse_in_header *request = (void *)(deferred.data + at);
        at += padded(request->len);
        fs->device->driver->process(fs, &(struct fuse_buf){.size = request->len, .mem = request});
    }
    buf_close(&deferred);
}

bool moved_dirs_defer(struct fs *fs, const struct fuse_in_header *request)
{
    struct moved_dirs *moved = &fs->moved_dirs;
    if ((request->opcode != FUSE_LOOKUP && request->opcode != FUSE_GETATTR) || !invalidate_old_names(fs, request) ||
        buf_reserve(&moved->deferred, padded(request->len)) < 0)
        return false;
    memcpy(moved->deferred.data + moved->deferred.len, request, request->len);
    moved->deferred.len += padded(request->len);
    if (!uv_is_active((uv_handle_t *)&moved->timer))
        uv_timer_start(&moved->timer, on_timer, MOVED_DIRS_WAIT_MS, 0);
    return true;
}

void moved_dirs_on_notified(struct fs *fs)
{
    if (fs->moved_dirs.deferred.len)
        uv_timer_start(&fs->moved_dirs.timer, on_timer, 0, 0);
}
