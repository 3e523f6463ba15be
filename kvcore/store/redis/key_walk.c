#include "kvcore/store/redis/key_walk.h"

#include "kvcore/base/error.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/store/exec/dir_filter.h"

enum {
    SCAN_ENTRIES = 64, /* the least that dir_scan accepts */
    FILTER_WORK = 512,
    PATH_BYTES_PER_WORK = 64,
};

/* An open directory. The walk keeps a stack of these. */
struct frame {
    const struct inode *dir;
    size_t path_len; /* including the final '/', unless the directory is the root */
    bool is_readable;
    bool wraps;     /* the entries before the first cookie follow the last entry */
    uint64_t after; /* the cookie after which the next scan starts */
    size_t at, count;
    struct dir_scan_entry entries[SCAN_ENTRIES];
};

static struct frame *last_frame(const struct buf *stack)
{
    return (struct frame *)(void *)(stack->data + stack->len) - 1;
}

/* Opens the directory whose path is walk->path. */
static int push_frame(struct key_walk *walk, struct buf *stack, const struct inode *dir, bool is_readable)
{
    if (buf_reserve(stack, sizeof(struct frame)) < 0)
        return -ENOMEM;
    stack->len += sizeof(struct frame);
    if (walk->len)
        walk->path[walk->len++] = '/';
    struct frame *frame = last_frame(stack);
    frame->dir = dir;
    frame->path_len = walk->len;
    frame->is_readable = is_readable;
    frame->wraps = walk->random;
    frame->after = frame->at = frame->count = 0;
    if (walk->random)
        frame->after = walk->random = dir_cookie(inode_dir(dir), bytes_make(&walk->random, sizeof walk->random));
    return 0;
}

/* Appends a name to the directory's path. Returns false if renames have made the result too long for a key. */
static bool set_name(struct key_walk *walk, const struct frame *frame, struct bytes name)
{
    if (frame->path_len + name.len > KEY_BYTES_MAX)
        return false;
    memcpy(walk->path + frame->path_len, name.data, name.len);
    walk->len = frame->path_len + name.len;
    return true;
}

static bool is_on_this_shard(const struct exec *exec, const struct dentry *name)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    if (!ownership->map || !tree_is_outside(exec->tree, &ownership->owned, name->dir, dentry_name(name)))
        return true;
    const struct spread_dir *spread = tree_spread_of(exec->tree, dentry_inode(name));
    return spread && slot_ownership_part(ownership, spread).is_held;
}

/* Returns the user's permission for the name at walk->path, or PERM_NONE if the walk must omit the name. */
static enum permission check_name(const struct key_walk *walk, const struct frame *frame, const struct dentry *name)
{
    const struct inode *inode = dentry_inode(name);
    if (inode_has_expired(inode, walk->exec->expiry_now_ns) || !is_on_this_shard(walk->exec, name))
        return PERM_NONE;
    enum permission perm = frame->is_readable ? PERM_READ : key_walk_permission(walk->exec, key_walk_path(walk));
    return perm == PERM_TRAVERSE && !inode_is_dir(inode) ? PERM_NONE : perm;
}

/* Returns whether a walk that stopped at `rest` below a directory has yet to visit "@value" there. All directories of a
 * tree use the same cookies. */
static bool precedes_value(const struct dir *any, struct bytes rest)
{
    const char *slash = memchr(rest.data, '/', rest.len);
    struct bytes name = bytes_make(rest.data, slash ? (size_t)(slash - rest.data) : rest.len);
    return !name.len || dir_cookie(any, name) < dir_cookie(any, bytes_of(RESP_VALUE_NAME));
}

/* Opens the directories on a path, as far as they exist and the walk may enter them. The deepest one continues after
 * the path's next name. The last name is opened only with `enters_last`, because a position ends in a name that is
 * done. Returns 0, -ENOMEM, or -EINVAL for a malformed path. */
static int open_path(struct key_walk *walk, struct buf *stack, struct bytes path, bool enters_last)
{
    for (size_t at = 0; at < path.len;) {
        const char *slash = memchr(path.data + at, '/', path.len - at);
        struct bytes name = bytes_make(path.data + at, (slash ? (size_t)(slash - path.data) : path.len) - at);
        struct frame *frame = last_frame(stack);
        if (!name.len || name.len > NAME_BYTES_MAX || !set_name(walk, frame, name))
            return -EINVAL;

        /* The cookie follows from the name alone, so the walk can continue after a name that has been removed. */
        frame->after = dir_cookie(inode_dir(frame->dir), name);
        const struct dentry *found = slash || enters_last ? dir_find(inode_dir(frame->dir), name) : NULL;
        bool is_dir = found && inode_is_dir(dentry_inode(found));
        at += name.len + 1;

        /* The previous page has ended in this directory, and its file "@value" has replaced it since. The walk has not
         * visited that file yet, so it continues at this name instead of after it. */
        if (found && !is_dir && slash && precedes_value(inode_dir(frame->dir), bytes_make(slash + 1, path.len - at)))
            frame->after--;

        enum permission perm = is_dir ? check_name(walk, frame, found) : PERM_NONE;
        if (perm == PERM_NONE)
            return 0;
        int rc = push_frame(walk, stack, dentry_inode(found), perm >= PERM_READ);
        if (rc < 0)
            return rc;
    }
    return 0;
}

static int read_entries(struct key_walk *walk, struct frame *frame)
{
    int rc = 0;
    frame->at = 0;
    if (frame->is_readable)
        frame->count = dir_scan(inode_dir(frame->dir), frame->after, frame->entries, SCAN_ENTRIES);
    else
        rc = dir_filter_scan(walk->exec, frame->dir, frame->after, frame->entries, SCAN_ENTRIES, &frame->count);
    if (rc < 0)
        return rc;
    walk->work -= frame->is_readable ? 1 : FILTER_WORK;
    frame->after = frame->count ? frame->entries[frame->count - 1].cookie : 0;
    return 0;
}

/* Visits the frame's next entry. Returns like key_walk.visit. */
static int visit_entry(struct key_walk *walk, struct buf *stack, struct frame *frame)
{
    const struct dentry *name = frame->entries[frame->at++].dentry;
    if (!set_name(walk, frame, dentry_name(name)))
        return KEY_WALK_NEXT;
    walk->work -= 1 + (int64_t)walk->len / PATH_BYTES_PER_WORK;
    enum permission perm = check_name(walk, frame, name);
    if (perm == PERM_NONE || (!frame->path_len && !walk->enters_databases && resp_db_of_name(dentry_name(name))))
        return KEY_WALK_NEXT;
    int rc = walk->visit(walk, name, perm >= PERM_READ);
    return rc == KEY_WALK_ENTER ? push_frame(walk, stack, dentry_inode(name), perm >= PERM_READ) : rc;
}

/* Walks until the last frame with a path of at least `top_len` is closed. Each call visits a name, even without a
 * budget, so the position always advances. Returns 1 if the walk is complete, 0 if it was stopped or has used its
 * budget, or a negative error. */
static int walk_frames(struct key_walk *walk, struct buf *stack, size_t top_len)
{
    while (stack->len && last_frame(stack)->path_len >= top_len) {
        struct frame *frame = last_frame(stack);
        int rc = frame->at == frame->count ? read_entries(walk, frame) : 0;
        if (rc < 0)
            return rc;

        if (frame->count) {
            rc = visit_entry(walk, stack, frame);
            if (rc < 0 || rc == KEY_WALK_STOP || walk->work <= 0)
                return rc < 0 ? rc : 0;
        } else if (frame->wraps) {
            /* The scan began at a random position. read_entries has reset it to the directory's start. */
            frame->wraps = false;
        } else {
            /* The directory is done, so its parent continues after its name. */
            walk->len = frame->path_len ? frame->path_len - 1 : 0;
            stack->len -= sizeof *frame;
        }
    }
    return 1;
}

int key_walk_run(struct key_walk *walk, struct bytes top, struct bytes position)
{
    struct buf stack = {0};
    if (position.len && top.len &&
        (position.len <= top.len || memcmp(position.data, top.data, top.len) != 0 || position.data[top.len] != '/'))
        return -EINVAL;
    exec_record_read_all(walk->exec);
    walk->len = 0;
    int rc =
        push_frame(walk, &stack, walk->exec->tree->root, key_walk_permission(walk->exec, bytes_of("")) >= PERM_READ);
    if (rc == 0)
        rc = open_path(walk, &stack, position.len ? position : top, !position.len);
    if (rc == 0)
        rc = walk_frames(walk, &stack, top.len ? top.len + 1 : 0);
    buf_close(&stack);
    return rc;
}
